"""Both ends of a put channel: one connection that carries all small blobs for a peer.

After ``GET /puts``, the sender writes a PUT and a BLOB frame for each blob, without waiting. The
receiver reports each blob's outcome in a STORED frame, in any order. While it owes outcomes it also
sends empty STORED frames, so that the sender can tell a slow disk or link from a dead peer.

A PUT frame is ``[number, id, CRC64NVME]``, and a BLOB frame has that checksum and the data. A
STORED frame lists ``[number, status, text]``. If the channel closes, the blobs are streamed.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from typing import Final

from sos.base.checksum import crc64nvme
from sos.base.errors import DiskFull, Unavailable
from sos.base.limits import BLOB_DURABLE_S_MAX, KIB, PEER_DEAD_S
from sos.base.timing.slowdown import Slowdown
from sos.blob.rpc.connection import BlobConnection, Buffer, deadline
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.rpc.messages import (
    CRC,
    OUTCOMES_MAX,
    Frame,
    Outcome,
    Status,
    decode_put,
    decode_stored,
    encode_put,
    encode_stored,
)
from sos.blob.store.batch import SmallBlob
from sos.blob.store.buffer_ledger import BufferLedger, Hold, release_all
from sos.peer.frames import FRAME_HEAD, FrameError

ROUTE: Final = "/puts"
# Silence is counted in ticks, so that a pause of this process is not blamed on the peer.
_SILENT_TICKS_MAX: Final = 6
_TICK_S: Final = PEER_DEAD_S / _SILENT_TICKS_MAX
_WRITE_BYTES: Final = 256 * KIB  # Queued blobs share a socket write up to this size.


class PutSender:
    """The sending end. It connects on construction, and is not used again once it has closed."""

    def __init__(
        self,
        connect: Callable[[], Awaitable[BlobConnection]],
        on_silence: Callable[[], None],
        *,
        slowdown: Slowdown,
    ) -> None:
        self.is_closed = False
        self._slowdown = slowdown
        self._on_silence = on_silence
        self._numbers = count()
        self._unsent: dict[int, SmallBlob] = {}
        self._waiting: dict[int, asyncio.Future[Outcome | None]] = {}
        self._has_unsent = asyncio.Event()
        self._unanswered = 0  # The number of blobs that were sent and have no outcome yet.
        self._silent_ticks = 0
        self._timer: asyncio.TimerHandle | None = None
        self.task = asyncio.ensure_future(self._run(connect))

    async def put(self, blob: SmallBlob) -> Outcome | None:
        """Return the peer's answer, or None if the blob must be sent on another connection.

        Raises: PeerUnreachable, PeerRefused.
        """
        assert not self.is_closed
        number = next(self._numbers)
        self._unsent[number] = blob
        self._waiting[number] = asyncio.get_running_loop().create_future()
        self._has_unsent.set()
        try:
            async with deadline(self._slowdown, BLOB_DURABLE_S_MAX):
                return await self._waiting[number]
        finally:
            del self._waiting[number]
            self._unsent.pop(number, None)

    def close(self, error: Unavailable | None = None) -> None:
        """End the channel. Waiting calls raise ``error``, or else return None."""
        self.is_closed = True
        self.task.cancel()
        if self._timer is not None:
            self._timer.cancel()
        for result in self._waiting.values():
            if result.done():
                continue
            if error is None:
                result.set_result(None)
            else:
                result.set_exception(type(error)(*error.args))

    def close_if_idle(self) -> None:
        """End the channel unless it is in use. A channel in use detects a dead peer by itself."""
        if not self._waiting:
            self.close()

    async def _run(self, connect: Callable[[], Awaitable[BlobConnection]]) -> None:
        try:
            await self._use(await connect())
        except Unavailable as error:
            self.close(error)
        finally:
            self.close()

    async def _use(self, connection: BlobConnection) -> None:
        sending = asyncio.ensure_future(self._send(connection))
        try:
            with suppress(PeerUnreachable, FrameError):
                while True:
                    self._take(decode_stored(await connection.read_control(Frame.STORED)))
        finally:
            sending.cancel()
            connection.abort()

    def _take(self, outcomes: list[Outcome]) -> None:
        self._silent_ticks = 0
        self._unanswered -= len(outcomes)
        for outcome in outcomes:
            result = self._waiting.get(outcome.number)
            if result is not None and not result.done():
                result.set_result(outcome)

    async def _send(self, connection: BlobConnection) -> None:
        """Write only as fast as the peer reads, so that an abandoned blob frees its memory."""
        holds: list[Hold] = []  # The socket may still have a blob whose write was abandoned.
        try:
            while True:
                await self._has_unsent.wait()
                connection.stream.writelines(self._next_frames(connection, holds))
                self._timer = self._timer or _next_tick(self._tick)
                await connection.drain()
                release_all(holds)
                holds.clear()
        except PeerUnreachable, MemoryError:
            self.close()
        finally:
            release_all(holds)

    def _next_frames(self, connection: BlobConnection, holds: list[Hold]) -> list[Buffer]:
        frames: list[Buffer] = []
        size_bytes = 0
        while self._unsent and size_bytes < _WRITE_BYTES:
            number = next(iter(self._unsent))
            blob = self._unsent.pop(number)
            holds.append(blob.ledger.hold(blob.data))
            frames += (
                connection.control_frame(Frame.PUT, encode_put(number, blob.blob_id, blob.crc)),
                FRAME_HEAD.pack(Frame.BLOB, CRC.size + len(blob.data)) + CRC.pack(blob.crc),
                blob.data,
            )
            size_bytes += len(blob.data)
            self._unanswered += 1
        if not self._unsent:
            self._has_unsent.clear()
        return frames

    def _tick(self) -> None:
        self._timer = None
        if not self._unanswered:
            return
        self._silent_ticks += 1
        if self._silent_ticks * _TICK_S < self._slowdown.disk_stretched(PEER_DEAD_S):
            self._timer = _next_tick(self._tick)
        else:
            self.close(PeerUnreachable("no answer in time"))
            self._on_silence()


class PutReceiver:
    """The receiving end. ``commit`` starts to store a blob, or raises DiskFull or Unavailable."""

    def __init__(
        self,
        connection: BlobConnection,
        commit: Callable[[SmallBlob], asyncio.Future[None]],
        ledger: BufferLedger,
    ) -> None:
        self._ledger = ledger
        self._connection = connection
        self._commit = commit
        self._is_receiving = False
        self._storing: dict[asyncio.Future[None], int] = {}
        self._outcomes: list[Outcome] = []
        self._timer: asyncio.TimerHandle | None = None

    async def serve(self) -> None:
        """Store blobs until the connection ends. Raises: PeerUnreachable, FrameError."""
        try:
            while True:
                await self._receive()
                await self._connection.drain()
        finally:
            if self._timer is not None:
                self._timer.cancel()
            for result in self._storing:
                result.cancel()

    async def _receive(self) -> None:
        number, blob_id, crc = decode_put(await self._connection.read_control(Frame.PUT))
        self._timer = self._timer or _next_tick(self._tick)
        self._is_receiving = True
        kind, payload = await self._connection.read_while_moving()
        self._is_receiving = False
        if kind is not Frame.BLOB:
            raise FrameError(f"unexpected frame {kind.name}")
        data = payload[CRC.size :]
        if payload[: CRC.size] != CRC.pack(crc) or crc64nvme(data) != crc:
            self._report(Outcome(number, Status.DAMAGED, "the blob fails its checksum"))
            return
        try:
            result = self._commit(
                SmallBlob(blob_id=blob_id, data=data, crc=crc, ledger=self._ledger)
            )
        except (DiskFull, Unavailable) as error:
            self._answer(number, error)
        else:
            self._storing[result] = number
            result.add_done_callback(self._finish)

    def _finish(self, result: asyncio.Future[None]) -> None:
        number = self._storing.pop(result)
        if not result.cancelled():
            self._answer(number, result.exception())

    def _answer(self, number: int, error: BaseException | None) -> None:
        if error is None:
            self._report(Outcome(number, Status.OK, ""))
        elif isinstance(error, DiskFull):
            self._report(Outcome(number, Status.NO_SPACE, "disk full"))
        elif isinstance(error, Unavailable):
            self._report(Outcome(number, Status.UNAVAILABLE, str(error)))
        else:
            # After a disk error, this process must not acknowledge any write.
            self._report(Outcome(number, Status.FAILED, str(error)))
            self._flush()
            self._connection.close()

    def _report(self, outcome: Outcome) -> None:
        if not self._outcomes:  # The outcomes of one group share a frame.
            asyncio.get_running_loop().call_soon(self._flush)
        self._outcomes.append(outcome)

    def _flush(self) -> None:
        while outcomes := self._outcomes[:OUTCOMES_MAX]:
            del self._outcomes[:OUTCOMES_MAX]
            self._connection.write_control(Frame.STORED, encode_stored(outcomes))

    def _tick(self) -> None:
        self._timer = None
        if self._storing or self._is_receiving:
            self._connection.write_control(Frame.STORED, encode_stored([]))
            self._timer = _next_tick(self._tick)


def _next_tick(tick: Callable[[], None]) -> asyncio.TimerHandle:
    return asyncio.get_running_loop().call_later(_TICK_S, tick)
