"""An idle cluster with the real periods of its background work writes nothing."""

from contextlib import closing
from copy import replace

import pytest

from sos.base.limits import SCRUB_START_S
from sos.catalog.schema.replicas.erasure import SetErasureAge
from sos.config import model
from sos.shared.redundancy import Scheme
from tests.support.node_sim.blob_disks import simulating_blob_disks
from tests.support.node_sim.erasure_scenario import Coded
from tests.support.node_sim.scenario import KEY
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.workloads.clients import BUCKET


class Idle(Coded):
    def configured(self, config):
        test = model.TestConfig(enabled=True, disk_reserve_bytes=1 << 20)
        return replace(super().configured(config), test=test)

    def writes_within(self, seconds):
        """Return the writes to the simulated disks and to the real files."""

        def real_files():
            return {(str(path), path.stat().st_ctime_ns) for path in self.home.rglob("*")}

        before, writes = real_files(), []
        for machine in self.machines.values():
            machine.disk.on_change = lambda name=machine.name: writes.append((name, self.world.now))
        self.world.run_for(seconds)
        return [*writes, *sorted(before ^ real_files())]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("nodes", "disks", "minutes"),
    [
        (1, 1, 11),
        pytest.param(1, 0, 180, marks=pytest.mark.long),
        pytest.param(3, 0, 61, marks=pytest.mark.long),
    ],
)
def test_nothing_is_written_after_the_first_scrub(nodes, disks, minutes):
    cluster = Idle(1, nodes=nodes, disks=disks)
    with capturing_logs(cluster), simulating_blob_disks(cluster), closing(cluster):
        cluster.start()
        cluster.wait(cluster.is_whole)
        cluster.ask(lambda cases, session: cases.buckets.create(session, KEY, BUCKET))
        for number in (1, 2, 2):
            cluster.put(number)
        if nodes == 3:
            cluster.propose(SetErasureAge(after_s=5))
            cluster.convert(Scheme(2, 1))
        assert cluster.writes_within(SCRUB_START_S + 90)

        assert cluster.writes_within(60 * minutes) == []

        cluster.put(3)
        cluster.watch.check()
