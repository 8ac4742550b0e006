"""The counts from the holder sets never claim more safety than there is."""

from dataclasses import replace
from itertools import combinations
from types import SimpleNamespace

from sos.base.clock import ManualClock
from sos.catalog.schema.holder_sets import HolderSet
from sos.catalog.schema.keys import first_index_of
from sos.cluster.health.holder_census import CensusScope, CensusTaker


class Sets:
    """A catalog view with the given number of blobs for each string of one-letter holders."""

    def __init__(self, *, oldest_index=1, **blobs):
        self._sets = [
            HolderSet(holders=tuple(holders), blob_count=count, size_bytes=10 * count)
            for holders, count in sorted(blobs.items())
        ]
        self._oldest = oldest_index.to_bytes(8, "big") + bytes(16)
        assert first_index_of(self._oldest) == oldest_index

    def holder_sets(self, after):
        return (one for one in self._sets if after is None or one.holders > after)

    def blobs_held_by(self, holders, limit):
        return [SimpleNamespace(blob=self._oldest)]


def scope(reachable="abcde", **changes):
    whole = CensusScope(
        replicas=3,
        quorum=2,
        reachable=frozenset(reachable),
        away=frozenset("abcde") - frozenset(reachable),
        leaving=frozenset(),
        verified=frozenset(reachable),
        zones={node: node for node in reachable},
    )
    return replace(whole, **changes)


def census(view, within):
    return CensusTaker(ManualClock()).update(view, within, applied_index=10)


def test_only_reachable_members_count():
    found = census(Sets(abc=1, abd=2, bde=4, de=8, x=16), scope("abc"))
    assert (found.under_replicated, found.at_risk, found.unreachable) == (30, 28, 24)
    assert (found.lost, found.held, found.fewest_replicas) == (16, {"d": 8, "e": 8}, 0)
    assert (found.replica_counts["b"], found.replica_bytes["d"]) == (7, 140)
    assert found.needs_repair


def test_leaving_member_keeps_a_blob_reachable_but_not_replicated():
    found = census(Sets(a=1, abc=2, bcde=4), scope(leaving=frozenset("a")))
    assert (found.under_replicated, found.unreachable, found.surplus) == (3, 0, 4)


def test_unverified_member_makes_a_count_of_zero_unknown():
    found = census(Sets(abc=1), scope(verified=frozenset("bcde")))
    assert (found.under_replicated, found.fewest_replicas, found.at_risk) == (None, None, 0)


def test_replicas_in_one_zone_count_as_one_zone():
    found = census(Sets(abc=1, cde=1), scope(zones=dict(zip("abcde", "xxyzw", strict=True))))
    assert (found.fewest_replicas, found.fewest_zones) == (3, 2)


def test_raised_number_of_replicas_needs_repair_at_once():
    taker, view = CensusTaker(ManualClock()), Sets(abc=5)
    assert taker.update(view, scope(), applied_index=10).under_replicated == 0
    found = taker.update(view, scope(replicas=4), applied_index=10)
    assert (found.under_replicated, found.needs_repair) == (5, True)


def test_late_replicas_of_steady_writes_need_no_repair_until_one_stays_missing():
    clock = ManualClock()
    taker = CensusTaker(clock)
    taker.update(Sets(abc=5), scope(), applied_index=10)

    def needs_repair(index, oldest_index):
        clock.advance(0.5)
        found = taker.update(Sets(ab=1, oldest_index=oldest_index), scope(), applied_index=index)
        assert found.under_replicated == 1
        return found.needs_repair

    assert not any(needs_repair(index, index - 1) for index in range(11, 50))
    assert [needs_repair(index, 48) for index in range(50, 62)][-1]


def test_many_sets_take_several_updates_and_are_unknown_until_then():
    nodes = "abcdefghijklmnopqrstuvwxyz"
    view = Sets(**{"".join(holders): 1 for holders in combinations(nodes, 3)})
    taker, within = CensusTaker(ManualClock()), scope(nodes[1:])
    assert taker.update(view, within, applied_index=10) is None
    assert taker.update(view, within, applied_index=10).under_replicated == 25 * 24 // 2
