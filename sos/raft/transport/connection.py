"""One connection to a peer's node port: a handshake followed by frames.

The ``ConnectionOwner`` decides which peers to accept and which of several connections to keep.
"""

import asyncio
import socket
from collections.abc import Callable
from enum import Enum
from typing import Final, Protocol

from msgspec import Struct

from sos.base.limits import KIB, MIB, PEER_UNACKED_BYTES_MAX
from sos.net.connection_errors import reason_of
from sos.net.listener import adopt
from sos.peer.credentials import NodeCredentials
from sos.peer.frames import FrameError, FrameReader
from sos.peer.handshake import Acceptance, Claim, Message
from sos.peer.plain.node_codec import Downgraded
from sos.peer.plain.node_frames import PAYLOAD_BYTES_MAX
from sos.peer.refusals import HARMLESS, HandshakeFailed, Refusal, RefusalCode
from sos.peer.stream import BadRecord, NoTlsAnswer, PeerStream, Role
from sos.raft.transport.codec import CHANNEL_PING, FrameWriter, NodeCodec, TlsCodec

# Larger than Raft's replication window, so only a peer that has stopped reading reaches it.
OUTPUT_BYTES_MAX: Final = 2 * PEER_UNACKED_BYTES_MAX
# At this size, writing starts before the loop iteration ends, so that the kernel and the peer work
# in parallel.
_FLUSH_BYTES: Final = 1 * MIB
_READ_BYTES: Final = 128 * KIB


class Stage(Enum):
    """The message that a connection is waiting for."""

    HELLO = "hello"  # The TLS handshake, or the hello of the plain protocol.
    CLAIM = "claim"
    DECISION = "decision"  # No message: the owner is still checking the claim.
    ACCEPTANCE = "acceptance"
    OPEN = "open"
    CLOSED = "closed"


class ConnectionOwner(Protocol):
    """Makes the decisions for a connection and receives its events, in the loop's thread."""

    def own_claim(self, connection: NodeConnection) -> Claim | None:
        """Register the attempt and return the claim to send.

        Returns None if a better connection exists or is about to open.
        """
        ...

    def check_claim(
        self, connection: NodeConnection, claim: Claim
    ) -> Refusal | asyncio.Future[None] | None:
        """Return the reason to refuse an authenticated peer, or None to accept it.

        A future postpones the decision. The connection asks again when the future is done.
        Before it accepts, the owner may record the peer's boot number and close a rival connection.
        """
        ...

    def take_refusal(self, refusal: Refusal) -> Ended:
        """Act on the peer's refusal, which may stop this node. Return the reason to close."""
        ...

    def opened(self, connection: NodeConnection) -> None:
        """Called when both sides have accepted. ``connection.peer`` is set."""
        ...

    def received(self, connection: NodeConnection, channel: int, payload: bytes) -> None:
        """Called with each verified frame except pings."""
        ...

    def closed(self, connection: NodeConnection) -> None:
        """Called once when the connection ends. ``connection.ended`` has the reason."""
        ...


class Ended(Struct, frozen=True):
    """The reason why a connection ended.

    ``refusal`` and ``detail`` are set if one side refused the other, and ``by_peer`` if the peer
    did. ``wrong_frame`` means that a frame failed verification.
    """

    text: str
    refusal: RefusalCode | None = None
    by_peer: bool = False
    detail: int = 0
    wrong_frame: bool = False
    is_intended: bool = False  # This node is reconnecting or has a better connection.
    lacks_tls: bool = False  # The dialed peer hung up on TLS.
    is_peer_down: bool = False  # The peer did not answer or hung up, and gave no reason.

    @property
    def is_ordinary(self) -> bool:
        """Whether this is routine and needs no attention from an operator."""
        return self.is_intended or self.refusal in HARMLESS


class NodeConnection(asyncio.BufferedProtocol):
    """A connection to a peer. ``wanted`` is the dialed name, or None on the accepting side."""

    def __init__(
        self,
        owner: ConnectionOwner,
        *,
        credentials: NodeCredentials,
        plain_codec: Callable[[PeerStream, bool], NodeCodec],
        role: Role,
        wanted: str | None,
        loop: asyncio.AbstractEventLoop,
        output_bytes_max: int = OUTPUT_BYTES_MAX,
    ) -> None:
        """``plain_codec(stream, is_dialing)`` creates the codec for a stream without TLS."""
        # The owner refuses a plain peer after its claim, so that the refusal is authenticated.
        self.transport = PeerStream(self, credentials, role=role, refuses_plain=False)
        self.stage = Stage.HELLO
        self.wanted = wanted
        self.peer: Claim | None = None
        self.number = 0  # The dialer's sequence number for this attempt, known to both sides.
        self.ended: Ended | None = None
        self.was_opened = False
        # How far the peer's clock was ahead when the connection opened.
        self.skew_ms: int | None = None
        self.clock_base_ms = 0.0  # The local wall clock minus the monotonic clock at that time.
        # Whether both nodes are formed and in the same cluster. Set when the connection opens.
        self.is_same_cluster = False
        # Done once the connection is open or has ended.
        self.settled: asyncio.Future[None] = loop.create_future()
        self.created_at = self.heard_at = self.sent_at = loop.time()
        # Silence before this time is ignored, because this process may have been stalled.
        self.stalled_at = self.created_at
        self._loop = loop
        self._owner = owner
        self._plain_codec = plain_codec
        self._codec: NodeCodec | None = None
        self._reader: FrameReader | None = None
        self._writer: FrameWriter | None = None
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._out_bytes_max = output_bytes_max
        self._flush_due = False

    # --- asyncio ----------------------------------------------------------------------------------
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        stream = self.transport
        is_dialing = self.wanted is not None
        self._codec = TlsCodec(stream) if stream.is_tls else self._plain_codec(stream, is_dialing)
        self._take_messages(self._codec)

    def get_buffer(self, sizehint: int) -> memoryview:
        source = self._reader or self._codec
        assert source is not None
        return source.space()

    def buffer_updated(self, nbytes: int) -> None:
        if self._reader is not None:
            self._reader.filled(nbytes)
        else:
            assert self._codec is not None
            self._codec.filled(nbytes)
            self._take_messages(self._codec)
        if self.stage is Stage.OPEN:
            self._take_frames()

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, HandshakeFailed):
            self._end(Ended(str(exc), refusal=exc.code))
        elif isinstance(exc, NoTlsAnswer):
            self._end(Ended(str(exc), lacks_tls=True, is_peer_down=True))
        elif exc is not None:
            self._end(
                Ended(
                    f"connection lost: {exc}",
                    wrong_frame=isinstance(exc, BadRecord),
                    is_peer_down=True,
                )
            )
        else:
            self._end(Ended("the other side closed the connection", is_peer_down=True))

    # --- calls from the node transport ------------------------------------------------------------
    async def attach(self, sock: socket.socket) -> None:
        """Start the handshake on a connected socket, which the connection then owns."""
        try:
            await adopt(sock, self.transport)
        except OSError as error:
            sock.close()
            self.close(Ended(f"not reachable: {reason_of(error)}", is_peer_down=True))

    def send(self, channel: int, payload: bytes) -> bool:
        """Queue a frame for the end of this loop iteration. Return False if it is dropped."""
        transport = self.transport
        writer = self._writer
        if self.stage is not Stage.OPEN or writer is None:
            return False
        size = len(payload)
        if size > PAYLOAD_BYTES_MAX:
            return False
        if self._out_bytes + transport.get_write_buffer_size() + size > self._out_bytes_max:
            return False
        self._out_bytes += writer.append(self._out, channel, payload)
        if self._out_bytes >= _FLUSH_BYTES:
            self.flush()
        elif not self._flush_due:
            self._flush_due = True
            self._loop.call_soon(self._flush_scheduled)
        return True

    def refuse(self, refusal: Refusal) -> None:
        """Send the refusal to the peer and close."""
        if self._codec is not None:
            self._codec.send(refusal)
        ended = Ended(refusal.text, refusal=refusal.code, detail=refusal.detail)
        self.close(ended, graceful=True)

    def close(self, ended: Ended, *, graceful: bool = False) -> None:
        """Close now and ignore further input. With ``graceful``, written bytes still arrive."""
        self._end(ended)
        if graceful:
            self.transport.close()
        else:
            self.transport.abort()

    @property
    def remote(self) -> str:
        """The peer's HOST:PORT."""
        return self.transport.remote

    @property
    def version(self) -> int:
        """The negotiated version of the node protocol, or 0 before negotiation."""
        return 0 if self._codec is None else self._codec.version

    @property
    def queued_bytes(self) -> int:
        """The bytes that were accepted for sending and have not reached the kernel."""
        return self._out_bytes + self.transport.get_write_buffer_size()

    # --- handshake --------------------------------------------------------------------------------
    def _take_messages(self, codec: NodeCodec) -> None:
        try:
            while self.stage not in (Stage.OPEN, Stage.CLOSED):
                message = codec.take()
                if self.stage is Stage.HELLO and codec.is_ready:
                    self.stage = Stage.CLAIM
                    if self.wanted is not None:
                        self._send_claim(codec)
                if message is None:
                    return
                self._on_message(codec, message)
        except HandshakeFailed as failure:
            if self.transport.is_tls:
                codec.send(Refusal(code=failure.code))
            self.close(Ended(str(failure), refusal=failure.code), graceful=True)
        except Downgraded as error:
            self.close(Ended(str(error)), graceful=True)

    def _on_message(self, codec: NodeCodec, message: Message) -> None:
        if isinstance(message, Refusal):
            self.close(self._owner.take_refusal(message))
        elif self.stage is Stage.CLAIM and isinstance(message, Claim):
            self._on_claim(codec, message)
        elif self.stage is Stage.ACCEPTANCE and isinstance(message, Acceptance):
            self._open(codec)
        else:
            raise HandshakeFailed(RefusalCode.NOT_A_NODE)

    def _send_claim(self, codec: NodeCodec) -> bool:
        claim = self._owner.own_claim(self)
        if claim is None:
            self.close(Ended("another connection was faster", is_intended=True))
            return False
        self.number = claim.connection
        codec.send(claim)
        return True

    def _on_claim(self, codec: NodeCodec, claim: Claim) -> None:
        if self.wanted is None:
            self.number = claim.connection
        self.peer = claim
        decision = self._owner.check_claim(self, claim)
        if isinstance(decision, Refusal):
            self.refuse(decision)
        elif decision is not None:
            self.stage = Stage.DECISION
            decision.add_done_callback(lambda done: self._check_again(codec, claim, done))
        elif self.wanted is not None:
            codec.send(Acceptance())
            self._open(codec)
        elif self._send_claim(codec):
            self.stage = Stage.ACCEPTANCE

    def _check_again(self, codec: NodeCodec, claim: Claim, awaited: asyncio.Future[None]) -> None:
        awaited.result()  # A FatalStop reaches the event loop's handler.
        if self.stage is Stage.DECISION:
            self._on_claim(codec, claim)

    def _open(self, codec: NodeCodec) -> None:
        self._reader, self._writer = codec.open(_READ_BYTES)
        self.stage = Stage.OPEN
        self.was_opened = True
        self.heard_at = self._loop.time()
        self._owner.opened(self)
        if not self.settled.done():
            self.settled.set_result(None)

    # --- frames -----------------------------------------------------------------------------------
    def _take_frames(self) -> None:
        reader = self._reader
        assert reader is not None
        self.heard_at = self._loop.time()
        received = self._owner.received
        try:
            while (payload := reader.take()) is not None:
                if reader.kind != CHANNEL_PING:
                    received(self, reader.kind, bytes(payload))
                    if self.stage is not Stage.OPEN:
                        return
        except FrameError as error:
            self.close(Ended(str(error), wrong_frame=True))

    def _flush_scheduled(self) -> None:
        self._flush_due = False
        self.flush()

    def flush(self) -> None:
        """Write the queued frames."""
        if not self._out or self.stage is not Stage.OPEN:
            return
        parts = self._out
        self._out = []
        self._out_bytes = 0
        self.sent_at = self._loop.time()
        self.transport.writelines(parts)

    def _end(self, ended: Ended) -> None:
        if self.stage is Stage.CLOSED:
            return
        self.stage = Stage.CLOSED
        self.ended = ended
        self._out = []
        self._out_bytes = 0
        self._owner.closed(self)
        if not self.settled.done():
            self.settled.set_result(None)
