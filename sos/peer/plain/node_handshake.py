"""The node port's plain handshake, in which both sides prove the cluster key. Pure.

Each side sends an HMAC-SHA-256 over fresh nonces from both sides, together with a claim of its
identity. Every message has a fixed size, and only the hello is parsed before its MAC is checked.

    dialer    hello: magic, versions, flags, nonce                  (40 bytes)
    acceptor  hello
    dialer    claim: identity, dialed name, MAC of the transcript   (170 bytes)
    acceptor  claim or refusal, MAC of the transcript
    dialer    acceptance or refusal, MAC of the transcript

The hello gives the range of versions that its sender supports, and whether the sender has TLS.
The MACs cover both hellos, so an attacker cannot force a downgrade. Each direction then has its own
session key for ``node_frames``.
"""

import hmac
import struct
from enum import Enum
from typing import Final

from msgspec import Struct

from sos.base.names.node_id import NODE_ID, incarnation_of, name_of
from sos.peer.handshake import Acceptance, Claim, Message, check_version
from sos.peer.refusals import HandshakeFailed, Refusal, RefusalCode

VERSION: Final = 2
NONCE_BYTES: Final = 32
# The nonce ends like an HTTP request head (RFC 9112 2.1), so that a web server dialed by mistake
# replies. A silent server would look like a busy node.
NONCE_END: Final = b"\r\n\r\n"

_MAGIC: Final = b"SOSN"
_HELLO: Final = struct.Struct(">4sBBBx32s")  # magic, highest and lowest version, flags, nonce
_HAS_TLS: Final = 1
_CLAIM: Final = struct.Struct(">B16sQQ8sQQ32s16s32s")
_REFUSAL: Final = struct.Struct(">BBQ49s")
_BODY_BYTES: Final = _CLAIM.size
_MAC_BYTES: Final = 32
HELLO_BYTES: Final = _HELLO.size
# Claims, refusals and acceptances have the same size.
MESSAGE_BYTES: Final = _BODY_BYTES + _MAC_BYTES
_UNFORMED: Final = bytes(16)


class _Kind(Enum):
    CLAIM = 1
    REFUSAL = 2
    ACCEPTANCE = 3


class SessionKeys(Struct, frozen=True, kw_only=True):
    """The keys of one connection, one for each direction."""

    send: bytes
    receive: bytes


class Handshake:
    """Encodes and verifies the messages of one handshake. The caller does the I/O and decides."""

    def __init__(self, *, dialing: bool, key: bytes, nonce: bytes, has_tls: bool = False) -> None:
        assert len(nonce) == NONCE_BYTES
        self._key = key
        self._dialing = dialing
        flags = _HAS_TLS if has_tls else 0
        self._own_hello = _HELLO.pack(_MAGIC, VERSION, VERSION, flags, nonce)
        self.peer_has_tls = False  # Authenticated once ``open`` has verified a message.
        self._transcript = self._own_hello if dialing else b""

    def hello(self) -> bytes:
        """Return this side's first message. An acceptor calls ``take_hello`` before sending it."""
        return self._own_hello

    def take_hello(self, data: bytes) -> None:
        """Read the peer's hello.

        Raises: HandshakeFailed if it is invalid or no version is shared.
        """
        magic, highest, lowest, flags, _ = _HELLO.unpack(data)
        if magic != _MAGIC:
            raise HandshakeFailed(RefusalCode.NOT_A_NODE)
        check_version(lowest, highest, own=VERSION)
        self.peer_has_tls = bool(flags & _HAS_TLS)
        # On both sides, the transcript starts with the dialer's hello.
        self._transcript += data if self._dialing else data + self._own_hello

    def claim(self, claim: Claim) -> bytes:
        """Encode this side's claim."""
        name = name_of(claim.node)
        incarnation = incarnation_of(claim.node)
        body = _CLAIM.pack(
            _Kind.CLAIM.value,
            claim.cluster_id or _UNFORMED,
            claim.epoch,
            claim.boot,
            claim.session,
            claim.wall_ms,
            claim.connection,
            name.encode(),
            incarnation.encode(),
            claim.wanted.encode(),
        )
        return self._seal(body)

    def refusal(self, refusal: Refusal) -> bytes:
        """Encode this side's refusal, after which the connection is closed."""
        body = _REFUSAL.pack(
            _Kind.REFUSAL.value, refusal.code.value, refusal.detail, refusal.node.encode()
        )
        return self._seal(body.ljust(_BODY_BYTES, b"\0"))

    def acceptance(self) -> bytes:
        """Encode the dialer's acceptance."""
        return self._seal(bytes([_Kind.ACCEPTANCE.value]).ljust(_BODY_BYTES, b"\0"))

    def open(self, message: bytes) -> Message:
        """Verify and decode the peer's message.

        Raises: HandshakeFailed with OTHER_KEY if the MAC is wrong, or with NOT_A_NODE if the body
        is malformed.
        """
        body = message[:_BODY_BYTES]
        mac = message[_BODY_BYTES:]
        if not hmac.compare_digest(mac, self._mac(body, by_dialer=not self._dialing)):
            raise HandshakeFailed(RefusalCode.OTHER_KEY)
        self._transcript += message
        try:
            return _parse(body)
        except ValueError as error:
            raise HandshakeFailed(RefusalCode.NOT_A_NODE) from error

    def session_keys(self) -> SessionKeys:
        """Derive keys bound to both claims.

        Call this once the acceptor's claim is sent or verified.
        """
        master = hmac.digest(self._key, b"sos node session" + self._transcript, "sha256")
        from_dialer = hmac.digest(master, b"dialer", "sha256")
        from_acceptor = hmac.digest(master, b"acceptor", "sha256")
        if self._dialing:
            return SessionKeys(send=from_dialer, receive=from_acceptor)
        return SessionKeys(send=from_acceptor, receive=from_dialer)

    def _seal(self, body: bytes) -> bytes:
        message = body + self._mac(body, by_dialer=self._dialing)
        self._transcript += message
        return message

    def _mac(self, body: bytes, *, by_dialer: bool) -> bytes:
        # The MAC covers the role, so a message that is reflected to its sender fails.
        role = b"sos node dialer" if by_dialer else b"sos node acceptor"
        return hmac.digest(self._key, role + self._transcript + body, "sha256")


def _parse(body: bytes) -> Message:
    kind = _Kind(body[0])
    if kind is _Kind.ACCEPTANCE:
        return Acceptance()
    if kind is _Kind.REFUSAL:
        _, code, detail, node = _REFUSAL.unpack_from(body)
        return Refusal(code=RefusalCode.of(code), detail=detail, node=_text(node))
    _, cluster, epoch, boot, session, wall_ms, connection, name, incarnation, wanted = (
        _CLAIM.unpack(body)
    )
    node = f"{_text(name)}@{_text(incarnation)}"
    if not NODE_ID.fullmatch(node):
        raise ValueError("not a node id")
    return Claim(
        node=node,
        boot=boot,
        cluster_id=None if cluster == _UNFORMED else cluster,
        epoch=epoch,
        session=session,
        wall_ms=wall_ms,
        connection=connection,
        wanted=_text(wanted),
    )


def _text(padded: bytes) -> str:
    return padded.rstrip(b"\0").decode("ascii")
