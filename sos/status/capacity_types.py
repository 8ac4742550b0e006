"""The parts of the status that describe disks, capacity and replication. Pure.

They follow the rules of ``status_types``: decoding ignores unknown fields, and fields have
defaults.
"""

from typing import Final

from msgspec import Struct

from sos.base.reporting.refused_uploads import RefusedUploads
from sos.base.text.durations import approximate_duration
from sos.shared.redundancy import ERASURE_AFTER_DEFAULT_S, Scheme, parse_scheme

_MIB: Final = 1 << 20
FREE_SHARE_MIN: Final = 0.1  # The threshold of the alert SosDiskNearlyFull.


class BlobDisk(Struct, frozen=True, kw_only=True):
    """One directory in which a node stores blobs, and the space of its file system."""

    path: str
    state: str = "active"  # A value of ``sos.host.storage.disk_usage.DiskState``.
    total_bytes: int = 0
    used_bytes: int = 0
    free_bytes: int = 0
    reserve_bytes: int = 0  # The part of the free space that takes no blobs.
    device: int = 0  # Equal for the directories of a node that share a pool of space, or 0.
    device_name: str = ""
    physical_disks: tuple[str, ...] = ()
    error: str = ""
    is_unflagged: bool = False  # The disk is active, although its ``--blob-dir`` was dropped.
    has_unknown_disks: bool = False  # ``physical_disks`` only names the file system.
    checked_at_ms: int | None = None  # The last test read, if the disk may sleep.
    is_unchecked: bool = False  # A cache answers the test read, so a failure can go unnoticed.
    is_stalled: bool = False  # A ``--blob-dir`` disk in service does not complete a test read.

    @property
    def is_in_service(self) -> bool:
        """Whether the node reads the disk, even if it writes no new blobs there.

        Only such a disk has a measured free space.
        """
        return self.state in ("active", "standby", "draining")

    @property
    def is_nearly_full(self) -> bool:
        return self.is_in_service and self.free_bytes < FREE_SHARE_MIN * self.total_bytes

    @property
    def is_broken(self) -> bool:
        return self.state in ("failed", "missing")

    @property
    def room_bytes(self) -> int:
        return max(self.free_bytes - self.reserve_bytes, 0)


class CatalogCache(Struct, frozen=True, kw_only=True):
    """Whether a node's catalog can stay in the page cache, and how much that matters."""

    catalog_live_bytes: int = 0  # Free pages are never read.
    # The memory of the machine or the cgroup. --memory-bytes does not limit the page cache.
    memory_bytes: int = 0
    has_memory_limit: bool = False  # A cgroup allows less than the machine has.
    has_slow_reads: bool = False  # The data directory is on a hard disk, or seems to be.


class StorageReport(Struct, frozen=True, kw_only=True):
    """A node's zone and space, which it sends to the leader twice a second."""

    zone: str = ""
    disks: list[BlobDisk] = []
    capacity_bytes: int = 0  # The node's weight. A broken disk counts until it is removed.
    catalog_bytes: int = 0
    journal_bytes: int = 0  # The retained log entries.
    preallocated_bytes: int = 0  # Reserves: files that are allocated but hold no data yet.
    is_drive: bool = False  # All members with this flag run on one machine.
    allows_shared_disks: bool = False
    cache: CatalogCache | None = None
    refused_uploads: RefusedUploads | None = None
    requested_memory_bytes: int | None = None  # --memory-bytes, if it exceeds the real memory.

    @property
    def may_sleep(self) -> bool:
        """Whether the node runs with ``--let-disks-sleep``, which ``checked_at_ms`` reveals."""
        return any(disk.checked_at_ms for disk in self.disks)

    @property
    def file_systems(self) -> list[BlobDisk]:
        """One disk for each file system that accepts new blobs."""
        active = (disk for disk in self.disks if disk.state == "active")
        by_room = sorted(active, key=lambda disk: disk.room_bytes)  # A quota may limit some.
        return list({disk.device or disk.path: disk for disk in by_room}.values())

    @property
    def room_bytes(self) -> int:
        """How many more bytes of replicas the node accepts."""
        return sum(disk.room_bytes for disk in self.file_systems)


class MoveProgress(Struct, frozen=True, kw_only=True):
    """The progress of the leader's repair or rebalancing. The totals are estimates."""

    phase: str  # "repair", "trim" (dropping surplus replicas), "rebalance", "encode" or "convert".
    blobs_done: int = 0
    blobs_total: int = 0
    bytes_done: int = 0
    bytes_total: int = 0
    bytes_s: int = 0
    eta_s: float | None = None
    stalled_s: float = 0.0  # The time since the work last advanced.
    last_error: str = ""

    @property
    def activity(self) -> str:
        """The ``phase`` in the words that the status shows."""
        names = {
            "trim": "dropping surplus replicas",
            "rebalance": "rebalancing",
            "encode": "encoding",
            "convert": "converting",
        }
        return names.get(self.phase, self.phase)

    def describe(self) -> str:
        """Return the progress in one line, with the remaining time if it is known."""
        facts = [
            f"{self.blobs_done:,} of {self.blobs_total:,} blobs",
            f"{self.bytes_done / _MIB:,.1f} MiB at {self.bytes_s / _MIB:.1f} MiB/s",
        ]
        if self.eta_s is not None:
            facts.append(f"about {approximate_duration(self.eta_s)} left")
        error = f" ({self.last_error})" if self.last_error else ""
        return f"{self.activity}: {', '.join(facts)}{error}"


class ReplicationStatus(Struct, frozen=True, kw_only=True):
    """The number of replicas, and how far the blobs are from it. None means not known yet.

    Only the replicas on reachable members that are not leaving count.
    """

    replicas: int | str = "all"
    write_quorum: int = 1
    repair_after_s: int | None = None  # None if every blob belongs on every member.
    is_indexing: bool = False  # The index of blobs by holder set is being built.
    under_replicated_blobs: int | None = None
    # False if only the writes of the last seconds lack replicas, which is normal under load.
    needs_repair: bool = False
    surplus_blobs: int | None = None
    # The least replicated blob has at least this many replicas, in this many zones.
    fewest_replicas: int | None = None
    fewest_zones: int | None = None
    progress: MoveProgress | None = None
    # Blobs with all their replicas, but in fewer zones than the members with room allow.
    blobs_short_of_zones: int | None = None
    erasure: str = "off"  # Or a scheme, such as "4+2".
    erasure_after_s: int = ERASURE_AFTER_DEFAULT_S
    encodes_on_arrival: bool = False
    may_have_fragments: bool = False  # A scheme has been set at some time.
    encoded_blobs: int | None = None
    encoded_bytes: int | None = None
    fragment_bytes: int | None = None  # The disk space of the encoded blobs.
    blobs_to_encode: int | None = None  # Including those that are still too young.
    blobs_to_convert: int | None = None  # Encoded, but not as ``erasure`` says.

    @property
    def scheme(self) -> Scheme | None:
        return parse_scheme(self.erasure)

    @property
    def uses_erasure(self) -> bool:
        """Whether erasure coding is on, or blobs are still encoded."""
        return self.erasure != "off" or bool(self.encoded_blobs)

    @property
    def is_placed(self) -> bool:
        """Whether some blobs may belong on only some members."""
        return self.number is not None or self.may_have_fragments

    def describe_no_spare(self) -> str:
        """Return the reason why the blobs survive no further failure."""
        fragment = ", or no spare fragment" if self.uses_erasure else ""
        return f"some blobs have no second reachable replica{fragment}"

    @property
    def number(self) -> int | None:
        """The number of replicas, or None under full replication."""
        return self.replicas if isinstance(self.replicas, int) else None


class FailureTolerance(Struct, frozen=True, kw_only=True):
    """How many more failures the cluster survives, whichever nodes they hit. None is unknown."""

    blobs: int | None = None  # Nodes that can fail while every blob stays readable.
    catalog: int | None = None  # Voters that can fail while a majority remains.
    zones: int | None = None  # Whole zones that can fail with both intact. None without zones.

    def describe(self) -> str:
        """Return the tolerance as a sentence."""
        if self.catalog is None:
            return "without a leader, it is not known how many failures the data can survive"
        if self.blobs is None:
            return (
                f"the catalog survives {_failures(self.catalog, 'voter')}; the replicas of the "
                "blobs are still being counted"
            )
        zones = "" if self.zones is None else f"; zones that may fail: {self.zones}"
        return f"the data survives {_failures(min(self.blobs, self.catalog), 'node')}{zones}"

    def describe_for_drives(self) -> str:
        if self.catalog is None or self.blobs is None:
            return "it is not known now how many drives may fail"
        return f"the store tolerates {_failures(min(self.blobs, self.catalog), 'drive')}"


def _failures(count: int, noun: str) -> str:
    return f"{count or 'no'} further {noun} failure{'s' if count > 1 else ''}"


class DrainRow(Struct, frozen=True, kw_only=True):
    """The progress of a drain since it began, or since the node last started."""

    blobs_done: int
    blobs_total: int
    bytes_done: int
    bytes_total: int
    eta_s: int | None
    waiting_for: str  # Empty unless something holds the drain up.


class DiskRow(Struct, frozen=True, kw_only=True):
    """One blob directory. The sizes are those of its file system."""

    path: str
    state: str
    total_bytes: int
    used_bytes: int
    free_bytes: int
    reason: str  # Why the disk is missing or failed.
    drain: DrainRow | None


class Forecast(Struct, frozen=True, kw_only=True):
    """When the store will refuse writes, if it keeps growing as in the last ``observed_days``."""

    full_in_s: int = 0
    growth_bytes_per_day: int = 0  # In the units of ``usable_bytes``.
    observed_days: int = 0
    is_soon: bool = False  # `sos doctor` has a note.
    summary: str = ""  # See ``sos.status.forecast.describe_time_left``.
