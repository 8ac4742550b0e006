"""The resync scheduler: when a member is compared, how failures are retried, and log holds."""

from copy import replace
from typing import cast

import pytest

from sos.catalog.schema.model import NodeId
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.inventory.state import InventoryState
from sos.cluster.peers.messages import Comparison
from sos.cluster.schedulers.log_holds import LogHolds
from sos.cluster.schedulers.resync import MemberView, Plan, ResyncScheduler
from sos.raft.node import RaftNode
from sos.status.status_types import ResyncProgress
from sos.workers.repair.messages import Backlog, Counts, Lost
from tests.support.clock import ManualClock
from tests.support.job_gateway import JobGateway

N1, N2 = NodeId("n1@0000000000000001"), NodeId("n2@0000000000000002")
BACK = MemberView(
    node=N2,
    is_connected=True,
    is_fit=True,
    is_caught_up=True,
    is_up_to_date=True,
    inventory_generation=0,
    blobs_missing=0,
    bytes_missing=0,
)
KEPT = replace(BACK, comparison=Comparison(BACK.scope, began_at_ms=5))


def missing(count, **fields):
    return replace(BACK, blobs_missing=count, backlog=Backlog(is_due=True), **fields)


def missing_lost(count):
    return replace(BACK, blobs_missing=count, backlog=Backlog(lost=Lost(count)))


class Harness:
    """A resync scheduler and a record of the jobs that it starts."""

    def __init__(self, replicas=None, **options):
        self.clock, self.gateway = ManualClock(), JobGateway()
        self.results = {}
        self.scheduler = ResyncScheduler(
            clock=self.clock,
            jobs=self.gateway.jobs,
            send_result=self.results.__setitem__,
            **options,
        )
        self.plan = Plan(policy=PlacementPolicy(replicas=replicas))

    @property
    def started(self):
        return [{"node": job.node, "full": job.compares} for job in self.gateway.started]

    def finish(self, index=-1, **counts):
        self.gateway.finish(Counts(**counts), index)

    def update(self, *members, after_s=0.5, is_removing=False):
        """Return whether a job has started."""
        count = len(self.gateway.started)
        self.clock.advance(after_s)
        self.scheduler.update(members, self.plan, commit_index=1, is_removing=is_removing)
        return len(self.gateway.started) > count


def test_each_connection_is_compared_in_full_once() -> None:
    """A member of an older release keeps no result, so each new connection needs one."""
    harness = Harness()
    harness.update(BACK)
    assert harness.started == [{"node": N2, "full": True}]
    assert not harness.scheduler.is_in_sync(BACK)
    harness.finish()
    assert harness.scheduler.is_in_sync(BACK)
    harness.update(BACK)
    harness.update(BACK, after_s=100)
    assert len(harness.started) == 1

    harness.update(replace(BACK, is_connected=False))
    assert not harness.scheduler.is_compared(BACK)
    harness.update(BACK)

    assert len(harness.started) == 2


def test_a_learner_is_never_in_sync() -> None:
    """P14: the catalog tracks no missing replicas for a learner, so an empty list proves
    nothing.
    """
    harness, learner = Harness(), replace(BACK, is_listed=False)
    harness.update(learner)
    harness.finish()
    harness.update(learner)

    assert not harness.scheduler.is_compared(learner)
    assert not harness.scheduler.is_in_sync(learner)
    assert len(harness.started) == 1


def test_running_comparison_does_not_count_as_a_new_one() -> None:
    """The inventory of a running comparison may be hours old."""
    harness = Harness()
    harness.update(BACK)
    harness.scheduler.compare_again({N2})
    harness.finish()
    assert not harness.scheduler.is_compared(BACK)

    harness.update(BACK)
    harness.finish()

    assert harness.scheduler.is_compared(BACK)
    assert not harness.gateway.cancelled


def test_long_resyncs_do_not_block_other_members() -> None:
    """Two new members may need days, while an old member needs only one repair."""
    harness = Harness()
    members = [replace(BACK, node=NodeId(f"n{n}@{n:016}")) for n in (4, 5, 2)]
    harness.update(*members)
    harness.update(*members, after_s=10)
    assert len(harness.started) == 2

    harness.update(*members, after_s=20)

    assert harness.started[2:] == [{"node": N2, "full": True}]


def test_resync_waits_for_the_log_and_a_gateway() -> None:
    """The member receives the log before the blobs."""
    harness = Harness()
    harness.update(replace(BACK, is_caught_up=False))
    harness.update(replace(BACK, is_fit=False))
    assert harness.started == []


def test_a_member_whose_gateway_died_is_compared_again() -> None:
    """A gateway's unsent reports, including those of lost replicas, die with it."""
    harness = Harness()
    harness.update(BACK)
    harness.finish()
    harness.update(replace(BACK, is_fit=False))
    assert not harness.scheduler.is_in_sync(BACK)

    harness.update(BACK)

    assert harness.started[1:] == [{"node": N2, "full": True}]


def test_new_inventory_generation_invalidates_a_comparison() -> None:
    """A gateway that restarted between two status reports may have known of a lost replica."""
    harness = Harness()
    doubted = replace(BACK, inventory_generation=1)
    harness.update(BACK)
    harness.update(doubted)  # The first comparison is still running.
    harness.finish()
    assert not harness.scheduler.is_compared(doubted)
    assert not harness.scheduler.is_in_sync(doubted)
    harness.update(doubted)
    assert harness.started[1:] == [{"node": N2, "full": True}]

    harness.finish()
    harness.update(doubted)

    assert harness.scheduler.is_in_sync(doubted)
    assert len(harness.started) == 2


def test_a_comparison_with_a_process_that_is_gone_ends_at_once() -> None:
    """P17: after a quick power cycle, nothing tells the job that the old process will not
    respond.
    """
    harness = Harness()
    restarted = replace(BACK, inventory_generation=1)
    harness.update(BACK)
    harness.update(restarted)
    harness.update(restarted)
    assert len(harness.gateway.cancelled) == 1
    harness.gateway.fail("cancelled")

    harness.update(restarted, after_s=1.5)

    assert harness.started[1:] == [{"node": N2, "full": True}]
    assert len(harness.gateway.cancelled) == 1


def test_in_sync_needs_a_member_that_keeps_up() -> None:
    """Being close enough to start a resync is weaker than being up to date."""
    harness = Harness()
    behind = replace(BACK, is_up_to_date=False)
    harness.update(behind)
    assert len(harness.started) == 1
    harness.finish()
    assert harness.scheduler.is_compared(behind)
    assert not harness.scheduler.is_in_sync(behind)


def test_member_missing_only_lost_blobs_is_in_sync() -> None:
    """A blob that is corrupt on every member must not block upgrades or membership changes."""
    harness = Harness()
    owing = missing(1)
    lost = missing_lost(1)
    harness.update(owing)
    harness.finish(failed=1)
    harness.update(owing)
    assert not harness.scheduler.is_in_sync(owing)

    harness.update(lost)

    assert harness.scheduler.is_in_sync(lost)
    harness.update(owing)  # A member turns out to have a replica.
    harness.update(owing, after_s=6)
    assert not harness.scheduler.is_in_sync(owing)
    assert harness.started[-1] == {"node": N2, "full": False}


def test_lost_blob_is_retried_at_once_and_the_member_stays_in_sync() -> None:
    """A rebuild from corrupt replicas must not wait for the hourly comparison."""
    harness = Harness()
    harness.update(BACK)
    harness.finish()

    for count in (1, 2):
        lost = missing_lost(count)
        harness.update(lost, after_s=1)
        harness.finish(failed=count)
        assert harness.scheduler.is_in_sync(lost)
        harness.update(lost, after_s=50)

        assert harness.started[1:] == count * [{"node": N2, "full": False}]


def test_lost_blob_is_retried_with_back_off() -> None:
    """An attempt that hit a read error or a full disk is retried before the hourly comparison."""
    harness, lost = Harness(), missing_lost(1)
    minutes = []
    for minute in range(150):
        if harness.update(lost, after_s=60):
            harness.finish(failed=1)
            minutes.append(minute)
        assert harness.scheduler.is_in_sync(lost)

    assert minutes == [0, 1, 5, 21, 60, 120]


def test_job_that_fills_the_disk_does_not_trigger_another() -> None:
    """A failed job frees its space. Retrying on that would make the node refuse writes
    periodically.
    """
    harness = Harness()
    harness.update(BACK)
    harness.finish()
    lost = missing_lost(1)
    harness.update(lost, after_s=1)
    harness.update(replace(lost, is_disk_low=True))
    harness.finish(failed=1)

    harness.update(lost, after_s=50)

    assert len(harness.started) == 2


def test_a_new_loss_does_not_wait_for_the_failures_of_earlier_ones() -> None:
    """`sos scrub --now` waits only seconds for the repair before it reports the blob as damaged."""
    harness = Harness()
    harness.update(BACK)
    harness.finish()

    for count in range(1, 7):
        lost = missing_lost(count)
        harness.update(lost)
        harness.update(lost, after_s=1.5)

        assert len(harness.started) == 1 + count
        harness.finish(failed=count)


def test_every_hour_a_member_is_compared_again_and_stays_in_sync_meanwhile() -> None:
    """This detects replica files that vanished and were not read since."""
    harness = Harness()
    harness.update(BACK)
    harness.finish()
    harness.update(BACK, after_s=3500)
    assert len(harness.started) == 1

    harness.update(BACK, after_s=200)

    assert harness.started[1] == {"node": N2, "full": True}
    assert harness.scheduler.is_in_sync(BACK)
    harness.finish()
    harness.update(BACK, after_s=3500)
    assert len(harness.started) == 2


def test_a_job_ends_with_the_connection_it_was_for() -> None:
    """Two jobs for one member would copy everything twice."""
    harness = Harness()
    harness.update(BACK)
    harness.update(replace(BACK, is_connected=False))
    assert len(harness.gateway.cancelled) == 1
    harness.update(BACK)
    harness.scheduler.reset()  # Another node becomes the leader.
    assert len(harness.gateway.cancelled) == 2


def test_status_reports_resync_progress_and_rate() -> None:
    """Status shows progress, rate and ETA, but only while a resync runs."""
    harness = Harness()
    assert harness.scheduler.resync(N2) is None
    harness.update(BACK)
    assert harness.scheduler.resync(N2) is None
    progress = {"blobs_done": 1, "blobs_total": 4, "bytes_done": 100, "bytes_total": 400}
    harness.gateway.report(Counts(**progress))
    harness.clock.advance(2)

    assert harness.scheduler.resync(N2) == ResyncProgress(**progress, bytes_s=50)
    assert harness.scheduler.eta_s(N2) == 6.0
    harness.finish()
    assert harness.scheduler.resync(N2) is None


def test_lost_blobs_do_not_cause_repeated_comparisons() -> None:
    """The blobs stay listed as missing and are retried with back-off, which a reconnect resets."""
    harness = Harness()
    harness.update(BACK)
    harness.finish(failed=2)
    owing = missing(2)
    assert harness.scheduler.is_compared(BACK)
    for _ in range(200):
        if harness.update(owing):
            harness.finish(failed=2)
    assert not harness.scheduler.is_in_sync(owing)
    assert all(job == {"node": N2, "full": False} for job in harness.started[1:])
    assert 4 <= len(harness.started) <= 8  # 100 s, with back-offs of 1, 2, 4, ... 30 s.

    count = len(harness.started)
    other = replace(BACK, node=N1)
    for _ in range(4):
        harness.update(owing, other)

    assert {"node": N2, "full": False} in harness.started[count:]


@pytest.mark.parametrize(("owed", "times"), [(1000, range(2, 6)), (1, range(9, 12))])
def test_member_with_a_low_disk_is_retried_rarely(owed: int, times: range) -> None:
    """A member reports a low disk up to 25% above its reserve, but accepts blobs above the
    reserve.
    """
    harness, low = Harness(), missing(owed, is_disk_low=True)
    for _ in range(300):
        if harness.update(low, after_s=1.0):
            harness.finish(failed=1)

    assert len(harness.started) in times


def test_a_member_may_lack_a_blob_for_days() -> None:
    """The back-off must not overflow and crash the leader while a follower's disk stays full."""
    harness, owing = Harness(), missing(1)
    for _ in range(3000):
        harness.update(owing, after_s=30.0)
        harness.finish(failed=1)

    assert len(harness.started) == 3000


def test_a_failed_comparison_is_repeated_in_full() -> None:
    """A failed comparison says nothing about the blobs that it did not reach."""
    harness = Harness()
    harness.update(BACK)
    harness.gateway.fail("connection lost")
    assert not harness.scheduler.is_compared(BACK)
    harness.update(BACK, after_s=0.1)
    assert len(harness.started) == 1

    harness.update(BACK, after_s=1.0)

    assert harness.started[1] == {"node": N2, "full": True}


def test_rate_and_time_left_follow_the_last_half_minute():
    """Bytes from an interrupted download count as done, but not towards the rate."""
    harness = Harness()
    harness.update(BACK)
    for second in range(1, 41):
        harness.clock.advance(1)
        harness.gateway.report(
            Counts(blobs_total=1, bytes_done=40_000 + 100 * second, bytes_total=50_000)
        )

    assert (harness.scheduler.resync(N2).bytes_s, harness.scheduler.eta_s(N2)) == (100, 60.0)


def test_resync_heartbeats_are_not_progress_and_cause_no_warning():
    """Comparing a hundred million blobs takes an hour."""
    harness = Harness()
    harness.update(BACK)
    for _ in range(60):
        harness.clock.advance(60)
        harness.gateway.report(Counts())

    assert (harness.scheduler.warnings(), harness.scheduler.resync(N2)) == ([], None)
    harness.clock.advance(300)
    assert len(harness.scheduler.warnings()) == 1


def test_failed_resyncs_warn_after_30_s_until_one_makes_progress():
    """Attempts fail quickly while members come and go, and the successful one may take an hour."""
    harness = Harness()
    scheduler, gateway = harness.scheduler, harness.gateway

    def fail(times, pause_s):
        for _ in range(times):
            harness.update(BACK, after_s=pause_s)
            gateway.fail("no answer")
            scheduler.compare_again({N2})

    fail(10, 1.0)
    assert not scheduler.warnings()
    fail(2, 15.0)
    assert "12 times in a row (no answer)" in str(scheduler.warnings())

    harness.update(BACK, after_s=1)
    harness.clock.advance(40)
    gateway.report(Counts())
    assert not scheduler.warnings()

    # The warning must stay during a long pass in which every blob fails, or no alert would fire.
    gateway.report(Counts(failed=9))
    assert scheduler.warnings()
    gateway.report(Counts(failed=9, bytes_done=100))
    assert not scheduler.warnings()


def test_late_replicas_need_no_resync_and_old_ones_end_the_sync():
    harness = Harness()
    harness.update(BACK)
    harness.finish()

    assert not harness.update(missing(5), after_s=2)
    assert harness.update(missing(5), after_s=1.5)
    assert harness.scheduler.is_in_sync(missing(5))
    harness.clock.advance(5)
    assert not harness.scheduler.is_in_sync(missing(5))


def test_resync_needs_a_gateway_and_a_new_leader_compares_again():
    harness = Harness()
    harness.gateway.is_connected = False
    assert not harness.update(BACK)
    harness.gateway.is_connected = True
    assert harness.update(BACK)
    harness.finish()
    harness.scheduler.reset()
    assert not harness.scheduler.is_compared(BACK)


def test_others_stand_in_for_a_failing_member_and_a_new_plan_restarts_them():
    harness, members = Harness(replicas=2), (missing(0, node=N1), missing(0))
    for failed in (0, 1):
        harness.update(*members, after_s=1)
        harness.finish(-2, failed=failed)
        harness.finish(-1)

    harness.update(*members, after_s=1)
    assert {job.node: job.conditions.full for job in harness.gateway.started} == {N1: (), N2: (N1,)}

    harness.plan = Plan(policy=PlacementPolicy(replicas=3))
    harness.update(*members)
    assert len(harness.gateway.cancelled) == 2


@pytest.mark.parametrize("replicas", [None, 2])
def test_repair_runs_beside_a_long_comparison(replicas):
    harness = Harness(replicas)
    harness.update(missing(1))
    harness.update(missing(1), after_s=2)
    harness.finish(blobs_total=1, blobs_done=1)
    assert not harness.scheduler.is_compared(BACK)

    harness.finish(0)

    assert harness.scheduler.is_compared(BACK)
    assert [job["full"] for job in harness.started] == [True, False]
    assert not harness.gateway.cancelled


def test_kept_comparison_needs_no_job_even_after_hours():
    harness = Harness()
    harness.update(replace(KEPT, is_comparison_on_hold=True))
    assert not harness.scheduler.is_compared(KEPT)

    harness.update(KEPT)
    harness.update(KEPT, after_s=7200)

    assert harness.scheduler.is_in_sync(KEPT)
    assert harness.scheduler.compared_at_ms(KEPT) == 5
    assert not harness.started


def test_member_that_returns_without_some_replicas_is_not_in_sync():
    harness, member = Harness(), replace(KEPT, blobs_missing=3)
    harness.update(member)
    assert not harness.scheduler.is_in_sync(member)


@pytest.mark.parametrize("field", ["epoch", "mode_index", "since_index"])
def test_kept_comparison_does_not_outlive_its_scope(field):
    harness, member = Harness(), replace(KEPT, **{field: 9})
    assert harness.update(member), "P27"
    assert not harness.scheduler.is_compared(member)


@pytest.mark.parametrize("is_new_leader", [False, True])
def test_removal_needs_a_comparison_that_began_after_it(is_new_leader):
    harness = Harness()
    if not is_new_leader:
        harness.scheduler.compare_again({N2})  # The member is not connected yet.

    harness.update(KEPT, is_removing=is_new_leader)

    assert not harness.scheduler.is_compared(KEPT), "P27"
    harness.finish()
    assert harness.scheduler.is_compared(KEPT)


def test_member_rejects_a_comparison_that_began_before_a_crash_of_its_gateway():
    harness, inventory = Harness(), InventoryState(0, None)
    harness.update(BACK)
    inventory.on_gateway_exit(has_reported_losses=False)
    harness.finish()

    inventory.take_result(harness.results[N2])
    inventory.note_pass(began_at_ms=5)

    assert inventory.comparison is None, "P27"


# --- Log holds for snapshot transfers -------------------------------------------------------------
class FakeRaft:
    def __init__(self) -> None:
        self.applied_index = 1000
        self.held: int | None = None

    def hold_log_from(self, index: int | None) -> None:
        self.held = index


class FakeStore:
    durable_index = 990


class HoldHarness:
    def __init__(self) -> None:
        self.raft, self.clock = FakeRaft(), ManualClock()
        self.holds = LogHolds(
            raft=cast(RaftNode, self.raft),
            store=cast(CatalogStore, FakeStore()),
            clock=self.clock,
        )
        self.applied: dict[NodeId, int] = {}

    def update(self, after_s: float = 1.0) -> int | None:
        self.clock.advance(after_s)
        self.holds.update(self.applied.get)
        return self.raft.held


def test_log_is_held_while_a_snapshot_is_fetched() -> None:
    """No entry after the index of a snapshot that is being served is compacted."""
    harness = HoldHarness()
    harness.applied[N2] = 5
    harness.holds.asked(N2, fetch=1)
    assert harness.raft.held == 989
    harness.raft.applied_index = 50_000
    for _ in range(100):
        harness.holds.asked(N2, fetch=1)
        assert harness.update() == 989

    harness.applied[N2] = 1_000  # The snapshot is installed, and replication continues from here.
    assert harness.update() == 1_000
    harness.applied[N2] = 49_990

    assert harness.update() is None


def test_hold_ends_when_the_fetch_fails_or_is_not_renewed() -> None:
    """P18: a member that is gone does not block log compaction."""
    harness = HoldHarness()
    harness.holds.asked(N2, fetch=1)
    harness.holds.asked(N2, fetch=0)
    assert harness.raft.held is None
    harness.holds.asked(N2, fetch=2)
    harness.raft.applied_index = 9000
    assert harness.update() == 989

    assert harness.update(after_s=31) is None


def test_the_oldest_of_several_holds_counts() -> None:
    """Two members may fetch snapshots at once."""
    harness = HoldHarness()
    harness.holds.asked(N1, fetch=1)
    FakeStore.durable_index = 2000
    harness.raft.applied_index = 2000
    harness.holds.asked(N2, fetch=1)
    FakeStore.durable_index = 990
    assert harness.raft.held == 989

    harness.holds.asked(N1, fetch=0)

    assert harness.raft.held == 1999


@pytest.mark.parametrize("ends_before_the_change", [True, False])
def test_comparison_does_not_outlive_the_replication_mode(ends_before_the_change) -> None:
    """Under a number of replicas nothing is listed as missing, so a removal must not rely on it."""
    harness, changed = Harness(), replace(BACK, mode_index=7)
    harness.update(BACK)
    if not ends_before_the_change:
        harness.update(changed)
    harness.finish()

    assert not harness.scheduler.is_compared(changed)
    harness.update(changed)
    harness.finish()
    assert harness.started[1] == {"node": N2, "full": True}
    assert harness.scheduler.is_compared(changed)


def test_comparison_shows_progress_until_it_keeps_failing():
    harness = Harness()
    steps = []
    for _ in range(8):
        harness.update(BACK, after_s=60)
        harness.gateway.report({"examined": 7})
        steps.append(harness.scheduler.comparison_steps(BACK.node))
        harness.gateway.fail("a directory is unreadable")

    assert steps == [7] * 6 + [0] * 2


def test_store_of_a_restore_repairs_but_does_not_search_for_lost_blobs() -> None:
    harness = Harness(replicas=3, is_restoring=True)
    harness.update(BACK)
    harness.finish()

    assert not harness.update(missing_lost(1000), after_s=100)
    assert harness.update(replace(BACK, backlog=Backlog(is_due=True, lost=Lost(999))))
    assert not harness.gateway.started[-1].retries_lost
