"""The server's side of one request on the blob port."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final
from urllib.parse import parse_qsl

from sos.base.checksum import combine_crc64nvme
from sos.base.errors import Corruption, Unavailable
from sos.base.limits import DRAIN_BYTES_MAX
from sos.blob.rpc.body import IncomingBody
from sos.blob.rpc.connection import BlobConnection, Buffer
from sos.blob.rpc.messages import AnswerHead, Frame, RequestHead, Status, encode_answer, encode_end
from sos.catalog.schema.model import NodeId
from sos.peer.stream import PeerStream

_PROGRESS_S: Final = 1.0


class PeerExchange:
    """One request from a peer. The route handler reads the body, if any, and responds once."""

    def __init__(self, connection: BlobConnection, head: RequestHead, sender: NodeId) -> None:
        self.path, _, query = head.target.partition("?")
        self.method = head.method
        self.query = dict(parse_qsl(query))
        self.sender = sender
        self.is_local = connection.stream.is_local
        self.is_answered = False
        self._is_accepted = False
        self._connection = connection
        self._body = IncomingBody(connection, expected=head.has_body, voidable=False)

    @property
    def body_left(self) -> bool:
        """Whether part of the request body is unread, which blocks the next request."""
        return self._is_accepted and not self._body.is_complete

    def accept(self) -> None:
        """Ask the peer to send the request body, like HTTP's 100 Continue."""
        self._is_accepted = True
        self._connection.write_control(
            Frame.ANSWER, encode_answer(AnswerHead(status=Status.ACCEPTED))
        )

    @contextmanager
    def reporting_progress(self, position: Callable[[], object]) -> Iterator[None]:
        """Renew the peer's deadline for the response whenever ``position`` changes in the block."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def report(previous: object) -> None:
            nonlocal timer
            if (current := position()) != previous and not self.is_answered:
                head = AnswerHead(status=Status.PROCESSING)
                self._connection.write_control(Frame.ANSWER, encode_answer(head))
            timer = loop.call_later(_PROGRESS_S, report, current)

        timer = loop.call_later(_PROGRESS_S, report, position())
        try:
            yield
        finally:
            timer.cancel()

    def body(self) -> AsyncGenerator[tuple[memoryview, int]]:
        """Yield each verified piece of the request body with its CRC64NVME.

        Raises: FrameError, PeerUnreachable (silent or disconnected).
        """
        return self._body.pieces()

    async def answer(
        self, status: Status, text: str = "", *, size_bytes: int = 0, crc64: int = 0
    ) -> None:
        """Send a response without a body."""
        self._write_answer(AnswerHead(status=status, text=text, size_bytes=size_bytes, crc64=crc64))
        await self._connection.drain()

    async def answer_body(
        self,
        pieces: AsyncIterator[tuple[Buffer, int]],
        *,
        size_bytes: int = 0,
        crc64: int = 0,
        text: str = "",
    ) -> None:
        """Send an OK response with ``pieces`` (at most 1 MiB each, with CRC64NVME) as its body.

        If ``pieces`` raises Corruption, Unavailable or OSError, the peer receives an ABORT frame
        and the error propagates.
        """
        self._write_answer(
            AnswerHead(
                status=Status.OK, text=text, size_bytes=size_bytes, crc64=crc64, has_body=True
            )
        )
        sent_bytes = 0
        sent_crc = 0
        try:
            async for data, crc in pieces:
                self._connection.queue_data(data, crc)
                await self._connection.drain_while_moving()
                sent_crc = combine_crc64nvme(sent_crc, crc, len(data)) if sent_bytes else crc
                sent_bytes += len(data)
        except (Corruption, Unavailable, OSError) as error:
            self._connection.write_frame(Frame.ABORT, type(error).__name__.encode())
            raise
        self._connection.write_control(Frame.END, encode_end(sent_bytes, sent_crc))
        await self._connection.drain_while_moving()

    async def answer_whole(
        self, pieces: Sequence[Buffer], *, size_bytes: int, crc64: int, text: str
    ) -> None:
        """Like ``answer_body``, but send a short response with one write."""
        assert not self.is_answered
        self.is_answered = True
        head = AnswerHead(
            status=Status.OK, text=text, size_bytes=size_bytes, crc64=crc64, has_body=True
        )
        self._connection.queue_message(Frame.ANSWER, encode_answer(head), pieces)
        await self._connection.drain_while_moving()

    def take_over(self) -> BlobConnection:
        """Respond with OK, and hand over the connection. The handler must end by raising."""
        self._write_answer(AnswerHead(status=Status.OK))
        return self._connection

    def upgrade(self) -> PeerStream:
        """Respond with OK, and hand over the stream for another protocol.

        The handler must end by raising PeerUnreachable. Raises: Unavailable without TLS.
        """
        if not self._connection.stream.is_tls:
            raise Unavailable("this route requires TLS")
        return self.take_over().stream

    def _write_answer(self, head: AnswerHead) -> None:
        assert not self.is_answered
        self.is_answered = True
        self._connection.write_control(Frame.ANSWER, encode_answer(head))

    async def drain_body(self) -> None:
        """Discard a bounded rest of the request body, so that the peer can read the response."""
        if self.body_left:
            await self._body.discard(DRAIN_BYTES_MAX)
