"""Streams one write to one member: a queue of pieces, and a task that delivers them."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from math import inf
from typing import Protocol, Self

from msgspec import Struct

from sos.base.errors import Corruption, DiskFull, FatalStop, Unavailable
from sos.base.timing.clock import Clock
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.store.batch import SmallBlob
from sos.blob.store.buffer_ledger import NO_HOLD, UNCOUNTED, BufferLedger, Hold
from sos.blob.store.writer import StoredBlob
from sos.catalog.schema.model import BlobId, NodeId

Buffer = bytes | bytearray | memoryview


class Piece(Struct, frozen=True):
    """Bytes within one block, or a whole small blob. Streams share a piece, so it is immutable."""

    data: Buffer
    crc: int


class Target(Protocol):
    """A stream's destination: a local file or a peer. Without ``commit`` nothing is kept."""

    @property
    def unsent_bytes(self) -> int:
        """Bytes that ``write`` accepted and that are still buffered for the peer."""
        ...

    async def write(
        self, data: Buffer, crc: int | None = None, ledger: BufferLedger = UNCOUNTED
    ) -> None:
        """Take the next piece. A target that uses ``data`` afterwards holds it in ``ledger``."""

    async def commit(self) -> StoredBlob: ...


class SmallTarget:
    """A ``Target`` that takes a whole blob as its only piece, and passes it to ``store``."""

    def __init__(self, blob_id: BlobId, store: Callable[[SmallBlob], Awaitable[None]]) -> None:
        self._blob_id = blob_id
        self._store = store
        self._blob: SmallBlob | None = None
        self._hold = NO_HOLD

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._hold.release()
        self._blob = None

    @property
    def unsent_bytes(self) -> int:
        """The blob stays in memory until it is durable, because it may have to be sent again."""
        return 0 if self._blob is None else len(self._blob.data)

    async def write(
        self, data: Buffer, crc: int | None = None, ledger: BufferLedger = UNCOUNTED
    ) -> None:
        assert self._blob is None
        assert crc is not None
        self._blob = SmallBlob(blob_id=self._blob_id, data=data, crc=crc, ledger=ledger)
        self._hold = ledger.hold(data)

    async def commit(self) -> StoredBlob:
        assert self._blob is not None
        await self._store(self._blob)
        return self._blob.as_stored()


class ReplicaStream:
    """The stream of one write to one member. It starts running on construction.

    ``on_change`` is called each time the stream takes a piece from its queue, and when it ends.
    The stream holds each piece in ``ledger`` until the target has taken it.
    """

    def __init__(
        self,
        node: NodeId,
        target: Callable[[], AbstractAsyncContextManager[Target]],
        on_change: Callable[[], None],
        clock: Clock,
        ledger: BufferLedger = UNCOUNTED,
    ) -> None:
        self.node = node
        self.stored: StoredBlob | None = None
        self.stored_at = inf  # Monotonic time.
        self.error: Exception | None = None
        self.queued_bytes = 0
        self.is_committing = False
        self.was_dropped = False
        self._clock = clock
        self._ledger = ledger
        self._target = target
        self._opened: Target | None = None
        self._new_bytes = 0  # Bytes pushed since the last ``unsent_since_last_poll``.
        self._on_change = on_change
        # The pieces are large, so the list stays short. None marks the end of the body.
        self._pieces: list[tuple[Piece, Hold] | None] = []
        self._waiting: asyncio.Future[None] | None = None
        self.task = asyncio.ensure_future(self._run())

    @property
    def is_alive(self) -> bool:
        """Whether the stream has neither committed nor failed."""
        return self.stored is None and self.error is None

    @property
    def is_unconfirmed(self) -> bool:
        """Whether the member may store the replica, although it has not acknowledged it."""
        return self.is_alive or (self.is_committing and isinstance(self.error, PeerUnreachable))

    @property
    def unsent_bytes(self) -> int:
        """Bytes held in memory for this member, in the queue or in the socket's write buffer."""
        return self.queued_bytes + (0 if self._opened is None else self._opened.unsent_bytes)

    def unsent_since_last_poll(self) -> int:
        """Return how many of ``unsent_bytes`` were already buffered at the previous call."""
        new_bytes = self._new_bytes
        self._new_bytes = 0
        return max(self.unsent_bytes - new_bytes, 0)

    def push(self, piece: Piece | None) -> None:
        """Queue a piece. ``None`` ends the body. A stream that has ended ignores both."""
        if not self.is_alive:
            return
        self._pieces.append(None if piece is None else (piece, self._ledger.hold(piece.data)))
        if piece is not None:
            self.queued_bytes += len(piece.data)
            self._new_bytes += len(piece.data)
        if self._waiting is not None and not self._waiting.done():
            self._waiting.set_result(None)

    def abort_stream(self, reason: str) -> None:
        """Drop this member from the write, and release its queued pieces."""
        if self.is_alive:
            self.was_dropped = True
            self.error = PeerUnreachable(reason)
            self._discard_queued()
            self.task.cancel()

    def _discard_queued(self) -> None:
        for _, hold in filter(None, self._pieces):
            hold.release()
        self._pieces.clear()
        self.queued_bytes = 0

    async def _run(self) -> None:
        try:
            async with self._target() as target:
                self._opened = target
                while await self._write_next(target):
                    pass
                self.is_committing = True
                self.stored = await target.commit()
                self.stored_at = self._clock.monotonic()
        except (Unavailable, DiskFull, Corruption, FatalStop) as error:
            # The tracebacks of the error and its causes reference this frame and the writer's
            # frames, forming a cycle that would keep a piece alive.
            error.__traceback__ = None
            if not isinstance(error, FatalStop):  # The report of a stop needs its cause.
                error.__cause__ = error.__context__ = None
            self.error = self.error or error
        except BaseException as error:
            # After cancellation or a bug, the writer must still see that this stream ended.
            self.error = self.error or PeerUnreachable(f"ended by {type(error).__name__}")
            # A cancelled task keeps its traceback too, so a dropped stream ends normally.
            if not (self.was_dropped and isinstance(error, asyncio.CancelledError)):
                raise
        finally:
            self._opened = None
            self._discard_queued()
            self._on_change()
            self._on_change = _nothing  # Break the reference cycle with the write.

    async def _write_next(self, target: Target) -> bool:
        """Pass the next piece to ``target``. Return False at the end of the body."""
        while not self._pieces:
            self._waiting = asyncio.get_running_loop().create_future()
            await self._waiting
        if (queued := self._pieces.pop(0)) is None:
            return False
        piece, hold = queued
        with hold:
            self.queued_bytes -= len(piece.data)
            self._on_change()
            await target.write(piece.data, piece.crc, self._ledger)
        return True


def _nothing() -> None:
    """Replace ``on_change`` after the stream has ended."""
