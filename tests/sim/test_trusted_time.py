"""P44: the members of a cluster share one trusted time."""

import pytest

from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.runbooks import Runbook
from tests.support.node_sim.status import status

DAY_S = 86_400


@pytest.fixture(autouse=True)
def first_record(run):
    run.until(lambda: all(m.member.consensus.trusted_clock.running_time() for m in run.roles()))


def offsets_s(run):
    """Return the jump that doctor names on each node, or 0."""
    run.until(run.cluster.is_whole)
    run.cluster.world.run_for(4.0)
    offsets = []
    for machine in run.cluster.machines.values():
        document = status(machine)
        is_named = any(finding.runbook is Runbook.CLOCK_JUMPED for finding in diagnose(document))
        is_waiting = is_named and document["clock"] is not None  # A past jump can be named too.
        offsets.append(document["clock"]["offset_s"] if is_waiting else 0)
    return offsets


def everywhere(offset_s):
    return [pytest.approx(offset_s, abs=60)] * 3


def move_clocks(run, seconds):
    for machine in run.cluster.machines.values():
        machine.set_wall_clock(machine.clock.wall_offset_ms + seconds * 1000)


def keep_running(run, seconds):
    """Skip running time in which nothing happens."""
    move_clocks(run, seconds)
    for machine in run.cluster.machines.values():
        machine.clock.skip(seconds)


def test_wait_for_a_jump_survives_crashes_of_every_member(run):
    move_clocks(run, 40 * DAY_S)
    assert offsets_s(run) == everywhere(40 * DAY_S)

    for machine in run.roles():
        assert offsets_s(run) == everywhere(40 * DAY_S)
        keep_running(run, 4 * 3600)
        offsets_s(run)
        machine.kill()

    assert offsets_s(run) == everywhere(0)


def test_rolling_crashes_of_an_idle_cluster_are_no_jump(run):
    keep_running(run, 200 * DAY_S)
    assert offsets_s(run) == everywhere(0)

    for machine in run.roles():
        machine.kill()
        assert offsets_s(run) == everywhere(0)


def test_one_synchronized_member_confirms_only_a_clock_that_agrees(run, monkeypatch):
    leader, follower, confirming = run.roles()
    confirming.clock.is_ntp_on = True
    for machine in (leader, follower):
        machine.set_wall_clock(400 * DAY_S * 1000)
    assert offsets_s(run) == everywhere(400 * DAY_S)

    true_ms = run.cluster.world.wall_ms
    monkeypatch.setattr(run.cluster.world, "wall_ms", lambda: true_ms() + 400 * DAY_S * 1000)
    for machine in (leader, follower):
        machine.set_wall_clock(0)

    assert offsets_s(run) == everywhere(0)
