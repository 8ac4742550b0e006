"""Tells slow disks, which requests wait for, from one hung disk, which they bypass. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from sos.base.limits import BLOB_DURABLE_S_MAX, PEER_DEAD_S

SLOW_SYNC_MS: Final = 100.0  # Status and doctor call a disk slow from here on.
_STALLED_WAITS: Final = 4


def common_wait_s(waits_s: Iterable[float]) -> float:
    """Return the longest wait that two disks share. Disks that have long hung do not count."""
    return sorted([0.0, 0.0, *(wait_s for wait_s in waits_s if wait_s < BLOB_DURABLE_S_MAX)])[-2]


def cluster_wait_s(waits_s: Mapping[str, float], voters: Collection[str]) -> float:
    """Return the wait that requests cannot avoid, given those of the members that respond."""
    of_voters = sorted(wait_s for node, wait_s in waits_s.items() if node in voters)
    fastest_majority = of_voters[: len(voters) // 2 + 1]
    return max([common_wait_s(waits_s.values()), *fastest_majority])


def is_stalled(unfinished_s: float, cluster_s: float) -> bool:
    """Whether a member with a disk call of this age should be bypassed like one that is down."""
    return unfinished_s >= max(PEER_DEAD_S, _STALLED_WAITS * cluster_s)
