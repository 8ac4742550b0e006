"""A new cluster adopts the level of its release, even if a founding member connects late."""

from contextlib import closing

import pytest

from sos.base.features import LEVEL
from tests.support.node_sim.cluster import Cluster


@pytest.mark.parametrize("has_master_key", [False, True])
def test_new_cluster_adopts_its_level_when_the_last_member_reports(has_master_key):
    with closing(Cluster(seed=0, nodes=3, has_master_key=has_master_key)) as cluster:
        cluster.start()
        machines = cluster.machines.values()
        deadline_s = cluster.world.now + 60
        while any(machine.member is None for machine in machines):
            assert cluster.world.now < deadline_s
            cluster.world.run_for(0.001)

        def levels():
            return {machine.member.consensus.feature_gate.applied_level() for machine in machines}

        cluster.heal({"n1", "n2"})
        cluster.world.run_for(20.0)
        assert cluster.leader() is not None
        assert LEVEL not in levels()

        cluster.heal()
        cluster.world.run_for(20.0)
        assert levels() == {LEVEL}
