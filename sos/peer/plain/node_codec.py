"""Runs the node port's legacy handshake and frames on one plain connection."""

from sos.base.timing.clock import IdSource
from sos.config.cluster_key import KeyRing
from sos.peer.handshake import Claim, Message
from sos.peer.plain.node_frames import SealedFrameReader, SealedFrameWriter
from sos.peer.plain.node_handshake import (
    HELLO_BYTES,
    MESSAGE_BYTES,
    NONCE_BYTES,
    NONCE_END,
    Handshake,
    SessionKeys,
)
from sos.peer.refusals import HandshakeFailed, Refusal, RefusalCode
from sos.peer.stream import PeerStream


class OtherSpelling(Exception):
    """The peer rejected one spelling of the cluster key, and another one remains to be tried."""


class Downgraded(Exception):
    """Both nodes have TLS, so they must not use a plain connection."""


class LegacyCodec:
    """A ``NodeCodec`` that reads exactly the bytes of each fixed-size handshake message.

    An unauthenticated connection therefore holds less than 1 KiB.
    """

    def __init__(
        self, stream: PeerStream, *, is_dialing: bool, has_tls: bool, keys: KeyRing, ids: IdSource
    ) -> None:
        self.is_ready = False
        self._stream = stream
        self._is_dialing = is_dialing
        self._has_tls = has_tls
        self._keys = keys
        own, *others = keys.spellings
        self._handshake = Handshake(
            dialing=is_dialing,
            key=own,
            nonce=ids.random_bytes(NONCE_BYTES - len(NONCE_END)) + NONCE_END,
            other_spellings=others,
            has_tls=has_tls,
        )
        self._message = memoryview(bytearray(HELLO_BYTES))
        self._filled = 0
        self._session_keys: SessionKeys | None = None
        if is_dialing:
            stream.write(self._handshake.hello())

    @property
    def version(self) -> int:
        return self._handshake.version

    def space(self) -> memoryview:
        return self._message[self._filled :]

    def filled(self, count: int) -> None:
        self._filled += count

    def take(self) -> Message | None:
        """Return the next complete message, or None. The hello is handled here, not returned.

        Raises: HandshakeFailed, OtherSpelling, Downgraded.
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
        reader = SealedFrameReader(keys.receive, self.version, buffer_bytes=buffer_bytes)
        return reader, SealedFrameWriter(keys.send, self.version)

    def _take_hello(self, data: bytes) -> None:
        """Read the peer's hello, which an acceptor answers. Raises: HandshakeFailed, Downgraded."""
        handshake = self._handshake
        try:
            handshake.take_hello(data)
        except HandshakeFailed as failure:
            if failure.code is RefusalCode.OTHER_VERSION and not self._is_dialing:
                self._stream.write(handshake.hello())  # It shows the supported versions.
            raise
        if self._is_dialing:
            handshake.key = self._keys.choose(self._stream.remote)
        else:
            self._stream.write(handshake.hello())
        # The flag is not authenticated yet. If an attacker has cleared it, the next MAC fails.
        if self._has_tls and handshake.peer_has_tls:
            raise Downgraded("the other side has TLS, but the TLS connection to it was closed")
        self._message = memoryview(bytearray(MESSAGE_BYTES))
        self.is_ready = True

    def _verify(self, data: bytes) -> Message:
        """Verify and decode a message. A dialer then derives the session keys.

        An acceptor answers a wrong MAC with a refusal. Raises: HandshakeFailed, OtherSpelling.
        """
        handshake = self._handshake
        remote = self._stream.remote
        try:
            message = handshake.open(data)
        except HandshakeFailed as failure:
            if failure.code is RefusalCode.OTHER_KEY:
                if not self._is_dialing:
                    # The dialer cannot verify this MAC either, which shows that the keys differ.
                    self.send(Refusal(code=failure.code))
                elif self._keys.reject(remote, handshake.key):
                    raise OtherSpelling("trying another spelling of the cluster key") from failure
            raise
        if self._is_dialing:
            self._keys.confirm(remote, handshake.key)
            self._session_keys = handshake.session_keys()
        return message
