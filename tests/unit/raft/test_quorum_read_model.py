"""Model checking of the quorum read, with the model in ``tests/support/models/quorum_reads.py``.

To search every instance, also with one more entry and term, give the time for each search:

    python -m tests.unit.raft.test_quorum_read_model [SECONDS]
"""

import sys
from copy import replace
from itertools import product
from typing import Final

import pytest

from sos.link.position import Position
from sos.service.quorum_read.connections import Reply, Standing
from sos.service.quorum_read.rounds import judge, replies_needed
from tests.support.models.quorum_reads import STALE, Guard, Record, Rules, is_enough, search

# Only a rollback needs these two guards. The other instances drop them, and so prove more.
_PLAIN: Final = Rules(without=frozenset({Guard.LEADER_ANSWERS, Guard.BARRIER_AFTER_START}))
_LISTS: Final = replace(_PLAIN, writes=False)

_BY_LOG: Final = {
    "truncation and snapshots": replace(_PLAIN, snapshots=True),
    "three terms": replace(_PLAIN, terms=3, writes=False),
    "restart": replace(_PLAIN, faults=("restart",)),
    "unsynced leader": replace(_PLAIN, syncs_late=True, faults=("restart",), entries=2),
    "one node grows": replace(
        _PLAIN, places=(0,), changing=((0, 0), (1, 0), (2, 0)), terms=1, entries=4
    ),
    "the only member is replaced": replace(
        _LISTS, places=(0,), nodes=2, changing=((0, 0), (1, 0)), entries=5, terms=3
    ),
    "three nodes shrink": replace(_LISTS, changing=((0, 0), (1, 0), (2, 0)), entries=4),
    "replacement": replace(_LISTS, nodes=4, changing=((2, 0), (3, 0)), terms=1),
    "competing lists": replace(_LISTS, nodes=4, changing=((0, 0), (3, 0))),
    "storage nodes": replace(_PLAIN, storage=(1, 2), switching=((0, 0), (1, 0), (2, 0))),
    "roles swap": replace(
        _LISTS, nodes=4, places=(0, 1, 2, 3), storage=(3,), switching=((2, 0), (3, 0)), terms=1
    ),
    "wipe": replace(_PLAIN, faults=("wipe",), changing=((2, 0), (2, 1)), terms=1),
    "wipe and election": replace(_PLAIN, faults=("wipe",), entries=2),
    "disk rollback": Rules(
        faults=("disk rollback",), terms=1, without=frozenset({Guard.LEADER_ANSWERS})
    ),
    "memory rollback": Rules(faults=("memory rollback",), terms=1),
    "forced recovery": replace(_PLAIN, faults=("recovery",), terms=1),
}
INSTANCES: Final = _BY_LOG | {
    f"{name}, by commit": replace(
        rules, by_commit=True, without=frozenset({Guard.BARRIER_AFTER_START})
    )
    for name, rules in _BY_LOG.items()
}
# The command above searches the others, which are slow or concern only the previous release.
_IN_CI: Final = [
    *(f"{name}, by commit" for name in _BY_LOG if name != "competing lists"),
    "competing lists",
    "disk rollback",
    "memory rollback",
]

# For each guard, an instance that needs it.
_NEEDED_IN: Final = {
    Guard.FOLLOWER_PUBLISHES_FIRST: "restart",
    Guard.LEADER_PUBLISHES_FIRST: "one node grows",
    Guard.SAME_MEMORY: "restart",
    Guard.BARRIER_AFTER_START: "disk rollback",
    Guard.FRESH_ANSWERS: "restart",
    Guard.MAJORITY: "restart",
    Guard.MEMBERS_ONLY: "replacement",
    Guard.VOTERS_ONLY: "storage nodes",
    Guard.INCARNATIONS: "wipe",
    Guard.SAME_EPOCH: "forced recovery",
    Guard.WAIT_FOR_APPLY: "restart",
    Guard.LIST_AFTER_WAIT: "three nodes shrink",
    Guard.LEADER_ANSWERS: "memory rollback",
}
_NEEDED_BY_COMMIT: Final = (
    Guard.SAME_TERM,
    Guard.COMMIT_PUBLISHED_FIRST,
    Guard.OWN_TERM_COMMITTED,
    Guard.FOLLOWER_PUBLISHES_FIRST,
    Guard.FRESH_ANSWERS,
    Guard.MAJORITY,
    Guard.WAIT_FOR_APPLY,
    Guard.LEADER_ANSWERS,
)


@pytest.mark.parametrize("name", _IN_CI)
def test_a_quorum_read_sees_every_committed_entry(name):
    """P8, P15: no reader misses an entry, whenever the answers are sampled."""
    rules = INSTANCES[name]
    found = search(rules)
    assert (found.wrong, found.path) == ("", ())
    assert found.is_complete, "the search was cut off: it proves nothing"
    assert found.lists or not (rules.changing or rules.switching), (
        "the bounds end before any change does"
    )


@pytest.mark.parametrize("guard", Guard, ids=lambda guard: guard.name.lower())
def test_search_finds_a_stale_read_without_each_guard(guard):
    names = [_NEEDED_IN[guard]] if guard in _NEEDED_IN else []
    names += ["restart, by commit"] if guard in _NEEDED_BY_COMMIT else []
    assert names
    for rules in (INSTANCES[name] for name in names):
        assert guard not in rules.without
        assert search(replace(rules, without=rules.without | {guard})).wrong == STALE


def test_the_product_accepts_only_answers_that_the_model_accepts():
    """P8: ``judge`` gets the positions of two members of three, whose logs end at 5 and 6."""
    listed, accepted = frozenset({(0, 0), (1, 0), (2, 0)}), set()
    for leader, commit, epoch, incarnation, term in product(
        (None, 0, 1), (0, 3), (0, 1), (0, 1), (1, 2)
    ):
        own = Position(0, 1, leader == 0, b"0", 5, commit * (leader == 0), 1, 0, 0.0)
        # A node publishes only a member list that names its own incarnation.
        members = b"%d" % incarnation
        other = Position(epoch, term, leader == 1, members, 6, commit * (leader == 1), 1, 0, 0.0)
        decisive = judge(own, [Reply.of(1, other)])
        if decisive is not None:
            accepted.add(leader)
            answers = {
                Record((0, 0), 0, leader == 0, 0, 1),
                Record((1, incarnation), 0, leader == 1, epoch, term),
            }
            assert is_enough(Rules(by_commit=True), frozenset(answers), listed, 0)
            assert decisive.log_index == (commit or 5 + leader)
            assert (decisive.standing == Standing.COMMITTING_LEADER) == bool(commit)
    assert accepted == {0, 1}


@pytest.mark.parametrize("voters", range(1, 6))
@pytest.mark.parametrize("reader", [0, 9], ids=["voter", "storage node"])
def test_the_product_asks_as_many_voters_as_the_model_needs(voters, reader):
    """P8: a storage node asks a whole majority, and a voter counts itself."""
    listed = frozenset((place, 0) for place in range(voters))
    peers = sorted(listed - {(reader, 0)})
    needed = replies_needed({str(place) for place, _ in listed}, str(reader))
    answers = frozenset(Record(who, 0) for who in [(reader, 0), *peers[:needed]])
    assert needed <= len(peers)
    assert is_enough(_PLAIN, answers, listed, 0)


if __name__ == "__main__":
    for title, small in INSTANCES.items():
        # An election after a rollback can break Raft itself.
        terms = small.terms + (not any("rollback" in fault for fault in small.faults))
        larger = replace(small, entries=small.entries + 1, terms=terms)
        for name, bounds in ((title, small), (f"{title}, larger", larger)):
            result = search(bounds, seconds_max=float(sys.argv[1]) if sys.argv[1:] else 60.0)
            outcome = result.wrong or ("complete" if result.is_complete else "cut off")
            sys.stdout.write(f"{name}: {result.states} states, {outcome} {result.path}\n")
