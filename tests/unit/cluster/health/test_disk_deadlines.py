"""Request deadlines follow slow disks, but not one hung disk."""

import asyncio
import mmap
from unittest.mock import Mock

import pytest

from sos.base.disk_health import cluster_wait_s, is_stalled
from sos.base.errors import OutcomeUnknown
from sos.base.limits import COMMIT_S_MAX
from sos.base.timing.slowdown import Slowdown
from sos.cluster.health.leader_transfer import DiskReport
from sos.cluster.peers import messages
from sos.cluster.peers.state import PeerState
from sos.link.disk_waits import DiskWaits, new_waits_memory
from sos.link.pending import Operations
from sos.node.drives.health import DriveHealth, GatewayHealth
from tests.support.clock import ManualClock


@pytest.mark.parametrize(
    ("waits_s", "expected_s", "stalled"),
    [
        ({"a": 8, "b": 0, "c": 0}, 0, "a"),
        ({"a": 8, "b": 7, "c": 6}, 7, ""),
        ({"a": 8, "b": 0}, 8, ""),  # The third voter is down, so commits need this disk.
        ({"a": 25, "b": 2, "c": 1}, 2, "a"),
        ({"a": 0, "b": 0, "c": 0, "d": 5, "e": 5}, 5, ""),
        ({"a": 0, "b": 0, "c": 0, "d": 99, "e": 99}, 0, "de"),
    ],
)
def test_slow_disks_are_awaited_and_a_hung_one_is_bypassed(waits_s, expected_s, stalled):
    assert cluster_wait_s(waits_s, voters="abc") == expected_s
    assert [node for node in waits_s if is_stalled(waits_s[node], expected_s)] == list(stalled)


def report(peers, **figures):
    """Let each member report its unfinished call and its longest finished call."""
    for node, (unfinished_s, finished_s) in figures.items():
        waits = {"unfinished_s": unfinished_s, "finished_s": finished_s}
        disk = DiskReport(sync_s=None, is_full=False, wait_s=max(waits.values()), **waits)
        peers.take_report(node, Mock(level=1, applied_index=0), commit_index=0)
        peers.take_disk(node, disk)


def test_hang_after_the_recovery_of_other_disks_is_bypassed():
    peers = PeerState(clock=ManualClock(), slowdown=Slowdown())
    members = Mock(voters="abc")

    report(peers, a=(0, 10), b=(0, 5), c=(3, 0))

    assert (peers.disk_wait_s(members), peers.stalled(members)) == (0, ["c"])


def test_wait_that_disks_had_at_the_same_time_is_remembered():
    clock = ManualClock()
    peers = PeerState(clock=clock, slowdown=Slowdown())
    members = Mock(voters="abc")
    report(peers, a=(3, 0), b=(3, 0), c=(3, 0))
    assert peers.disk_wait_s(members) == 3

    report(peers, a=(0, 3), b=(0, 3), c=(4, 0))
    assert (peers.disk_wait_s(members), peers.stalled(members)) == (3, [])

    clock.advance(60)
    assert peers.disk_wait_s(members) < 0.5


@pytest.mark.parametrize("is_at_once", [False, True])
def test_drives_share_only_a_wait_that_they_have_at_the_same_time(
    tmp_path, monkeypatch, is_at_once
):
    monkeypatch.setattr("sos.node.drives.health.ConnectionGuard", Mock())
    clock = ManualClock()
    waits = [DiskWaits(clock), DiskWaits(clock)]
    with (tmp_path / "page").open("w+b") as file:
        file.truncate(mmap.PAGESIZE)
        health = DriveHealth(file.fileno())

    async def publish():
        for index, own in enumerate(waits):
            link = Mock(waits=own, slowdown=Slowdown(), state=Mock(members=[]))
            shedding = GatewayHealth(health, index).shed_clients_forever(
                Mock(connections=list), link
            )
            task = asyncio.create_task(shedding)
            await asyncio.sleep(0)
            task.cancel()
        return round(health.common_wait_s())

    first = waits[0].begin_call()
    if not is_at_once:
        clock.advance(8)
        waits[0].end_call(first)
    second = waits[1].begin_call()
    clock.advance(4)
    assert asyncio.run(publish()) == 4 * is_at_once
    waits[1].end_call(second)
    assert asyncio.run(publish()) == 4 * is_at_once


def test_gateway_allows_for_a_pause_only_while_its_core_cannot_compare():
    clock = ManualClock()
    memory = new_waits_memory()
    core = DiskWaits(clock, memory)
    gateway = DiskWaits(clock, memory)

    def hang():
        clock.advance(8)
        assert gateway.assumed_s() == 8
        core.publish(0.0)
        assert gateway.assumed_s() == 0
        clock.advance(8)
        assert (gateway.assumed_s(), gateway.unfinished_s()) == (0, 16)

    core.measure(hang)
    assert gateway.unfinished_s() == 0
    assert gateway.known_s() > 5
    clock.advance(60)
    assert gateway.known_s() < 0.5


def test_disks_that_become_slow_extend_a_pending_write_but_no_heartbeat():
    async def scenario():
        clock = ManualClock()
        wait_s = 0.0
        slowdown = Slowdown(disk_wait_s=lambda: wait_s)
        operations = Operations(clock=clock, slowdown=slowdown, session=bytes(8))
        result = operations.add(b"command", 1, COMMIT_S_MAX, lambda: None)
        operations.take_batches()
        wait_s = 8.0
        assert (slowdown.stretched(2), slowdown.disk_stretched(2)) == (2, 20)
        clock.advance(49)
        operations.expire()
        assert not result.done()
        clock.advance(2)
        operations.expire()
        assert isinstance(result.exception(), OutcomeUnknown)

    asyncio.run(scenario())


def test_peers_learn_the_waits():
    report = DiskReport(sync_s=None, is_full=False, wait_s=3.5, unfinished_s=2.25)
    assert messages.decode(messages.Disk.of(report).encode()).report() == report
