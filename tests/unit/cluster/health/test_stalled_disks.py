"""When a member's reports stop being evidence that its disk works."""

from unittest.mock import Mock

import pytest

from sos.base.timing.slowdown import Slowdown
from sos.cluster.health.leader_transfer import DiskReport
from sos.cluster.peers.state import PeerState
from sos.status.capacity_types import BlobDisk, StorageReport

PEER = "n2@0"


def reported(waited_s, *, synced_s_ago=100.0, may_sleep=False, **figures):
    """Return the state after a report of a call that has been unfinished for ``waited_s``."""
    clock = Mock(monotonic=lambda: 0.0)
    peers = PeerState(clock=clock, slowdown=Slowdown())
    peers.take_synced_index(PEER, 6)
    peers.take_synced_index(PEER, 7)
    clock.monotonic = lambda: synced_s_ago
    peers.take_synced_index(PEER, 7)
    figures = {"sync_s": None, "wait_s": waited_s, "unfinished_s": waited_s} | figures
    peers.take_disk(PEER, DiskReport(is_full=False, **figures))
    disk = BlobDisk(path="/d", checked_at_ms=1 if may_sleep else None)
    peers.take_storage(PEER, StorageReport(disks=[disk]))
    return peers


@pytest.mark.parametrize(
    ("waited_s", "conditions", "is_stalled"),
    [
        pytest.param(4.0, {}, False, id="short pause"),
        pytest.param(5.0, {}, True, id="long pause"),
        pytest.param(20.0, {"synced_s_ago": 2.0}, False, id="long checkpoint"),
        pytest.param(11.0, {"finished_s": 3.0}, False, id="slow disk"),
        pytest.param(12.0, {"finished_s": 3.0}, True, id="slow disk that stalls"),
        pytest.param(30.0, {"finished_s": 10.0}, True, id="slowest disk that hangs"),
        pytest.param(29.0, {"may_sleep": True}, False, id="spin-up"),
        pytest.param(35.0, {"may_sleep": True}, True, id="died asleep"),
        pytest.param(0.0, {"is_hung": True, "synced_s_ago": 0.0}, True, id="hung blob disk"),
    ],
)
def test_member_is_no_spare_while_its_disk_has_work_and_syncs_nothing(
    waited_s, conditions, is_stalled
):
    assert reported(waited_s, **conditions).has_stalled_disk(PEER) is is_stalled


def test_read_that_does_not_end_calls_for_a_test_write_before_any_alarm():
    peers = reported(0.0, wait_s=3.0)

    assert peers.needs_test_write(PEER)
    assert not peers.has_stalled_disk(PEER)


@pytest.mark.parametrize("call_s", [0.6, 3.0, 10.0])
def test_slow_test_write_causes_no_further_one(call_s):
    """An idle store would otherwise write for ever."""
    assert not reported(call_s, finished_s=call_s).needs_test_write(PEER)
