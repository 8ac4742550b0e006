"""Runs the node port's plain handshake and frames on one plain connection."""

from sos.base.timing.clock import IdSource
from sos.peer.handshake import Claim, Message
from sos.peer.plain.node_frames import SealedFrameReader, SealedFrameWriter
from sos.peer.plain.node_handshake import (
    HELLO_BYTES,
    MESSAGE_BYTES,
    NONCE_BYTES,
    NONCE_END,
    VERSION,
    Handshake,
    SessionKeys,
)
from sos.peer.refusals import HandshakeFailed, Refusal, RefusalCode
from sos.peer.stream import PeerStream


class Downgraded(Exception):
    """Both nodes have TLS, so they must not use a plain connection."""


class PlainCodec:
    """A ``NodeCodec`` that reads exactly the bytes of each fixed-size handshake message.

    An unauthenticated connection therefore holds less than 1 KiB.
    """

    version = VERSION

    def __init__(
        self, stream: PeerStream, *, is_dialing: bool, has_tls: bool, key: bytes, ids: IdSource
    ) -> None:
        self.is_ready = False
        self._stream = stream
        self._is_dialing = is_dialing
        self._has_tls = has_tls
        self._handshake = Handshake(
            dialing=is_dialing,
            key=key,
            nonce=ids.random_bytes(NONCE_BYTES - len(NONCE_END)) + NONCE_END,
            has_tls=has_tls,
        )
        self._message = memoryview(bytearray(HELLO_BYTES))
        self._filled = 0
        self._session_keys: SessionKeys | None = None
        if is_dialing:
            stream.write(self._handshake.hello())

    def space(self) -> memoryview:
        return self._message[self._filled :]

    def filled(self, count: int) -> None:
        self._filled += count

    def take(self) -> Message | None:
        """Return the next complete message, or None. The hello is handled here, not returned.

        Raises: HandshakeFailed, Downgraded.
        """
        if self._filled < len(self._message):
            return None
        data = bytes(self._message)
        self._filled = 0
        if self.is_ready:
            return self._verify(data)
        self._take_hello(data)
        return None

    def send(self, message: Message) -> None:
        """Send ``message``. After its own claim, an acceptor derives the session keys."""
        handshake = self._handshake
        if isinstance(message, Claim):
            self._stream.write(handshake.claim(message))
            if not self._is_dialing:
                self._session_keys = handshake.session_keys()
        elif isinstance(message, Refusal):
            self._stream.write(handshake.refusal(message))
        else:
            self._stream.write(handshake.acceptance())

    def open(self, buffer_bytes: int) -> tuple[SealedFrameReader, SealedFrameWriter]:
        keys = self._session_keys
        assert keys is not None
        reader = SealedFrameReader(keys.receive, buffer_bytes=buffer_bytes)
        return reader, SealedFrameWriter(keys.send)

    def _take_hello(self, data: bytes) -> None:
        """Read the peer's hello, which an acceptor answers. Raises: HandshakeFailed, Downgraded."""
        handshake = self._handshake
        try:
            handshake.take_hello(data)
        except HandshakeFailed as failure:
            if failure.code is RefusalCode.OTHER_VERSION and not self._is_dialing:
                self._stream.write(handshake.hello())  # It shows the supported versions.
            raise
        if not self._is_dialing:
            self._stream.write(handshake.hello())
        # The flag is not authenticated yet. If an attacker has cleared it, the next MAC fails.
        if self._has_tls and handshake.peer_has_tls:
            raise Downgraded("the other side has TLS, but the TLS connection to it was closed")
        self._message = memoryview(bytearray(MESSAGE_BYTES))
        self.is_ready = True

    def _verify(self, data: bytes) -> Message:
        """Verify and decode a message. A dialer then derives the session keys.

        An acceptor answers a wrong MAC with a refusal. Raises: HandshakeFailed.
        """
        handshake = self._handshake
        try:
            message = handshake.open(data)
        except HandshakeFailed as failure:
            if failure.code is RefusalCode.OTHER_KEY and not self._is_dialing:
                # The dialer cannot verify this MAC either, which shows that the keys differ.
                self.send(Refusal(code=failure.code))
            raise
        if self._is_dialing:
            self._session_keys = handshake.session_keys()
        return message
