"""Keeps the store's trusted time running in a core, and tells the leader when to record it.

The catalog has the time of the last write. Each core adds its own running time, and takes a later
value from a peer that has run for longer. An idle store therefore writes nothing: the leader adds
a record to an entry that it writes anyway, and writes one by itself only when the clock jumps.
"""

from collections.abc import Callable, Collection, Iterable
from copy import replace
from math import inf
from typing import Final, NamedTuple, Protocol

from msgspec import Struct

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.base.timing.clock import Clock
from sos.catalog.schema.tables import TRUSTED_TIME
from sos.catalog.schema.trusted_time import RECORD_AGE_MS_MAX, TOLERANCE_MS, RecordTime, TrustedTime
from sos.catalog.store.reading.views import View
from sos.cluster.time import jumps
from sos.shared.lifecycle_rule import DAY_MS

_JITTER_MS: Final = 1000  # Two readings of the clocks that differ by less than this count as equal.


class RunningTime(NamedTuple):
    """The trusted time as a process has counted it, from the record with this ``revision``."""

    revision: int
    trusted_ms: int


class ClusterTime(Struct, frozen=True):
    """The two times that a majority of the clocks and the trusted time give."""

    earlier_ms: int  # What is older than this may expire.
    later_ms: int  # The date of a new write.
    record: TrustedTime | None = None  # None below ``LEVEL_TRUSTED_TIME``.

    @property
    def far_ahead_ms(self) -> int:
        return 0 if self.record is None else jumps.far_ahead_ms(self.record)


class PeerClocks(Protocol):
    """What the peers have recently reported. ``PeerState`` implements this."""

    def running_times(self) -> Iterable[RunningTime]: ...

    def synchronized_clocks_ms(self) -> Iterable[int]: ...


class TrustedClock:
    """The only source of the time by which this core dates, expires and reports."""

    def __init__(
        self,
        *,
        clock: Clock,
        open_view: Callable[[], View],
        majority_time_ms: Callable[[], int | None],
        peers: PeerClocks,
        created_ms: int,
        at_last_stop: RunningTime | None,
        is_test: bool = False,
    ) -> None:
        self._clock = clock
        self._open_view = open_view
        self._majority_time_ms = majority_time_ms
        self._peers = peers
        self._created_ms = created_ms
        self._at_last_stop = at_last_stop
        self._is_test = is_test
        self._stored: TrustedTime | None = None  # The catalog's record at the last ``update``.
        self._running_offset_ms = 0  # The running time minus the monotonic clock.
        self._was_running = False
        self._suspended_s = clock.suspended_s()
        self._wall_offset_ms = 0  # The wall clock minus the monotonic clock, at that update.
        # Until this time, the stored record need not be replaced.
        self._fresh_until_ms: float = -inf
        self._has_unrecorded_jump = False
        self.current: TrustedTime | None = None  # What the last ``update`` would record.
        # The trusted time minus the monotonic clock, which the processes of a node share.
        self.offset_ms: int | None = None

    def update(self) -> ClusterTime | None:
        """Read the catalog and the clocks, and return the cluster's time, or None if it is unknown.

        The time is unknown until a majority has reported its clocks, and while a detected jump is
        not in the catalog yet.
        """
        monotonic_ms = self._monotonic_ms()
        wall_ms = self._clock.wall_ms()
        self._wall_offset_ms = wall_ms - monotonic_ms
        self._note_sleep()
        with self._open_view() as view:
            level = view.level()
            stored = view.get(TRUSTED_TIME, None)
        time = None if stored is None else self._continue(stored, monotonic_ms)
        self._stored = stored
        self._has_unrecorded_jump = False
        clock_ms = self._majority_time_ms()
        if clock_ms is not None and level >= LEVEL_TRUSTED_TIME:
            time = self._after_reading(time, max(clock_ms, 0), wall_ms, monotonic_ms, level)
        self._set_current(time, monotonic_ms)
        if clock_ms is None or self._has_unrecorded_jump:
            return None
        if time is None:
            return ClusterTime(clock_ms, clock_ms)
        # Between jumps, the clock is more exact than the size of its last jump.
        if time.offset_ms > 0:
            return ClusterTime(time.trusted_ms, clock_ms, time)
        if time.offset_ms < 0:
            return ClusterTime(max(clock_ms, 0), time.trusted_ms, time)
        return ClusterTime(clock_ms, clock_ms, time)

    def running_time(self) -> RunningTime | None:
        """Return the running time to send to the peers, and to store for this node's next start."""
        if self._stored is None:
            return None
        return RunningTime(self._stored.revision, self._running_offset_ms + self._monotonic_ms())

    def record_for_entry(self) -> RecordTime | None:
        """Return the command that must precede the others in the leader's next entry, if any."""
        monotonic_ms = self._monotonic_ms()
        was_set = abs(self._clock.wall_ms() - monotonic_ms - self._wall_offset_ms) > _JITTER_MS
        if was_set or monotonic_ms >= self._fresh_until_ms:
            self.update()
        if self.current is None or monotonic_ms < self._fresh_until_ms:
            return None
        return self._command(self.current)

    def record_of_jump(self) -> RecordTime | None:
        """Return the command for a jump that the last ``update`` found, or for a first record."""
        if self.current is None or not self._has_unrecorded_jump:
            return None
        return self._command(self.current)

    def record_of_acceptance(self, downtime: Collection[str] = ()) -> RecordTime | None:
        """Return the command that applies ``accept_clock`` to the result of the last ``update``."""
        time = self.current
        if time is None or not (time.jumps or downtime):
            return None
        accepted = jumps.accept_clock(time, downtime)
        return self._command(replace(accepted, revision=time.revision + 1))

    @property
    def retention_start_ms_max(self) -> int | None:
        """The latest date from which a retention may count. It changes only once a day.

        It precedes any jump that is too large for downtime, even before ``update`` has seen one.
        """
        if (time := self.current) is None or self._is_test:
            return None
        return (time.later_ms - jumps.far_ahead_ms(time) + jumps.JUMP_MS_MAX) // DAY_MS * DAY_MS

    def wait_ms(self, time: TrustedTime) -> int | None:
        """Return the running time until the clock is accepted, or None if it never will be."""
        return jumps.total_wait_ms(time, created_ms=self._created_ms)

    def _note_sleep(self) -> None:
        """Detect that the machine was suspended.

        The resulting jump of the clock is downtime, and does not make earlier dates doubtful.
        """
        suspended_s = self._clock.suspended_s()
        if (suspended_s - self._suspended_s) * 1000 > RECORD_AGE_MS_MAX:
            self._was_running = False
        self._suspended_s = suspended_s

    def _continue(self, stored: TrustedTime, monotonic_ms: int) -> TrustedTime:
        """Return ``stored`` with the running time since it was written."""
        trusted_ms = stored.trusted_ms
        if self._stored is not None and self._stored.revision == stored.revision:
            trusted_ms = self._running_offset_ms + monotonic_ms
        if self._at_last_stop is not None and self._at_last_stop.revision == stored.revision:
            trusted_ms = max(trusted_ms, self._at_last_stop.trusted_ms)
            self._at_last_stop = None
        known = [RunningTime(stored.revision, stored.trusted_ms), *self._peers.running_times()]
        latest_ms = max(other.trusted_ms for other in known if other.revision == stored.revision)
        # Adopt only a clearly later time, so that small differences between nodes do not
        # accumulate.
        if latest_ms > trusted_ms + RECORD_AGE_MS_MAX:
            trusted_ms = latest_ms
        self._running_offset_ms = trusted_ms - monotonic_ms
        return replace(stored, trusted_ms=trusted_ms)

    def _after_reading(
        self, time: TrustedTime | None, clock_ms: int, wall_ms: int, monotonic_ms: int, level: int
    ) -> TrustedTime:
        own_ms = [wall_ms] if self._clock.is_synchronized() else []
        synchronized_ms = (*own_ms, *self._peers.synchronized_clocks_ms())
        reading = jumps.ClockReading(
            clock_ms=clock_ms,
            is_synchronized=any(abs(ms - clock_ms) <= TOLERANCE_MS for ms in synchronized_ms),
            was_running=self._was_running,
            is_test=self._is_test,
            marks_confirmable=level >= LEVEL_SAFE_DEFAULTS,
        )
        if time is None:
            self._has_unrecorded_jump = True
            return jumps.first_time(reading)
        self._has_unrecorded_jump = jumps.has_jumped(time, clock_ms)
        if not self._has_unrecorded_jump:
            self._was_running = not reading.is_synchronized
            if not time.jumps:  # Follow the clock's drift, which would otherwise become a jump.
                self._running_offset_ms = clock_ms - monotonic_ms
                time = replace(time, trusted_ms=clock_ms)
        new = jumps.after_reading(time, reading, created_ms=self._created_ms)
        # Nothing may expire because of an accepted jump until the catalog records which dates were
        # wrong.
        self._has_unrecorded_jump |= new.wrong_dates != time.wrong_dates
        return new

    def _set_current(self, time: TrustedTime | None, monotonic_ms: int) -> None:
        self.current = time
        stored = self._stored
        self._fresh_until_ms = -inf
        if time is None:
            return
        if stored is not None and replace(time, trusted_ms=stored.trusted_ms) == stored:
            age_ms = abs(time.trusted_ms - stored.trusted_ms)
            self._fresh_until_ms = monotonic_ms + RECORD_AGE_MS_MAX - _JITTER_MS - age_ms
        offset_ms = time.trusted_ms - monotonic_ms
        if self.offset_ms is None or abs(offset_ms - self.offset_ms) > _JITTER_MS:
            self.offset_ms = offset_ms

    def _command(self, time: TrustedTime) -> RecordTime:
        revision = None if self._stored is None else self._stored.revision
        return RecordTime(time=time, if_revision=revision)

    def _monotonic_ms(self) -> int:
        return int(self._clock.monotonic() * 1000)
