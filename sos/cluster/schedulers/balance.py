"""Marks members as out or back, and keeps the survey of ``workers/repair`` running.

A member is out once it has been away for the `repair-after` time, and its replicas are then
restored elsewhere. The survey is the job that finds each member's repair work. The scheduler keeps
no state that the next leader would need. See docs/internals/blob-lifecycle.md.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import replace
from math import inf
from typing import Final

from msgspec.structs import asdict

from sos.base.free_space import Purpose
from sos.base.limits import MIB
from sos.base.names.node_id import name_of
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.rules.replicas.erasure import encoding_room
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.replicas.placement import PlacementPolicy, SetNodeOut
from sos.catalog.store.reading.views import View
from sos.cluster.schedulers.jobs import Jobs, JobSlot
from sos.cluster.schedulers.resync import MemberView, Plan, ResyncScheduler
from sos.cluster.schedulers.transfer_rate import RecentRate
from sos.link.jobs import JobFailed
from sos.status.capacity_types import FREE_SHARE_MIN, BlobDisk, MoveProgress, StorageReport
from sos.workers.repair.messages import Backlog, Rebuild, Survey, Tally, WatchReplicas

_RETRY_S: Final = 1.0
# Work that has made no progress for this long may be interrupted at once.
_NO_PROGRESS_S: Final = 5.0
# Encoding runs at least this long before a change of free space may restart it.
_ENCODING_RUN_S_MIN: Final = 60.0
# A shortage of space ends only at this share of free space. The gap to ``FREE_SHARE_MIN`` prevents
# frequent changes, each of which restarts the jobs.
_FREE_SHARE_AMPLE: Final = 0.15


def next_mark(
    policy: PlacementPolicy, members: Sequence[MemberView], away_s: Mapping[NodeId, float]
) -> SetNodeOut | None:
    """Return the command that marks one member as out or as back, if any is due."""
    if not policy.is_placed:
        return None
    for member in members:
        placement = policy.node(name_of(member.node))
        if not member.is_listed:
            continue
        if placement.is_out and member.is_connected and member.is_fit:
            return SetNodeOut(name=placement.name, is_out=False)
        is_gone = not member.is_connected and away_s.get(member.node, 0.0) >= policy.away_s
        if is_gone and not placement.is_out:
            return SetNodeOut(name=placement.name, is_out=True)
    return None


def is_space_short(
    reports: Iterable[StorageReport], backlog_bytes: int, *, was_short: bool
) -> bool:
    """Return whether a member is so short of space that blobs must be encoded whatever their age.

    The free space must also hold another upload of ``backlog_bytes``, and a fragment of it.
    """
    share = _FREE_SHARE_AMPLE if was_short else FREE_SHARE_MIN
    return any(
        report.room_bytes - backlog_bytes * 3 // 2
        < share * sum(disk.total_bytes for disk in report.file_systems)
        for report in reports
    )


def _members_with_space(
    reports: Mapping[NodeId, StorageReport], purpose: Purpose
) -> tuple[NodeId, ...]:
    def has_room(disk: BlobDisk) -> bool:
        return disk.free_bytes >= purpose.kept_bytes(disk.reserve_bytes) + MIB

    return tuple(
        node for node, report in reports.items() if any(map(has_room, report.file_systems))
    )


class _Meter:
    """Adds rates and the remaining time to the reports of one phase."""

    def __init__(self, first: Tally, now: float) -> None:
        self._first = self.latest = first  # A resumed pass does not start at zero.
        self._bytes = RecentRate(now)
        self._blobs = RecentRate(now)
        self._advanced_at = now

    def is_continued_by(self, tally: Tally) -> bool:
        is_same_phase = tally.phase == self.latest.phase
        return is_same_phase and tally.blobs_done >= self.latest.blobs_done

    def note(self, tally: Tally, now: float) -> None:
        is_moving = tally.bytes_done > self.latest.bytes_done
        if is_moving or tally.blobs_done > self.latest.blobs_done:
            self._advanced_at = now
        self.latest = tally
        self._bytes.note(tally.bytes_done - self._first.bytes_done, now)
        self._blobs.note(tally.blobs_done - self._first.blobs_done, now)

    def progress(self, now: float) -> MoveProgress:
        tally = self.latest
        bytes_s = self._bytes.bytes_s(now)
        left = tally.bytes_total - tally.bytes_done
        rate = bytes_s
        if left <= 0:  # Scanning and dropping replicas move no bytes.
            left = tally.blobs_total - tally.blobs_done
            rate = self._blobs.bytes_s(now)
        return MoveProgress(
            **asdict(tally),
            bytes_s=round(bytes_s),
            eta_s=round(left / rate, 1) if rate and not tally.last_error else None,
            stalled_s=round(now - self._advanced_at, 1),
        )


class BalanceScheduler:
    """Keeps the survey running on the leader, and restarts it whenever ``plan`` changes."""

    def __init__(
        self, *, clock: Clock, open_view: Callable[[], View], jobs: Jobs, resync: ResyncScheduler
    ) -> None:
        self._clock = clock
        self._open_view = open_view
        self._resync = resync
        self._job: JobSlot[Survey, None] = JobSlot(jobs)
        self._is_cancelled = False
        self._retry_at = 0.0
        self._backlogs: Mapping[NodeId, Backlog] = {}
        self._rebuilds: Mapping[NodeId, Rebuild] = {}
        self._surveyed_index = 0
        # For each member with a valid comparison, the applied index when this leader first saw that
        # comparison. The catalog at that index includes the losses that it found.
        self._compared_index: dict[NodeId, int] = {}
        self._meter: _Meter | None = None
        self._blobs_done = 0  # As of the previous update.
        self._started_at = 0.0
        self.plan = Plan()

    def update(
        self,
        members: Sequence[MemberView],
        away_s: Mapping[NodeId, float],
        storage: Mapping[NodeId, StorageReport],
    ) -> SetNodeOut | None:
        """Start or restart the job, and return a command to propose. Called twice a second."""
        reachable = [
            member
            for member in members
            if member.is_listed and member.is_connected and member.is_fit
        ]
        with self._open_view() as view:
            policy = placement_policy(view)
            listed = view.members()
            self._compared_index = {
                member.node: self._compared_index.get(member.node, view.applied_index)
                for member in members
                if self._resync.is_compared(member)
            }
            backlog_bytes = encoding_room(view).backlog_bytes if policy.erasure else 0
        conditions = replace(
            self.plan.conditions,
            reachable=tuple(member.node for member in reachable),
            learners=tuple(member.node for member in members if not member.is_listed),
        )
        if self._may_interrupt() or Plan(conditions, policy, listed) != self.plan:
            full = tuple(member.node for member in reachable if member.is_disk_low)
            full_reports = {node: storage[node] for node in full if node in storage}
            was_short = conditions.is_space_short
            is_short = is_space_short(storage.values(), backlog_bytes, was_short=was_short)
            conditions = replace(
                conditions,
                full=full,
                may_repair=_members_with_space(full_reports, Purpose.REPAIR),
                may_exchange=_members_with_space(full_reports, Purpose.EXCHANGE),
                is_space_short=bool(policy.erasure) and is_short,
            )
        before = self.plan
        self.plan = Plan(conditions, policy, listed)
        if self._job.is_running and self.plan != before:
            self._cancel()
        elif not self._job.is_running and self._clock.monotonic() >= self._retry_at:
            self._is_cancelled = False
            self._started_at = self._clock.monotonic()
            self._job.start(WatchReplicas(conditions), self._ended, self._take_survey)
        return next_mark(self.plan.policy, members, away_s)

    def _may_interrupt(self) -> bool:
        """Return whether a change of free space may restart the jobs now.

        Work that makes progress must first complete a blob. A large file can itself make a member
        full, so its transfer would otherwise be cancelled at the same point of every attempt.
        Encoding must also have run for a minimum time, because it fills and frees the members
        constantly, and each cancellation can leave orphaned files.
        """
        progress = self.progress()
        previous_blobs_done = self._blobs_done
        self._blobs_done = progress.blobs_done if progress else 0
        if progress is None or progress.stalled_s >= _NO_PROGRESS_S:
            return True
        run_s_min = _ENCODING_RUN_S_MIN if progress.phase == "encode" else 0
        return (
            self._blobs_done > previous_blobs_done
            and self._clock.monotonic() - self._started_at >= run_s_min
        )

    def reset(self) -> None:
        """Cancel the job and discard its results, because leadership has changed."""
        self._cancel()
        self._backlogs = {}
        self._rebuilds = {}
        self._meter = None
        self._compared_index = {}

    def _cancel(self) -> None:
        self._is_cancelled = True
        self._job.cancel()

    def _ended(self, failure: JobFailed | None) -> None:
        if not self._is_cancelled:
            self._retry_at = self._clock.monotonic() + _RETRY_S
            log.info("core.balance.stopped", why=str(failure))

    def _take_survey(self, survey: Survey) -> None:
        if self._is_cancelled:
            return
        self._backlogs = survey.backlogs
        now = self._clock.monotonic()
        self._rebuilds = survey.rebuilds
        self._surveyed_index = survey.index
        if survey.tally is None:
            self._meter = None
        elif self._meter is not None and self._meter.is_continued_by(survey.tally):
            self._meter.note(survey.tally, now)
        else:
            self._meter = _Meter(survey.tally, now)

    def backlog(self, node: NodeId) -> Backlog:
        """Return the work that the last survey found for ``node``."""
        return self._backlogs.get(node, Backlog())

    def rebuild(self, node: NodeId) -> Rebuild:
        """Return the data that ``node`` lacks.

        A survey that began before the node's comparison may have missed losses. Until a later
        survey arrives, the node is assumed to lack fragments if the cluster may have any.
        """
        rebuild = self._rebuilds.get(node)
        if rebuild is not None and self._surveyed_index >= self._compared_index.get(node, inf):
            return rebuild
        return replace(rebuild or Rebuild(), has_fragments=self.plan.policy.may_have_fragments)

    def progress(self) -> MoveProgress | None:
        """Return the progress of repair or rebalancing, or None if there is nothing to do."""
        if self._meter is None:
            return None
        now = self._clock.monotonic()
        progress = self._meter.progress(now)
        if progress.phase not in ("repair", "trim"):
            return progress
        # The survey sees neither a failed transfer nor the progress within a large blob, so take
        # both from the resync jobs.
        return replace(
            progress,
            last_error=progress.last_error or self._resync.last_error(),
            stalled_s=round(min(progress.stalled_s, now - self._resync.copied_at), 1),
        )
