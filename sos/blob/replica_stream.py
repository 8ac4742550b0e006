"""One member's share of one write: a queue of pieces in memory, and a task that carries them to its disk."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from math import inf
from typing import Protocol

from sos.base.clock import Clock
from sos.base.errors import Corruption, DiskFull, FatalStop, Unavailable
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.store.writer import StoredBlob
from sos.catalog.schema.model import NodeId

Buffer = bytes | bytearray | memoryview


@dataclass(frozen=True, slots=True)
class Piece:
    """Consecutive bytes of one block, shared by all lanes; never changed."""

    data: Buffer
    crc: int


class Target(Protocol):
    """Where a lane leads: a local sink or a stream to a peer. Left without ``commit`` it keeps nothing."""

    @property
    def unsent_bytes(self) -> int:
        """Of what ``write`` took: what waits in this process for another node."""
        ...

    async def write(self, data: Buffer, crc: int | None = None) -> None: ...

    async def commit(self) -> StoredBlob: ...


class Lane:
    """Runs from construction. ``on_change`` is called when it took a piece and when it ended."""

    def __init__(
        self,
        node: NodeId,
        target: Callable[[], AbstractAsyncContextManager[Target]],
        on_change: Callable[[], None],
        clock: Clock,
    ) -> None:
        self.node = node
        self.stored: StoredBlob | None = None
        self.stored_at = inf  # by the monotonic clock
        self.error: Exception | None = None
        self.queued_bytes = 0
        self.is_committing = False
        self.was_dropped = False
        self._clock = clock
        self._target = target
        self._opened: Target | None = None
        self._new_bytes = 0  # pushed since the last look
        self._on_change = on_change
        self._pieces: list[Piece | None] = []  # few, for they are blocks; None: the end of the body
        self._waiting: asyncio.Future[None] | None = None
        self.task = asyncio.ensure_future(self._run())

    @property
    def is_alive(self) -> bool:
        """Neither stored yet nor failed."""
        return self.stored is None and self.error is None

    @property
    def unsent_bytes(self) -> int:
        """What this process keeps in memory for the member: queued here, or in front of a socket."""
        return self.queued_bytes + (0 if self._opened is None else self._opened.unsent_bytes)

    def unsent_since_last_look(self) -> int:
        """Those of ``unsent_bytes`` that were here at the last call already."""
        new_bytes, self._new_bytes = self._new_bytes, 0
        return max(self.unsent_bytes - new_bytes, 0)

    def push(self, piece: Piece | None) -> None:
        """Queue a piece; ``None`` ends the body."""
        self._pieces.append(piece)
        if piece is not None:
            self.queued_bytes += len(piece.data)
            self._new_bytes += len(piece.data)
        if self._waiting is not None and not self._waiting.done():
            self._waiting.set_result(None)

    def give_up(self, reason: str) -> None:
        """Drop this member from the write; what it holds in memory goes at once."""
        if self.is_alive:
            self.was_dropped = True
            self.error = PeerUnreachable(reason)
            self._pieces.clear()
            self.queued_bytes = 0
            self.task.cancel()

    async def _run(self) -> None:
        try:
            async with self._target() as target:
                self._opened = target
                while (piece := await self._next()) is not None:
                    await target.write(piece.data, piece.crc)
                    del piece  # its memory goes now, not when a slow client has sent the next one
                self.is_committing = True
                self.stored = await target.commit()
                self.stored_at = self._clock.monotonic()
        except (Unavailable, DiskFull, Corruption, FatalStop) as error:
            # Its traceback has this frame, and those of the write: a cycle, with a piece in it.
            error.__traceback__ = None
            self.error = self.error or error
        except BaseException as error:
            # Cancelled, or a bug: whoever waits for this lane must not wait for ever.
            self.error = self.error or PeerUnreachable(f"ended by {type(error).__name__}")
            raise
        finally:
            self._opened = None
            self._pieces.clear()
            self.queued_bytes = 0
            self._on_change()
            self._on_change = _nothing  # else it and its upload would keep each other

    async def _next(self) -> Piece | None:
        while not self._pieces:
            self._waiting = asyncio.get_running_loop().create_future()
            await self._waiting
        piece = self._pieces.pop(0)
        if piece is not None:
            self.queued_bytes -= len(piece.data)
            self._on_change()
        return piece


def _nothing() -> None:
    """Nobody listens any more."""
