"""A simulated cluster with erasure coding, which a test drives step by step."""

from contextlib import contextmanager
from unittest.mock import AsyncMock

import pytest

from sos.blob.store.layout import blob_path
from sos.catalog.placement import Placement
from sos.catalog.schema.replicas.erasure import SetErasure, SetErasureAge
from sos.catalog.schema.replicas.placement import SetReplicas
from tests.support.node_sim.placement_faults import _blobs_on
from tests.support.node_sim.scenario import KEY, Scenario
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.workloads.clients import BUCKET

BLOBS = 6


class Coded(Scenario):
    def rows(self):
        self.wait(lambda: self.leader() is not None)
        with self.leader().store.view() as view:
            return view.blobs()

    def parents(self):
        return [record for record in self.rows() if record.parent is None]

    def schemes(self):
        return {record.scheme for record in self.parents()}

    def set_scheme(self, scheme):
        self.propose(SetErasure(scheme=scheme, min_bytes=10_000))

    def convert(self, scheme):
        self.set_scheme(scheme)
        self.wait(lambda: self.schemes() == {scheme} and self.is_settled())

    def is_settled(self):
        """Whether no work is left, and the disks have exactly the files that the catalog lists."""
        listed = {(node, record.blob) for record in self.rows() for node in record.holders}
        return self.progress() is None and listed == {
            (one.node_id, blob) for one in self.machines.values() for blob in _blobs_on(one)
        }

    def layout(self):
        return [set(record.nodes) for record in self.parents()]

    def targets(self):
        rank = Placement(self.watch.policy, self.watch.members).rank_fragments
        return [set(rank(one.blob)[: one.scheme.total]) for one in self.parents()]

    def last_error(self):
        return progress.last_error if (progress := self.progress()) else ""

    def lose(self, fragments):
        machines = {one.node_id: one for one in self.machines.values()}
        for fragment in fragments:
            machine = machines[fragment.holder]
            self.watch.note_damage(machine, fragment.blob)
            machine.disk.lose_file(blob_path(machine.blobs, fragment.blob))
            machine.kill_gateway(0)  # A new gateway triggers an inventory comparison.


@contextmanager
def started(nodes, *, replicas=None, age_s=0):
    cluster = Coded(1, nodes=nodes)
    try:
        with capturing_logs(cluster):
            cluster.start()
            cluster.wait(cluster.is_whole)
            if replicas:
                cluster.propose(SetReplicas(replicas=replicas))
            cluster.ask(lambda cases, session: cases.buckets.create(session, KEY, BUCKET))
            for number in range(BLOBS):
                cluster.put(number)
            cluster.propose(SetErasureAge(after_s=age_s))
            yield cluster
            cluster.watch.check()
    finally:
        cluster.close()


@pytest.fixture(autouse=True)
def without_orphan_sweep(monkeypatch):
    monkeypatch.setattr(
        "sos.cluster.schedulers.gc_watermark.WatermarkSamples.floor", lambda _: None
    )
    monkeypatch.setattr("sos.workers.gc.GarbageCollector.abandon_fragments", AsyncMock())
