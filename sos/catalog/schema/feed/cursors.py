"""Cursors: positions in a change feed, as opaque text for clients. Pure.

A cursor is the hex form of a format byte, a digest of its scope, a position, the time of the event
at that position, and a CRC32. The CRC also covers the bucket's name, so a mistyped cursor or one of
another bucket is malformed.

The scope is the cluster id, the recovery epoch and the bucket id. The time reveals a node that has
returned to an older copy of its directory and reuses positions.
"""

import hashlib
import re
import struct
import zlib
from typing import Final

from sos.base.errors import SosError
from sos.catalog.schema.feed.changes import EventPosition

_FORMAT: Final = 1
_SCOPE_BYTES: Final = 8
_FIELDS: Final = struct.Struct(f">B{_SCOPE_BYTES}sQIQ")
_CURSOR: Final = re.compile(f"[0-9a-f]{{{2 * (_FIELDS.size + 4)}}}")


class MalformedCursor(SosError):
    """The text is not a cursor that this bucket's feed has issued."""


class CursorExpired(SosError):
    """Events after the cursor may be missing, so the consumer must list the bucket again."""


class CursorCodec:
    """Converts the positions of one bucket, in one epoch of one cluster, to cursors and back."""

    def __init__(self, *, cluster_id: bytes, epoch: int, bucket_id: int, bucket: str) -> None:
        scope = cluster_id + struct.pack(">QQ", epoch, bucket_id)
        self._scope = hashlib.blake2b(scope, digest_size=_SCOPE_BYTES).digest()
        self._seed = zlib.crc32(bucket.encode())

    def encode(self, position: EventPosition, time_ms: int = 0) -> str:
        """Return the cursor that continues after ``position``. A time of 0 matches any event."""
        fields = _FIELDS.pack(_FORMAT, self._scope, *position, time_ms)
        return f"{fields.hex()}{zlib.crc32(fields, self._seed):08x}"

    def decode(self, cursor: str) -> EventPosition:
        """Return the position of a cursor. Raises: MalformedCursor, CursorExpired."""
        return self.decode_with_time(cursor)[0]

    def decode_with_time(self, cursor: str) -> tuple[EventPosition, int]:
        """Return the arguments that ``encode`` had. Raises: MalformedCursor, CursorExpired."""
        data = bytes.fromhex(cursor) if _CURSOR.fullmatch(cursor) else b""
        fields = data[:-4]
        crc = int.from_bytes(data[-4:], "big")
        if not fields or fields[0] != _FORMAT or zlib.crc32(fields, self._seed) != crc:
            raise MalformedCursor("the cursor is not one that this bucket's change feed issued")
        _, scope, number, ordinal, time_ms = _FIELDS.unpack(fields)
        if scope != self._scope:
            raise CursorExpired(
                "the cursor is from before the cluster was recovered or restored, "
                "or before the bucket was created again"
            )
        return EventPosition(number, ordinal), time_ms
