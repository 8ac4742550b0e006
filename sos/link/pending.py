"""A gateway's pending proposals and read barriers, with their retry rules and no I/O.

Once an attempt to propose has had an unknown outcome, only the stored result or the deadline ends
the operation. A barrier is answered only by a round that started after the call.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, Final

from sos import __version__
from sos.base.errors import (
    FeatureNotEnabled,
    NodeUnavailable,
    NoMajority,
    OutcomeUnknown,
    QueueFull,
    StorageFull,
    Unavailable,
)
from sos.base.features import LEVEL
from sos.base.limits import ENTRY_BYTES_TARGET, PROPOSALS_QUEUED_MAX, READ_BARRIER_S_MAX
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.link.protocol import DISKS_FULL, Answer, Barrier

# After this long without a leader, the client gets 503.
_LEADERLESS_S_MAX: Final = READ_BARRIER_S_MAX
_NEEDS_LEVEL: Final = (
    f"this needs feature level {LEVEL}: run `sos cluster raise-level` once every member runs "
    f"SOS {__version__}"
)


def _queue_error(payload: bytes) -> Unavailable:
    if payload == DISKS_FULL:
        return StorageFull("the disks of too many members are full")
    return QueueFull("too many writes wait for the leader")


class _Operation:
    """One proposal and the state of its attempts."""

    __slots__ = (
        "began_s",
        "command",
        "deadline_s",
        "first_index",
        "future",
        "is_in_flight",
        "request_id",
        "was_unknown",
    )

    def __init__(
        self,
        request_id: bytes,
        first_index: int,
        command: bytes,
        future: asyncio.Future[bytes],
        now: float,
        deadline_s: float,
    ) -> None:
        self.request_id = request_id
        self.first_index = first_index
        self.command = command
        self.future = future
        self.began_s = now
        self.deadline_s = deadline_s
        self.is_in_flight = False  # Sent on the current connection and not answered yet.
        self.was_unknown = False


class Operations:
    """The pending proposals of one gateway process. Each keeps its request id across resends."""

    def __init__(self, *, clock: Clock, slowdown: Slowdown, session: bytes) -> None:
        assert len(session) == 8
        self._clock = clock
        self._slowdown = slowdown
        self._session = session
        self._count = 0
        self._waiting: dict[bytes, _Operation] = {}
        self._outbox: list[_Operation] = []

    @property
    def is_empty(self) -> bool:
        return not self._waiting

    @property
    def is_full(self) -> bool:
        return len(self._waiting) >= PROPOSALS_QUEUED_MAX

    def add(
        self, command: bytes, first_index: int, deadline_s: float, schedule: Callable[[], None]
    ) -> asyncio.Future[bytes]:
        """Queue a proposal, and return a future for its stored result.

        The future raises Unavailable or OutcomeUnknown. If the caller is cancelled, an operation in
        flight may still take effect.
        """
        self._count += 1
        request_id = self._session + self._count.to_bytes(8, "big")
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        operation = _Operation(
            request_id, first_index, command, future, self._clock.monotonic(), deadline_s
        )
        self._waiting[request_id] = operation
        self._outbox.append(operation)
        schedule()
        return future

    def take_batches(self) -> list[list[tuple[bytes, int, bytes]]]:
        """Mark the queued operations as in flight, and return them in batches.

        A row is (request id, first index, command). A batch ends once it holds
        ``ENTRY_BYTES_TARGET`` bytes, so that it fits into one frame.
        """
        if not self._outbox:
            return []
        outbox = self._outbox
        self._outbox = []
        batches: list[list[tuple[bytes, int, bytes]]] = []
        rows: list[tuple[bytes, int, bytes]] = []
        size = 0
        for operation in outbox:
            if operation.future.done():  # It expired or was cancelled while it was queued.
                self._waiting.pop(operation.request_id, None)
                continue
            operation.is_in_flight = True
            rows.append((operation.request_id, operation.first_index, operation.command))
            size += len(operation.command)
            if size >= ENTRY_BYTES_TARGET:
                batches.append(rows)
                rows = []
                size = 0
        if rows:
            batches.append(rows)
        return batches

    def answer(self, rows: Sequence[Sequence[Any]]) -> bool:
        """Handle (request id, answer, payload) rows.

        Returns True if some operations must be resent.
        """
        is_retry_due = False
        for request_id, answer, payload in rows:
            operation = self._waiting.get(request_id)
            if operation is None:
                continue
            operation.is_in_flight = False
            if answer == Answer.RESULT:
                self._end(operation, payload)
            elif operation.future.done():
                del self._waiting[request_id]
            elif answer == Answer.QUEUE_FULL and not operation.was_unknown:
                self._end(operation, _queue_error(payload))
            elif answer == Answer.NOT_YET and not operation.was_unknown:
                self._end(operation, FeatureNotEnabled(_NEEDS_LEVEL))
            else:
                operation.was_unknown |= answer == Answer.UNKNOWN
                self._outbox.append(operation)
                is_retry_due = True
        return is_retry_due

    def connection_lost(self) -> None:
        """Mark the operations in flight as unknown, and queue them ahead of the others."""
        in_flight = [operation for operation in self._waiting.values() if operation.is_in_flight]
        for operation in in_flight:
            operation.is_in_flight = False
            operation.was_unknown = True
        self._outbox[:0] = in_flight

    def expire(self, error: Callable[[str], Unavailable] = NoMajority) -> None:
        """Fail the expired operations. One that no leader has accepted has a shorter deadline."""
        now = self._clock.monotonic()
        # Thousands of operations share a few deadlines.
        stretch = cache(self._slowdown.disk_stretched)
        for operation in list(self._waiting.values()):
            is_definite = not operation.was_unknown and not operation.is_in_flight
            began_s = operation.began_s
            deadline_s = operation.deadline_s
            if operation.future.cancelled():
                if not operation.is_in_flight:
                    self._end(operation, None)
            elif is_definite and now >= began_s + stretch(min(deadline_s, _LEADERLESS_S_MAX)):
                self._end(operation, error("no leader took the operation in time"))
            elif now >= began_s + stretch(deadline_s):
                self._end(operation, OutcomeUnknown("no answer within the commit deadline"))

    def end_all(self) -> None:
        """Fail all operations, because the link is closing."""
        for operation in list(self._waiting.values()):
            is_unknown = operation.was_unknown or operation.is_in_flight
            error = (
                OutcomeUnknown("closing") if is_unknown else NodeUnavailable("it is shutting down")
            )
            self._end(operation, error)
        self._outbox.clear()

    def _end(self, operation: _Operation, outcome: bytes | Exception | None) -> None:
        self._waiting.pop(operation.request_id, None)
        if operation.future.done():
            return
        if isinstance(outcome, Exception):
            operation.future.set_exception(outcome)
        else:
            assert outcome is not None
            operation.future.set_result(outcome)


class BarrierRounds:
    """A gateway's read barriers. One round is in flight, and later callers share the next."""

    def __init__(self, *, clock: Clock, slowdown: Slowdown) -> None:
        self._clock = clock
        self._slowdown = slowdown
        self._next: list[tuple[float, asyncio.Future[Barrier]]] = []
        self._in_flight: list[tuple[float, asyncio.Future[Barrier]]] = []
        self._number = 0
        self._is_in_flight = False

    @property
    def is_empty(self) -> bool:
        """Whether no caller waits. A round whose waiters have expired may still be in flight."""
        return not (self._next or self._in_flight)

    @property
    def has_next_waiters(self) -> bool:
        """Whether a caller waits for a round that has not been sent yet."""
        return bool(self._next)

    def join(self, deadline_s: float, schedule: Callable[[], None]) -> asyncio.Future[Barrier]:
        """Return a future for the next round's result. It raises Unavailable at the deadline."""
        future: asyncio.Future[Barrier] = asyncio.get_running_loop().create_future()
        self._next.append((self._clock.monotonic() + deadline_s, future))
        if not self._is_in_flight:
            schedule()
        return future

    def begin(self) -> int | None:
        """Return the number of the round to send now, or None if none is due."""
        if self._is_in_flight or not self._next:
            return None
        self._in_flight = self._next
        self._next = []
        self._is_in_flight = True
        self._number += 1
        return self._number

    def passed(self, number: int, barrier: Barrier) -> None:
        """Release the waiters of round ``number``, which succeeded."""
        if number != self._number or not self._is_in_flight:
            return
        self._is_in_flight = False
        in_flight = self._in_flight
        self._in_flight = []
        for _, future in in_flight:
            if not future.done():
                future.set_result(barrier)

    def failed(self, number: int) -> None:
        """Move the waiters of a failed round to the next one."""
        if number == self._number and self._is_in_flight:
            self.connection_lost()

    def connection_lost(self) -> None:
        """Move the waiters of the round in flight to the next one."""
        self._is_in_flight = False
        self._next[:0] = self._in_flight
        self._in_flight = []

    def expire(self, error: Unavailable) -> None:
        """Fail the expired waiters with ``error``."""
        extension_s = self._slowdown.disk_stretched(READ_BARRIER_S_MAX) - READ_BARRIER_S_MAX
        now = self._clock.monotonic() - extension_s
        for waiters in (self._in_flight, self._next):
            if waiters and waiters[0][0] <= now:
                for deadline, future in waiters:
                    if deadline <= now and not future.done():
                        future.set_exception(error)
        self._in_flight = [waiter for waiter in self._in_flight if not waiter[1].done()]
        self._next = [waiter for waiter in self._next if not waiter[1].done()]

    def end_all(self) -> None:
        """Fail all waiters, because the link is closing."""
        for _, future in self._in_flight + self._next:
            if not future.done():
                future.set_exception(NodeUnavailable("it is shutting down"))
        self._in_flight = []
        self._next = []
