"""Bodies on the blob port over a slow link: a slow peer is tolerated, a stalled one is not."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest

from sos.base.checksum import crc64nvme
from sos.base.limits import KIB, MIB, PEER_BODY_IDLE_S_MAX
from sos.base.timing.slowdown import Slowdown
from sos.blob.rpc.body import IncomingBody
from sos.blob.rpc.connection import BlobConnection, Buffer
from sos.blob.rpc.errors import Damaged, PeerUnreachable
from sos.blob.rpc.exchange import PeerExchange
from sos.blob.rpc.messages import CRC, Frame, RequestHead
from sos.catalog.schema.model import NodeId
from sos.net.tls_state import TlsState
from sos.peer.credentials import NodeCredentials
from sos.peer.frames import FRAME_HEAD
from sos.peer.plain.blob import Seal, Seals
from sos.peer.stream import Role

BLOCK = bytes(MIB)


class Loop(asyncio.SelectorEventLoop):
    """An event loop whose time advances only when the test says so."""

    now = 0.0

    def time(self) -> float:
        return self.now


class Link(asyncio.Transport):
    """A fake socket. ``carry`` transfers some bytes in both directions."""

    def __init__(self) -> None:
        super().__init__()
        self.coming = memoryview(b"")
        self._unsent_bytes = 0
        credentials = NodeCredentials(TlsState(keys=(b"key",)))
        self.connection = BlobConnection(credentials, Role.DIAL_PLAIN, slowdown=Slowdown())
        self.connection.stream.connection_made(self)
        self.connection.trust(Seals(Seal(b"in"), Seal(b"out")))

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Ignore the limits. A single block always pauses writing."""

    def is_closing(self) -> bool:
        return False

    def get_write_buffer_size(self) -> int:
        return self._unsent_bytes

    def write(self, data: Buffer) -> None:
        self._unsent_bytes += len(data)
        if self._unsent_bytes > MIB:
            self.connection.pause_writing()

    def carry(self, count: int) -> None:
        self._unsent_bytes = max(self._unsent_bytes - count, 0)
        if not self._unsent_bytes:
            self.connection.resume_writing()
        if count := min(count, len(self.coming)):
            self.connection.get_buffer(-1)[:count] = self.coming[:count]
            self.coming = self.coming[count:]
            self.connection.buffer_updated(count)


async def _receive(link: Link) -> None:
    head = FRAME_HEAD.pack(Frame.DATA, CRC.size + len(BLOCK)) + CRC.pack(crc64nvme(BLOCK))
    link.coming = memoryview(head + BLOCK)
    piece, _ = await anext(IncomingBody(link.connection, expected=True, voidable=True).pieces())
    assert piece == BLOCK


async def _send(link: Link) -> None:
    async def pieces() -> AsyncIterator[tuple[Buffer, int]]:
        yield BLOCK, crc64nvme(BLOCK)

    head = RequestHead(method="GET", target="/", has_body=False)
    await PeerExchange(link.connection, head, NodeId("n2")).answer_body(pieces())


End = Callable[[Link], Awaitable[None]]


def _run(end: End, bytes_of_seconds: list[int]) -> None:
    """Assert that ``end`` finishes within the given time, and re-raise its error."""
    loop = Loop()

    async def run() -> None:
        link = Link()
        task = asyncio.ensure_future(end(link))
        for count in bytes_of_seconds:
            for _ in range(5):
                await asyncio.sleep(0)
            link.carry(count)
            loop.now += 1
        task.result()

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(run())


@pytest.mark.parametrize("end", [_receive, _send])
def test_a_block_may_take_minutes(end: End) -> None:
    """Otherwise the block would be resent forever, and the member would never get its replicas."""
    _run(end, [8 * KIB] * 135)


@pytest.mark.parametrize("end", [_receive, _send])
@pytest.mark.parametrize("bytes_s", [0, 100])
def test_stalled_or_trickling_block_times_out(end: End, bytes_s: int) -> None:
    with pytest.raises(PeerUnreachable):
        _run(end, [16 * KIB] * 8 + [bytes_s] * int(PEER_BODY_IDLE_S_MAX + 3))


def test_aborted_response_gives_its_reason() -> None:
    """A lagging member fails its barrier and aborts a resync, which must not look like
    corruption.
    """

    async def receive(link: Link) -> None:
        link.coming = memoryview(FRAME_HEAD.pack(Frame.ABORT, 10) + b"NoMajority")
        await anext(IncomingBody(link.connection, expected=True, voidable=True).pieces())

    with pytest.raises(Damaged, match="aborted its response: NoMajority"):
        _run(receive, [KIB, 0])
