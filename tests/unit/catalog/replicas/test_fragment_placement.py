"""Where fragments go, and how many failures an encoded blob survives."""

from collections import Counter

from sos.catalog.placement import PLACEMENT_GROUPS, Placement
from sos.catalog.redundancy import Redundancy
from sos.catalog.schema.replicas.placement import NodePlacement, PlacementPolicy
from sos.shared.redundancy import Scheme
from tests.support.samples.catalog import blob_id, member

SCHEME = Scheme(4, 2)
NODES = [f"n{at}@{at:016x}" for at in range(24)]


def cluster(count, *, out=()):
    """Return the policy and the members of three zones under `replicas all`."""
    nodes = (NodePlacement(name=f"n{n}", zone=f"z{n % 3}", is_out=n in out) for n in range(count))
    policy = PlacementPolicy(nodes=tuple(nodes), erasure=SCHEME, may_have_fragments=True)
    return policy, [member(node) for node in NODES[:count]]


def test_fragments_spread_evenly_in_a_bounded_number_of_sets():
    placement, redundancy = Placement(*cluster(24)), Redundancy(*cluster(24)).of(SCHEME)
    sets = {frozenset(placement.rank_fragments(blob_id(n))[:6]) for n in range(5000)}
    assert len(sets) <= PLACEMENT_GROUPS
    assert {redundancy.zone_failures_survived(one) for one in sets} == {1}
    shares = Counter(node for one in sets for node in one)
    assert max(shares.values()) < 1.4 * min(shares[node] for node in NODES)


def test_encoded_blob_survives_as_many_failures_as_it_has_parity():
    for down in range(4):
        redundancy = Redundancy(*cluster(7), reachable=NODES[down:]).of(SCHEME)
        assert redundancy.failures_survived(NODES[:6]) == 2 - down
        assert redundancy.is_at_risk(NODES[:6]) == (down >= 2)
        assert redundancy.is_readable(NODES[:6]) == (down <= 2)
        assert redundancy.is_lost(NODES[down:6]) == (down > 2)


def test_under_full_replication_an_out_mark_concerns_only_fragments():
    placement, redundancy = Placement(*cluster(7, out=[0])), Redundancy(*cluster(7, out=[0]))
    assert redundancy.missing_replicas(NODES[:7]) == 0
    assert NODES[0] in placement.targets(blob_id(1))
    assert redundancy.of(SCHEME).missing_replicas(NODES[:6]) == 1
    assert placement.rank_fragments(blob_id(1))[-1] == NODES[0]
