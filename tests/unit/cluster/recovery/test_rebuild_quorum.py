"""When a damaged node may take it that the others have everything (protocols.md 1.2)."""

from __future__ import annotations

from typing import Any

import pytest

from sos.cluster import messages
from sos.cluster.recovery.rebuild_quorum import Healers
from sos.raft.messages import APP_BYTE

A, B, C = (f"{name}@{0:016x}" for name in ("n1", "n2", "n3"))


def _row(node: str, **changes: object) -> dict[str, Any]:
    name = node.partition("@")[0]
    return {
        "name": name,
        "node": node,
        "reachable": True,
        "voter": True,
        "applied_index": 10,
        **changes,
    }


def _are_there(*tables: list[dict[str, Any]], **told: int | None) -> bool:
    """Whether n3 is satisfied once its leader, n1, has sent these."""
    healers = Healers("n3")
    for rows in tables:
        frame = messages.encode_table({"members": rows, "warnings": [], **told})
        healers.on_frame(A, APP_BYTE + frame)
    return healers.are_there.is_set()


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        ([_row(A), _row(B), _row(C, reachable=False)], True),
        ([_row(A), _row(B, reachable=False), _row(C)], False),  # itself counts for nothing
        ([_row(A), _row(C, reachable=False)], False),
        ([_row(A)], True),  # the others removed it, and went on
        ([_row(A), _row(B, voter=False)], True),
        ([_row(A), _row(B, applied_index=9), _row(C)], False),
        ([_row(A), _row(B, applied_index=None), _row(C)], False),
        ([_row(B), _row(C)], False),  # no row of who sent it
        ([], False),
    ],
)
def test_a_majority_without_it(rows: list[dict[str, Any]], expected: bool) -> None:
    """A leader, and others that have applied what it had: a majority of the voters."""
    assert _are_there(rows) is expected


def test_who_was_behind_may_catch_up() -> None:
    """What counts is what the leader had when it was first heard, so writes do not keep it waiting."""
    first = [_row(A, applied_index=100), _row(B, applied_index=9), _row(C, reachable=False)]
    later = [_row(A, applied_index=500), _row(B, applied_index=100), _row(C, reachable=False)]
    assert not _are_there(first, first)
    assert _are_there(first, later)


@pytest.mark.parametrize(("index", "expected"), [(10, True), (11, False), (None, False)])
def test_a_leader_may_not_have_applied_what_was_acknowledged(
    index: int | None, *, expected: bool
) -> None:
    """One that was just elected has it in its log, and cannot tell yet how much of that it is."""
    rows = [_row(A), _row(B), _row(C, reachable=False)]
    assert _are_there(rows, acknowledged_index=index) is expected


def test_what_is_no_table_is_ignored() -> None:
    """A peer of a later release may say more, a broken one anything."""
    healers = Healers("n3")
    for payload in (
        b"",
        b"\xc1",
        messages.encode_clock(5),
        messages.encode_table({"members": [1]}),
    ):
        healers.on_frame(A, APP_BYTE + payload)
    assert not healers.are_there.is_set()
