"""A damaged node may rebuild only once the other members hold every acknowledged write."""

from typing import Any

import pytest

from sos.base.packing import pack
from sos.cluster.peers import messages
from sos.cluster.recovery.rebuild_quorum import RebuildQuorum
from sos.raft.messages import APP_BYTE
from sos.status.status_types import LeaderTable, MemberStatus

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


def _may_rebuild_after(*payloads: bytes) -> bool:
    """Return whether n3 may rebuild after the leader, n1, has sent these messages."""
    quorum = RebuildQuorum("n3")
    for payload in payloads:
        quorum.on_frame(A, APP_BYTE + payload)
    return quorum.reached.is_set()


def _table(rows: list[Any], **fields: object) -> bytes:
    table = {"members": rows, "warnings": [], "acknowledged_index": 10, **fields}
    return pack([messages.Table.__struct_config__.tag, table])


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        ([_row(A), _row(B), _row(C, reachable=False)], True),
        ([_row(A), _row(B, reachable=False), _row(C)], False),  # The damaged node does not count.
        ([_row(A), _row(C, reachable=False)], False),
        ([_row(A)], True),  # The others have removed the damaged node.
        ([_row(A), _row(B, voter=False)], True),
        ([_row(A), _row(B, applied_index=9), _row(C)], False),
        ([_row(A), _row(B, applied_index=None), _row(C)], False),
        ([_row(B), _row(C)], False),
        ([], False),
    ],
)
def test_rebuild_needs_an_up_to_date_majority_of_other_voters(
    rows: list[dict[str, Any]], expected: bool
) -> None:
    assert _may_rebuild_after(_table(rows)) is expected


def test_target_index_is_fixed_by_the_first_table() -> None:
    """Otherwise continuing writes could keep the damaged node waiting forever."""
    behind = [_row(A, applied_index=100), _row(B, applied_index=9), _row(C, reachable=False)]
    ahead = [_row(A, applied_index=500), _row(B, applied_index=100), _row(C, reachable=False)]
    first = _table(behind, acknowledged_index=100)
    assert not _may_rebuild_after(first, first)
    assert _may_rebuild_after(first, _table(ahead, acknowledged_index=500))


@pytest.mark.parametrize(("index", "expected"), [(10, True), (11, False), (None, False)])
def test_acknowledged_index_overrides_the_leaders_applied_index(
    index: int | None, *, expected: bool
) -> None:
    """A new leader has all acknowledged writes in its log, but may not have applied them."""
    rows = [_row(A), _row(B), _row(C, reachable=False)]
    assert _may_rebuild_after(_table(rows, acknowledged_index=index)) is expected


def test_other_and_malformed_messages_are_ignored() -> None:
    assert not _may_rebuild_after(b"", b"\xc1", messages.WallClock(5).encode(), _table([1]))


def test_the_table_of_this_release_carries_the_facts_that_recovery_needs() -> None:
    rows = [MemberStatus(**_row(node)) for node in (A, B, C)]
    table = LeaderTable(members=rows, acknowledged_index=10)
    assert _may_rebuild_after(messages.Table(table).encode())


def test_display_fields_do_not_affect_recovery() -> None:
    rows = [_row(node, eta_s="soon", added_later=1) for node in (A, B, C)]
    assert _may_rebuild_after(_table(rows, warnings=5, risk="unknown"))
