"""Keeps the decoded payloads of the entries that wait to be applied, so each is decoded once."""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from sos.base.limits import KIB, MIB
from sos.raft.api import DecodedPayload, Entry

# The limit on the kept entries, by their size in the log. Further entries are decoded at each use.
_BYTES_MAX: Final = 4 * MIB
_OVERHEAD_BYTES: Final = KIB  # The Python objects of an entry with one small command.


class _Kept(Struct, frozen=True):
    term: int
    size_bytes: int
    decoded: DecodedPayload | None


class DecodedPayloads:
    """A cache by index. An index and a term identify an entry, so truncation needs no notice."""

    def __init__(self, decode: Callable[[bytes], DecodedPayload | None]) -> None:
        self._decode = decode
        self._kept: dict[int, _Kept] = {}
        self._bytes = 0
        self._taken_index = 0  # Invariant: every kept entry is above this index.

    def peek(self, entry: Entry) -> DecodedPayload | None:
        """Return the decoded payload of an entry, and keep it for ``take``."""
        command, index, term = entry
        if (kept := self._kept.get(index)) is not None:
            if kept.term == term:
                return kept.decoded
            self._bytes -= self._kept.pop(index).size_bytes
        decoded = self._decode(command[1:])
        size_bytes = len(command) + _OVERHEAD_BYTES
        if index > self._taken_index and self._bytes + size_bytes <= _BYTES_MAX:
            self._kept[index] = _Kept(term, size_bytes, decoded)
            self._bytes += size_bytes
        return decoded

    def take(self, entry: Entry) -> DecodedPayload | None:
        """Return the decoded payload of the next entry to apply, and stop keeping it."""
        command, index, term = entry
        self._taken_index = index
        if index in self._kept:
            kept = self._kept.pop(index)
            self._bytes -= kept.size_bytes
            if kept.term == term:
                return kept.decoded
        return self._decode(command[1:])

    def clear(self) -> None:
        """Drop all entries, because a snapshot has replaced the log."""
        self._kept.clear()
        self._bytes = 0
