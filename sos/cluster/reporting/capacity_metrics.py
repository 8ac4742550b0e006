"""The gauges of capacity, replication and disks. A value that is not known exports no sample."""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from sos.base.reporting.metrics import Metrics
from sos.cluster.local_member import LocalMember
from sos.cluster.reporting.status import CapacitySummary, capacity_summary, leader_rows
from sos.status.capacity_types import BlobDisk, MoveProgress, StorageReport

_Samples = list[tuple[tuple[str, ...], float]]


class _Gauge[Source](NamedTuple):
    name: str
    help: str
    labels: tuple[str, ...]
    read: Callable[[Source], float | None]


_CLUSTER: Final[tuple[_Gauge[CapacitySummary], ...]] = (
    _Gauge(
        "sos_replicas",
        "Replicas that each blob should have, or 0 for one on every member",
        (),
        lambda s: s.replication.number or 0,
    ),
    _Gauge(
        "sos_capacity_raw_bytes", "Size of the reachable members' disks", (), lambda s: s.raw_bytes
    ),
    _Gauge(
        "sos_capacity_raw_used_bytes",
        "Used bytes of the reachable members' disks",
        (),
        lambda s: s.raw_used_bytes,
    ),
    _Gauge(
        "sos_capacity_usable_bytes", "Bytes of objects that still fit", (), lambda s: s.usable_bytes
    ),
    _Gauge(
        "sos_under_replicated_blobs",
        "Blobs with fewer reachable replicas or fragments than they should have",
        (),
        lambda s: s.replication.under_replicated_blobs,
    ),
    _Gauge(
        "sos_blobs_short_of_zones",
        "Blobs whose replicas share a zone although another zone could take one",
        (),
        lambda s: s.replication.blobs_short_of_zones,
    ),
    _Gauge(
        "sos_repair_needed",
        "1 if blobs other than those of the last seconds wait for the leader's repair",
        (),
        lambda s: s.replication.needs_repair,
    ),
    _Gauge(
        "sos_surplus_blobs",
        "Blobs with more replicas than they should have",
        (),
        lambda s: s.replication.surplus_blobs,
    ),
    _Gauge("sos_encoded_blobs", "Erasure-coded blobs", (), lambda s: s.replication.encoded_blobs),
    _Gauge(
        "sos_encoded_bytes",
        "Size of erasure-coded blobs",
        (),
        lambda s: s.replication.encoded_bytes,
    ),
    _Gauge(
        "sos_fragment_bytes", "Size of all fragments", (), lambda s: s.replication.fragment_bytes
    ),
    _Gauge(
        "sos_blobs_to_encode",
        "Replicated blobs that will be encoded, including those that are too young",
        (),
        lambda s: s.replication.blobs_to_encode,
    ),
    _Gauge(
        "sos_blobs_to_convert",
        "Encoded blobs that are not in the cluster's scheme",
        (),
        lambda s: s.replication.blobs_to_convert,
    ),
    _Gauge(
        "sos_survives_disk_loss",
        "0 if the loss of one disk can lose data",
        (),
        lambda s: s.survives_disk_loss,
    ),
)
_MOVES: Final[tuple[_Gauge[MoveProgress], ...]] = (
    _Gauge(
        "sos_move_blobs_left",
        "Estimated blobs left in the repair or rebalancing",
        ("phase",),
        lambda p: max(p.blobs_total - p.blobs_done, 0),
    ),
    _Gauge(
        "sos_move_bytes_per_second",
        "Rate of the repair or rebalancing",
        ("phase",),
        lambda p: p.bytes_s,
    ),
    _Gauge(
        "sos_move_eta_seconds",
        "Time left in the repair or rebalancing",
        ("phase",),
        lambda p: p.eta_s,
    ),
    _Gauge(
        "sos_move_stalled_seconds",
        "Time since the repair or rebalancing last advanced",
        ("phase",),
        lambda p: p.stalled_s,
    ),
)
_NODE: Final[tuple[_Gauge[StorageReport], ...]] = (
    _Gauge(
        "sos_journal_retained_bytes",
        "Bytes of the retained log entries",
        (),
        lambda s: s.journal_bytes,
    ),
    _Gauge(
        "sos_preallocated_bytes",
        "Bytes reserved for the next writes to the journal and the catalog",
        (),
        lambda s: s.preallocated_bytes,
    ),
)
_DISKS: Final[tuple[_Gauge[BlobDisk], ...]] = (
    _Gauge(
        "sos_blob_disk_failed",
        "1 if the disk has failed or is missing",
        ("path",),
        lambda d: d.is_broken,
    ),
    _Gauge(
        "sos_blob_disk_total_bytes",
        "Size of the blob directory's file system",
        ("path",),
        lambda d: d.total_bytes if d.is_in_service else None,
    ),
    _Gauge(
        "sos_blob_disk_free_bytes",
        "Free bytes of the blob directory's file system",
        ("path",),
        lambda d: d.free_bytes if d.is_in_service else None,
    ),
)
_MEMBER_DISKS: Final = tuple(
    _Gauge(name.replace("sos_", "sos_member_"), f"{text}, by member", ("member", *labels), read)
    for name, text, labels, read in _DISKS
)


class CapacityMetrics:
    """Exports the cluster's figures as the leader reports them, and this node's own disks."""

    def __init__(self, metrics: Metrics, member: LocalMember) -> None:
        self._member = member
        self._samples: dict[str, _Samples] = {}
        for name, help_text, labels, _ in (*_CLUSTER, *_NODE, *_MOVES, *_DISKS, *_MEMBER_DISKS):
            metrics.gauges(name, help_text, labels, partial(self._read, name))
        metrics.gauges(
            "sos_failures_tolerated",
            "Further failures that the blobs (nodes), the catalog (voters) or both (zones) survive",
            ("scope",),
            partial(self._read, "sos_failures_tolerated"),
        )

    def refresh(self) -> None:
        """Compute the samples. Call this before each scrape."""
        member = self._member
        self._samples = {}
        if (rows := leader_rows(member)) is not None:
            summary = capacity_summary(member, rows)
            for name, _, _, of_cluster in _CLUSTER:
                self._add(name, of_cluster(summary))
            if (progress := summary.replication.progress) is not None:
                for name, _, _, of_move in _MOVES:
                    self._add(name, of_move(progress), progress.phase)
            for scope in ("blobs", "catalog", "zones"):
                self._add("sos_failures_tolerated", getattr(summary.tolerance, scope), scope)
            # A rebuilt member can have two rows, but a series must be unique.
            disks = {(row.name, disk.path): disk for row in rows for disk in row.disks}
            for labels, disk in disks.items():
                for name, _, _, of_disk in _MEMBER_DISKS:
                    self._add(name, of_disk(disk), *labels)
        if (storage := member.peers.storage(member.node)) is not None:
            for name, _, _, of_node in _NODE:
                self._add(name, of_node(storage))
            for disk in storage.disks:
                for name, _, _, of_disk in _DISKS:
                    self._add(name, of_disk(disk), disk.path)

    def _add(self, name: str, sample: float | None, *labels: str) -> None:
        if sample is not None:
            self._samples.setdefault(name, []).append((labels, float(sample)))

    def _read(self, name: str) -> _Samples:
        return self._samples.get(name, [])
