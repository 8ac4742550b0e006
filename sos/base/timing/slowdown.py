"""Stretches timeouts while this process is short of CPU, and request deadlines on slow disks.

A process that mostly waits for a CPU reads its peers' messages late, and peers on the same machine
send them late. With fixed timeouts it would report them as failed, and the elections, reconnects
and repairs that follow would use up the remaining CPU.

Each core and gateway has one ``Slowdown``, which it passes to its components.

Never stretch a time on which safety depends, such as a lease.

Twice a second, each core and gateway reads from ``/proc/thread-self/schedstat`` how long its event
loop has waited for a CPU. The ratio of that wait to all its other time is the slowdown, limited to
the range from 1 to 10. It exceeds 1 only if the loop waits for more than half of the time. It rises
at once, and returns to 1 within 5 s after the waiting ends. A slow disk or peer does not raise it.

These timeouts are multiplied by the slowdown, up to 30 s: elections and a leader's loss of its
quorum; connects, handshakes and silence between nodes; the wait for a lagging replica; read
barriers and commits; the age of a member's report; and the lag of a drive behind the others.

Heartbeats keep their period, and a node uses only its own slowdown. Members with enough CPU
therefore replace a starved leader as quickly as any other. The age up to which a member counts as
in sync is not stretched, because it permits stopping or rebuilding another member.

A second factor, also from 1 to 10, follows the disks: it is the length of their recent and
unfinished calls, in units of half a second. It stretches only the deadlines of work that waits for
a disk, up to 50 s, and never the timeouts of heartbeats and elections.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Final

from sos.base.disk_health import deadline_factor
from sos.base.timing.cpu_waits import CpuWaits

STRETCHED_S_MAX: Final = 30.0  # Half the time for which AWS SDKs wait for a response.
_DISK_STRETCHED_S_MAX: Final = 50.0  # The response still reaches an AWS SDK.


class Slowdown:
    """Stretches the timeouts of one process. Without arguments, it stretches nothing."""

    def __init__(
        self,
        cpu: CpuWaits | None = None,
        disk_wait_s: Callable[[], float] = lambda: 0.0,
        shared_wait_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """``disk_wait_s`` returns the length of the disk calls that deadlines must allow for.

        It is asked at each use, because overdue timers run first after a disk has blocked the loop.
        ``shared_wait_s`` leaves out the calls for which only this node has waited.
        """
        self.cpu: Final = cpu or CpuWaits()
        self.disk_wait_s: Final = disk_wait_s
        self._shared_wait_s = shared_wait_s

    def stretched(self, timeout_s: float) -> float:
        """Return the present length of a timeout that lasts ``timeout_s`` with enough CPU."""
        if self.cpu.factor == 1.0 or timeout_s >= STRETCHED_S_MAX:
            return timeout_s
        return min(timeout_s * self.cpu.factor, STRETCHED_S_MAX)

    def disk_stretched(self, timeout_s: float) -> float:
        """Like ``stretched``, for the deadline of work that also waits for disks."""
        if timeout_s >= STRETCHED_S_MAX:  # After such a wait for a blob, its commit needs time too.
            return timeout_s
        for_disks_s = min(timeout_s * deadline_factor(self.disk_wait_s()), _DISK_STRETCHED_S_MAX)
        return max(self.stretched(timeout_s), for_disks_s)

    def timeout(self, timeout_s: float) -> AbstractAsyncContextManager[None]:
        """Like ``asyncio.timeout``, but stretched, also by a shortage that begins meanwhile."""
        return _stretched_timeout(timeout_s, self.stretched)

    def disk_timeout(self, timeout_s: float) -> AbstractAsyncContextManager[None]:
        """Like ``timeout``, for work that also waits for disks."""
        return _stretched_timeout(timeout_s, self.disk_stretched)

    def lag_timeout(self, timeout_s: float) -> AbstractAsyncContextManager[None]:
        """Like ``disk_timeout``, for members that lag behind the others and can be bypassed."""
        return Slowdown(self.cpu, self._shared_wait_s).disk_timeout(timeout_s)


@asynccontextmanager
async def _stretched_timeout(
    timeout_s: float, stretch: Callable[[float], float]
) -> AsyncIterator[None]:
    async with asyncio.timeout(None) as timeout:
        deadline = _StretchedDeadline(timeout, timeout_s, stretch)
        try:
            yield
        finally:
            deadline.cancel()


class _StretchedDeadline:
    """Expires ``timeout``. A recursive closure would be a cycle that keeps the task's result."""

    def __init__(
        self, timeout: asyncio.Timeout, timeout_s: float, stretch: Callable[[float], float]
    ) -> None:
        self._stretch = stretch
        self._timeout = timeout
        self._timeout_s = timeout_s
        self._loop = asyncio.get_running_loop()
        self._began_s = self._loop.time()
        self._grant(timeout_s)

    def cancel(self) -> None:
        self._timer.cancel()

    def _grant(self, length_s: float) -> None:
        self._timer = self._loop.call_at(self._began_s + length_s, self._expire_or_extend, length_s)

    def _expire_or_extend(self, granted_s: float) -> None:
        if (length_s := self._stretch(self._timeout_s)) > granted_s:
            self._grant(length_s)
        else:
            self._timeout.reschedule(self._began_s)
