"""A member that still lacks old data is not in sync, also while no source for it runs."""

from types import SimpleNamespace

import pytest

from sos.shared.redundancy import Scheme
from tests.support.node_sim.erasure_scenario import started
from tests.support.node_sim.status import status


def row_of(machine, cluster):
    rows = status(cluster.leader())["members"] if cluster.leader() else ()
    return next((row for row in rows if row["node"] == machine.node_id), {})


def assert_never_in_sync(machine, cluster):
    def is_in_sync():
        return row_of(machine, cluster).get("in_sync")

    assert not cluster.world.wait_for(is_in_sync, 15.0), row_of(machine, cluster)
    assert row_of(machine, cluster)["reachable"]


def lose_half(cluster, machines):
    nodes = {machine.node_id for machine in machines}
    files = [
        SimpleNamespace(holder=node, blob=record.blob)
        for record in cluster.rows()
        for node in sorted(nodes.intersection(record.holders))
    ]
    cluster.lose(files[: len(files) // 2])


@pytest.mark.parametrize("source_role", ["leader", "follower"])
@pytest.mark.parametrize("scheme", [None, Scheme(2, 1)], ids=["replicas", "fragments"])
def test_member_is_not_in_sync_while_the_source_of_its_lost_files_is_down(scheme, source_role):
    with started(3) as cluster:
        if scheme:
            cluster.convert(scheme)
        cluster.wait(lambda: status(cluster.leader())["health"] == "healthy")
        rebuilt, other, source = sorted(
            cluster.machines.values(), key=lambda machine: machine is cluster.leader()
        )
        if source_role == "follower":
            other, source = source, other
        lose_half(cluster, [rebuilt] if scheme else [rebuilt, other])
        source.kill()
        cluster.wait(lambda: not row_of(rebuilt, cluster).get("in_sync"))

        assert_never_in_sync(rebuilt, cluster)
        source.start()
        cluster.wait(lambda: row_of(rebuilt, cluster).get("in_sync"))
