"""The position page: shared memory in which a core publishes its log position to its gateways.

The core is the only writer, and there is no lock. A checksum covers the whole record, so a reader
rejects a torn one in whatever order the processor makes the stores visible. A reader cannot miss a
record that matters: the core writes it before the system call that sends an acknowledgement, and
the gateway reads it after the system call that received the request.
"""

import hashlib
import struct
from collections.abc import Iterable
from mmap import mmap
from typing import Final, NamedTuple

from sos.base.checksum import crc64nvme
from sos.link.key_filter import FILTER_BYTES

type Page = mmap | bytearray

_RECORD: Final = struct.Struct(f">QQ?16sQQQQd?{FILTER_BYTES}s")
_CHECKSUM_BYTES: Final = 8
PAGE_BYTES: Final = _RECORD.size + _CHECKSUM_BYTES
_EMPTY: Final = bytes(PAGE_BYTES)


class Position(NamedTuple):
    """A core's log and catalog. The core has acknowledged no entry above ``last_index``."""

    epoch: int
    term: int
    is_leader: bool
    members: bytes  # The ``members_digest`` of the voters in the effective member list.
    last_index: int
    # No result, message or view reflects a later commit of this term. It is 0 unless this node
    # leads and has committed an entry of its term.
    commit_index: int
    applied_index: int  # Views of the catalog's ``generation`` show this index.
    generation: int
    # The monotonic time at which the core counts as stalled. Safety does not depend on it.
    expires_s: float
    # The filter of the entries above ``applied_index``, up to ``last_index``. It is None until a
    # gateway asks for it with a ``CatchUp`` or a key barrier, and again some entries later.
    unapplied_keys: int | None = None


def members_digest(nodes: Iterable[str]) -> bytes:
    """Return 16 bytes that identify a set of node ids."""
    return hashlib.sha256(",".join(sorted(nodes)).encode()).digest()[:16]


def new_page() -> bytearray:
    """Return an empty page that no other process shares."""
    return bytearray(_EMPTY)


def write_position(page: Page, position: Position | None) -> None:
    """Publish ``position``. None withdraws the node from quorum reads."""
    if position is None:
        page[:] = _EMPTY
    else:
        keys = position.unapplied_keys
        filter_bytes = b"" if keys is None else keys.to_bytes(FILTER_BYTES)
        record = _RECORD.pack(*position[:-1], keys is not None, filter_bytes)
        page[:] = record + _checksum(record)


class PositionReader:
    """Reads a position page, and decodes it only when its bytes have changed."""

    def __init__(self, page: Page) -> None:
        self._page = page
        self._content: bytes | bytearray = _EMPTY
        self._position: Position | None = None

    def read(self) -> Position | None:
        """Return the current position, or None if the page is empty or is being written."""
        content = self._page[:]
        if content != self._content:
            record = content[: _RECORD.size]
            checksum = content[_RECORD.size :]
            is_valid = content != _EMPTY and _checksum(record) == checksum
            self._content = content
            self._position = _decode(record) if is_valid else None
        return self._position


def _decode(record: bytes | bytearray) -> Position:
    *fields, has_filter, filter_bytes = _RECORD.unpack(record)
    return Position._make((*fields, int.from_bytes(filter_bytes) if has_filter else None))


def _checksum(record: bytes | bytearray) -> bytes:
    return crc64nvme(record).to_bytes(_CHECKSUM_BYTES, "big")
