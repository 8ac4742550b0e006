"""Copying for members that are behind goes as fast as clients allow: nobody waits for a copy.

A gateway that gives or takes copies knows how long its clients' reads and writes wait for the cluster while nothing is
copied, and counts those that are *late* by that measure. Few: copies get faster. More: slower (docs/decisions/0054).
The gateways of a node share disk and processors, so each goes by the clients of all (docs/decisions/0099).
"""

from __future__ import annotations

import asyncio
from collections import deque
from math import exp, inf
from typing import TYPE_CHECKING, Final, TypeVar

from sos.base.limits import RESYNC_BYTES_S_MAX, RESYNC_BYTES_S_MIN
from sos.host.shared_memory import Siblings, Word
from sos.workers.rate_limit import Pace

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from sos.base.clock import Clock

T = TypeVar("T")

# Late is beyond the 99th percentile of calm waits, within so many times their 90th: an election may be among them.
_LATE_TIMES_MIN: Final = 2.0
_LATE_TIMES_MAX: Final = 2.5
# With such a share of late ones the pace stays, however low it is: a restless machine makes a few late by itself.
_LATE_SHARE: Final = 0.08
# A step without a late one is a sixth faster; with only late ones, six times slower.
_GAIN: Final = 2.0
_FIRST_SHARE: Final = 0.25  # of the full pace, beside clients
_CALM_WAITS: Final = 500  # that the memory of calm times spans
_CALM_AFTER_S: Final = 0.5  # without a copy
_ANEW_AFTER_S: Final = 5.0  # without a copy: after a shorter rest the pace is what it was
_ALONE_AFTER_S: Final = 0.5  # without a client
_STEP_S: Final = 0.1
_STEP_WAITS: Final = 12  # fewer say less: one stall of a disk makes the only two of a step late
_WELL_AFTER_S: Final = 3.0  # without a late one: then few say enough
_LULL_S: Final = 0.002  # without a client that waits: by then its answer has left
_LULL_WAIT_S_MAX: Final = 0.06
_NO_LULL_S: Final = 0.6  # after one was waited for in vain, none is for so long


class _Calm:
    """How long one kind of request waits while nothing is copied."""

    __slots__ = ("_late_s", "_waits")

    def __init__(self) -> None:
        self._waits: deque[float] = deque(maxlen=_CALM_WAITS)
        self._late_s: float | None = None

    def add(self, seconds: float) -> None:
        self._waits.append(seconds)
        self._late_s = None

    def late_s(self) -> float | None:
        """Who waits longer is late; None on a node that has not seen calm times yet."""
        if self._late_s is None and self._waits:
            waits = sorted(self._waits)
            p90, p99 = (waits[(len(waits) - 1) * percent // 100] for percent in (90, 99))
            self._late_s = min(max(p99, _LATE_TIMES_MIN * p90), _LATE_TIMES_MAX * p90)
        return self._late_s


class Courtesy:
    """The pace of all copies that one gateway gives or takes."""

    def __init__(
        self,
        clock: Clock,
        bytes_s_max: int = RESYNC_BYTES_S_MAX,
        *,
        siblings: Siblings | None = None,
    ) -> None:
        self._siblings = siblings or Siblings()
        self._clock = clock
        self._bytes_s_max = bytes_s_max
        self._pace = Pace(clock, bytes_s_max)
        self._calm = {"read": _Calm(), "write": _Calm()}
        self._waits = self._late = 0  # since the last step
        self._borne_bytes_s = bytes_s_max * _FIRST_SHARE  # the pace whenever there are clients
        self._clients = 0  # that wait now
        self._client_at = self._late_at = self._copy_at = self._step_at = -inf
        self._copies = 0  # that wait for their turn
        self._no_lull_until = -inf
        self._tell()  # the one before may have died in the middle of a copy

    async def watch(self, kind: str, answer: Awaitable[T]) -> T:
        """``answer``, and notice how long it took."""
        started = self._clock.monotonic()
        self._clients += 1
        if self._clients == 1:
            self._tell()
        try:
            result = await answer
        finally:
            self._clients -= 1
            if not self._clients:
                self._tell()
        self.waited(kind, self._clock.monotonic() - started)
        return result

    def waited(self, kind: str, seconds: float) -> None:
        """A client's ``read`` waited so long for its barrier, or its ``write`` for its commit."""
        self._client_at = now = self._clock.monotonic()
        calm = self._calm[kind]
        if now - self._last_copy_at() > _CALM_AFTER_S:
            calm.add(seconds)
        elif (late_s := calm.late_s()) is not None:
            self._waits += 1
            if seconds > late_s:
                self._late += 1
                self._late_at = now
        if self._siblings.exist:  # all copies may be theirs
            self._step(now)
            self._tell()

    async def take(self, size_bytes: int) -> None:
        """Wait for the turn of ``size_bytes`` of a copy."""
        self._step(self._clock.monotonic())
        self._copies += 1
        self._tell()
        try:
            await self._pace.take(size_bytes)
        finally:
            self._copies -= 1
            self._copy_at = self._clock.monotonic()
            self._tell()

    async def lull(self) -> None:
        """Wait for a moment in which no client of this node does, if such moments come (docs/decisions/0101)."""
        began = now = self._clock.monotonic()
        while now >= self._no_lull_until and not self._is_lull(now):
            if now - began >= _LULL_WAIT_S_MAX:
                self._no_lull_until = now + _NO_LULL_S
                return
            await asyncio.sleep(_LULL_S / 2)
            now = self._clock.monotonic()

    def _is_lull(self, now: float) -> bool:
        words = (self._word(), *self._siblings.heard())
        return all(now - word.client_at >= _LULL_S for word in words)

    def allowed_bytes_s(self) -> float:
        """What clients leave to copies now."""
        now = self._clock.monotonic()
        own = self._word()._replace(bytes_s=self._beside_clients(now))
        words = (own, *self._siblings.heard())
        borne = [word.bytes_s for word in words if now - word.client_at <= _ALONE_AFTER_S]
        return min(borne, default=self._bytes_s_max)

    def _step(self, now: float) -> None:
        if now - self._step_at >= _STEP_S:
            self._pace.bytes_s = self.allowed_bytes_s()
            self._borne_bytes_s = self._beside_clients(now)
            self._step_at = now
            self._waits = self._late = 0

    def _word(self) -> Word:
        client_at = inf if self._clients else self._client_at
        return Word(inf if self._copies else self._copy_at, client_at, self._borne_bytes_s)

    def _tell(self) -> None:
        if self._siblings.exist:
            self._siblings.tell(self._word())

    def _last_copy_at(self) -> float:
        """Of any gateway of this node."""
        copy_at = inf if self._copies else self._copy_at
        for word in self._siblings.heard():
            copy_at = max(copy_at, word.copy_at)
        return copy_at

    def _beside_clients(self, now: float) -> float:
        """The pace of the next step, by the waits of this one."""
        wanted = self._borne_bytes_s
        if now - self._last_copy_at() > _ANEW_AFTER_S:
            wanted = self._bytes_s_max * _FIRST_SHARE
        elif self._waits:
            is_well = now - self._late_at > _WELL_AFTER_S
            weight = 1 if is_well else min(self._waits / _STEP_WAITS, 1)
            wanted *= exp(_GAIN * weight * (_LATE_SHARE - self._late / self._waits))
        elif all(calm.late_s() is None for calm in self._calm.values()):
            wanted = self._bytes_s_max / 2  # until the first rest of the resync
        return min(max(wanted, RESYNC_BYTES_S_MIN), self._bytes_s_max)
