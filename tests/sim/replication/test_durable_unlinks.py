"""P1: a catalog that a power cut leaves without its journal names no file that was unlinked."""

import pytest

from sos.catalog.schema.replicas.erasure import SetErasure, SetErasureAge
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.shared.redundancy import Scheme
from tests.support.node_sim.catalog import SharedReader
from tests.support.node_sim.placement_faults import _blobs_on
from tests.support.node_sim.scenario import Scenario, filled


@pytest.fixture
def cluster():
    with filled(Scenario(1, nodes=3), blob_count=1) as cluster:
        cluster.world.run_for(3.0)
        yield cluster


def overwrite(cluster):
    cluster.put(0)


def drop_a_replica(cluster):
    cluster.set_replicas(1)
    cluster.propose(SetReplicas(replicas=1))


def encode(cluster):
    cluster.erasure = Scheme(2, 1)
    cluster.propose(SetErasure(scheme=cluster.erasure, min_bytes=10_000))
    cluster.propose(SetErasureAge(after_s=0))


@pytest.mark.parametrize("free", [overwrite, drop_a_replica, encode])
def test_power_cut_after_an_unlink_does_not_bring_its_row_back(cluster, free):
    files = {machine: _blobs_on(machine) for machine in cluster.machines.values()}

    def unlinkers():
        return [machine for machine, blobs in files.items() if blobs - _blobs_on(machine)]

    free(cluster)
    cluster.wait(unlinkers)
    machine = unlinkers()[0]
    machine.kill()
    machine.catalog.take_back()

    with SharedReader(machine.catalog).view() as view:
        listed = {record.blob for record in view.blobs() if machine.node_id in record.holders}
    assert listed <= _blobs_on(machine)


def test_catalog_is_synced_once_for_an_unlink_and_not_while_idle(cluster, monkeypatch):
    synced = []
    monkeypatch.setattr(SharedReader, "sync_commits", lambda reader: synced.append(reader))
    (holders,) = cluster.holders().values()

    overwrite(cluster)
    cluster.world.run_for(30.0)
    assert len(synced) == len(holders)

    machines = list(cluster.machines.values())
    cluster.stop(*machines)
    for machine in machines:
        machine.start()
    cluster.world.run_for(30.0)
    assert len(synced) == len(holders)
