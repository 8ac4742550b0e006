"""Marks members as out or back, and runs repair and rebalancing (``workers/balance``).

The scheduler keeps no state that the next leader would need. See docs/internals/rebalancing.md.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from sos.base.clock import Clock
from sos.base.node_id import name_of
from sos.base.telemetry import log
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.placement import PlacementPolicy, SetNodeOut
from sos.catalog.store.views import View
from sos.cluster.health.capacity_types import MoveProgress
from sos.cluster.schedulers.resync import CancelJob, MemberView, StartJob
from sos.cluster.schedulers.transfer_rate import RecentRate

_RETRY_S: Final = 1.0


def next_mark(
    policy: PlacementPolicy, members: Sequence[MemberView], away_s: Mapping[NodeId, float]
) -> SetNodeOut | None:
    """Return the command that marks one member as out or as back, if any is due."""
    if policy.replicas is None:
        return None
    for member in members:
        entry = policy.node(name_of(member.node))
        if not member.is_listed:
            continue
        if entry.is_out and member.is_connected and member.is_fit:
            return SetNodeOut(name=entry.name, is_out=False)
        is_gone = not member.is_connected and away_s.get(member.node, 0.0) >= policy.away_s
        if is_gone and not entry.is_out:
            return SetNodeOut(name=entry.name, is_out=True)
    return None


class _Meter:
    """Adds rates and the remaining time to the reports of one phase."""

    def __init__(self, first: dict[str, Any], now: float) -> None:
        self._first = self.latest = first  # A resumed pass does not start at zero.
        self._bytes = RecentRate(now)
        self._blobs = RecentRate(now)
        self._advanced_at = now

    def is_continued_by(self, values: dict[str, Any]) -> bool:
        is_same_phase: bool = values["phase"] == self.latest["phase"]
        return is_same_phase and values["blobs_done"] >= self.latest["blobs_done"]

    def note(self, values: dict[str, Any], now: float) -> None:
        is_moving = values["bytes_done"] > self.latest["bytes_done"]
        if is_moving or values["blobs_done"] > self.latest["blobs_done"]:
            self._advanced_at = now
        self.latest = values
        self._bytes.note(values["bytes_done"] - self._first["bytes_done"], now)
        self._blobs.note(values["blobs_done"] - self._first["blobs_done"], now)

    def progress(self, now: float) -> MoveProgress:
        values, bytes_s = self.latest, self._bytes.bytes_s(now)
        left, rate = values["bytes_total"] - values["bytes_done"], bytes_s
        if left <= 0:  # Scanning and dropping replicas move no bytes.
            left, rate = values["blobs_total"] - values["blobs_done"], self._blobs.bytes_s(now)
        return MoveProgress(
            **values,
            bytes_s=round(bytes_s),
            eta_s=round(left / rate, 1) if rate and not values["last_error"] else None,
            stalled_s=round(now - self._advanced_at, 1),
        )


class BalanceScheduler:
    """Keeps the job running on the leader while the replica count is a number.

    The job plans for one policy and one state of the members, so any change restarts it.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        open_view: Callable[[], View],
        start_job: StartJob,
        cancel_job: CancelJob,
    ) -> None:
        self._clock = clock
        self._open_view = open_view
        self._start_job = start_job
        self._cancel_job = cancel_job
        self._job: int | None = None
        self._inputs: object = None  # What the running job plans for. None once it is cancelled.
        self._retry_at = 0.0
        self._meter: _Meter | None = None

    def update(
        self, members: Sequence[MemberView], away_s: Mapping[NodeId, float]
    ) -> SetNodeOut | None:
        """Start or restart the job, and return a command to propose. Called twice a second."""
        with self._open_view() as view:
            policy = placement_policy(view)
            if policy.replicas is None:
                self.reset()
                return None
            listed = view.members()
        reachable = [one for one in members if one.is_listed and one.is_connected and one.is_fit]
        arguments = {
            "reachable": [one.node for one in reachable],
            "full": [one.node for one in reachable if one.is_disk_low],
        }
        inputs = (policy, listed, arguments)
        if self._job is None and self._clock.monotonic() >= self._retry_at:
            self._job, self._inputs = self._start_job("balance", arguments, self._ended), inputs
        elif inputs != self._inputs:
            self._cancel()
        return next_mark(policy, members, away_s)

    def reset(self) -> None:
        """Cancel the job, because leadership has changed or replication is full again."""
        self._cancel()
        self._meter = None

    def _cancel(self) -> None:
        if self._job is not None and self._inputs is not None:
            self._inputs = None
            self._cancel_job(self._job)

    def _ended(self, is_done: bool, values: dict[str, Any]) -> None:
        self._job = None
        if self._inputs is not None:
            self._retry_at = self._clock.monotonic() + _RETRY_S
            log.info("core.balance.stopped", why=values.get("error"))

    def take_progress(self, job_id: int, values: dict[str, Any]) -> None:
        """Record a report of the job. An empty report means that it is idle."""
        if job_id != self._job or self._inputs is None:
            return
        now = self._clock.monotonic()
        if not values:
            self._meter = None
        elif self._meter is not None and self._meter.is_continued_by(values):
            self._meter.note(values, now)
        else:
            self._meter = _Meter(values, now)

    def progress(self) -> MoveProgress | None:
        """Return the progress of repair or rebalancing, or None if there is nothing to do."""
        return None if self._meter is None else self._meter.progress(self._clock.monotonic())
