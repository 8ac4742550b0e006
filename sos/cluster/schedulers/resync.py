"""Schedules resyncs on the leader, and tracks whether each member's replicas are in sync.

A resync is one member's share of the repair, and runs as a job of ``workers/repair``. Repair trusts
the catalog's holder lists, and a full comparison corrects them. A member keeps the result and
reports it to every leader (``sos.cluster.inventory.state``). The leader orders a comparison:

- when the member reports no valid result;
- before another member is removed;
- once an hour, for a learner, or a member that has not kept the result.

A member's repair runs beside its comparison. A change of the policy, or of the reachable or full
members, restarts the repairs, so a second loss takes priority at once.
"""

from collections import deque
from collections.abc import Callable, Sequence, Set
from copy import replace
from functools import partial
from math import inf
from typing import Final

from msgspec import Struct, field

from sos.base.limits import COMPARE_PERIOD_S
from sos.base.names.node_id import name_of
from sos.base.reporting.telemetry import log
from sos.base.timing.backoff import Backoff
from sos.base.timing.clock import Clock
from sos.catalog.schema.model import Member, NodeId
from sos.catalog.schema.replicas.placement import FULL_REPLICATION, PlacementPolicy
from sos.cluster.peers.messages import Compared, Comparison
from sos.cluster.schedulers.jobs import Jobs, JobSlot
from sos.cluster.schedulers.transfer_rate import RecentRate
from sos.link.jobs import JobFailed
from sos.service.replicas.plan import Conditions
from sos.status.status_types import ResyncProgress
from sos.workers.repair.messages import Backlog, Counts, Lost, ResyncMember

_LATE_REPLICA_S: Final = 1.0  # Late replica writes complete within this time, and need no resync.
# A member is still in sync while no replica has been missing for longer than this.
_IN_SYNC_MISSING_S: Final = 5.0
_RETRY_S: Final = 1.0
# The longest back-off, for blobs that no member can supply. It is reset when a member connects or
# disconnects.
_RETRY_S_MAX: Final = 30.0
# The longest back-off while a client waits, so that it does not give up on a failure that is
# already fixed.
_CLIENT_WAITING_RETRY_S: Final = 5.0
# The retry interval for a member that is low on disk space. Some blobs may still fit, but each
# attempt scans all its missing replicas.
_LOW_RETRY_S: Final = 120.0
# Rebuilding a blob from corrupt replicas may fail because of a read error or lack of space. It is
# retried after 1, 4 and 16 minutes, and then hourly.
_LOST_RETRY_S: Final = 60.0
_LOST_RETRY_TIMES: Final = 4
_LOST_RETRY_S_MAX: Final = 3600.0
# A member's repair waits this long for its comparison. In a small store, the comparison ends within
# this time, and may find files that make the repair unnecessary.
_HEAD_START_S: Final = 2.0
# A member that is low on disk space is retried sooner if it misses at most this many replicas. The
# attempt is then cheap, and a new replica may fit because it replaces a corrupt one.
_FEW_BLOBS: Final = 256
_PROGRESS_FIELDS: Final = ("blobs_done", "blobs_total", "bytes_done", "bytes_total")
# The limit on concurrent comparisons, which leaves most disk bandwidth to clients.
_JOBS_MAX: Final = 2
# A job that has run this long no longer counts towards ``_JOBS_MAX``. It may take days, and it is
# rate-limited.
_LONG_JOB_S: Final = 30.0
# A job that reports nothing for this long is stalled. The slowest usable link transfers one block a
# minute.
STALLED_S: Final = 300.0
# Other members take over the share of a member whose job has failed, or has reported nothing for
# this long.
_STUCK_S: Final = 30.0
_STUCK_MAX: Final = 2  # If more members are stuck, the fault is probably at the source.
# Failures are reported only after this many in a row, over ``_FAILING_S``, so that a node restart
# causes no warning.
_FAILURES_MIN: Final = 6
_FAILING_S: Final = 30.0
# The number of commit index samples to keep, which covers more than ``_IN_SYNC_MISSING_S``.
_COMMIT_SAMPLES: Final = 32


class MemberView(Struct, frozen=True, kw_only=True):
    """The leader's current view of one member's or learner's replicas."""

    node: NodeId
    is_connected: bool  # False also while its disk hangs.
    # The node reports that gateway 0 runs, and that no corrupt inline bodies await repair.
    is_fit: bool
    is_caught_up: bool  # The node is close enough to the end of the log to start a resync.
    is_up_to_date: bool  # False also while its disk has stalled.
    inventory_generation: int  # A change invalidates the last comparison.
    # The number of missing replicas. The catalog tracks them only under full replication.
    blobs_missing: int
    bytes_missing: int
    backlog: Backlog = field(default_factory=Backlog)
    is_disk_low: bool = False
    # The log index at which the member was added, or None until that entry is applied.
    since_index: int | None = None
    # False for a learner. The catalog tracks no missing replicas for a learner, so it misses the
    # blobs that are written meanwhile.
    is_listed: bool = True
    # The index of the last change between full and partial replication. Partial replication tracks
    # no missing replicas, so a change invalidates the last comparison.
    mode_index: int = 0
    epoch: int = 0  # `sos recover` raises the epoch, and may have dropped replica reports.
    # The comparison that the member has kept. See ``NodeReport``.
    comparison: Comparison | None = None
    # The kept comparison does not count yet: the member has uncommitted losses, or has not yet
    # checked its boot number against the catalog.
    is_comparison_on_hold: bool = False
    has_stalled_disk: bool = False

    @property
    def scope(self) -> tuple[int, ...]:
        """The state of the cluster on which a comparison depends."""
        return self.epoch, self.mode_index, int(self.is_listed), self.since_index or 0

    @property
    def kept_comparison(self) -> Comparison | None:
        """The comparison that the member reports, unless the cluster has changed since."""
        kept = self.comparison
        return kept if kept is not None and kept.scope == self.scope else None

    @property
    def misses_only_lost(self) -> bool:
        """Whether the member misses blobs, but only those that no member can supply."""
        return 0 < self.blobs_missing == self.backlog.lost.blobs - self.backlog.lost.encoded


class Plan(Struct, frozen=True):
    """The inputs that decide which member gets which replica."""

    conditions: Conditions = Conditions()
    policy: PlacementPolicy = FULL_REPLICATION
    members: Sequence[Member] = ()


class _Attempt(Struct):
    """A member's running job, or else its most recent job."""

    member: MemberView  # The member's state when the job began.
    plan: Plan
    started_at: float
    started_at_ms: int
    reported_at: float
    rate: RecentRate
    compares: bool = False
    counts_as_comparison: bool = False  # Cleared if a newer comparison is requested meanwhile.
    replaced: Sequence[NodeId] = ()  # The stuck members whose share the job takes over.
    is_cancelled: bool = False
    ended_at: float = 0.0
    counts: Counts = field(default_factory=Counts)


class _JobSeries(Struct):
    """The comparisons or the repairs of one member, which run one at a time."""

    job: JobSlot[Counts, Counts]
    attempt: _Attempt
    retry: Backoff = field(default_factory=lambda: Backoff(_RETRY_S, _RETRY_S_MAX))
    # Limits the back-off from a client's request until the next job starts.
    retry_s_max: float = inf
    # Why the last job left work undone without copying anything. Empty once no work is due.
    error: str = ""
    # The number of consecutive jobs that ended with such an error, and the time of the first. A
    # failure resets the number if another warning explains it: the member is low on disk space, or
    # another member is away.
    failures: int = 0
    failing_since: float = 0.0

    def may_start(self, now: float) -> bool:
        return not self.job.is_running and self.retry.is_due(now, pause_s_max=self.retry_s_max)

    def clear_failures(self) -> None:
        self.failures = 0
        self.error = ""

    def silent_s(self, now: float) -> float:
        return now - self.attempt.reported_at if self.job.is_running else 0.0

    def keeps_failing(self, now: float) -> bool:
        """Return whether the resync fails persistently.

        The result is False while a running job may still succeed, and when jobs are no longer
        started.
        """
        attempt = self.attempt
        if self.failures < _FAILURES_MIN or now - self.failing_since < _FAILING_S:
            return False
        if not self.job.is_running:
            return now - attempt.ended_at <= 2 * _RETRY_S_MAX
        is_long = attempt.reported_at - attempt.started_at >= _FAILING_S
        return not attempt.counts.bytes_done and (attempt.counts.failed > 0 or not is_long)

    def retry_soon(self) -> None:
        """Shorten the back-off, because conditions have changed since the earlier failures."""
        if self.retry.pause_s:
            self.retry.reset()
            self.retry.fail(self.attempt.ended_at)


class _ResyncState(Struct):
    """The resync state of one member or learner, kept while it is connected to this leader."""

    repairs: _JobSeries
    comparisons: _JobSeries
    comparison_due_since: float = inf
    comparison: _Attempt | None = None  # The last comparison that completed, while it is valid.
    # When the oldest missing replica was noticed. None if no replica is missing that another member
    # could supply.
    missing_since: float | None = None
    # The blobs without a holder. Whenever a blob is added, a rebuild from corrupt replicas is tried
    # at once, and then with back-off.
    lost: Lost = field(default_factory=Lost)
    lost_pause_s: float = 0.0
    lost_tried_at: float = 0.0
    # Another warning explains failed transfers: the member is low on space, or a member is away.
    is_explained: bool = False
    # Samples of (time, commit index).
    commit_samples: deque[tuple[float, int]] = field(
        default_factory=lambda: deque(maxlen=_COMMIT_SAMPLES)
    )

    def record_missing(self, member: MemberView, now: float, commit_index: int) -> None:
        """Update ``missing_since``, the time when the oldest missing replica was noticed.

        Under steady writes, a slightly slow member always misses some replica, but none for long.
        """
        self.commit_samples.append((now, commit_index))
        if member.blobs_missing == 0 or member.misses_only_lost:
            self.missing_since = None
        elif self.missing_since is None:
            self.missing_since = now
        else:
            # Every missing replica was written at ``from_index`` or later. None of them can have
            # been missing at a time when the commit index was still lower.
            earlier_times = (
                sampled_at
                for sampled_at, index in self.commit_samples
                if index < member.backlog.from_index
            )
            self.missing_since = max([self.missing_since, *earlier_times])

    def record_lost(self, member: MemberView) -> None:
        previous = self.lost
        self.lost = member.backlog.lost
        has_new_losses = self.lost != previous and self.lost.blobs >= previous.blobs
        if has_new_losses:  # A scrub may be waiting for the repair.
            self.retry_soon()
        # Also retry at once if the disk was low when the last job began, and no longer is. Its
        # state during the job does not count, because the job itself may fill the disk.
        if has_new_losses or (self.repairs.attempt.member.is_disk_low and not member.is_disk_low):
            self.lost_pause_s = 0.0

    def is_rebuild_due(self, now: float) -> bool:
        return self.lost.blobs > 0 and now - self.lost_tried_at >= self.lost_pause_s

    def is_repair_due(self, member: MemberView, now: float) -> bool:
        pause_s = _LATE_REPLICA_S  # The survey needs a moment to see the last job's results.
        if member.is_disk_low and member.blobs_missing:
            pause_s = _RETRY_S_MAX if member.blobs_missing <= _FEW_BLOBS else _LOW_RETRY_S
        is_due = member.backlog.is_due
        # The member's counters show missing replicas. Start the repair even if the survey is slow
        # to confirm them, but wait longer in that case.
        if self.missing_since is not None:
            is_due = now - self.missing_since >= (_LATE_REPLICA_S if is_due else _IN_SYNC_MISSING_S)
        has_paused = now - self.repairs.attempt.ended_at >= pause_s
        return (is_due or self.is_rebuild_due(now)) and has_paused

    @property
    def series(self) -> tuple[_JobSeries, _JobSeries]:
        return self.repairs, self.comparisons

    @property
    def is_comparison_repairing(self) -> bool:
        """Whether a running comparison also repairs, which it does under full replication."""
        policy = self.comparisons.attempt.plan.policy
        return self.comparisons.job.is_running and policy.replicas is None

    @property
    def error(self) -> str:
        return self.repairs.error or self.comparisons.error

    def silent_s(self, now: float) -> float:
        times = [series.silent_s(now) for series in self.series if series.job.is_running]
        # If both jobs repair, one waits for the other, so a report from either shows progress.
        return min(times) if self.is_comparison_repairing else max(times, default=0.0)

    def failing_series(self, now: float) -> _JobSeries | None:
        return next((series for series in self.series if series.keeps_failing(now)), None)

    def retry_soon(self) -> None:
        for series in self.series:
            series.retry_soon()

    def cancel(self) -> None:
        for series in self.series:
            series.attempt.counts_as_comparison = False
            series.job.cancel()


class ResyncScheduler:
    """Starts resync jobs. The leader calls ``update`` twice a second.

    ``reset`` must be called when leadership ends.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        jobs: Jobs,
        send_result: Callable[[NodeId, Compared], None],
        compare_period_s: float = COMPARE_PERIOD_S,
        is_restoring: bool = False,
    ) -> None:
        self._is_restoring = is_restoring
        self._compare_period_s = compare_period_s
        self._clock = clock
        self._jobs = jobs
        self._states: dict[NodeId, _ResyncState] = {}
        self._send_result = send_result
        # The members whose kept comparison does not count, because a removal needs a newer one.
        self._to_compare: set[NodeId] = set()
        self._is_removing = False
        self._plan = Plan()
        self._stuck: list[NodeId] = []
        self.copied_at = -inf  # When a job last reported more bytes.

    def reset(self) -> None:
        """Discard all state when leadership ends. The members keep their comparisons."""
        self._to_compare.clear()
        for node in list(self._states):
            self._states.pop(node).cancel()

    def update(
        self,
        members: Sequence[MemberView],
        plan: Plan,
        *,
        commit_index: int,
        is_removing: bool = False,
    ) -> None:
        """Start the jobs that are due. ``is_removing``: some member is marked as leaving."""
        self._is_removing = is_removing
        now = self._clock.monotonic()
        connected = {member.node: member for member in members if member.is_connected}
        is_any_away = len(connected) < len(members)
        # If every member holds every blob, its share does not depend on the other members.
        is_placed = plan.policy.is_placed
        stuck = [
            node for node, member in connected.items() if is_placed and self._is_stuck(member, now)
        ]
        has_new_shares = is_placed and (plan, stuck) != (self._plan, self._stuck)
        if has_new_shares or connected.keys() != self._states.keys():
            for state in self._states.values():
                state.retry_soon()
        self._plan = plan
        self._stuck = stuck
        for node in sorted(self._states.keys() - connected):
            self._states.pop(node).cancel()
        for node, member in connected.items():
            if node not in self._states:
                self._states[node] = _ResyncState(
                    repairs=_JobSeries(JobSlot(self._jobs), self._attempt(member, now)),
                    comparisons=_JobSeries(JobSlot(self._jobs), self._attempt(member, now)),
                )
            state = self._states[node]
            self._invalidate(member, state)
            self._adopt_comparison(member, state, now)
            state.record_missing(member, now, commit_index)
            if not self._is_restoring:  # Only the backup can supply the blobs that have no holder.
                state.record_lost(member)
            state.is_explained = member.is_disk_low or is_any_away
            if state.missing_since is None and not member.backlog.is_due:
                # No further job may run, and only a job would otherwise clear the failures.
                state.repairs.clear_failures()
                if not state.is_rebuild_due(now):
                    state.repairs.retry_soon()
            if member.is_caught_up and member.is_fit:
                self._start_due_jobs(member, state, now)

    def compare_again(self, nodes: Set[NodeId]) -> None:
        """Invalidate the comparisons of ``nodes``.

        A running comparison continues to copy replicas, but its result does not count.
        """
        self._to_compare.update(nodes)
        for node in self._states.keys() & nodes:
            state = self._states[node]
            state.comparison = None
            state.comparisons.attempt.counts_as_comparison = False
            state.retry_soon()

    def shorten_backoff(self) -> None:
        """Shorten the back-off of failed jobs, because a client is waiting."""
        for state in self._states.values():
            for series in state.series:
                series.retry_s_max = _CLIENT_WAITING_RETRY_S

    def _is_stuck(self, member: MemberView, now: float) -> bool:
        """Return whether the member has repair work that it is not doing."""
        state = self._states.get(member.node)
        has_stopped = state is not None and (bool(state.error) or state.silent_s(now) >= _STUCK_S)
        return member.backlog.is_due and (has_stopped or not member.is_caught_up)

    def _has_resumed(self, node: NodeId) -> bool:
        """Return whether a member that was stuck is repairing again.

        Only a completed blob counts. Otherwise each failing attempt would restart the jobs of the
        members that have taken over its share.
        """
        state = None if node in self._stuck else self._states.get(node)
        return state is not None and state.repairs.attempt.counts.blobs_done > 0

    def _invalidate(self, member: MemberView, state: _ResyncState) -> None:
        """Discard a comparison, and cancel a job, that recent changes have outdated."""
        if state.comparison is not None and not _is_comparison_valid(state, member):
            state.comparison = None
            state.retry_soon()
        plan = self._plan
        for series in state.series:
            attempt = series.attempt
            # The member or its gateway may have died without closing the connection, and the job
            # would then wait until its deadline.
            has_restarted = member.inventory_generation != attempt.member.inventory_generation
            # Restart a repair whose share has changed, so that the blobs that a second failure has
            # put at risk come first. A comparison does not depend on the shares.
            has_new_share = plan.policy.is_placed and plan != attempt.plan and not attempt.compares
            has_new_share |= not attempt.compares and any(map(self._has_resumed, attempt.replaced))
            if (has_restarted or has_new_share) and not attempt.is_cancelled:
                attempt.is_cancelled = True
                series.job.cancel()

    def _trusts_kept_comparison(self, member: MemberView) -> bool:
        # While a member is leaving, no kept comparison counts. An earlier leader may have begun the
        # removal, and not finished the comparisons that it needs.
        needs_newer = self._is_removing or member.node in self._to_compare
        return member.kept_comparison is not None and member.is_listed and not needs_newer

    def _adopt_comparison(self, member: MemberView, state: _ResyncState, now: float) -> None:
        """Accept the member's kept comparison, so that an election does not cause a new one."""
        is_ready = member.is_fit and member.is_caught_up and not member.is_comparison_on_hold
        if state.comparison is None and is_ready and self._trusts_kept_comparison(member):
            state.comparison = self._attempt(member, now)
            if member.blobs_missing and not member.misses_only_lost:
                state.missing_since = -inf  # The replicas may have been missing for days.

    def _needs_comparison(self, member: MemberView, state: _ResyncState, now: float) -> bool:
        if state.comparison is None:
            return not self._trusts_kept_comparison(member)
        is_old = now - state.comparison.ended_at >= self._compare_period_s
        # A learner's missing replicas are not tracked, so only a comparison finds them.
        return is_old and (member.kept_comparison is None or not member.is_listed)

    def _start_due_jobs(self, member: MemberView, state: _ResyncState, now: float) -> None:
        if self._needs_comparison(member, state, now):
            state.comparison_due_since = min(state.comparison_due_since, now)
            if state.comparisons.may_start(now) and self._new_comparison_count(now) < _JOBS_MAX:
                self._start(member, state, now, compares=True)
            if now - state.comparison_due_since < _HEAD_START_S:
                return
        else:
            state.comparison_due_since = inf
            state.comparisons.clear_failures()
        is_repairing = (
            state.is_comparison_repairing and state.comparisons.attempt.counts.blobs_total
        )
        if not is_repairing and state.repairs.may_start(now) and state.is_repair_due(member, now):
            self._start(member, state, now, compares=False)

    def _new_comparison_count(self, now: float) -> int:
        """Return the number of running comparisons that count towards ``_JOBS_MAX``."""
        return sum(
            series.job.is_running and now - series.attempt.started_at < _LONG_JOB_S
            for series in (state.comparisons for state in self._states.values())
        )

    def _attempt(self, member: MemberView, now: float) -> _Attempt:
        return _Attempt(
            member,
            self._plan,
            started_at=now,
            started_at_ms=self._clock.wall_ms(),
            reported_at=now,
            rate=RecentRate(now),
        )

    def _start(
        self, member: MemberView, state: _ResyncState, now: float, *, compares: bool
    ) -> None:
        series = state.comparisons if compares else state.repairs
        conditions = self._plan.conditions
        # The job treats the stuck members as full, which passes their share to the next members in
        # each blob's ranking.
        replaced = [node for node in self._stuck[:_STUCK_MAX] if node != member.node]
        # Only under full replication does a repair follow the comparison in the same job.
        is_fully_replicated = self._plan.policy.replicas is None
        retries_lost = is_fully_replicated if compares else state.is_rebuild_due(now)
        job = ResyncMember(
            node=member.node,
            conditions=replace(conditions, full=(*conditions.full, *replaced)),
            compares=compares,
            retries_lost=retries_lost,
        )
        if not series.job.start(
            job, partial(self._ended, state, job), partial(self._record_progress, series)
        ):
            return
        series.attempt = self._attempt(member, now)
        series.attempt.compares = series.attempt.counts_as_comparison = compares
        series.attempt.replaced = replaced
        series.retry_s_max = inf
        if retries_lost and state.lost.blobs:
            pause_s = max(_LOST_RETRY_TIMES * state.lost_pause_s, _LOST_RETRY_S)
            state.lost_pause_s = min(pause_s, _LOST_RETRY_S_MAX)
        log.info("core.resync.started", member=member.node, full=compares)

    def _record_progress(self, series: _JobSeries, counts: Counts) -> None:
        attempt = series.attempt
        now = self._clock.monotonic()
        if counts.bytes_done > attempt.counts.bytes_done:
            self.copied_at = now
            series.error = ""
        attempt.counts = counts
        attempt.reported_at = now
        attempt.rate.note(counts.bytes_done, now)

    def _ended(self, state: _ResyncState, job: ResyncMember, outcome: Counts | JobFailed) -> None:
        series = state.comparisons if job.compares else state.repairs
        attempt = series.attempt
        now = attempt.ended_at = self._clock.monotonic()
        if isinstance(outcome, JobFailed):
            if job.retries_lost:
                state.lost_pause_s = 0.0
            if not attempt.is_cancelled:
                self._failed(series, str(outcome), is_explained=False)
            return
        if job.retries_lost:
            state.lost_tried_at = now
        # A comparison counts even if some blobs could not be copied. They are known to be missing,
        # so another comparison would find nothing new.
        if job.compares:
            self._record_comparison(state)
            # Record the job as a repair too, so that the next repair waits for the usual pause.
            if not state.repairs.job.is_running:
                series = state.repairs
                series.attempt = attempt
        if failed := outcome.failed:
            state.missing_since = -inf  # These replicas are not merely late writes.
            state.commit_samples.clear()
            why = f"no holder could supply {failed} blobs, or the member has no space for them"
            self._failed(series, why, is_explained=state.is_explained)
            return
        figures = {name: getattr(outcome, name) for name in _PROGRESS_FIELDS}
        log.info("core.resync.done", member=job.node, full=job.compares, failed=0, **figures)
        series.clear_failures()
        if outcome.blobs_total or job.compares or not attempt.plan.policy.is_placed:
            series.retry.reset()
        else:  # The remaining work is the share of other members.
            series.retry.fail(now)

    def _record_comparison(self, state: _ResyncState) -> None:
        attempt = state.comparisons.attempt
        state.comparisons.clear_failures()
        state.comparisons.retry.reset()
        state.comparison_due_since = inf
        if attempt.counts_as_comparison:
            member = attempt.member
            state.comparison = attempt
            self._to_compare.discard(member.node)
            comparison = Comparison(member.scope, attempt.started_at_ms)
            self._send_result(member.node, Compared(member.inventory_generation, comparison))

    def _failed(self, series: _JobSeries, why: str, *, is_explained: bool) -> None:
        attempt = series.attempt
        if not series.failures:
            series.failing_since = attempt.ended_at
        series.error = "" if attempt.counts.bytes_done else why
        series.failures = series.failures + 1 if series.error and not is_explained else 0
        series.retry.fail(attempt.ended_at)
        log.warning("core.resync.failed", member=attempt.member.node, why=why)

    # --- Status -----------------------------------------------------------------------------------
    def warnings(self) -> list[str]:
        """Return a warning for each resync that is stalled or keeps failing."""
        now = self._clock.monotonic()
        lines = []
        for node, state in self._states.items():
            name = name_of(node)
            if state.silent_s(now) >= STALLED_S:
                lines.append(
                    f"the resync of {name} has not moved for {state.silent_s(now):.0f} s: "
                    "unless another line names a cause, "
                    f"restart {name}, and if that does not help the leader; report it with their "
                    "logs"
                )
            elif series := state.failing_series(now):
                lines.append(
                    f"the resync of {name} has failed {series.failures} times in a row "
                    f"({series.error}): look at the logs of {name} and of the leader"
                )
        return lines

    def failing(self) -> dict[NodeId, str]:
        """Return the last error of each member whose resync keeps failing."""
        now = self._clock.monotonic()
        return {
            node: series.error
            for node, state in self._states.items()
            if (series := state.failing_series(now))
        }

    def last_error(self) -> str:
        """Return the error of a member's last job that copied nothing, or "" if there is none."""
        return next((state.error for state in self._states.values() if state.error), "")

    def is_compared(self, member: MemberView) -> bool:
        """Return whether the catalog's list of the member's replicas can be trusted."""
        state = self._states.get(member.node) if member.is_listed else None
        return state is not None and _is_comparison_valid(state, member)

    def compared_at_ms(self, member: MemberView) -> int | None:
        """Return when the member's last comparison began, or None if it has no valid one."""
        attempt = self._states[member.node].comparison if self.is_compared(member) else None
        if attempt is None:
            return None
        kept = member.kept_comparison
        return attempt.started_at_ms if kept is None else kept.began_at_ms

    def is_in_sync(self, member: MemberView) -> bool:
        """Return whether the member is in sync.

        It must be up to date in the log and have a valid full comparison. No replica that another
        member could supply may have been missing for more than 5 s.
        """
        if not self.is_compared(member) or not member.is_up_to_date:
            return False
        if not member.blobs_missing or member.misses_only_lost:
            return True
        missing_since = self._states[member.node].missing_since
        return (
            missing_since is None or self._clock.monotonic() - missing_since <= _IN_SYNC_MISSING_S
        )

    def resync(self, node: NodeId) -> ResyncProgress | None:
        """Return the progress and rate of the running resync of ``node``, or None."""
        state = self._states.get(node)
        if state is None:
            return None
        for series in state.series:
            attempt = series.attempt
            if series.job.is_running and attempt.counts.blobs_total:
                figures = {name: getattr(attempt.counts, name) for name in _PROGRESS_FIELDS}
                bytes_s = attempt.rate.bytes_s(self._clock.monotonic())
                return ResyncProgress(**figures, bytes_s=round(bytes_s))
        return None

    def comparison_steps(self, node: NodeId) -> int:
        """Return how much a running comparison has examined, or 0 if comparisons keep failing."""
        state = self._states.get(node)
        if state is None or not state.comparisons.job.is_running:
            return 0
        series = state.comparisons
        return series.attempt.counts.examined if series.failures < _FAILURES_MIN else 0

    def eta_s(self, node: NodeId) -> float | None:
        """Estimate the remaining seconds of the running resync, or return None if unknown."""
        progress = self.resync(node)
        if progress is None or not progress.bytes_s:
            return None
        return round((progress.bytes_total - progress.bytes_done) / progress.bytes_s, 1)


def _is_comparison_valid(state: _ResyncState, member: MemberView) -> bool:
    """Return whether the last comparison is still valid.

    It is invalid after any event in which the member could have lost replicas without a report.
    """
    compared = None if state.comparison is None else state.comparison.member
    return (
        compared is not None
        and member.is_fit
        and member.scope == compared.scope
        and member.inventory_generation == compared.inventory_generation
    )
