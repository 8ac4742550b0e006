"""A stopping core has time to close on a slow disk, and a kill is logged."""

import asyncio
import signal
from math import inf
from unittest.mock import Mock

import pytest

from sos.host.process import progress
from sos.node.core.replica import Replica
from sos.node.supervision.processes import NodePhase, NodeProcesses


@pytest.mark.parametrize(
    ("writes_s", "closes_s", "ends_s", "may_sleep"),
    [
        (0, 8, 8, False),
        (25, 30, 30, False),
        (0, inf, 9.5, False),
        (inf, inf, 49.5, False),
        (0, 31, 31, True),
        (0, inf, 39.5, True),
    ],
    ids=["one long sync", "slow disk", "hung disk", "endless writes", "spin-up", "died asleep"],
)
def test_core_is_killed_only_if_it_does_not_close(
    monkeypatch, capsys, writes_s, closes_s, ends_s, may_sleep
):
    now_s = 0.0
    monkeypatch.setattr(
        progress, "io_counters", lambda pid: b"write_bytes: %d\n" % min(now_s, writes_s)
    )
    core = Mock(returncode=None)
    core.poll = lambda: core.returncode
    core.kill = lambda: setattr(core, "returncode", -signal.SIGKILL)
    config = Mock(node=Mock(gateways=0, let_disks_sleep=may_sleep))
    node = NodeProcesses(config, Mock(start_core=lambda: core), Mock(monotonic=lambda: now_s))
    node.start()

    node.stop()
    node.check()
    while core.returncode is None:
        now_s += node.due_in_s()
        if now_s >= closes_s:
            core.returncode = 0
        node.check()
    node.check()

    assert node.phase is NodePhase.DEAD
    assert now_s == ends_s
    assert ("has not closed" in capsys.readouterr().err) == (closes_s == inf)


def test_leader_does_not_wait_for_voters_that_have_stopped():
    replica = Mock(_stepped_down=asyncio.Event())
    replica.member.raft.transfer_leadership.side_effect = [True, False]

    asyncio.run(asyncio.wait_for(Replica.transfer_leadership(replica, 3600), 10))

    assert replica.member.raft.transfer_leadership.call_count == 2
