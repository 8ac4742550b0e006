"""Storage nodes on simulated Raft engines, where virtual time shows what a request waits for."""

from copy import replace

from sos.base.names.roles import Role
from sos.raft.api import Applied
from tests.support.raft_sim.cluster import Bed, BedSettings


def settled(settings):
    bed = Bed(1, settings)
    leader = bed.wait_leader()
    bed.settle()
    return bed, leader


def test_one_voter_and_all_storage_nodes_commit_nothing():
    """P12, P15: three of five members run, but only one of three voters."""
    bed, leader = settled(BedSettings(nodes=5, storage_nodes=2))
    for name in bed.members.voters - {leader.name}:
        bed.hosts[name].kill()
    outcomes, indexes = [], []

    bed.write(leader, then=outcomes.append)
    bed.read(bed.hosts[bed.names[-1]], then=indexes.append)
    bed.world.run_for(6.0)

    bed.check()
    assert not any(isinstance(outcome, Applied) for outcome in outcomes), "P12"
    assert (indexes, bed.leader()) == ([None], None), "P15"


def test_reader_on_a_storage_node_does_not_wait_for_the_next_batch():
    raft = replace(BedSettings().raft, storage_batch_s=60.0, heartbeat_s=0.15)
    bed, leader = settled(BedSettings(nodes=12, storage_nodes=9, raft=raft))
    reader = bed.hosts[bed.names[-1]]
    for _ in range(10):
        outcomes = []
        bed.write(leader, then=outcomes.append)
        assert bed.world.wait_for(outcomes.__len__, 1.0, step_s=0.001)
        bed.read(reader)
        bed.world.run_for(0.02)
        assert reader.machine.index >= outcomes[0].index
    bed.settle()


def test_leader_that_fails_during_a_demotion_has_a_successor():
    """P17: the demoted voter must not hold an entry that the two other voters lack."""
    bed, leader = settled(BedSettings(nodes=4))
    bed.is_static = False
    demoted, *others = (name for name in bed.names if name != leader.name)
    for name in others:
        bed.network.cut_off(leader.name, name)

    bed.change_role(leader, demoted, Role.STORAGE)
    bed.world.run_for(0.2)
    leader.kill(power=True)

    assert bed.wait_leader() is not leader
    bed.check()
