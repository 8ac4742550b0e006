"""The leader's care for every member's blobs: which one to compare, what it owes, whether it is in sync.

Decides only; a resync itself is a job of the leader's gateway 0. The full comparison is the truth, the owed
list only saves time: a member is compared in full after each (re)connection, whenever it may have lost copies
without a word to the catalog (its *doubt* rises, or its gateway is away), before another one leaves, and once an hour.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from sos.base.clock import Clock
from sos.base.telemetry import log
from sos.catalog.schema.model import NodeId
from sos.cluster.schedulers.transfer_rate import RecentRate

_OWED_S: Final = 1.0  # late answers of a write arrive within this, and need no resync
_IN_SYNC_OWED_S: Final = 5.0  # design, section 5
_RETRY_S: Final = 1.0
# Of blobs that nobody can give now: asked for again at once when members come or go.
_RETRY_S_MAX: Final = 30.0
_HURRIED_S: Final = 5.0  # while a command waits: it must not give up for a failure that is mended
# Of a member that calls its disk low: it may have room for some, and each attempt goes through all that it owes.
_LOW_RETRY_S: Final = 120.0
# Bad copies that made no good one may have met a read error, or too little room: again after 1, 4 and 16 minutes.
_LOST_RETRY_S: Final = 60.0
_LOST_RETRY_TIMES: Final = 4
_FEW_BLOBS: Final = 256  # cost little to go through, and one may replace a bad copy
_COMPARE_AGAIN_S: Final = 3600.0  # finds files that went while nobody read them
_SHOWN: Final = ("blobs_done", "blobs_total", "bytes_done", "bytes_total")
_JOBS_MAX: Final = 2  # members resynced at a time: the foreground keeps most of the disk
# From then on a job leaves its turn to others: it may take days, and yields to clients.
_LONG_JOB_S: Final = 30.0
# Without a word of a job. The thinnest link that still copies brings a block in a minute.
_SILENT_S: Final = 300.0
# So many jobs in a row have failed, over so long, before that is told: a node that starts again is no trouble.
_FAILURES_MIN: Final = 6
_FAILING_S: Final = 30.0
_LOOKS: Final = 32  # that are remembered: more than those of ``_IN_SYNC_OWED_S``


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberView:
    """What the leader knows of one member now; ``owed`` is None when the catalog has no row for it."""

    node: NodeId
    is_connected: bool
    is_fit: bool  # as it reports: gateway 0 is there, and no rotten bodies wait to be put back
    is_caught_up: bool  # near enough to begin with its blobs
    is_up_to_date: bool
    doubt: int  # other than at the last comparison: that one no longer counts
    blobs_owed: int
    bytes_owed: int
    owed_from_index: int = 0  # of the log: no upload of what it owes began before that was applied
    owes_only_lost: bool = False  # blobs that no member has a good copy of: nothing to wait for
    is_disk_low: bool = False
    since_index: int | None = None  # of the log: since when it is a member; None: not applied yet
    # Else a learner: it owes nothing yet, and misses what is named meanwhile.
    is_listed: bool = True


class _Lost(NamedTuple):
    """What a member owes that nobody has: bad copies are tried at once for each such state, then seldom."""

    blobs: int = 0
    size_bytes: int = 0
    from_index: int = 0


@dataclass(slots=True)
class _Care:
    """One member or learner, while it stays connected and this node leads."""

    compared_at: float | None = None
    compared_doubt: int = 0
    compared_listed: bool = True
    owed_since: float | None = None
    lost: _Lost = field(default_factory=_Lost)
    lost_pause_s: float = 0.0  # grows with each job that began since ``lost`` is as it is
    job_lacked_room: bool = False  # when it began: its own copy may make the disk low, each time
    job_id: int | None = None
    job_compares: bool = False
    job_doubt: int = 0  # the member's when the job began
    pause_s: float = _RETRY_S  # after the next failure; doubles with each in a row
    retry_at: float = 0.0
    started: float = 0.0
    ended: float = 0.0
    progress: dict[str, Any] = field(default_factory=dict)
    rate: RecentRate = field(default_factory=lambda: RecentRate(0.0))
    heard_at: float = 0.0  # of the job that runs
    # Jobs in a row that brought no byte and left something: how many, since when, and why the last one.
    failures: int = 0
    failing_since: float = 0.0
    error: str = ""
    # Blobs that do not come are told of otherwise: it has no room, nobody has them, or a holder is away.
    is_excused: bool = False
    # When the log was committed how far.
    looks: deque[tuple[float, int]] = field(default_factory=lambda: deque(maxlen=_LOOKS))

    def note_owed(self, member: MemberView, now: float, commit_index: int) -> None:
        """Under steady writes a member that is a little late always owes some blob, and none for long."""
        self.looks.append((now, commit_index))
        if member.blobs_owed == 0 or member.owes_only_lost:
            self.owed_since = None
            self._note_lost(member, now)
        elif self.owed_since is None:
            self.owed_since = now
        else:
            before_uploads = [at for at, index in self.looks if index < member.owed_from_index]
            self.owed_since = max([self.owed_since, *before_uploads])

    def _note_lost(self, member: MemberView, now: float) -> None:
        lost = _Lost(member.blobs_owed, member.bytes_owed, member.owed_from_index)
        if lost.blobs > self.lost.blobs:  # a scrub may wait for it
            self.retry_soon(now)
        if lost != self.lost or (self.job_lacked_room and not member.is_disk_low):
            self.lost, self.lost_pause_s = lost, 0.0

    def note(self, progress: dict[str, Any], now: float) -> None:
        """``progress`` is empty where the job only says that it looks through rows."""
        self.heard_at = now
        if progress:
            self.progress = progress
            self.rate.note(progress["bytes_done"], now)

    def note_end(self, error: str | None, now: float) -> None:
        if not self.failures:
            self.failing_since = now
        self.failures = 0 if error is None or self._has_copied() else self.failures + 1
        self.progress, self.error, self.ended = {}, error or "", now

    def _has_copied(self) -> bool:
        return bool(self.progress.get("bytes_done"))

    def keeps_failing(self, now: float) -> bool:
        """Not while a job goes on that may succeed, nor when none is started any more."""
        if self.failures < _FAILURES_MIN or now - self.failing_since < _FAILING_S:
            return False
        if self.job_id is None:
            return now - self.ended <= 2 * _RETRY_S_MAX
        may_succeed = self.heard_at - self.started >= _FAILING_S and not self.progress.get("failed")
        return not self._has_copied() and not may_succeed

    def retry_soon(self, now: float) -> None:
        """Something has changed: earlier failures say nothing of the next attempt."""
        self.retry_at, self.pause_s = min(self.retry_at, now + _RETRY_S), _RETRY_S


StartJob = Callable[[str, dict[str, Any], Callable[[bool, dict[str, Any]], None]], int | None]
CancelJob = Callable[[int], None]


class CatchUp:
    """Driven twice a second while this node leads; forgets everything when it does not."""

    def __init__(self, *, clock: Clock, start_job: StartJob, cancel_job: CancelJob) -> None:
        self._clock = clock
        self._start_job = start_job
        self._cancel_job = cancel_job
        self._care: dict[NodeId, _Care] = {}

    def reset(self) -> None:
        """This node leads no longer: another leader compares for itself."""
        for node in list(self._care):
            self._forget(node)

    def _forget(self, node: NodeId) -> None:
        """What is still asked for on behalf of a member that left, or of a leader that was, ends."""
        job_id = self._care.pop(node).job_id
        if job_id is not None:
            self._cancel_job(job_id)

    def update(self, members: Sequence[MemberView], *, commit_index: int) -> None:
        """Start the jobs that are due."""
        now = self._clock.monotonic()
        connected = {member.node for member in members if member.is_connected}
        is_one_away = len(connected) < len(members)
        gone = self._care.keys() - connected
        if gone or connected - self._care.keys():  # other holders can be asked, or fewer
            for care in self._care.values():
                care.retry_soon(now)
        for node in gone:
            self._forget(node)
        for member in members:
            if not member.is_connected:
                continue
            care = self._care.setdefault(member.node, _Care())
            if care.compared_at is not None and not _still_counts(care, member):
                care.compared_at = None
                care.retry_soon(now)
            if care.job_id is not None and member.doubt != care.job_doubt:
                # It talks to a process that may have ended without a word, and would wait for its answer until a deadline.
                care.job_doubt = member.doubt
                self._cancel_job(care.job_id)
            care.note_owed(member, now, commit_index)
            care.is_excused = member.is_disk_low or member.owes_only_lost or is_one_away
            if not member.blobs_owed and not _needs_comparison(care, now):
                care.failures = 0  # no job will come that could succeed
            if self._is_due(member, care, now):
                self._start(member, care, now)

    def compare_again(self, nodes: Set[NodeId]) -> None:
        """The last comparisons of ``nodes`` count no more; nor one that runs, though it goes on copying."""
        for node in self._care.keys() & nodes:
            care = self._care[node]
            care.compared_at, care.job_compares = None, False
            care.retry_soon(self._clock.monotonic())

    def hurry(self) -> None:
        """Somebody waits: what has failed is tried again soon."""
        for care in self._care.values():
            care.retry_at = min(care.retry_at, care.ended + _HURRIED_S)

    def _is_due(self, member: MemberView, care: _Care, now: float) -> bool:
        if care.job_id is not None or now < care.retry_at:
            return False
        if not member.is_caught_up or not member.is_fit:
            return False
        running = sum(
            other.job_id is not None and now - other.started < _LONG_JOB_S
            for other in self._care.values()
        )
        owes = care.owed_since is not None and now - care.owed_since >= _OWED_S
        # Bad copies may make a good one.
        owes |= member.owes_only_lost and now - care.ended >= care.lost_pause_s
        rest_s = _RETRY_S_MAX if member.blobs_owed <= _FEW_BLOBS else _LOW_RETRY_S
        rests = member.is_disk_low and now - care.ended < rest_s
        return running < _JOBS_MAX and ((owes and not rests) or _needs_comparison(care, now))

    def _start(self, member: MemberView, care: _Care, now: float) -> None:
        is_full = _needs_comparison(care, now)
        doubt, is_listed = member.doubt, member.is_listed

        def ended(is_done: bool, values: dict[str, Any]) -> None:
            failed = values.get("failed", 0) if is_done else 0
            why = values.get(
                "error", f"no holder could give {failed} blobs, or it has no room for them"
            )
            is_trouble = not is_done or (failed and not care.is_excused)
            care.job_id = None
            care.note_end(why if is_trouble else None, self._clock.monotonic())
            # Blobs that nobody can give stand in the owed list: comparing again would tell nothing new.
            if care.job_compares and is_done:
                care.compared_at, care.compared_doubt = self._clock.monotonic(), doubt
                care.compared_listed = is_listed
            if not is_done:
                care.lost_pause_s = 0.0
            if failed:
                care.owed_since = float("-inf")  # no write that is still under way
                care.looks.clear()
            if is_done and not failed:
                log.info("core.resync.done", member=member.node, full=is_full, **values)
                care.pause_s = _RETRY_S
                care.retry_at = 0.0 if is_full else self._clock.monotonic() + _OWED_S
                return
            care.retry_at = self._clock.monotonic() + care.pause_s
            care.pause_s = min(2 * care.pause_s, _RETRY_S_MAX)
            log.warning("core.resync.failed", member=member.node, why=why)

        care.started, care.job_doubt, care.job_compares = now, doubt, is_full
        care.rate, care.heard_at, care.job_lacked_room = RecentRate(now), now, member.is_disk_low
        care.job_id = self._start_job("resync", {"node": member.node, "full": is_full}, ended)
        if care.job_id is None:
            care.retry_at = now + _RETRY_S
        else:
            if member.owes_only_lost:
                care.lost_pause_s = max(_LOST_RETRY_TIMES * care.lost_pause_s, _LOST_RETRY_S)
            log.info("core.resync.started", member=member.node, full=is_full)

    def progress(self, job_id: int, values: dict[str, Any]) -> None:
        """A running job said how far it is."""
        for care in self._care.values():
            if care.job_id == job_id:
                care.note(values, self._clock.monotonic())

    # --- status -----------------------------------------------------------------------------------
    def warnings(self) -> list[str]:
        """Of resyncs that waiting does not end."""
        now, told = self._clock.monotonic(), []
        for node, care in self._care.items():
            name = node.partition("@")[0]
            if care.job_id is not None and now - care.heard_at >= _SILENT_S:
                told.append(
                    f"the resync of {name} has not moved for {now - care.heard_at:.0f} s: unless another line names a cause, "
                    f"restart {name}, and if that does not help the leader; report it with their logs"
                )
            elif care.keeps_failing(now):
                told.append(
                    f"the resync of {name} has failed {care.failures} times in a row ({care.error}): look at the logs of {name} and of the leader"
                )
        return told

    def failing(self) -> dict[NodeId, str]:
        """Members whose resyncs fail again and again, with the last reason."""
        now = self._clock.monotonic()
        return {node: care.error for node, care in self._care.items() if care.keeps_failing(now)}

    def is_compared(self, member: MemberView) -> bool:
        """Whether its owed list says all that is missing: never that of a learner, which has none."""
        care = self._care.get(member.node) if member.is_listed else None
        return care is not None and care.compared_at is not None and _still_counts(care, member)

    def is_in_sync(self, member: MemberView) -> bool:
        """Applied up to date, compared in full since it connected, and nothing that anybody has owed for more than 5 s."""
        if not self.is_compared(member) or not member.is_up_to_date:
            return False
        owed_since = None if member.owes_only_lost else self._care[member.node].owed_since
        return owed_since is None or self._clock.monotonic() - owed_since <= _IN_SYNC_OWED_S

    def resync(self, node: NodeId) -> dict[str, Any] | None:
        """How far the running resync of ``node`` is, in blobs and bytes, and its pace; None when none runs."""
        care = self._care.get(node)
        if care is None or care.job_id is None or "bytes_done" not in care.progress:
            return None
        shown = {name: care.progress.get(name) for name in _SHOWN}
        return {**shown, "bytes_s": round(care.rate.bytes_s(self._clock.monotonic()))}

    def eta_s(self, node: NodeId) -> float | None:
        """Seconds that the running resync still takes at its recent pace; None when none runs or none is known."""
        care = self._care.get(node)
        if care is None or care.job_id is None:
            return None
        done, total = care.progress.get("bytes_done"), care.progress.get("bytes_total")
        bytes_s = care.rate.bytes_s(self._clock.monotonic())
        if not isinstance(done, int) or not isinstance(total, int) or not bytes_s:
            return None
        return round((total - done) / bytes_s, 1)


def _still_counts(care: _Care, member: MemberView) -> bool:
    """Whether nothing happened since the last comparison that could have cost copies in silence."""
    is_same = member.is_listed == care.compared_listed
    return is_same and member.is_fit and member.doubt == care.compared_doubt


def _needs_comparison(care: _Care, now: float) -> bool:
    return care.compared_at is None or now - care.compared_at >= _COMPARE_AGAIN_S
