"""The feature level rises by itself once every member has run the release for long enough."""

from contextlib import closing
from copy import replace
from unittest import mock

import pytest

from sos.base import features
from sos.base.features import LEVEL, LEVEL_SERVED_MIN
from sos.cluster import upgrade_timer
from sos.cluster.bootstrap import formation_record
from sos.node.core.periodic import Reporter
from tests.support.node_sim.cluster import Cluster
from tests.support.node_sim.status import ask_statuses

WINDOW_S = 60.0
SAVE_S = 5.0


class Upgraded(Cluster):
    """A cluster at the level of the last release."""

    let_disks_sleep = False

    def configured(self, config):
        return replace(
            config,
            test=replace(config.test, downgrade_window_s=WINDOW_S),
            node=replace(config.node, let_disks_sleep=self.let_disks_sleep),
        )

    def levels_after(self, seconds):
        self.world.run_for(seconds)
        members = (machine.member for machine in self.machines.values() if machine.is_up)
        return {member.consensus.feature_gate.applied_level() for member in members}


@pytest.fixture(autouse=True)
def _former_level(monkeypatch):
    monkeypatch.setattr(formation_record, "LEVEL", LEVEL_SERVED_MIN)
    monkeypatch.setattr(upgrade_timer, "_SAVE_S", SAVE_S)


@pytest.fixture
def cluster():
    with closing(Upgraded(seed=0, nodes=3)) as cluster:
        cluster.start()
        yield cluster


def test_level_rises_when_the_status_says_and_whatever_the_clock_says(cluster):
    assert cluster.levels_after(20.0) == {LEVEL_SERVED_MIN}
    for status in ask_statuses(cluster).values():
        assert 35 <= status["level_rises_in_s"] <= 45
    for machine in cluster.machines.values():
        machine.set_wall_clock(30 * 86_400_000)

    assert cluster.levels_after(30.0) == {LEVEL_SERVED_MIN}
    assert cluster.levels_after(20.0) == {LEVEL}
    assert {status["level_rises_in_s"] for status in ask_statuses(cluster).values()} == {None}


def test_count_survives_a_power_loss_and_omits_the_downtime(cluster):
    cluster.world.run_for(40.0)
    for machine in cluster.machines.values():
        machine.kill(power=True)
    cluster.world.run_for(10 * WINDOW_S)
    cluster.start()

    assert cluster.levels_after(15.0) == {LEVEL_SERVED_MIN}
    assert cluster.levels_after(15.0) == {LEVEL}


def test_level_waits_for_a_disconnected_member(cluster):
    """P46."""
    cluster.world.run_for(20.0)
    cluster.heal({"n1", "n2"})
    assert cluster.levels_after(2 * WINDOW_S) == {LEVEL_SERVED_MIN}
    status = ask_statuses(cluster)["n1"]
    assert (status["raisable_level"], status["level_rises_in_s"]) == (LEVEL, None)

    cluster.heal()
    assert cluster.levels_after(20.0) == {LEVEL}


def test_level_waits_for_a_member_that_is_rebuilt(cluster):
    cluster.world.run_for(20.0)
    wiped = cluster.machines["n3"]
    wiped.kill()
    assert cluster.levels_after(WINDOW_S) == {LEVEL_SERVED_MIN}

    wiped.wipe()
    wiped.start()
    assert cluster.world.wait_for(lambda: len(cluster.listed()) == 2, 60.0, step_s=0.001)
    cluster.heal({"n1", "n2"})  # This prolongs the time in which the member is not listed.
    cluster.world.run_for(10.0)
    cluster.heal()
    assert cluster.levels_after(WINDOW_S - 20.0) == {LEVEL_SERVED_MIN}
    assert cluster.levels_after(WINDOW_S) == {LEVEL}


def test_count_starts_again_when_an_older_release_appears(cluster, monkeypatch):
    cluster.world.run_for(50.0)
    old = cluster.machines["n2"].member
    node_report = Reporter._node_report

    def report_as_old(reporter):
        with mock.patch.object(features, "LEVEL", LEVEL - (reporter.member is old)):
            return node_report(reporter)

    with monkeypatch.context() as patch:
        patch.setattr(Reporter, "_node_report", report_as_old)
        cluster.world.run_for(2.0)
    for machine in cluster.machines.values():
        machine.kill(power=True)
    cluster.start()

    assert cluster.levels_after(WINDOW_S - 5.0) == {LEVEL_SERVED_MIN}
    assert cluster.levels_after(15.0) == {LEVEL}


@pytest.mark.parametrize("let_disks_sleep", [False, True])
def test_count_does_not_wake_a_sleeping_disk(monkeypatch, let_disks_sleep):
    monkeypatch.setattr(Upgraded, "let_disks_sleep", let_disks_sleep)
    with closing(Upgraded(seed=0, nodes=1)) as cluster:
        cluster.start()
        cluster.world.run_for(20.0)
        raft = cluster.machines["n1"].member.raft
        before, _ = raft.log_end
        writes = []
        monkeypatch.setattr(upgrade_timer.ReleaseTimeFile, "write", lambda _, s: writes.append(s))
        cluster.world.run_for(4 * SAVE_S)

        entry_count = raft.log_end[0] - before
        assert entry_count < 4
        assert len(writes) == (entry_count if let_disks_sleep else 4)
