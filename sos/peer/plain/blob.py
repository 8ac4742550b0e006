"""The plain handshake of the blob port, and the MACs of the frames that follow it.

The framing is that of ``sos.peer.frames``. Both sides prove the cluster key::

    -> HELLO      versions, client nonce, cluster id, sender, receiver
    <- CHALLENGE  server nonce, server proof   (or REFUSED with a reason, then close)
    -> PROOF      client proof
    <- READY                                   (or REFUSED)

Both nonces are fresh, so a recorded connection cannot be replayed. Both proofs cover the whole
HELLO, and each direction derives its own key from this transcript. Control frames carry a MAC
under that key that includes their sequence number. Data frames carry only a checksum.

A client with TLS says so in its HELLO. A server with TLS refuses such a HELLO without sending a
proof. A valid proof therefore shows that the server has no TLS.
"""

import hmac
import struct
from collections.abc import Callable, Iterable
from enum import IntEnum
from typing import Final, Protocol

from msgspec import Struct

from sos.base.packing import PackingError, pack, unpack
from sos.peer.frames import FRAME_HEAD, FrameError
from sos.peer.refusals import HandshakeFailed, Refusal, RefusalCode

NONCE_BYTES: Final = 16
# The reply to a core that dialed this port by mistake. It is longer than the hello that the core
# expects, so the core can tell that it reached the wrong port.
WRONG_PORT: Final = b"this is the blob port of sos; the node port is the one below"
_CORE_HELLO: Final = b"SOSN"
_VERSION: Final = 1
_CLUSTER_ID_BYTES: Final = 16
_PROOF_BYTES: Final = 32
_MAC_BYTES: Final = 16
_NODE_BYTES_MAX: Final = 64
_REASON_CHARS_MAX: Final = 300
_BOTH_HAVE_TLS: Final = Refusal(
    code=RefusalCode.TLS_REQUIRED,
    reason="both nodes have TLS, but the TLS connection between them was cut",
)


class Kind(IntEnum):
    """The frame types of the handshake."""

    HELLO = 1
    CHALLENGE = 2
    PROOF = 3
    READY = 4
    REFUSED = 5  # Carries an unauthenticated reason as text.


class NoCommonVersion(FrameError):
    """The two sides share no protocol version. The message gives both ranges."""


class Hello(Struct, frozen=True, kw_only=True):
    """The first frame of a connection, which names the client and the intended server."""

    nonce: bytes
    cluster_id: bytes
    sender: str
    receiver: str
    has_tls: bool = False


class Channel(Protocol):
    """The connection on which a handshake runs."""

    def write_frame(self, kind: int, payload: bytes) -> None: ...

    async def read_handshake(self) -> tuple[int, bytes]:
        """Return the next frame. Raises: Unavailable if the connection is lost, FrameError."""
        ...


class Seals(Struct, frozen=True):
    """The MAC sequences of one side of a connection."""

    incoming: Seal
    outgoing: Seal


async def greet(channel: Channel, hello: Hello, spellings: Iterable[bytes]) -> Seals:
    """Run the client's side, with the spelling of the cluster key that the server proves.

    Raises: HandshakeFailed, FrameError, and the errors of ``channel``.
    """
    payload = encode_hello(hello)
    channel.write_frame(Kind.HELLO, payload)
    challenge = await _expect(channel, Kind.CHALLENGE)
    if len(challenge) != NONCE_BYTES + _PROOF_BYTES:
        raise FrameError("malformed challenge")
    for key in spellings:
        proofs = Proofs(key, payload, challenge[:NONCE_BYTES])
        if hmac.compare_digest(proofs.server(), challenge[NONCE_BYTES:]):
            break
    else:
        raise HandshakeFailed(RefusalCode.OTHER_KEY, f"{hello.receiver} has another cluster key")
    channel.write_frame(Kind.PROOF, proofs.client())
    await _expect(channel, Kind.READY)
    return Seals(incoming=proofs.server_seal(), outgoing=proofs.client_seal())


async def receive(
    channel: Channel,
    key: bytes,
    *,
    nonce: bytes,
    has_tls: bool,
    check_receiver: Callable[[bytes, str], Refusal | None],
    check_sender: Callable[[str], Refusal | None],
) -> tuple[str, Seals]:
    """Run the server's side, and return the client's node id.

    ``check_receiver`` gets the cluster id and the node that the client wants to reach.
    ``check_sender`` gets the client's node id, after its proof.

    Raises: HandshakeFailed after sending the reason, and the errors of ``channel``.
    """
    payload = await _expect(channel, Kind.HELLO)
    try:
        hello = decode_hello(payload)
    except NoCommonVersion as error:
        refusal = Refusal(code=RefusalCode.OTHER_VERSION, reason=str(error))
        raise _refuse(channel, refusal) from error
    if (mismatch := check_receiver(hello.cluster_id, hello.receiver)) is not None:
        raise _refuse(channel, mismatch)
    if has_tls and hello.has_tls:
        raise _refuse(channel, _BOTH_HAVE_TLS)
    proofs = Proofs(key, payload, nonce)
    channel.write_frame(Kind.CHALLENGE, nonce + proofs.server())
    proof = await _expect(channel, Kind.PROOF)
    if not hmac.compare_digest(proofs.client(), proof):
        raise _refuse(channel, Refusal(code=RefusalCode.OTHER_KEY, reason="wrong cluster key"))
    if (unwanted := check_sender(hello.sender)) is not None:
        raise _refuse(channel, unwanted)
    channel.write_frame(Kind.READY, b"")
    return hello.sender, Seals(incoming=proofs.client_seal(), outgoing=proofs.server_seal())


async def _expect(channel: Channel, wanted: Kind) -> bytes:
    kind, payload = await channel.read_handshake()
    if kind == Kind.REFUSED:
        reason = payload.decode("utf-8", "replace")[:_REASON_CHARS_MAX]
        raise HandshakeFailed(RefusalCode.NO_KNOWN_REASON, f"refused: {reason}")
    if kind != wanted:
        raise FrameError(f"unexpected frame {Kind(kind).name}")
    return payload


def _refuse(channel: Channel, refusal: Refusal) -> HandshakeFailed:
    channel.write_frame(Kind.REFUSED, refusal.text.encode())
    return HandshakeFailed(refusal.code, refusal.text)


def is_core_hello(kind: int, length: int) -> bool:
    """Return whether this frame head is really the start of the node port's plain handshake."""
    return FRAME_HEAD.pack(kind, length).startswith(_CORE_HELLO)


def encode_hello(hello: Hello) -> bytes:
    """Encode a HELLO: the highest version first, and optionally the lowest after the node ids."""
    appended = (_VERSION, True) if hello.has_tls else ()
    return pack([_VERSION, hello.nonce, hello.cluster_id, hello.sender, hello.receiver, *appended])


def decode_hello(payload: bytes) -> Hello:
    """Decode a HELLO payload. Raises: FrameError, NoCommonVersion."""
    try:
        fields = unpack(payload)
    except PackingError as error:
        raise FrameError("malformed frame") from error
    match fields:
        case [int(highest), bytes(nonce), bytes(cluster_id), str(sender), str(receiver), *more]:
            lowest = more[0] if more and isinstance(more[0], int) else highest
            if not lowest <= _VERSION <= highest:
                raise NoCommonVersion(
                    f"blob protocol versions {lowest} to {highest} over there, "
                    f"{_VERSION} to {_VERSION} here"
                )
            if len(nonce) != NONCE_BYTES or len(cluster_id) != _CLUSTER_ID_BYTES:
                raise FrameError("malformed hello")
            if max(len(sender), len(receiver)) > _NODE_BYTES_MAX:
                raise FrameError("malformed hello")
            return Hello(
                nonce=nonce,
                cluster_id=cluster_id,
                sender=sender,
                receiver=receiver,
                has_tls=more[1:2] == [True],
            )
    raise FrameError("malformed hello")


class Proofs:
    """Derives proofs and frame keys from the cluster key, the HELLO and the server's nonce."""

    __slots__ = ("_key", "_transcript")

    def __init__(self, cluster_key: bytes, hello: bytes, server_nonce: bytes) -> None:
        self._key = cluster_key
        self._transcript = hello + server_nonce  # The fixed-length nonce makes this unambiguous.

    def server(self) -> bytes:
        return self._derive(b"sos-blob-1 server proof")

    def client(self) -> bytes:
        return self._derive(b"sos-blob-1 client proof")

    def server_seal(self) -> Seal:
        return Seal(self._derive(b"sos-blob-1 server frames"))

    def client_seal(self) -> Seal:
        return Seal(self._derive(b"sos-blob-1 client frames"))

    def _derive(self, label: bytes) -> bytes:
        return hmac.digest(self._key, label + b"\0" + self._transcript, "sha256")


class Seal:
    """Computes the sequence of MACs for one direction of a connection."""

    __slots__ = ("_counter", "_key")

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._counter = 0

    def wrap(self, kind: int, content: bytes) -> bytes:
        """Return ``content`` prefixed with the next MAC."""
        return self._next(kind, content) + content

    def unwrap(self, kind: int, payload: bytes) -> bytes:
        """Verify the next MAC and return the content. Raises: FrameError."""
        content = payload[_MAC_BYTES:]
        if not hmac.compare_digest(self._next(kind, content), payload[:_MAC_BYTES]):
            raise FrameError("a frame is not authentic")
        return content

    def _next(self, kind: int, content: bytes) -> bytes:
        place = struct.pack(">QB", self._counter, kind)
        self._counter += 1
        return hmac.digest(self._key, place + content, "sha256")[:_MAC_BYTES]
