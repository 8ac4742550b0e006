"""P27: once the faults have ended and a scrub has run, the status is true and becomes healthy."""

from __future__ import annotations

from typing import Final

from sos.blob.store.verify import Expected, ReplicaState, check_replica
from tests.support.checkers.status_truth import Facts, overstatements, understatements
from tests.support.node_sim.status import status

_STEP_S: Final = 0.5
_SETTLE_S: Final = 120.0
# The leader counts periodically, and gives the replicas of a new blob 5 s to arrive.
_STALE_S: Final = 8.0


def check_status(cluster) -> None:
    """Scrub, and then compare the status of every node with the files until all are healthy."""
    world, watch = cluster.world, cluster.watch
    _scrub(cluster)
    began_s = true_at_s = world.now
    while True:
        untrue, pending = _compare(cluster)
        if not untrue and not pending:
            world.count("status_checked")
            return
        if not untrue:
            true_at_s = world.now
        if world.now > true_at_s + _STALE_S:
            watch.fail("P27", untrue[0])
        elif world.now > began_s + _SETTLE_S:
            watch.fail("P27", f"after {_SETTLE_S:.0f} s, {(untrue or pending)[0]}")
        watch.check()
        world.run_for(_STEP_S)


def _scrub(cluster) -> None:
    request = None

    def is_scrubbed() -> bool:
        nonlocal request
        cluster.watch.check()
        if not cluster.is_steady():
            return False
        # Repeating the request reaches a node that has restarted.
        request = cluster.leader().member.replication.scrubs.start_now(request)
        states = [machine.member.replication.scrubs.own() for machine in cluster.machines.values()]
        return all(request in state["requests"] and state["is_done"] for state in states)

    if not cluster.world.wait_for(is_scrubbed, _SETTLE_S, step_s=0.25):
        what = "the scrub does not end" if cluster.is_steady() else "the members do not settle"
        cluster.watch.fail("P17", f"{what}: {cluster.describe_state()}")
    cluster.watch.check()


def _compare(cluster) -> tuple[list[str], list[str]]:
    if not cluster.is_steady():
        return [], [f"the members have not settled: {cluster.describe_state()}"]
    facts, untrue, pending = _read_facts(cluster), [], []
    for document in map(status, cluster.machines.values()):
        untrue += overstatements(document, facts)
        pending += understatements(document, facts)
    if not pending and not cluster.is_whole():  # Surplus replicas could hide a shortfall.
        pending.append(f"the replicas have not settled: {cluster.describe_state()}")
    return untrue, pending


def _read_facts(cluster) -> Facts:
    machines, bodies = cluster.machines.values(), cluster.watch.bodies()
    return Facts(
        files={
            record.blob.hex(): {
                machine.name
                for machine in machines
                for file in record.fragments or [record]
                if _is_intact(machine, file)
            }
            for record in bodies
        },
        schemes={record.blob.hex(): record.scheme for record in bodies if record.scheme},
        zones={machine.name: machine.config.node.zone for machine in machines},
        voters={member.name for member in cluster.watch.members if member.is_voter},
        replicas=cluster.replicas,
    )


def _is_intact(machine, record) -> bool:
    expected = Expected(blob_id=record.blob, size_bytes=record.size_bytes, crc64=record.crc64)
    directories = (path.rsplit("/", 2)[0] for path in machine.durable_files(record.blob))
    checked = (check_replica(machine.disk, directory, expected) for directory in directories)
    return any(one.state is ReplicaState.SOUND for one in checked)
