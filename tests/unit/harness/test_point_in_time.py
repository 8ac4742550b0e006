"""The point-in-time check accepts exactly the states that a history allows at an index."""

import math

import pytest

from tests.support.checkers.point_in_time import MARKER, Change, Version, differences

OLD, NEW, DELETED = Version("1", "old"), Version("2", "new"), Version("3", MARKER)
HISTORY = {
    "key": [
        Change(first_index=10, last_index=10, versions=(OLD,)),
        Change(first_index=20, last_index=20, versions=(NEW, OLD)),
        Change(first_index=30, last_index=35, versions=(DELETED, NEW, OLD)),
        Change(first_index=40, last_index=math.inf, versions=(DELETED, NEW)),
    ]
}
STATES = [(), *(change.versions for change in HISTORY["key"])]


@pytest.mark.parametrize(
    ("index", "allowed"),
    [(9, {0}), (10, {1}), (19, {1}), (20, {2}), (30, {2, 3}), (35, {3}), (99, {3, 4})],
)
def test_only_the_possible_states_pass(index, allowed):
    passed = {
        n for n, state in enumerate(STATES) if not differences(HISTORY, {"key": state}, index)
    }
    assert passed == allowed


@pytest.mark.parametrize(
    "state",
    [
        {"key": (OLD, NEW)},
        {"key": (Version("9", "new"), OLD)},
        {"key": (Version("2", "damaged"), OLD)},
        {"key": (NEW, OLD), "never written": (OLD,)},
    ],
)
def test_wrong_order_id_body_or_key_fails(state):
    assert differences(HISTORY, state, 20)
