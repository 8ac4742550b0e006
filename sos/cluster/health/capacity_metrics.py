"""The gauges of capacity, replication and disks. A value that is not known exports no sample."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from sos.base.metrics import Metrics
from sos.cluster.health.capacity_types import BlobDisk, MoveProgress, StorageReport
from sos.cluster.health.status import CapacitySummary, capacity_summary, leader_rows
from sos.cluster.local_member import LocalMember

_Samples = list[tuple[tuple[str, ...], float]]

_CLUSTER: Final[tuple[tuple[str, str, Callable[[CapacitySummary], float | None]], ...]] = (
    (
        "sos_replicas",
        "Replicas that each blob should have, or 0 for one on every member",
        lambda s: s.replication.number or 0,
    ),
    ("sos_capacity_raw_bytes", "Size of the reachable members' disks", lambda s: s.raw_bytes),
    ("sos_capacity_raw_used_bytes", "Used bytes of those disks", lambda s: s.raw_used_bytes),
    ("sos_capacity_usable_bytes", "Bytes of objects that still fit", lambda s: s.usable_bytes),
    (
        "sos_under_replicated_blobs",
        "Blobs with fewer reachable replicas than they should have",
        lambda s: s.replication.under_replicated_blobs,
    ),
    (
        "sos_repair_needed",
        "1 if blobs other than those of the last seconds wait for the leader's repair",
        lambda s: s.replication.needs_repair,
    ),
    (
        "sos_surplus_blobs",
        "Blobs with more replicas than they should have",
        lambda s: s.replication.surplus_blobs,
    ),
)
_MOVES: Final[tuple[tuple[str, str, Callable[[MoveProgress], float | None]], ...]] = (
    (
        "sos_move_blobs_left",
        "Estimated blobs left in the repair or rebalancing",
        lambda p: max(p.blobs_total - p.blobs_done, 0),
    ),
    ("sos_move_bytes_per_second", "Rate of the repair or rebalancing", lambda p: p.bytes_s),
    ("sos_move_eta_seconds", "Time left in the repair or rebalancing", lambda p: p.eta_s),
    (
        "sos_move_stalled_seconds",
        "Time since the repair or rebalancing last advanced",
        lambda p: p.stalled_s,
    ),
)
_NODE: Final[tuple[tuple[str, str, Callable[[StorageReport], float]], ...]] = (
    ("sos_journal_retained_bytes", "Bytes of the retained log entries", lambda s: s.journal_bytes),
    (
        "sos_preallocated_bytes",
        "Bytes reserved for the next writes to the journal and the catalog",
        lambda s: s.preallocated_bytes,
    ),
)
_DISKS: Final[tuple[tuple[str, str, Callable[[BlobDisk], float | None]], ...]] = (
    ("sos_blob_disk_failed", "1 if the disk has failed or is missing", lambda d: d.is_broken),
    (
        "sos_blob_disk_total_bytes",
        "Size of the blob directory's file system",
        lambda d: None if d.is_broken else d.total_bytes,
    ),
    (
        "sos_blob_disk_free_bytes",
        "Free bytes of the blob directory's file system",
        lambda d: None if d.is_broken else d.free_bytes,
    ),
)
_TOLERATED: Final = (
    "sos_failures_tolerated",
    "Further failures that the blobs (nodes), the catalog (voters) or both (zones) survive",
)


class CapacityMetrics:
    """Exports the cluster's figures as the leader reports them, and this node's own disks."""

    def __init__(self, metrics: Metrics, member: LocalMember) -> None:
        self._member = member
        self._samples: dict[str, _Samples] = {}
        for labels, gauges in (
            ((), (*_CLUSTER, *_NODE)),
            (("phase",), _MOVES),
            (("path",), _DISKS),
            (("scope",), (_TOLERATED,)),
        ):
            for name, help_text, *_ in gauges:
                metrics.gauges(name, help_text, labels, partial(self._read, name))

    def refresh(self) -> None:
        """Compute the samples. Call this before each scrape."""
        member, self._samples = self._member, {}
        if (rows := leader_rows(member)) is not None:
            summary = capacity_summary(member, rows)
            for name, _, of_cluster in _CLUSTER:
                self._add(name, of_cluster(summary))
            if (progress := summary.replication.progress) is not None:
                for name, _, of_move in _MOVES:
                    self._add(name, of_move(progress), progress.phase)
            for scope in ("blobs", "catalog", "zones"):
                self._add(_TOLERATED[0], getattr(summary.tolerance, scope), scope)
        if (storage := member.peers.storage(member.node)) is not None:
            for name, _, of_node in _NODE:
                self._add(name, of_node(storage))
            for disk in storage.disks:
                for name, _, of_disk in _DISKS:
                    self._add(name, of_disk(disk), disk.path)

    def _add(self, name: str, sample: float | None, *labels: str) -> None:
        if sample is not None:
            self._samples.setdefault(name, []).append((labels, float(sample)))

    def _read(self, name: str) -> _Samples:
        return self._samples.get(name, [])
