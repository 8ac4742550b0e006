"""Sums up a cluster's status: one word of health, and the usable space. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from sos.cluster.health.status_types import ClusterStatus, MemberStatus

Health = Literal["healthy", "degraded", "unavailable"]


def health_of(status: ClusterStatus) -> Health:
    """Whether the node serves requests, and if so, whether anything needs attention."""
    if not status.ready:
        return "unavailable"
    # A new member is not in sync until its inventory is compared. That is moot without peers.
    is_behind = len(status.members) > 1 and not all(row.in_sync for row in status.members)
    problems = (
        is_behind,
        any(not row.reachable or row.is_short_of_space for row in status.members),
        status.blobs_at_risk,
        status.unreachable_blobs,
        status.damaged_blobs,
        status.may_come_back,
        status.without_data,
        status.warnings,
    )
    return "degraded" if any(problems) else "healthy"


def usable_bytes(members: Sequence[MemberStatus], *, reserve_bytes: int) -> int | None:
    """How many more bytes fit, or None if no member has reported its free space.

    Every member stores all data, so the fullest disk decides.
    """
    free = [row.free_bytes for row in members if row.free_bytes is not None]
    return max(min(free) - reserve_bytes, 0) if free else None
