"""Properties of the placement function: distinct targets, balance, zones and little movement."""

import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sos.catalog.placement import Placement
from sos.catalog.schema.model import Member
from sos.catalog.schema.replicas.placement import NodePlacement, PlacementPolicy
from sos.shared.redundancy import write_quorum

# Real ids share their first bytes, and differ in few others.
BLOBS = [bytes(8) + random.Random(number).randbytes(8) for number in range(6000)]


def members_of(nodes, *, leaving=(), incarnation=0):
    return [
        Member(node=f"{node.name}@{incarnation:016x}", address="", leaving=node.name in leaving)
        for node in nodes
    ]


def placement(replicas, nodes, **options):
    policy = PlacementPolicy(replicas=replicas, nodes=tuple(nodes))
    return Placement(policy, members_of(nodes, **options))


def weighted(*weights):
    return [NodePlacement(name=f"n{n}", weight=weight) for n, weight in enumerate(weights)]


def names(nodes):
    return [node.partition("@")[0] for node in nodes]


def load(placed):
    return Counter(name for blob in BLOBS for name in names(placed.targets(blob)))


clusters = st.lists(
    st.tuples(st.sampled_from(["", "a", "b", "c"]), st.integers(0, 1 << 50), st.booleans()),
    min_size=1,
    max_size=12,
).map(
    lambda rows: [
        NodePlacement(name=f"n{n}", zone=zone, weight=weight, is_out=is_out)
        for n, (zone, weight, is_out) in enumerate(rows)
    ]
)
blobs = st.binary(min_size=16, max_size=16)
counts = st.integers(1, 7)


@given(clusters, counts, blobs)
def test_targets_are_distinct_eligible_and_in_as_many_zones_as_possible(nodes, replicas, blob):
    placed = placement(replicas, nodes, leaving={"n1"})
    zones = {n.name: n.zone or n.name for n in nodes if not n.is_out and n.name != "n1"}
    targets = names(placed.targets(blob))
    assert len(set(targets)) == len(targets) == min(replicas, len(zones))
    assert len({zones[name] for name in targets}) == min(replicas, len(set(zones.values())))
    assert sorted(names(placed.rank(blob))) == sorted(n.name for n in nodes if n.name != "n1")


@given(clusters, counts, blobs)
def test_targets_depend_on_neither_incarnation_nor_member_order(nodes, replicas, blob):
    wiped = placement(replicas, nodes[::-1], incarnation=7)
    assert names(wiped.targets(blob)) == names(placement(replicas, nodes).targets(blob))


@given(clusters, counts, blobs)
def test_raising_the_number_keeps_every_target(nodes, replicas, blob):
    more = placement(replicas + 1, nodes).targets(blob)
    assert set(placement(replicas, nodes).targets(blob)) <= set(more)


@given(clusters, counts, blobs)
def test_avoiding_a_member_replaces_only_that_member(nodes, replicas, blob):
    placed = placement(replicas, nodes)
    if targets := placed.targets(blob):
        assert set(targets[1:]) <= set(placed.rank(blob, avoid=targets[:1])[:replicas])


def test_next_replica_goes_to_the_zone_that_has_none():
    nodes = [NodePlacement(name=f"n{n}", zone="abc"[n % 3]) for n in range(9)]
    placed = placement(3, nodes)
    for blob in BLOBS[:100]:
        assert names(placed.rank(blob, holders=placed.eligible[:2]))[0] in ("n2", "n5", "n8")


def test_full_replication_targets_every_member_that_stays():
    assert names(placement(None, weighted(1, 5, 9), leaving={"n1"}).targets(BLOBS[0])) == [
        "n0",
        "n2",
    ]


@pytest.mark.parametrize("weights", [[1] * 6, [1] * 20, [2, 2, 2, 2, 4, 4, 4, 4], [1, 2, 3] * 4])
def test_no_node_gets_a_tenth_more_than_its_share_of_the_capacity(weights):
    # The smallest of unequal nodes get a little less than their share, which costs little room.
    least = 0.9 if len(set(weights)) == 1 else 0.85
    held = load(placement(3, weighted(*weights)))
    for number, weight in enumerate(weights):
        fair = 3 * len(BLOBS) * weight / sum(weights)
        assert least * fair <= held[f"n{number}"] <= 1.1 * fair


def test_seventh_node_takes_its_fair_share_and_nothing_else_moves():
    six, seven = placement(3, weighted(*[1] * 6)), placement(3, weighted(*[1] * 7))
    moved = Counter(
        name for blob in BLOBS for name in names({*seven.targets(blob)} - {*six.targets(blob)})
    )
    assert moved.keys() == {"n6"}
    assert moved["n6"] <= 1.2 * 3 * len(BLOBS) / 7


@pytest.mark.parametrize(
    ("replicas", "count", "leaving", "quorum"),
    [(1, 5, 0, 1), (2, 5, 0, 2), (3, 30, 0, 2), (5, 5, 1, 3), (3, 1, 0, 1), (None, 4, 1, 3)],
)
def test_write_quorum_is_a_majority_of_the_replicas(replicas, count, leaving, quorum):
    members = members_of(weighted(*[1] * count), leaving={f"n{n}" for n in range(leaving)})
    assert write_quorum(members, replicas) == quorum
