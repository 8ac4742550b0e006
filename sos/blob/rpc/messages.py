"""Encodes the frames that follow the handshake on the blob port. Pure.

A client sends a REQUEST, and the server responds with an ANSWER. Either may have a body: DATA
frames, each with a checksum, and then an END frame with the length and checksum of the whole.
New fields are only appended to a frame, where an older reader ignores them.
"""

import struct
from enum import IntEnum
from typing import Final

from msgspec import Struct

from sos.base.limits import BLOCK_BYTES, KIB, SMALL_BLOB_BYTES_MAX
from sos.base.packing import PackingError, pack, unpack
from sos.blob.store.format import BLOB_ID_BYTES
from sos.catalog.schema.model import BlobId
from sos.peer.frames import FrameError

CRC: Final = struct.Struct(">Q")
_END: Final = struct.Struct(">QQ")
# The size limit of every frame except DATA and BLOB. It also bounds the memory of an
# unauthenticated connection.
HEAD_BYTES_MAX: Final = 8 * KIB
DATA_BYTES_MAX: Final = BLOCK_BYTES
# With these limits, a STORED frame fits in ``HEAD_BYTES_MAX``.
OUTCOMES_MAX: Final = 16
_OUTCOME_CHARS_MAX: Final = 120


class Frame(IntEnum):
    """Frame types. The handshakes use the lower numbers. Never reuse a number."""

    REQUEST = 6
    ANSWER = 7
    DATA = 8
    END = 9
    ABORT = 10  # Aborts a response: the holder found its replica corrupt in mid-body.
    # The frames of a put channel.
    PUT = 11
    BLOB = 12  # Like DATA, but with a whole blob.
    STORED = 13


class Status(IntEnum):
    """Response statuses, numbered as in HTTP."""

    ACCEPTED = 100  # The client may send the body.
    PROCESSING = 102  # The work has advanced.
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


class RequestHead(Struct, frozen=True, kw_only=True):
    """A request. ``target`` is a path with a query, such as ``/blob/00ff?start=0&stop=5``."""

    method: str
    target: str
    has_body: bool


class AnswerHead(Struct, frozen=True, kw_only=True):
    """A response. ``size_bytes`` and ``crc64`` describe the whole blob or file concerned."""

    status: Status
    text: str = ""
    size_bytes: int = 0
    crc64: int = 0
    has_body: bool = False


class Outcome(Struct, frozen=True):
    """The answer to the PUT frame with ``number``. OK means that the blob is durable."""

    number: int
    status: Status
    text: str


def length_max(kind: int) -> int:
    """Return the longest payload that a frame of this type may announce."""
    if kind == Frame.BLOB:
        return CRC.size + SMALL_BLOB_BYTES_MAX
    return CRC.size + DATA_BYTES_MAX if kind == Frame.DATA else HEAD_BYTES_MAX


def encode_request(head: RequestHead) -> bytes:
    return pack([head.method, head.target, head.has_body])


def decode_request(content: bytes) -> RequestHead:
    """Decode a REQUEST frame. Raises: FrameError."""
    match _unpack(content):
        case [str(method), str(target), bool(has_body), *_]:
            return RequestHead(method=method, target=target, has_body=has_body)
    raise FrameError("malformed request")


def encode_answer(head: AnswerHead) -> bytes:
    return pack([int(head.status), head.text, head.size_bytes, head.crc64, head.has_body])


def decode_answer(content: bytes) -> AnswerHead:
    """Decode an ANSWER frame. Raises: FrameError."""
    match _unpack(content):
        case [int(status), str(text), int(size_bytes), int(crc64), bool(has_body), *_]:
            if status not in _STATUSES or size_bytes < 0 or not 0 <= crc64 < 1 << 64:
                raise FrameError("malformed answer")
            return AnswerHead(
                status=Status(status),
                text=text,
                size_bytes=size_bytes,
                crc64=crc64,
                has_body=has_body,
            )
    raise FrameError("malformed answer")


def encode_end(size_bytes: int, crc64: int) -> bytes:
    """Encode an END frame, which carries the body's length and CRC64NVME."""
    return _END.pack(size_bytes, crc64)


def decode_end(content: bytes) -> tuple[int, int]:
    """Decode an END frame. Raises: FrameError."""
    if len(content) != _END.size:
        raise FrameError("malformed end")
    size_bytes, crc64 = _END.unpack(content)
    return size_bytes, crc64


def encode_put(number: int, blob_id: BlobId, crc64: int) -> bytes:
    """Encode a PUT frame. Without TLS, its MAC authenticates the blob's checksum."""
    return pack([number, blob_id, crc64])


def decode_put(content: bytes) -> tuple[int, BlobId, int]:
    """Decode a PUT frame. Raises: FrameError."""
    match _unpack(content):
        case [int(number), bytes(blob_id), int(crc64), *_]:
            if len(blob_id) == BLOB_ID_BYTES and 0 <= crc64 < 1 << 64:
                return number, BlobId(blob_id), crc64
    raise FrameError("malformed put")


def encode_stored(outcomes: list[Outcome]) -> bytes:
    return pack(
        [
            [outcome.number, int(outcome.status), outcome.text[:_OUTCOME_CHARS_MAX]]
            for outcome in outcomes
        ]
    )


def decode_stored(content: bytes) -> list[Outcome]:
    """Decode a STORED frame. Raises: FrameError."""
    match _unpack(content):
        case [*rows]:
            return [_outcome(row) for row in rows]
    raise FrameError("malformed outcomes")


def _outcome(row: object) -> Outcome:
    match row:
        case [int(number), int(status), str(text), *_] if status in _STATUSES:
            return Outcome(number, Status(status), text)
    raise FrameError("malformed outcome")


def _unpack(payload: bytes) -> object:
    try:
        return unpack(payload)
    except PackingError as error:
        raise FrameError("malformed frame") from error
