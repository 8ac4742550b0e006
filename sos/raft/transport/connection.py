"""One TCP connection between two nodes: a handshake followed by authenticated frames.

During the handshake, the connection reads exactly the bytes of the next fixed-size message, so an
unauthenticated socket holds less than 1 KiB. The ``ConnectionOwner`` decides which peers to accept
and which of several connections to keep.
"""

from __future__ import annotations

import asyncio
import socket
from enum import Enum
from typing import Final, Protocol, cast

from sos.base.limits import MIB, PEER_UNACKED_BYTES_MAX
from sos.base.values import value
from sos.config.cluster_key import KeyRing
from sos.raft.transport.frames import (
    CHANNEL_PING,
    PAYLOAD_BYTES_MAX,
    FrameError,
    FrameReader,
    FrameWriter,
)
from sos.raft.transport.handshake import (
    HARMLESS,
    HELLO_BYTES,
    MESSAGE_BYTES,
    Acceptance,
    Claim,
    Handshake,
    HandshakeFailed,
    Refusal,
    RefusalCode,
)

# Larger than Raft's replication window, so only a peer that has stopped reading reaches it.
OUTPUT_BYTES_MAX: Final = 2 * PEER_UNACKED_BYTES_MAX
# At this size, writing starts before the loop iteration ends, so that the kernel and the peer work
# in parallel.
_FLUSH_BYTES: Final = 1 * MIB


class Stage(Enum):
    """The message that a connection is waiting for."""

    HELLO = "hello"
    CLAIM = "claim"
    ACCEPTANCE = "acceptance"
    OPEN = "open"
    CLOSED = "closed"


class ConnectionOwner(Protocol):
    """Makes the decisions for a connection and receives its events, in the loop's thread."""

    def own_claim(self, connection: NodeConnection) -> Claim | None:
        """Return the claim to send, or None if a better connection exists or is about to open."""
        ...

    def check_claim(self, connection: NodeConnection, claim: Claim) -> Refusal | None:
        """Return the reason to refuse a peer that has proved the cluster key, or None to accept."""
        ...

    def take_refusal(self, refusal: Refusal) -> Ended:
        """Interpret the peer's refusal."""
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


@value(kw_only=False)
class Ended:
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
        keys: KeyRing,
        nonce: bytes,
        wanted: str | None,
        loop: asyncio.AbstractEventLoop,
        output_bytes_max: int = OUTPUT_BYTES_MAX,
    ) -> None:
        self.stage = Stage.HELLO
        self.wanted = wanted
        self.peer: Claim | None = None
        self.number = 0  # The dialer's sequence number for this attempt, known to both sides.
        self.ended: Ended | None = None
        self.remote = "?"
        self.was_opened = False
        # The peer rejected one spelling of the cluster key, and another one remains to be tried.
        self.has_untried_key = False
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
        self._keys = keys
        own, *others = keys.spellings
        self._handshake = Handshake(
            dialing=wanted is not None, key=own, nonce=nonce, other_spellings=others
        )
        self.transport: asyncio.Transport | None = None
        self._message = bytearray(MESSAGE_BYTES)
        self._expected = HELLO_BYTES
        self._filled = 0
        self._receive_key = b""
        self._reader: FrameReader | None = None
        self._writer: FrameWriter | None = None
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._out_bytes_max = output_bytes_max
        self._flush_due = False

    # --- asyncio ----------------------------------------------------------------------------------
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not subclasses of asyncio's.
        made = self.transport = cast(asyncio.Transport, transport)
        sock = made.get_extra_info("socket")
        if sock is not None:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        peer = made.get_extra_info("peername")
        if peer:
            self.remote = f"{peer[0]}:{peer[1]}"
        if self.stage is Stage.CLOSED:
            made.abort()
        elif self.wanted is not None:
            made.write(self._handshake.hello())

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._reader is not None:
            return self._reader.space()
        return memoryview(self._message)[self._filled : self._expected]

    def buffer_updated(self, nbytes: int) -> None:
        if self.stage is Stage.OPEN:
            self._take_frames(nbytes)
            return
        if self.stage is Stage.CLOSED:
            self._filled = 0
            return
        self._filled += nbytes
        if self._filled == self._expected:
            message = bytes(self._message[: self._expected])
            self._filled, self._expected = 0, MESSAGE_BYTES
            try:
                self._on_message(message)
            except HandshakeFailed as failure:
                self._on_handshake_failed(failure)

    def eof_received(self) -> bool:
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self._end(
            Ended(f"connection lost: {exc}" if exc else "the other side closed the connection")
        )

    # --- calls from the node transport ------------------------------------------------------------
    def send(self, channel: int, payload: bytes) -> bool:
        """Queue a frame for the end of this loop iteration. Returns False if it cannot be
        queued.
        """
        transport, writer = self.transport, self._writer
        if self.stage is not Stage.OPEN or transport is None or writer is None:
            return False
        size = len(payload)
        if size > PAYLOAD_BYTES_MAX:
            return False
        if self._out_bytes + transport.get_write_buffer_size() + size > self._out_bytes_max:
            return False
        self._out_bytes += writer.seal_into(self._out, channel, payload)
        if self._out_bytes >= _FLUSH_BYTES:
            self.flush()
        elif not self._flush_due:
            self._flush_due = True
            self._loop.call_soon(self._flush_scheduled)
        return True

    def refuse(self, refusal: Refusal) -> None:
        """Send the refusal to the peer and close."""
        if self.transport is not None and self.stage is not Stage.CLOSED:
            self.transport.write(self._handshake.refusal(refusal))
        ended = Ended(refusal.text, refusal=refusal.code, detail=refusal.detail)
        self.close(ended, graceful=True)

    def close(self, ended: Ended, *, graceful: bool = False) -> None:
        """Close now and ignore further input. With ``graceful``, written bytes are still
        delivered.
        """
        transport = self.transport
        self._end(ended)
        if transport is not None:
            if graceful:
                transport.close()
            else:
                transport.abort()

    @property
    def version(self) -> int:
        """The negotiated version of the node protocol, or 0 before negotiation."""
        return self._handshake.version

    @property
    def queued_bytes(self) -> int:
        """The bytes that were accepted for sending and have not reached the kernel."""
        buffered = 0 if self.transport is None else self.transport.get_write_buffer_size()
        return self._out_bytes + buffered

    def shrink(self) -> None:
        """Release the buffer space that large frames needed."""
        if self._reader is not None and self.stage is Stage.OPEN:
            self._reader.shrink()

    # --- handshake --------------------------------------------------------------------------------
    def _on_message(self, message: bytes) -> None:
        if self.stage is Stage.HELLO:
            self._on_hello(message)
            return
        opened = self._handshake.open(message)
        if self.wanted is not None:
            self._keys.confirm(self.remote, self._handshake.key)
        if isinstance(opened, Refusal):
            self.close(self._owner.take_refusal(opened))
        elif self.stage is Stage.CLAIM and isinstance(opened, Claim):
            self._on_claim(opened)
        elif self.stage is Stage.ACCEPTANCE and isinstance(opened, Acceptance):
            self._open()
        else:
            raise HandshakeFailed(RefusalCode.NOT_A_NODE)

    def _on_hello(self, message: bytes) -> None:
        assert self.transport is not None
        self._handshake.take_hello(message)
        self.stage = Stage.CLAIM
        if self.wanted is None:
            self.transport.write(self._handshake.hello())
        else:
            self._handshake.key = self._keys.choose(self.remote)
            self._send_claim()

    def _send_claim(self) -> bool:
        assert self.transport is not None
        claim = self._owner.own_claim(self)
        if claim is None:
            self.close(Ended("another connection was faster", is_intended=True))
            return False
        self.number = claim.connection
        self.transport.write(self._handshake.claim(claim))
        return True

    def _on_claim(self, claim: Claim) -> None:
        assert self.transport is not None
        if self.wanted is None:
            self.number = claim.connection
        self.peer = claim
        refusal = self._owner.check_claim(self, claim)
        if refusal is not None:
            self.refuse(refusal)
        elif self.wanted is None:
            if self._send_claim():
                self.stage = Stage.ACCEPTANCE
                self._set_up_session()
        else:
            self._set_up_session()
            self.transport.write(self._handshake.acceptance())
            self._open()

    def _on_handshake_failed(self, failure: HandshakeFailed) -> None:
        code = failure.code
        if self.transport is not None and code is RefusalCode.OTHER_KEY and self.wanted is None:
            # The dialer cannot verify this message's MAC either, which shows it that the keys
            # differ.
            self.refuse(Refusal(code=code))
        elif code is RefusalCode.OTHER_KEY and self._keys.reject(self.remote, self._handshake.key):
            self.has_untried_key = True
            self.close(Ended("trying another spelling of the cluster key", is_intended=True))
        else:
            # The hello shows the peer which versions this node supports.
            graceful = code is RefusalCode.OTHER_VERSION
            if graceful and self.transport is not None and self.wanted is None:
                self.transport.write(self._handshake.hello())
            self.close(Ended(str(failure), refusal=code), graceful=graceful)

    def _set_up_session(self) -> None:
        keys = self._handshake.session_keys()
        self._receive_key = keys.receive
        self._writer = FrameWriter(keys.send, self._handshake.version)

    def _open(self) -> None:
        self._reader = FrameReader(self._receive_key, self._handshake.version)
        self.stage = Stage.OPEN
        self.was_opened = True
        self.heard_at = self._loop.time()
        self._owner.opened(self)
        if not self.settled.done():
            self.settled.set_result(None)

    # --- frames -----------------------------------------------------------------------------------
    def _take_frames(self, nbytes: int) -> None:
        reader = self._reader
        assert reader is not None
        self.heard_at = self._loop.time()
        reader.filled(nbytes)
        received = self._owner.received
        try:
            while (payload := reader.take()) is not None:
                if reader.channel != CHANNEL_PING:
                    received(self, reader.channel, payload)
                    if self.stage is not Stage.OPEN:
                        return
        except FrameError as error:
            self.close(Ended(str(error), wrong_frame=True))

    def _flush_scheduled(self) -> None:
        self._flush_due = False
        self.flush()

    def flush(self) -> None:
        """Write the queued frames."""
        if not self._out or self.transport is None or self.stage is not Stage.OPEN:
            return
        parts, self._out, self._out_bytes = self._out, [], 0
        self.sent_at = self._loop.time()
        self.transport.writelines(parts)

    def _end(self, ended: Ended) -> None:
        if self.stage is Stage.CLOSED:
            return
        self.stage = Stage.CLOSED
        self.ended = ended
        self._out, self._out_bytes = [], 0
        self._owner.closed(self)
        if not self.settled.done():
            self.settled.set_result(None)
