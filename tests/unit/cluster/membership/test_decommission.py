"""The check that a remaining member holds every blob that a leaving member may hold."""

from __future__ import annotations

from typing import cast

from sos.base.clock import ManualClock
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.results import MissingReplica
from sos.catalog.store.views import View
from sos.cluster.membership.decommission import ShortfallCache, holds_all_before, misses_only_lost
from sos.raft.member_list import MemberList, RaftMember

NODE = NodeId("n2@0000000000000002")
OTHER = NodeId("n3@0000000000000003")


def _blob(index: int, number: int = 0) -> BlobId:
    blob = BlobId(index.to_bytes(8, "big") + number.to_bytes(8, "big"))
    assert first_index_of(blob) == index
    return blob


class FakeView:
    """A fake catalog view with the missing replicas of ``NODE`` and their holders."""

    def __init__(self, owed: dict[BlobId, frozenset[NodeId]]) -> None:
        self._owed = owed

    def owed(self, node: NodeId, after: bytes = b"", limit: int = 1000) -> list[MissingReplica]:
        assert node == NODE
        ids = sorted(blob for blob in self._owed if blob > after)
        return [MissingReplica(blob=blob, size_bytes=1) for blob in ids[:limit]]

    def holders(self, blob: BlobId) -> frozenset[NodeId]:
        return self._owed[blob]


def _holds_all(owed: dict[BlobId, frozenset[NodeId]]) -> bool:
    view = cast(View, FakeView(owed))
    return holds_all_before(view, NODE, 100, others=frozenset({OTHER}))


def test_missing_replica_with_a_source_blocks_the_removal() -> None:
    """P14: a member is removed only when each older blob has a write quorum among the others."""
    assert _holds_all({})
    assert not _holds_all({_blob(99): frozenset({OTHER})})
    # A blob written after the mark already has its own quorum.
    assert _holds_all({_blob(100): frozenset({OTHER})})


def test_lost_blobs_are_distinguished_from_missing_replicas() -> None:
    """A short list is looked up row by row. A long one is compared with the gateway's count."""

    def is_lost(owed: dict[BlobId, frozenset[NodeId]], counted: int | None = None) -> bool:
        others = frozenset({OTHER})
        view = cast(View, FakeView(owed))
        return misses_only_lost(view, NODE, len(owed), others=others, lost=counted)

    assert not is_lost({})
    few = {_blob(5, number): frozenset[NodeId]() for number in range(255)}
    assert is_lost(few)
    assert not is_lost({**dict(list(few.items())[:9]), _blob(6): frozenset({OTHER})})
    many = {_blob(5, number): frozenset[NodeId]() for number in range(5000)}
    assert is_lost(many, 5000)
    assert not is_lost(many, 4999)
    assert not is_lost(many)


def test_lost_blobs_never_block_a_removal() -> None:
    """A member that is gone for good cannot be copied from, so its removal must still complete."""
    lost = {_blob(5, number): frozenset[NodeId]() for number in range(1000)}
    assert _holds_all(lost)
    assert not _holds_all({**lost, _blob(6): frozenset({OTHER})})
    more = cast(View, FakeView({_blob(5, number): frozenset[NodeId]() for number in range(9000)}))
    for counted in (False, True):
        others = frozenset({OTHER})
        assert holds_all_before(more, NODE, 100, others=others, if_many=counted) == counted


def test_only_negative_scan_results_are_cached() -> None:
    """Scanning many lost blobs is slow, and blocks the event loop that sends heartbeats."""
    rows = (
        RaftMember(node=one, address="", blob_address="", s3_address="") for one in (NODE, OTHER)
    )
    rest, clock = MemberList(members=tuple(rows)), ManualClock()
    too_few = ShortfallCache(clock)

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
