"""Schedules resyncs on the leader, and tracks whether each member's replicas are in sync.

This module only makes decisions. The resync itself is a job on the leader's gateway 0. A full
inventory comparison is authoritative, and the catalog's list of missing replicas is only a
shortcut. A member is compared in full:

- after each connection or reconnection;
- when it may have lost replicas without reporting them, which shows as a new inventory generation
  (``inventory_generation``) or a missing gateway;
- before another member is removed;
- once an hour.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from sos.base.clock import Clock
from sos.base.limits import COMPARE_PERIOD_S
from sos.base.node_id import name_of
from sos.base.telemetry import log
from sos.base.values import value
from sos.catalog.schema.model import NodeId
from sos.cluster.schedulers.transfer_rate import RecentRate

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
# retried after 1, 4 and 16 minutes, and so on.
_LOST_RETRY_S: Final = 60.0
_LOST_RETRY_TIMES: Final = 4
# So few missing replicas are cheap to retry, and one may replace a corrupt replica.
_FEW_BLOBS: Final = 256
_SHOWN: Final = ("blobs_done", "blobs_total", "bytes_done", "bytes_total")
# The limit on concurrent resyncs, which leaves most disk bandwidth to clients.
_JOBS_MAX: Final = 2
# A job that has run this long no longer counts towards ``_JOBS_MAX``. It may take days, and it is
# rate-limited.
_LONG_JOB_S: Final = 30.0
# A job that reports nothing for this long is stalled. The slowest usable link transfers one block a
# minute.
STALLED_S: Final = 300.0
# Failures are reported only after this many in a row, over ``_FAILING_S``, so that a node restart
# causes no warning.
_FAILURES_MIN: Final = 6
_FAILING_S: Final = 30.0
# The number of commit index samples to keep, which covers more than ``_IN_SYNC_MISSING_S``.
_COMMIT_SAMPLES: Final = 32


@value()
class MemberView:
    """The leader's current view of one member's or learner's replicas."""

    node: NodeId
    is_connected: bool
    # The node reports that gateway 0 runs, and that no corrupt inline bodies await repair.
    is_fit: bool
    is_caught_up: bool  # The node is close enough to the end of the log to start a resync.
    is_up_to_date: bool
    inventory_generation: int  # The inventory generation. A change invalidates the last comparison.
    blobs_owed: int
    bytes_owed: int
    owed_from_index: int = 0  # No upload of a missing blob began before this log index was applied.
    # No missing blob has a good replica anywhere, so there is nothing to wait for.
    misses_only_lost: bool = False
    is_disk_low: bool = False
    # The log index at which the member was added, or None until that entry is applied.
    since_index: int | None = None
    # False for a learner. The catalog tracks no missing replicas for a learner, so it misses the
    # blobs that are written meanwhile.
    is_listed: bool = True
    # The index of the last change between full and partial replication. The latter keeps no lists
    # of missing replicas, so a change invalidates the last comparison.
    mode_index: int = 0


class _Lost(NamedTuple):
    """A summary of a member's missing blobs that have no good replica anywhere.

    Whenever the summary changes, a rebuild from corrupt replicas is tried at once, and then with
    back-off.
    """

    blobs: int = 0
    size_bytes: int = 0
    from_index: int = 0


@dataclass(slots=True)
class _ResyncState:
    """The resync state of one member or learner, kept while it is connected to this leader."""

    compared_at: float | None = None
    compared_as: MemberView | None = None  # The member when the last comparison began.
    missing_since: float | None = None
    lost: _Lost = field(default_factory=_Lost)
    lost_pause_s: float = 0.0  # Grows with each job that starts while ``lost`` is unchanged.
    # Whether the disk was low when the job began. A later value is useless, because the job's own
    # writes may make the disk low each time.
    job_had_low_disk: bool = False
    job_id: int | None = None
    job_compares: bool = False
    job_generation: int = 0  # The member's inventory generation when the job began.
    # The back-off after the next failure. It doubles with each consecutive failure.
    pause_s: float = _RETRY_S
    retry_at: float = 0.0
    started: float = 0.0
    ended: float = 0.0
    progress: dict[str, Any] = field(default_factory=dict)
    rate: RecentRate = field(default_factory=lambda: RecentRate(0.0))
    reported_at: float = 0.0  # When the running job last reported.
    # Consecutive jobs that copied nothing and left replicas missing: their number, the time of the
    # first, and the last error.
    failures: int = 0
    failing_since: float = 0.0
    error: str = ""
    # Another warning explains the missing replicas: the disk is low, no member has them, or a
    # holder is unreachable.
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
        if member.blobs_owed == 0 or member.misses_only_lost:
            self.missing_since = None
            self._record_lost(member, now)
        elif self.missing_since is None:
            self.missing_since = now
        else:
            before_uploads = [
                at for at, index in self.commit_samples if index < member.owed_from_index
            ]
            self.missing_since = max([self.missing_since, *before_uploads])

    def _record_lost(self, member: MemberView, now: float) -> None:
        lost = _Lost(member.blobs_owed, member.bytes_owed, member.owed_from_index)
        if lost.blobs > self.lost.blobs:  # A scrub may be waiting for the repair.
            self.retry_soon(now)
        if lost != self.lost or (self.job_had_low_disk and not member.is_disk_low):
            self.lost, self.lost_pause_s = lost, 0.0

    def note(self, progress: dict[str, Any], now: float) -> None:
        """Record a progress report. ``progress`` is empty while the job only scans the catalog."""
        self.reported_at = now
        if progress:
            self.progress = progress
            self.rate.note(progress["bytes_done"], now)

    def record_end(self, error: str | None, now: float) -> None:
        if not self.failures:
            self.failing_since = now
        self.failures = 0 if error is None or self._has_copied() else self.failures + 1
        self.progress, self.error, self.ended = {}, error or "", now

    def _has_copied(self) -> bool:
        return bool(self.progress.get("bytes_done"))

    def keeps_failing(self, now: float) -> bool:
        """Return whether the resync fails persistently.

        The result is False while a running job may still succeed, and when jobs are no longer
        started.
        """
        if self.failures < _FAILURES_MIN or now - self.failing_since < _FAILING_S:
            return False
        if self.job_id is None:
            return now - self.ended <= 2 * _RETRY_S_MAX
        may_succeed = self.reported_at - self.started >= _FAILING_S and not self.progress.get(
            "failed"
        )
        return not self._has_copied() and not may_succeed

    def retry_soon(self, now: float) -> None:
        """Reset the back-off, because conditions have changed since the earlier failures."""
        self.retry_at, self.pause_s = min(self.retry_at, now + _RETRY_S), _RETRY_S


StartJob = Callable[[str, dict[str, Any], Callable[[bool, dict[str, Any]], None]], int | None]
CancelJob = Callable[[int], None]


class ResyncScheduler:
    """Starts resync jobs. The leader calls ``update`` twice a second, and ``reset`` at the end."""

    def __init__(
        self,
        *,
        clock: Clock,
        start_job: StartJob,
        cancel_job: CancelJob,
        compare_period_s: float = COMPARE_PERIOD_S,
    ) -> None:
        self._compare_period_s = compare_period_s
        self._clock = clock
        self._start_job = start_job
        self._cancel_job = cancel_job
        self._states: dict[NodeId, _ResyncState] = {}

    def reset(self) -> None:
        """Discard all state when leadership ends. The next leader runs its own comparisons."""
        for node in list(self._states):
            self._forget(node)

    def _forget(self, node: NodeId) -> None:
        """Discard the state of ``node`` and cancel its job."""
        job_id = self._states.pop(node).job_id
        if job_id is not None:
            self._cancel_job(job_id)

    def update(self, members: Sequence[MemberView], *, commit_index: int) -> None:
        """Start the jobs that are due."""
        now = self._clock.monotonic()
        connected = {member.node for member in members if member.is_connected}
        is_one_away = len(connected) < len(members)
        gone = self._states.keys() - connected
        if gone or connected - self._states.keys():  # The set of available sources has changed.
            for state in self._states.values():
                state.retry_soon(now)
        for node in gone:
            self._forget(node)
        for member in members:
            if not member.is_connected:
                continue
            state = self._states.setdefault(member.node, _ResyncState())
            if state.compared_at is not None and not _is_comparison_valid(state, member):
                state.compared_at = None
                state.retry_soon(now)
            if state.job_id is not None and member.inventory_generation != state.job_generation:
                # The job's peer process may have died silently, and the job would wait until its
                # deadline.
                state.job_generation = member.inventory_generation
                self._cancel_job(state.job_id)
            state.record_missing(member, now, commit_index)
            state.is_explained = member.is_disk_low or member.misses_only_lost or is_one_away
            if not member.blobs_owed and not self._needs_comparison(state, now):
                state.failures = 0  # No further job will run that could reset the count.
            if self._is_due(member, state, now):
                self._start(member, state, now)

    def compare_again(self, nodes: Set[NodeId]) -> None:
        """Invalidate the comparisons of ``nodes``, including running ones, which keep copying."""
        for node in self._states.keys() & nodes:
            state = self._states[node]
            state.compared_at, state.job_compares = None, False
            state.retry_soon(self._clock.monotonic())

    def shorten_backoff(self) -> None:
        """Shorten the back-off of failed jobs, because a client is waiting."""
        for state in self._states.values():
            state.retry_at = min(state.retry_at, state.ended + _CLIENT_WAITING_RETRY_S)

    def _needs_comparison(self, state: _ResyncState, now: float) -> bool:
        return state.compared_at is None or now - state.compared_at >= self._compare_period_s

    def _is_due(self, member: MemberView, state: _ResyncState, now: float) -> bool:
        if state.job_id is not None or now < state.retry_at:
            return False
        if not member.is_caught_up or not member.is_fit:
            return False
        running = sum(
            other.job_id is not None and now - other.started < _LONG_JOB_S
            for other in self._states.values()
        )
        needs_copy = (
            state.missing_since is not None and now - state.missing_since >= _LATE_REPLICA_S
        )
        # A good replica may be rebuilt from several corrupt ones.
        needs_copy |= member.misses_only_lost and now - state.ended >= state.lost_pause_s
        low_disk_pause_s = _RETRY_S_MAX if member.blobs_owed <= _FEW_BLOBS else _LOW_RETRY_S
        is_paused = member.is_disk_low and now - state.ended < low_disk_pause_s
        return running < _JOBS_MAX and (
            (needs_copy and not is_paused) or self._needs_comparison(state, now)
        )

    def _start(self, member: MemberView, state: _ResyncState, now: float) -> None:
        is_full = self._needs_comparison(state, now)

        def ended(is_done: bool, values: dict[str, Any]) -> None:
            failed = values.get("failed", 0) if is_done else 0
            why = values.get(
                "error",
                f"no holder could supply {failed} blobs, or the member has no space for them",
            )
            is_trouble = not is_done or (failed and not state.is_explained)
            state.job_id = None
            state.record_end(why if is_trouble else None, self._clock.monotonic())
            # Blobs that could not be copied are listed as missing, so another comparison would find
            # nothing new.
            if state.job_compares and is_done:
                state.compared_at, state.compared_as = self._clock.monotonic(), member
            if not is_done:
                state.lost_pause_s = 0.0
            if failed:
                state.missing_since = float("-inf")  # These replicas are not merely late writes.
                state.commit_samples.clear()
            if is_done and not failed:
                log.info("core.resync.done", member=member.node, full=is_full, **values)
                state.pause_s = _RETRY_S
                state.retry_at = 0.0 if is_full else self._clock.monotonic() + _LATE_REPLICA_S
                return
            state.retry_at = self._clock.monotonic() + state.pause_s
            state.pause_s = min(2 * state.pause_s, _RETRY_S_MAX)
            log.warning("core.resync.failed", member=member.node, why=why)

        state.started, state.job_compares = now, is_full
        state.job_generation = member.inventory_generation
        state.rate, state.reported_at, state.job_had_low_disk = (
            RecentRate(now),
            now,
            member.is_disk_low,
        )
        state.job_id = self._start_job("resync", {"node": member.node, "full": is_full}, ended)
        if state.job_id is None:
            state.retry_at = now + _RETRY_S
        else:
            if member.misses_only_lost:
                state.lost_pause_s = max(_LOST_RETRY_TIMES * state.lost_pause_s, _LOST_RETRY_S)
            log.info("core.resync.started", member=member.node, full=is_full)

    def progress(self, job_id: int, values: dict[str, Any]) -> None:
        """Record the progress of a running job."""
        for state in self._states.values():
            if state.job_id == job_id:
                state.note(values, self._clock.monotonic())

    # --- Status -----------------------------------------------------------------------------------
    def warnings(self) -> list[str]:
        """Return a warning for each resync that is stalled or keeps failing."""
        now, lines = self._clock.monotonic(), []
        for node, state in self._states.items():
            name = name_of(node)
            if state.job_id is not None and now - state.reported_at >= STALLED_S:
                lines.append(
                    f"the resync of {name} has not moved for {now - state.reported_at:.0f} s: "
                    "unless another line names a cause, "
                    f"restart {name}, and if that does not help the leader; report it with their "
                    "logs"
                )
            elif state.keeps_failing(now):
                lines.append(
                    f"the resync of {name} has failed {state.failures} times in a row "
                    f"({state.error}): look at the logs of {name} and of the leader"
                )
        return lines

    def failing(self) -> dict[NodeId, str]:
        """Return the last error of each member whose resync keeps failing."""
        now = self._clock.monotonic()
        return {
            node: state.error for node, state in self._states.items() if state.keeps_failing(now)
        }

    def is_compared(self, member: MemberView) -> bool:
        """Return whether the member's list of missing replicas is complete. A learner has none."""
        state = self._states.get(member.node) if member.is_listed else None
        return (
            state is not None
            and state.compared_at is not None
            and _is_comparison_valid(state, member)
        )

    def is_in_sync(self, member: MemberView) -> bool:
        """Return whether the member is in sync.

        It must be up to date in the log and have a valid full comparison. No replica that another
        member could supply may have been missing for more than 5 s.
        """
        if not self.is_compared(member) or not member.is_up_to_date:
            return False
        missing_since = None if member.misses_only_lost else self._states[member.node].missing_since
        return (
            missing_since is None or self._clock.monotonic() - missing_since <= _IN_SYNC_MISSING_S
        )

    def resync(self, node: NodeId) -> dict[str, Any] | None:
        """Return the progress and rate of the running resync of ``node``, or None."""
        state = self._states.get(node)
        if state is None or state.job_id is None or "bytes_done" not in state.progress:
            return None
        shown = {name: state.progress.get(name) for name in _SHOWN}
        return {**shown, "bytes_s": round(state.rate.bytes_s(self._clock.monotonic()))}

    def eta_s(self, node: NodeId) -> float | None:
        """Estimate the remaining seconds of the running resync, or return None if unknown."""
        state = self._states.get(node)
        if state is None or state.job_id is None:
            return None
        done, total = state.progress.get("bytes_done"), state.progress.get("bytes_total")
        bytes_s = state.rate.bytes_s(self._clock.monotonic())
        if not isinstance(done, int) or not isinstance(total, int) or not bytes_s:
            return None
        return round((total - done) / bytes_s, 1)


def _is_comparison_valid(state: _ResyncState, member: MemberView) -> bool:
    """Return whether the member cannot have lost replicas silently since its last comparison."""
    before = state.compared_as
    return (
        before is not None
        and member.is_fit
        and member.is_listed == before.is_listed
        and member.mode_index == before.mode_index
        and member.inventory_generation == before.inventory_generation
    )
