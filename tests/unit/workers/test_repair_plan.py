"""Which members gain and lose a replica."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sos.catalog.placement import Placement
from sos.catalog.schema.model import BlobRecord, Fragment, Member
from sos.catalog.schema.replicas.placement import NodePlacement, PlacementPolicy
from sos.service.replicas.plan import Conditions, Planner, Replace
from sos.shared.redundancy import Scheme

NODES = [f"n{number}@{number:016x}" for number in range(6)]
BLOBS = [random.Random(seed).randbytes(16) for seed in range(200)]
subsets = st.frozensets(st.sampled_from(NODES))
blobs = st.sampled_from(BLOBS)


def cluster_of(*, out=(), leaving=(), zones=6, replicas=3, erasure=None):
    entries = tuple(
        NodePlacement(name=f"n{number}", zone=f"z{number % zones}", is_out=node in out)
        for number, node in enumerate(NODES)
    )
    members = [
        Member(node=node, address="", blob_address="", s3_address="", leaving=node in leaving)
        for node in NODES
    ]
    return PlacementPolicy(replicas=replicas, nodes=entries, erasure=erasure), members


def planner_of(*, down=(), full=(), **placement):
    reachable = set(NODES) - set(down)
    return Planner(*cluster_of(**placement), Conditions(tuple(reachable), tuple(full)))


@given(blobs, subsets, subsets, subsets, subsets)
def test_trim_leaves_three_reachable_replicas_that_count(blob, holders, down, out, leaving):
    trim = planner_of(down=down, out=out, leaving=leaving).trim(blob, holders)
    if trim.dropped:
        assert len(trim.kept) == 3
        assert set(trim.kept) <= holders - down - out - leaving - set(trim.dropped)


@given(blobs, subsets.filter(bool), st.integers(1, 6))
def test_a_move_ends_at_the_targets(blob, holders, zones):
    planner = planner_of(zones=zones)
    holders |= set(planner.move_targets(blob, holders))
    assert set(planner.trim(blob, holders).kept) == set(
        Placement(*cluster_of(zones=zones)).targets(blob)
    )


@given(blobs, subsets.filter(bool), subsets)
def test_full_members_get_nothing_and_moves_come_to_rest(blob, holders, full):
    planner = planner_of(full=full, zones=3)
    added = set(planner.move_targets(blob, holders))
    assert not full & {*added, *planner.repair_targets(blob, holders)}
    assert not planner.move_targets(blob, planner.trim(blob, holders | added).kept)


def test_repair_starts_only_when_the_holder_is_out_and_uses_all_survivors():
    lost, holders = NODES[:1], NODES[:3]
    assert not planner_of(down=lost).shortfall(holders)
    planner = planner_of(down=lost, out=lost)
    chosen = {tuple(planner.repair_targets(blob, holders)) for blob in BLOBS}
    assert chosen == {(node,) for node in NODES[3:]}


def test_repair_fills_the_missing_zone():
    planner = planner_of(zones=3)
    for blob in BLOBS:
        assert planner.repair_targets(blob, NODES[:2]) in ([NODES[2]], [NODES[5]])


def test_blobs_that_cannot_be_repaired_have_a_reason():
    assert "room" in planner_of(full=NODES[2:]).obstacle(NODES[:2])
    assert "no holder" in planner_of(down=NODES[:2]).obstacle(NODES[:2])
    assert "fewer than 3" in planner_of(down=NODES[2:]).obstacle(NODES[:2])
    assert planner_of().obstacle(()) is None


def test_replicas_in_one_zone_spread_when_the_other_returns():
    """P1: otherwise, the loss of one zone would lose acknowledged writes."""
    holders, other_zone = [NODES[0], NODES[2]], set(NODES[1::2])
    assert not planner_of(replicas=2, zones=2, down=other_zone).candidates(holders)
    planner = planner_of(replicas=2, zones=2)
    for blob in BLOBS:
        added = planner.repair_targets(blob, holders)
        trim = planner.trim(blob, [*holders, *added])
        assert (len(other_zone.intersection(trim.kept)), len(trim.dropped)) == (1, 1)


@given(blobs, subsets, subsets, subsets, st.integers(1, 6))
def test_repair_comes_to_rest(blob, holders, down, full, zones):
    planner = planner_of(down=down, full=full, zones=zones)
    for _ in range(3):
        changed = {*planner.repair_targets(blob, holders), *planner.trim(blob, holders).dropped}
        holders ^= changed & planner.candidates(holders)
    assert not planner.candidates(holders)


@given(blobs, subsets, subsets, subsets)
def test_all_means_every_staying_member_and_no_drop(blob, holders, down, leaving):
    planner = planner_of(replicas=None, down=down, leaving=leaving)
    assert planner.repair_targets(blob, holders) == set(NODES) - leaving - holders
    assert not planner.trim(blob, holders).dropped


def encoded(blob, holders, scheme):
    fragments = tuple(Fragment(bytes([at]) * 16, 1, b"", node) for at, node in enumerate(holders))
    return BlobRecord(
        blob=blob,
        size_bytes=2,
        crc64=b"",
        reference_count=1,
        inline=False,
        scheme=scheme,
        fragments=fragments,
    )


def test_only_free_member_gets_the_lost_fragment_before_that_of_a_leaving_member():
    record = encoded(BLOBS[0], [NODES[0], NODES[1], None, NODES[3]], Scheme(2, 2))
    planner = planner_of(leaving=NODES[:1], full=NODES[4:])
    assert planner.fragment_repair(record) == Replace([NODES[2]], numbers=[2], copied=[])


@given(blobs)
def test_missing_zone_gets_a_fragment_from_the_crowded_zone(blob):
    record = encoded(blob, [NODES[0], NODES[1], NODES[3]], Scheme(2, 1))
    change = planner_of(zones=3).fragment_repair(record)
    assert change.targets in ([NODES[2]], [NODES[5]])
    assert change.numbers == change.copied in ([0], [2])


def test_encoding_waits_for_a_zone_but_not_for_one_of_its_members():
    def obstacle(*down):
        return planner_of(zones=3, erasure=Scheme(2, 1), down=down).conversion_obstacle()

    assert obstacle(NODES[0]) is None
    assert "too few zones" in obstacle(NODES[0], NODES[3])


def test_return_to_replicas_waits_until_all_of_them_fit():
    assert planner_of(full=NODES[3:]).conversion_obstacle() is None
    assert "fewer than 3 members" in planner_of(full=NODES[2:]).conversion_obstacle()


@pytest.mark.parametrize(
    ("zones", "with_room", "holders", "expected"),
    [
        pytest.param(6, [0, 1], [0, 1], [0, 1], id="one reserve"),
        pytest.param(6, [0, 1], [2, 3, 4], [0, 1], id="one of the full holders"),
        pytest.param(6, [0], [0, 1], [0, 1], id="a full holder before other full members"),
        pytest.param(3, [0, 1, 3], [0, 1], [1], id="one reserve for the missing zone"),
    ],
)
def test_encoding_uses_as_few_reserves_as_possible(zones, with_room, holders, expected):
    full = tuple(node for number, node in enumerate(NODES) if number not in with_room)
    conditions = Conditions(tuple(NODES), full, may_repair=full, may_exchange=full)
    planner = Planner(*cluster_of(zones=zones, erasure=Scheme(2, 1)), conditions)
    nodes = tuple(NODES[number] for number in holders)
    for blob in BLOBS:
        record = BlobRecord(
            blob=blob, size_bytes=2, crc64=b"", reference_count=1, inline=False, holders=nodes
        )
        targets = {NODES.index(node) for node in planner.conversion(record).targets}
        assert targets.issuperset(expected)
        assert len({number % zones for number in targets}) == 3
