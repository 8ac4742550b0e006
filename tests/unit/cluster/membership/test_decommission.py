"""Whether a member holds all that a leaving one may hold."""

from __future__ import annotations

from typing import cast

from sos.base.clock import ManualClock
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.results import OwedBlob
from sos.catalog.store.views import View
from sos.cluster.membership.decommission import TooFew, holds_all_before, owes_only_lost
from sos.raft.members import Member, MemberList

NODE = NodeId("n2@0000000000000002")
OTHER = NodeId("n3@0000000000000003")


def _blob(index: int, number: int = 0) -> BlobId:
    blob = BlobId(index.to_bytes(8, "big") + number.to_bytes(8, "big"))
    assert first_index_of(blob) == index
    return blob


class Owing:
    """The part of a view that is asked: what ``NODE`` owes, and who holds it."""

    def __init__(self, owed: dict[BlobId, frozenset[NodeId]]) -> None:
        self._owed = owed

    def owed(self, node: NodeId, after: bytes = b"", limit: int = 1000) -> list[OwedBlob]:
        assert node == NODE
        ids = sorted(blob for blob in self._owed if blob > after)
        return [OwedBlob(blob=blob, size_bytes=1) for blob in ids[:limit]]

    def holders(self, blob: BlobId) -> frozenset[NodeId]:
        return self._owed[blob]


def _holds_all(owed: dict[BlobId, frozenset[NodeId]]) -> bool:
    view = cast(View, Owing(owed))
    return holds_all_before(view, NODE, 100, others=frozenset({OTHER}))


def test_what_somebody_can_still_give_has_to_come_first() -> None:
    """P14 (protocols.md 3.6): a member goes when each older blob has its quorum among the others."""
    assert _holds_all({})
    assert not _holds_all({_blob(99): frozenset({OTHER})})
    # Named after the mark: it has its own quorum.
    assert _holds_all({_blob(100): frozenset({OTHER})})


def test_what_nobody_has_is_told_from_what_somebody_has() -> None:
    """A few are looked up at each look; many are compared with what the leader's gateway counted."""

    def is_lost(owed: dict[BlobId, frozenset[NodeId]], counted: int | None = None) -> bool:
        others = frozenset({OTHER})
        view = cast(View, Owing(owed))
        return owes_only_lost(view, NODE, len(owed), others=others, lost=counted)

    assert not is_lost({})
    few = {_blob(5, number): frozenset[NodeId]() for number in range(255)}
    assert is_lost(few)
    assert not is_lost({**dict(list(few.items())[:9]), _blob(6): frozenset({OTHER})})
    many = {_blob(5, number): frozenset[NodeId]() for number in range(5000)}
    assert is_lost(many, 5000)
    assert not is_lost(many, 4999)
    assert not is_lost(many)


def test_any_number_of_blobs_that_nobody_can_give_keeps_nobody() -> None:
    """protocols.md 3.6: who is gone for good has nothing to copy from; however much that is, its removal ends."""
    lost = {_blob(5, number): frozenset[NodeId]() for number in range(1000)}
    assert _holds_all(lost)
    assert not _holds_all({**lost, _blob(6): frozenset({OTHER})})
    more = cast(View, Owing({_blob(5, number): frozenset[NodeId]() for number in range(9000)}))
    for counted in (False, True):
        others = frozenset({OTHER})
        assert holds_all_before(more, NODE, 100, others=others, if_many=counted) == counted


def test_a_long_look_is_repeated_at_once_only_if_it_lets_a_member_go() -> None:
    """With 10,000 lost blobs each took 70 ms a member, several times a second, in the loop that sends heartbeats."""
    rows = (Member(node=one, address="", blob_address="", s3_address="") for one in (NODE, OTHER))
    rest, clock = MemberList(members=tuple(rows)), ManualClock()
    too_few = TooFew(clock)

    def whole(*found: NodeId, of: MemberList = rest) -> frozenset[NodeId]:
        def look() -> frozenset[NodeId]:
            clock.advance(0.2)
            return frozenset(found)

        return too_few.whole(of, look)

    assert whole(NODE) == whole(NODE, OTHER) == {NODE}
    clock.advance(2.1)
    assert whole(NODE, OTHER) == {NODE, OTHER}
    assert whole(NODE) == {NODE}
    assert not whole(of=rest.without(OTHER))
