"""The census never claims more safety than there is. Each letter is a member."""

from itertools import product

import pytest
from msgspec.structs import replace

from sos.catalog.census import CensusMember, Scope, Tally, census_from_counters
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.shared.redundancy import Scheme


def scope(replicas=3, *, zones="vwxyz", down="", leaving="", uncompared="", full=""):
    members = tuple(
        CensusMember(
            node=node,
            zone=zone,
            leaving=node in leaving,
            is_full=node in full,
            is_reachable=node not in down,
            is_compared=node not in uncompared,
        )
        for node, zone in zip("abcde", zones, strict=False)
    )
    return Scope(replicas, members)


def census(within, scheme=None, **blobs):
    sets = [
        HolderSet(holders=tuple(holders), blob_count=count, size_bytes=10 * count, scheme=scheme)
        for holders, count in blobs.items()
    ]
    return Tally(within).add(sets).census()


def test_only_reachable_members_count():
    found = census(scope(down="de"), abc=1, abd=2, bde=4, de=8, x=16)
    assert (found.under_replicated, found.at_risk, found.unreachable) == (30, 28, 24)
    assert (found.lost, found.held, found.fewest_replicas) == (16, {"d": 8, "e": 8}, 0)
    assert (found.stored["b"], found.stored["d"]) == ((7, 70), (14, 140))


def test_leaving_member_keeps_a_blob_reachable_but_not_replicated():
    found = census(scope(leaving="a"), a=1, abc=2, bcde=4)
    assert (found.under_replicated, found.unreachable, found.surplus) == (3, 0, 4)


def test_uncompared_member_makes_a_count_of_zero_unknown():
    found = census(scope(uncompared="a"), abc=1)
    assert (found.under_replicated, found.fewest_replicas, found.at_risk) == (None, None, 0)


def test_replicas_in_one_zone_count_as_one_zone():
    found = census(scope(zones="xxyzw"), abc=1, cde=1)
    assert (found.fewest_replicas, found.fewest_zones) == (3, 2)


def test_without_blobs_the_next_blob_counts():
    found = census(scope(zones="xxxyy"))
    assert (found.fewest_replicas, found.fewest_zones) == (3, 2)


@pytest.mark.parametrize(
    ("state", "short"), [({}, 10), ({"down": "c"}, 0), ({"full": "c"}, 0), ({"leaving": "c"}, 0)]
)
def test_blob_is_short_only_of_zones_that_can_take_it(state, short):
    assert census(scope(2, zones="xxy", **state), ab=10, ac=1).short_of_zones == short


def test_counters_give_the_same_census_as_the_holder_sets_or_none():
    answered = 0
    for first, second, down, leaving in product(
        ("abc", "ab", "c"), ("ac", "bc", "a", "x"), ("", "c", "bc"), ("", "b", "c")
    ):
        within, blobs = scope(None, zones="xxy", down=down, leaving=leaving), {first: 1, second: 2}
        missing = {node: sum(n for at, n in blobs.items() if node not in at) for node in "abc"}
        if quick := census_from_counters(within, 3, missing):
            exact = census(within, **blobs)
            quick.stored = exact.stored
            assert quick == exact
            answered += 1
    assert answered > 20


@pytest.mark.parametrize("replicas", [None, 3])
@pytest.mark.parametrize(
    ("down", "figures"),
    [("e", (0, 0, 0, 3)), ("a", (1, 0, 0, 2)), ("ab", (1, 1, 0, 1)), ("abcd", (1, 1, 1, 0))],
)
def test_encoded_blob_is_judged_by_its_spare_fragments(replicas, down, figures):
    found = census(scope(replicas, down=down), Scheme(2, 2), abcd=1)
    assert (
        found.under_replicated,
        found.at_risk,
        found.unreachable,
        found.fewest_replicas,
    ) == figures
    assert (found.stored["a"], found.encoded.raw_bytes, found.surplus) == ((1, 5), 20, 0)


@pytest.mark.parametrize(("zones", "fewest"), [("xxyyz", 2), ("xxxyz", 1)])
def test_zone_may_fail_only_with_at_most_the_parity_fragments(zones, fewest):
    assert census(scope(zones=zones), Scheme(3, 2), abcde=1).fewest_zones == fewest


def test_scheme_limits_the_tolerance_before_any_blob_is_encoded():
    within = replace(scope(None), erasure=Scheme(4, 1), may_have_fragments=True)
    assert census(within, abcde=1).fewest_replicas == 2
    assert census_from_counters(within, 1, dict.fromkeys("abcde", 0)) is None
