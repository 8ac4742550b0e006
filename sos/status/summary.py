"""Sums up a cluster's status in one word of health. Pure."""

from typing import Literal

from sos.status.spares import disks_blocking_writes
from sos.status.status_types import ClusterStatus

Health = Literal["healthy", "degraded", "unavailable"]


def health_of(status: ClusterStatus) -> Health:
    """Whether the node serves requests, and if so, whether anything needs attention."""
    if not status.ready or disks_blocking_writes(status.members):
        return "unavailable"
    # A member is not in sync until its inventory is compared. That is moot without peers and blobs.
    needs_comparison = len(status.members) > 1 or status.blobs > 0
    is_behind = needs_comparison and not all(row.in_sync for row in status.members)
    problems = (
        is_behind,
        _may_lack_replicas(status),
        any(row.broken_disks or row.has_stalled_disk for row in status.members),
        any(not row.reachable or row.is_short_of_space for row in status.members),
        not all(drive.is_settled for drive in status.drives),
        status.blobs_at_risk,
        status.unreachable_blobs,
        status.damaged_blobs,
        status.may_come_back,
        status.without_data,
        status.warnings,
    )
    return "degraded" if any(problems) else "healthy"


def _may_lack_replicas(status: ClusterStatus) -> bool:
    """Return whether blobs lack replicas or zones, or have not been counted.

    This can be so even while all members are in sync.
    """
    replication = status.replication
    if replication is None:
        return False
    if replication.is_placed:
        is_unknown = replication.under_replicated_blobs is None
    else:
        is_unknown = status.blobs_at_risk is None and len(status.members) > 1
    return is_unknown or replication.needs_repair
