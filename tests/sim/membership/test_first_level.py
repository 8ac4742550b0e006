"""A new cluster has the level of its release from its first entry."""

from contextlib import closing

import pytest

from sos.base.features import LEVEL
from tests.support.node_sim.cluster import Cluster


def formed(cluster):
    """Run until every node has a catalog, and no longer."""
    cluster.start()
    deadline_s = cluster.world.now + 60
    while any(machine.member is None for machine in cluster.machines.values()):
        assert cluster.world.now < deadline_s
        cluster.world.run_for(0.001)


def levels(cluster):
    members = (machine.member for machine in cluster.machines.values())
    return {member.consensus.feature_gate.applied_level() for member in members}


@pytest.mark.parametrize("has_master_key", [False, True])
@pytest.mark.parametrize("nodes", [1, 3])
def test_new_cluster_has_its_level_before_any_node_reports(nodes, has_master_key):
    with closing(Cluster(seed=0, nodes=nodes, has_master_key=has_master_key)) as cluster:
        formed(cluster)

        assert levels(cluster) == {LEVEL}
