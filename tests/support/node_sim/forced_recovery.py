"""Runs `sos recover` on the survivors of simulated machines that are lost for good."""

from unittest.mock import patch

from sos.cluster.recovery import force_recover
from sos.raft.epochs import count_of


def recover_without(cluster, lost) -> None:
    """Stop all nodes, recover the others, and add the ``lost`` machines again as empty nodes."""
    survivors = [machine for machine in cluster.machines.values() if machine not in lost]
    for machine in cluster.machines.values():
        machine.heal()
        machine.kill(power=True)
    only, begun = [machine.name for machine in survivors], 0
    with patch.object(force_recover, "probe_catalog"):  # It would fork.
        for machine in survivors:
            machine.catalog.close()
            data = machine.config.node.data
            _, plan = force_recover.recover(
                machine.disk, data, only, clock=machine.clock, is_sure=True, begun=begun
            )
            only, begun = plan.others.split(","), count_of(plan.survivors.epoch)
    for machine in lost:
        cluster.watch.note_wipe(machine)
        machine.wipe()
        machine.place(cluster.joining_config(machine.name, machine.config.node.role))
    cluster.admit(lost)
    cluster.world.count("recovered")
