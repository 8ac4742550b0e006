"""Encodes the frames of the blob port and computes their authentication codes. Pure.

A frame is ``type (1) | length (4) | payload``. A connection begins with a mutual handshake under
the cluster key::

    -> HELLO      versions, client nonce, cluster id, sender, receiver
    <- CHALLENGE  server nonce, server proof   (or REFUSED with a reason, then close)
    -> PROOF      client proof
    <- READY                                   (or REFUSED)

HELLO begins with the highest version that the client supports and ends with the lowest. The server
chooses the highest common version. New fields are only appended to a frame, where an older reader
ignores them.

Both nonces are fresh, so a recorded connection cannot be replayed. Both proofs cover the whole
HELLO, which binds the cluster id and both ``name@incarnation`` ids. Each direction derives its own
key from this transcript. REQUEST, ANSWER and END frames carry a MAC under that key that includes
their sequence number, so a replayed, dropped or reordered frame fails without a per-request nonce.
DATA frames carry only a checksum, because blob data is also verified against its block table and
the catalog.
"""

from __future__ import annotations

import hmac
import struct
from enum import IntEnum
from typing import Final

from sos.base.limits import BLOCK_BYTES, KIB
from sos.base.packing import PackingError, pack, unpack
from sos.base.values import value
from sos.catalog.schema.model import NodeId

VERSION: Final = 1  # The highest version that this release supports.
VERSION_LOWEST: Final = 1
NONCE_BYTES: Final = 16
CLUSTER_ID_BYTES: Final = 16
PROOF_BYTES: Final = 32
MAC_BYTES: Final = 16
FRAME_HEAD: Final = struct.Struct(">BI")
CRC: Final = struct.Struct(">Q")
_END: Final = struct.Struct(">QQ")
# The size limit of every frame except DATA. It also bounds the memory of an unauthenticated
# connection.
HEAD_BYTES_MAX: Final = 8 * KIB
DATA_BYTES_MAX: Final = BLOCK_BYTES
_NODE_BYTES_MAX: Final = 64


class WireError(ValueError):
    """The peer violated the protocol, and the connection must be closed."""


class NoCommonVersion(WireError):
    """The two sides share no protocol version. The message gives both ranges."""


class Frame(IntEnum):
    """Frame types. Never reuse a number."""

    HELLO = 1
    CHALLENGE = 2
    PROOF = 3
    READY = 4
    REFUSED = 5  # Carries an unauthenticated reason as text.
    REQUEST = 6
    ANSWER = 7
    DATA = 8
    END = 9
    ABORT = 10  # Aborts a response: the holder found its replica corrupt in mid-body.


class Status(IntEnum):
    """Response statuses, numbered as in HTTP."""

    ACCEPTED = 100  # The client may send the body.
    OK = 200
    BAD_REQUEST = 400
    NOT_HERE = 404
    REFUSED = 409
    DAMAGED = 410
    FAILED = 500
    UNAVAILABLE = 503
    NO_SPACE = 507


FRAME_KINDS: Final = frozenset(int(kind) for kind in Frame)
_STATUSES: Final = frozenset(int(status) for status in Status)


@value()
class Hello:
    """The first frame of a connection, which names the client and the intended server."""

    nonce: bytes
    cluster_id: bytes
    sender: NodeId
    receiver: NodeId


@value()
class RequestHead:
    """A request. ``target`` is a path with a query, such as ``/blob/00ff?start=0&stop=5``."""

    method: str
    target: str
    has_body: bool


@value()
class AnswerHead:
    """A response. ``size_bytes`` and ``crc64`` describe the whole blob or file concerned."""

    status: Status
    text: str = ""
    size_bytes: int = 0
    crc64: int = 0
    has_body: bool = False


def length_max(kind: int) -> int:
    """Return the longest payload that a frame of this type may announce."""
    return CRC.size + DATA_BYTES_MAX if kind == Frame.DATA else HEAD_BYTES_MAX


# --- handshake ------------------------------------------------------------------------------------
def encode_hello(hello: Hello) -> bytes:
    # The lowest version is omitted if it equals the highest, because the first release rejects a
    # longer HELLO.
    lowest = (VERSION_LOWEST,) if VERSION_LOWEST < VERSION else ()
    return pack([VERSION, hello.nonce, hello.cluster_id, hello.sender, hello.receiver, *lowest])


def decode_hello(payload: bytes) -> Hello:
    """Decode a HELLO payload. Raises: WireError, NoCommonVersion."""
    match _unpack(payload):
        case [int(highest), bytes(nonce), bytes(cluster_id), str(sender), str(receiver), *more]:
            lowest = more[0] if more and isinstance(more[0], int) else highest
            if min(highest, VERSION) < max(lowest, VERSION_LOWEST):
                raise NoCommonVersion(
                    f"blob protocol versions {lowest} to {highest} over there, "
                    f"{VERSION_LOWEST} to {VERSION} here"
                )
            if len(nonce) != NONCE_BYTES or len(cluster_id) != CLUSTER_ID_BYTES:
                raise WireError("malformed hello")
            if max(len(sender), len(receiver)) > _NODE_BYTES_MAX:
                raise WireError("malformed hello")
            return Hello(
                nonce=nonce,
                cluster_id=cluster_id,
                sender=NodeId(sender),
                receiver=NodeId(receiver),
            )
    raise WireError("malformed hello")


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

    def wrap(self, kind: Frame, content: bytes) -> bytes:
        """Return ``content`` prefixed with the next MAC."""
        return self._next(kind, content) + content

    def unwrap(self, kind: Frame, payload: bytes) -> bytes:
        """Verify the next MAC and return the content. Raises: WireError."""
        content = payload[MAC_BYTES:]
        if not hmac.compare_digest(self._next(kind, content), payload[:MAC_BYTES]):
            raise WireError("a frame is not authentic")
        return content

    def _next(self, kind: Frame, content: bytes) -> bytes:
        place = struct.pack(">QB", self._counter, kind)
        self._counter += 1
        return hmac.digest(self._key, place + content, "sha256")[:MAC_BYTES]


# --- requests and responses -----------------------------------------------------------------------
def encode_request(head: RequestHead) -> bytes:
    return pack([head.method, head.target, head.has_body])


def decode_request(content: bytes) -> RequestHead:
    """Decode a REQUEST frame. Raises: WireError."""
    match _unpack(content):
        case [str(method), str(target), bool(has_body), *_]:
            return RequestHead(method=method, target=target, has_body=has_body)
    raise WireError("malformed request")


def encode_answer(head: AnswerHead) -> bytes:
    return pack([int(head.status), head.text, head.size_bytes, head.crc64, head.has_body])


def decode_answer(content: bytes) -> AnswerHead:
    """Decode an ANSWER frame. Raises: WireError."""
    match _unpack(content):
        case [int(status), str(text), int(size_bytes), int(crc64), bool(has_body), *_]:
            if status not in _STATUSES or size_bytes < 0 or not 0 <= crc64 < 1 << 64:
                raise WireError("malformed answer")
            return AnswerHead(
                status=Status(status),
                text=text,
                size_bytes=size_bytes,
                crc64=crc64,
                has_body=has_body,
            )
    raise WireError("malformed answer")


def encode_end(size_bytes: int, crc64: int) -> bytes:
    """Encode an END frame, which carries the body's length and CRC64NVME."""
    return _END.pack(size_bytes, crc64)


def decode_end(content: bytes) -> tuple[int, int]:
    """Decode an END frame. Raises: WireError."""
    if len(content) != _END.size:
        raise WireError("malformed end")
    size_bytes, crc64 = _END.unpack(content)
    return size_bytes, crc64


def _unpack(payload: bytes) -> object:
    try:
        return unpack(payload)
    except PackingError as error:
        raise WireError("malformed frame") from error
