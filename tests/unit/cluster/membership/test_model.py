"""Model checking of the rules for wiped members and membership changes.

The models are in ``tests/support/models``. The search looks for these violations:

- a leader that lacks a committed entry;
- two commits that differ;
- two leaders in one term;
- a removal that leaves a blob without a write quorum of holders;
- a state from which the cluster makes no progress although all nodes are up and connected.

To search further than CI does, give the time for each instance:

    python -m tests.unit.cluster.membership.test_model [SECONDS]
"""

import sys
import time
from copy import replace
from typing import Final

import pytest

from tests.support.models import changes, wipes
from tests.support.models.changes import (
    TOO_FEW,
    add,
    add_storage,
    demote,
    move,
    promote,
    remove,
    replacement,
)
from tests.support.models.raft import BLOCKED, DIFFER, LACKS, TWO_LEADERS

_LOST: Final = {LACKS, DIFFER, TWO_LEADERS}
_BLOCKED: Final = {BLOCKED}

# --- Wipes ----------------------------------------------------------------------------------------
SMALL: Final = wipes.Rules(writes=0)


def test_one_wipe_loses_nothing_and_blocks_nothing() -> None:
    """P12, P13: one entry removes the old incarnation and another adds the new one, in any
    schedule.
    """
    found = wipes.search(SMALL)
    assert (found.wrong, found.path) == ("", ())
    assert found.is_complete, "the search was cut off: it proves nothing"
    assert found.states > 10_000


@pytest.mark.parametrize(
    ("rules", "wrong"),
    [
        (wipes.Rules(counted_by_name=True), _LOST),
        (wipes.Rules(one_entry=True), _LOST),
        (wipes.Rules(two_wipes_at_once=True, wipes=2, writes=0), _BLOCKED),
        (wipes.Rules(places=(0, 1), writes=0), _BLOCKED),
    ],
    ids=["counted by name", "one entry", "second wipe too early", "one of two wiped"],
)
def test_search_finds_a_violation_without_each_wipe_rule(
    rules: wipes.Rules, wrong: set[str]
) -> None:
    """The search can find violations. The last two cases require `sos recover`."""
    found = wipes.search(rules, blocks=wrong is _BLOCKED)
    assert found.wrong in wrong, found


# --- Changes --------------------------------------------------------------------------------------
REPLACE: Final = changes.Rules(requests=(replacement(0, 3),))
TWICE: Final = changes.Rules(
    requests=(replacement(0, 3), replacement(1, 4)), nodes=5, lists=6, terms=1
)
WRITTEN: Final = changes.Rules(requests=(remove(0),), nodes=3, holders=())
CONFLICTING: Final = changes.Rules(requests=(add(3), remove(0), add(0)), lists=2)
ONE_AND_TWO: Final = changes.Rules(
    requests=(add(1), remove(0), remove(1)), places=(0,), nodes=2, holders=(0,), lists=4, terms=3
)
TWO_ADDED: Final = changes.Rules(requests=(add(3), add(4)), nodes=5, lists=2)
MOVED: Final = changes.Rules(requests=(move(1),), nodes=3, wiped=(0, 1, 2))
REMOVE_AND_WIPE: Final = changes.Rules(requests=(remove(0),), nodes=3, wiped=(0, 1, 2), lists=4)
REPLACE_AND_WIPE: Final = replace(REPLACE, wiped=(0, 1, 2, 3), lists=5, terms=1)
ADD_AND_WIPE: Final = changes.Rules(requests=(add(3),), wiped=(0, 1, 2, 3))
ROLES_SWAPPED: Final = changes.Rules(
    requests=(promote(2), demote(0)), nodes=3, storage=(2,), lists=2
)
_FOUR_SWAP: Final = changes.Rules(
    requests=(promote(3), demote(0)), places=(0, 1, 2, 3), storage=(3,), holders=(0, 1, 2), lists=2
)
ROLES_AND_WIPE: Final = replace(_FOUR_SWAP, requests=(promote(3),), wiped=(1, 3), terms=1)
ONE_VOTER: Final = changes.Rules(
    requests=(add_storage(1), promote(1), demote(0), demote(1)),
    places=(0,),
    nodes=2,
    holders=(0,),
    terms=3,
)
# Two lists that each add one member have disjoint majorities only if the original count is even.
TWO_LEAD: Final = changes.Rules(
    requests=(add(4), add(5)),
    places=(0, 1, 2, 3),
    nodes=6,
    lists=1,
    terms=3,
    begins=("n0 is elected in term 1 by (1, 2)", "n1 is elected in term 2 by (2, 3)"),
)


@pytest.mark.parametrize(
    ("rules", "reached"),
    [
        (REPLACE, {(1, 2, 3)}),
        (TWICE, {(2, 3, 4)}),
        (WRITTEN, {(1, 2)}),
        (CONFLICTING, {(0, 1, 2, 3), (1, 2)}),
        (ONE_AND_TWO, {(0,), (1,)}),
        (MOVED, {(0, 1), (0, 2), (1, 2), (0, 1, 2)}),
        (REMOVE_AND_WIPE, {(0, 2), (1, 2)}),
        (REPLACE_AND_WIPE, {(0, 1, 3), (1, 2, 3)}),
        (ROLES_SWAPPED, {(0, 1, 2), (1,), (1, 2)}),
        (ROLES_AND_WIPE, {(0, 1, 2), (0, 1, 2, 3), (0, 2)}),
        (ONE_VOTER, {(0,), (0, 1), (1,)}),
    ],
    ids=[
        "replace",
        "replace twice",
        "a blob written meanwhile",
        "conflicting requests",
        "one and two members",
        "a move and a wipe",
        "a removal and a wipe",
        "a replacement and a wipe",
        "a promotion and a demotion",
        "roles and a wipe",
        "one voter and a storage node",
    ],
)
@pytest.mark.long_except("replace")
def test_a_change_of_members_loses_nothing_and_blocks_nothing(
    rules: changes.Rules, reached: set[tuple[int, ...]]
) -> None:
    """The rules hold for every choice of leader and request."""
    found = changes.search(rules)
    assert (found.wrong, found.path) == ("", ())
    assert found.is_complete, "the search was cut off: it proves nothing"
    assert reached <= found.lists, "the bounds end before the change does"


@pytest.mark.parametrize(
    ("rules", "wrong"),
    [
        (replace(TWO_LEAD, before_own_term=True, learners_at_once=True), _LOST),
        (replace(TWO_ADDED, before_last_list=True), _LOST),
        (replace(TWICE, blobs_not_awaited=True), {TOO_FEW}),
        (replace(WRITTEN, leaving_counted=True), {TOO_FEW}),
        (replace(REPLACE, never_hands_over=True), _BLOCKED),
        (replace(ADD_AND_WIPE, learners_at_once=True), _BLOCKED),
        (replace(_FOUR_SWAP, storage_acknowledges=True), _LOST),
    ],
    ids=[
        "before the own term",
        "before the last list",
        "blobs not awaited",
        "leaving counted",
        "no leader transfer",
        "learners at once",
        "a storage node acknowledges",
    ],
)
def test_search_finds_a_violation_without_each_change_rule(
    rules: changes.Rules, wrong: set[str]
) -> None:
    found = changes.search(rules, blocks=wrong is _BLOCKED)
    assert found.wrong in wrong, found


def test_a_removal_does_not_wait_for_a_blob_that_only_an_absent_member_has() -> None:
    """Documents a known limit, in a cluster that grew faster than it could resync.

    A blob that only an unreachable member holds is not brought to a write quorum before a removal.
    It was already under-replicated, and it loses no replica.
    """
    grown = changes.Rules(requests=(remove(3),), places=(0, 1, 2, 3), holders=(0,), terms=1)
    found = changes.search(grown, blocks=False)
    assert found.wrong == TOO_FEW
    assert found.path[-1].endswith("the list n0 n1 n2, leaving nobody; the blob is on n0")


def _search_further(seconds_max: float) -> None:
    instances: dict[str, wipes.Rules | changes.Rules] = {
        "one wipe and a write": wipes.Rules(entries=4),
        "one wipe and two writes": wipes.Rules(writes=2),
        "two wipes in turn": wipes.Rules(wipes=2, entries=6),
        "three terms": wipes.Rules(terms=3),
        "mutant: an unknown incarnation is refused": wipes.Rules(
            unknown_refused=True, terms=3, wipes=2, writes=0
        ),
        "replace in three terms": replace(REPLACE, terms=3),
        "replace, and a blob written meanwhile": replace(REPLACE, holders=()),
        "replace twice in two terms": replace(TWICE, terms=2),
        "one is added, one is wiped": ADD_AND_WIPE,
        "replace and a wipe in two terms": replace(REPLACE_AND_WIPE, terms=2),
        "replace, a wipe, and a blob written meanwhile": replace(REPLACE_AND_WIPE, holders=()),
        "four members swap a vote": _FOUR_SWAP,
        "four members swap a vote, one is wiped": replace(
            _FOUR_SWAP, wiped=(0, 1, 3), lists=3, terms=1
        ),
        "two are added": TWO_ADDED,
        "two leaders add one each": TWO_LEAD,
        "more conflicting requests": replace(
            CONFLICTING, requests=(*CONFLICTING.requests, remove(1)), lists=4
        ),
    }
    for name, rules in instances.items():
        began = time.monotonic()
        if isinstance(rules, wipes.Rules):
            found = wipes.search(rules, seconds_max=seconds_max)
        else:
            found = changes.search(rules, seconds_max=seconds_max)
        outcome = found.wrong or ("nothing" if found.is_complete else "nothing so far")
        seconds = time.monotonic() - began
        sys.stdout.write(f"{name}: {found.states} states in {seconds:.0f} s: {outcome}\n")
        sys.stdout.writelines(f"    {step}\n" for step in found.path)
        sys.stdout.flush()


if __name__ == "__main__":
    _search_further(float(sys.argv[1]) if len(sys.argv) > 1 else 600.0)
