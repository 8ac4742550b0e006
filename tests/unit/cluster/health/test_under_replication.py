"""The leader's census, taken by the real job from a real catalog, is withheld once it is stale."""

import asyncio
from copy import replace

import pytest

from sos.catalog.census import Census
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.cluster.monitors.under_replication import UnderReplicationMonitor
from sos.cluster.schedulers.resync import MemberView
from sos.status.capacity_types import StorageReport
from sos.workers.replicas.holder_sets import all_holder_sets
from tests.support.clock import ManualClock
from tests.support.job_gateway import JobGateway
from tests.support.samples.catalog import NODES, blob_body, blob_id, put
from tests.support.samples.worker_catalog import worker_catalog

A, B, C, _ = NODES


class Leader:
    def __init__(self, catalog):
        self.catalog, self.clock, self.gateway = catalog, ManualClock(), JobGateway()
        self.down = set()
        self.monitor = UnderReplicationMonitor(
            clock=self.clock,
            jobs=self.gateway.jobs,
            store=catalog.store,
            storage=lambda _: StorageReport(),
            is_compared=lambda view: view.is_connected,
        )

    def _view(self, node):
        return MemberView(
            node=node,
            is_connected=node not in self.down,
            is_fit=True,
            is_caught_up=True,
            is_up_to_date=True,
            inventory_generation=0,
            blobs_missing=self.catalog.peek(lambda view: view.member_replicas(node)).blobs_missing,
            bytes_missing=0,
        )

    def tick(self, to_remove=None):
        """Return the result of the job that this starts, if any, without delivering it."""
        started = len(self.gateway.started)
        self.clock.advance(0.5)
        self.monitor.update([self._view(node) for node in (A, B, C)], to_remove)
        jobs = self.gateway.started[started:]
        return asyncio.run(jobs[0].run(self.catalog)) if jobs else None

    def count(self, to_remove=None):
        if (result := self.tick(to_remove)) is not None:
            self.gateway.finish(result)
        return self.monitor.census

    def write(self, *holders):
        blob = blob_id(0, self.catalog.log.index)
        self.catalog.do(put(blob.hex(), replace(blob_body(0, holders), blob=blob)))
        return blob


@pytest.fixture(params=[None, 3])
def leader(request, tmp_path):
    with worker_catalog(tmp_path, request.param) as catalog:
        yield Leader(catalog)


@pytest.fixture
def blob(leader):
    """Two members are behind, so that only a job can count."""
    leader.write(B, C)
    return leader.write(A, B)


with_a_count = pytest.mark.parametrize("leader", [3], indirect=True)


def test_idle_cluster_is_counted_once(leader, blob):
    assert {leader.count().under_replicated for _ in range(30)} == {2}
    assert len(leader.gateway.started) == 1


@pytest.mark.parametrize("is_during_the_job", [False, True])
def test_loss_invalidates_the_census_at_once(leader, blob, is_during_the_job):
    result = leader.tick()
    if not is_during_the_job:
        leader.gateway.finish(result)
        assert leader.monitor.census.at_risk == 0
    leader.catalog.set_holders(blob, holders=(B,))
    if is_during_the_job:
        leader.gateway.finish(result)
    assert leader.monitor.census == Census()
    assert leader.count().at_risk == 1


def test_result_from_before_an_outage_is_discarded(leader, blob):
    result = leader.tick()
    for leader.down in ({B}, set()):
        leader.tick()
    leader.gateway.finish(result)
    assert leader.monitor.census == Census()


def test_census_expires_while_the_gateway_does_not_answer(leader, blob):
    leader.count()
    leader.write(A, B)
    for _ in range(12):
        leader.tick()
    assert leader.monitor.census == Census()


@with_a_count
def test_raised_number_of_replicas_needs_repair_at_once(leader, blob):
    leader.catalog.do(SetReplicas(replicas=2))
    assert leader.count().under_replicated == 0
    leader.catalog.do(SetReplicas(replicas=3))
    assert leader.count().under_replicated == 2
    assert leader.monitor.has_overdue_replicas


@with_a_count
def test_late_replicas_of_steady_writes_need_no_repair_until_one_stays_missing(leader):
    leader.count()
    for _ in range(20):
        late = leader.write(A, B)
        assert leader.count().under_replicated == 1
        assert not leader.monitor.has_overdue_replicas
        leader.catalog.set_holders(late, holders=(A, B, C))
    leader.write(A, B)
    for _ in range(12):
        leader.count()
    assert leader.monitor.has_overdue_replicas


@with_a_count
def test_room_is_estimated_only_while_a_removal_is_requested(leader, blob):
    assert leader.count("n3").room == {C: (100_000, 100_000)}
    assert leader.count().room == {}


@with_a_count
def test_blob_that_changes_its_set_during_the_job_is_counted_once(leader, blob, monkeypatch):
    """A removal would not wait for a blob that moved into a set that was already read."""
    catalog = leader.catalog
    first, last = catalog.peek(lambda view: list(view.holder_sets()))
    (moving,) = catalog.peek(lambda view: view.blobs_held_by(last.holders))

    async def move(_):
        catalog.set_holders(moving.blob, holders=first.holders)

    monkeypatch.setattr("sos.workers.replicas.holder_sets._ROWS", 1)
    monkeypatch.setattr(asyncio, "sleep", move)
    assert asyncio.run(all_holder_sets(catalog)) == [first, last]
    assert catalog.record(moving.blob).holders == first.holders
