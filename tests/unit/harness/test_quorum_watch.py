"""The chaos suite attributes a lost replica to a drop, a removal or a wipe."""

from copy import replace

from tests.support.chaos.quorum_watch import Sample, reductions

BEFORE = Sample(
    index=10,
    quorum=2,
    members=frozenset("abcde"),
    decommissioned=frozenset(),
    holders={b"blob": frozenset("ab")},
    dropped_at={b"blob": 9},
)


def found(**changes):
    return list(reductions(BEFORE, replace(BEFORE, index=20, **changes)))


def test_drop_is_reported_with_the_remaining_replicas():
    after = {"holders": {b"blob": frozenset("a")}, "dropped_at": {b"blob": 15}}
    assert found(**after) == [("drop", b"blob", 1)]


def test_removed_member_does_not_count_although_it_stays_listed():
    after = {"members": frozenset("acde"), "decommissioned": frozenset("b")}
    assert found(**after) == [("removal", b"blob", 1)]


def test_wipe_and_earlier_drop_are_no_reductions():
    assert found(members=frozenset("acde")) == []
