"""Events that random runs must produce. A fault that never fires tests nothing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

_SOME_SEEDS: Final = 10
_SOMETIMES: Final[tuple[str, ...]] = (
    "leader_change",
    "crash",
    "crash_inside",
    "power_loss",
    "gateway_crash",
    "connection_broken",
    "blob_dropped",
    "op_unknown",
    "walk_ended",
    "deleted_together",
    "aborted",
    "complete_too_late",
    "range_read",
    "quorum_read",
    "quorum_read_during_fault",
    "fallback_writes",
    "encrypted_write",
    "refused_NoMajority",
    "core.resync.done",
)
_RARE_SEEDS: Final = 60
_RARELY: Final[tuple[str, ...]] = ("lost_elections", "blob_damaged")  # in about one seed of eight
_PARTIAL: Final[tuple[str, ...]] = (
    "replica_added",
    "replica_dropped",
    "surplus_unlinked",
    "read_across_drop",
    "member_drained",
    "joins_storage",
    "done_add",
)


def missing(counts: Mapping[str, int], seeds: int, *, is_partial: bool = False) -> list[str]:
    """Return the events that should have occurred in this many seeds, but did not."""
    expected = (_PARTIAL if is_partial else _SOMETIMES) if seeds >= _SOME_SEEDS else ()
    expected += _RARELY if seeds >= _RARE_SEEDS else ()
    return [name for name in expected if not counts.get(name)]
