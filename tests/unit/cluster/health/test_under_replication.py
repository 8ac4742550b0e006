"""Tests of the under-replication counts, which come from counters or from a counting job."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, cast
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sos.base.clock import ManualClock
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.results import MissingReplica
from sos.catalog.store.views import View
from sos.cluster.health.under_replication import (
    ReplicaSummary,
    UnderReplication,
    UnderReplicationMonitor,
    UnreachableBlobs,
    count_under_replicated,
)
from sos.workers import replica_count
from sos.workers.replica_count import count_replicas

NODES = [NodeId(f"n{n}@{n:016x}") for n in range(1, 6)]


@pytest.mark.parametrize(
    ("owed", "needed", "blobs", "expected"),
    [
        ((), 1, 0, 0),
        ((0, 0, 7), 2, 9, 0),  # One member is behind, and two are complete.
        ((0, 7), 2, 9, 7),  # The same, with one complete member down.
        ((0, None), 2, 9, None),  # The second member has not been compared yet.
        ((7,), 2, 9, 9),
        ((3, 4), 2, 9, None),  # Both may be missing the same blobs.
        ((0, 3, 4), 2, 9, None),
    ],
)
def test_counters_decide_the_usual_cases(
    owed: tuple[int | None, ...], needed: int, blobs: int, expected: int | None
) -> None:
    """A count is reported only if the counters determine it exactly."""
    assert count_under_replicated(owed, needed, blobs) == expected


class Jobs:
    """A fake of the leader's gateway. The test completes its jobs."""

    def __init__(self) -> None:
        self.asked: list[dict[str, Any]] = []
        self.end: Callable[[bool, dict[str, Any]], None] = lambda *_: None

    def start(
        self, kind: str, arguments: dict[str, Any], ended: Callable[[bool, dict[str, Any]], None]
    ) -> int:
        assert kind == "count_copies"
        self.asked.append(arguments)
        self.end = ended
        return len(self.asked)


def test_stale_count_is_not_shown() -> None:
    """When the same member is down again, `sos member remove` needs a current count."""
    clock, jobs = ManualClock(), Jobs()
    under_replication = UnderReplicationMonitor(clock=clock, start_job=jobs.start)
    two, away = [ReplicaSummary(node=node, blobs_owed=3) for node in NODES[:2]], NODES[2:3]
    under_replication.update(two, away=away, quorum=2, blobs=9)
    jobs.end(True, {"at_risk": 2, "unreachable": 0, "lost": 0, "held": {away[0]: 0}})
    under_replication.update(
        [ReplicaSummary(node=node, blobs_owed=0) for node in NODES[:3]], away=(), quorum=2, blobs=9
    )
    clock.advance(86_400.0)

    under_replication.update(two, away=away, quorum=2, blobs=9)

    assert (under_replication.shown, under_replication.beyond) == (
        UnderReplication(None, None),
        None,
    )


def test_ambiguous_cases_are_counted_periodically() -> None:
    """One job runs at a time. It repeats after a delay, and at once when the members change."""
    clock, jobs = ManualClock(), Jobs()
    under_replication = UnderReplicationMonitor(clock=clock, start_job=jobs.start)
    two = [ReplicaSummary(node=node, blobs_owed=3) for node in NODES[:2]]
    away = NODES[2:3]

    under_replication.update(two, away=away, quorum=2, blobs=9)
    under_replication.update(two, away=away, quorum=2, blobs=9)
    assert (under_replication.shown, len(jobs.asked)) == (UnderReplication(None, None), 1)

    clock.advance(1.0)
    assert under_replication.beyond is None
    held = {away[0]: 1}
    jobs.end(True, {"at_risk": 5, "unreachable": 1, "lost": 0, "held": held})
    under_replication.update(two, away=away, quorum=2, blobs=9)
    assert (under_replication.shown, len(jobs.asked)) == (UnderReplication(5, 1), 1)
    assert under_replication.beyond == UnreachableBlobs(0, held)

    clock.advance(10.0)
    under_replication.update(two, away=away, quorum=2, blobs=9)
    assert (under_replication.shown, len(jobs.asked)) == (UnderReplication(5, 1), 2)
    jobs.end(False, {"error": "gateway lost"})

    three = [*two, ReplicaSummary(node=NODES[2], blobs_owed=None)]
    under_replication.update(three, away=(), quorum=2, blobs=9)
    assert (under_replication.shown, len(jobs.asked)) == (UnderReplication(None, None), 3)
    jobs.end(True, {"at_risk": 2, "unreachable": 0, "lost": 0, "held": {}})
    under_replication.update(three, away=(), quorum=2, blobs=9)
    assert under_replication.shown == UnderReplication(2, None), (
        "none found among copies that nobody compared"
    )
    assert under_replication.beyond is None

    whole = [ReplicaSummary(node=node, blobs_owed=0) for node in NODES[:2]]
    under_replication.update(whole, away=away, quorum=2, blobs=9)
    assert (under_replication.shown, len(jobs.asked)) == (UnderReplication(0, 0), 3)
    assert under_replication.beyond == UnreachableBlobs(0, {away[0]: 0})


class FakeView:
    """A catalog view of blobs and their holders, after every member has been compared."""

    def __init__(self, holders: list[frozenset[NodeId]]) -> None:
        self.rows = {
            BlobId(number.to_bytes(16, "big")): BlobRecord(
                blob=BlobId(number.to_bytes(16, "big")),
                size_bytes=1,
                crc64=bytes(8),
                reference_count=1,
                inline=False,
                holders=tuple(sorted(nodes)),
            )
            for number, nodes in enumerate(holders)
        }

    def peek(self, query: Callable[[View], Any], /) -> Any:
        return query(cast(View, self))

    def blob_file(self, blob: BlobId) -> BlobRecord | None:
        return self.rows.get(blob)

    def blobs(self, after: bytes, limit: int) -> list[BlobRecord]:
        return [row for blob, row in self.rows.items() if not after or blob > after][:limit]

    def owed(self, node: NodeId, after: bytes, limit: int) -> list[MissingReplica]:
        owed = [blob for blob, row in self.rows.items() if node not in row.holders]
        return [
            MissingReplica(blob=blob, size_bytes=1) for blob in owed if not after or blob > after
        ][:limit]


_HOLDERS = st.lists(st.frozensets(st.sampled_from(NODES)), max_size=600)


@settings(max_examples=50, deadline=None)
@given(holders=_HOLDERS, live=st.integers(1, 5), leaving=st.booleans())
def test_both_counting_methods_agree(
    holders: list[frozenset[NodeId]], live: int, leaving: bool
) -> None:
    """The job uses the missing-replica lists if all members were compared, and otherwise all
    rows.
    """
    nodes = NODES[:live]
    staying = nodes[1:] if leaving else nodes
    away = NODES[live:4]  # The fifth node is no longer a member.
    beyond = [held for held in holders if not held & set(nodes)]
    expected = {
        "at_risk": sum(len(held & set(staying)) < 3 for held in holders),
        "unreachable": len(beyond),
        "lost": sum(not held & set(away) for held in beyond),
        "held": {node: sum(node in held for held in beyond) for node in away},
    }
    view = FakeView(holders)
    for is_compared in (False, True):
        with patch.object(replica_count, "PAGE_PAUSE_S", 0):
            found = asyncio.run(
                count_replicas(
                    view,
                    nodes=nodes,
                    staying=staying,
                    away=away,
                    quorum=3,
                    is_compared=is_compared,
                )
            )
        if is_compared and len(staying) < 3:
            continue  # Every blob is then at risk, which the core knows without a job.
        assert found == expected
