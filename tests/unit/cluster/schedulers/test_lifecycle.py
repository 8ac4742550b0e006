"""When the leader starts a lifecycle scan, and which time the scan uses."""

import pytest

from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.model import NodeId
from sos.cluster.peers.state import PeerState
from sos.cluster.schedulers.leader_jobs import LeaderJobScheduler
from sos.cluster.time.clocks import time_of_majority
from sos.node.gateway_wiring.leader_jobs import LIFECYCLE_JOB
from sos.workers.lifecycle import ExpireDue
from tests.support.clock import ManualClock
from tests.support.job_gateway import JobGateway


@pytest.mark.parametrize(
    ("clocks", "majority", "now"),
    [([5], 1, 5), ([9, 5], 2, 5), ([5, 99, 6], 2, 6), ([5, 1, 6], 2, 5), ([99], 2, None)],
)
def test_one_wrong_clock_expires_nothing(clocks: list[int], majority: int, now: int | None) -> None:
    """Expiration is permanent, so a majority of the clocks must have passed the time."""
    assert time_of_majority(clocks, majority) == now


def test_clock_counts_only_while_its_node_reports() -> None:
    clock = ManualClock()
    peers, node = PeerState(clock=clock, slowdown=Slowdown()), NodeId("n1@0000000000000001")
    assert peers.clock_ms(node) is None
    peers.take_clock(node, 7_000)
    clock.advance(2)
    assert peers.clock_ms(node) == 9_000
    clock.advance(2)
    assert peers.clock_ms(node) is None


def test_one_lifecycle_scan_runs_at_a_time() -> None:
    """A scan starts once a period, sooner after a failure, and at once on a new leader."""
    clock = ManualClock()
    gateway = JobGateway()
    started = gateway.started
    expiry = LeaderJobScheduler(LIFECYCLE_JOB, gateway.jobs, clock, pause_s=3600)
    expiry.update(None, None)
    assert started == [], "no majority of clocks"
    expiry.update(None, 5)
    expiry.update(None, 5)
    assert started == [ExpireDue(5)]
    gateway.finish()
    clock.advance(3599)
    expiry.update(None, 5)
    assert len(started) == 1
    clock.advance(1)
    expiry.update(None, 5)
    assert len(started) == 2
    gateway.fail("no leader")
    clock.advance(30)
    expiry.update(None, 5)
    assert len(started) == 3
    expiry.reset()
    assert gateway.cancelled == [ExpireDue(5)]


@pytest.mark.parametrize("end", [JobGateway.fail, JobGateway.finish])
def test_scan_that_an_election_cancelled_is_repeated_at_once(end) -> None:
    gateway = JobGateway()
    expiry = LeaderJobScheduler(LIFECYCLE_JOB, gateway.jobs, ManualClock(), pause_s=3600)
    expiry.update(None, 5)
    expiry.reset()
    end(gateway)

    expiry.update(None, 6)
    assert gateway.started == [ExpireDue(5), ExpireDue(6)]
    end(gateway)
    expiry.update(None, 7)
    assert len(gateway.started) == 2
