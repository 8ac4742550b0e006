"""Tracks the keys whose GET or HEAD the unapplied entries of the local log can change.

An entry is *unapplied* until the catalog's transaction has committed, because no view shows it
before that. A read of any other key need not wait for those entries, nor force that commit.

Let C be a read's read index, and V the index of its view. If V is below C and no entry between them
changes the answer, the answer is the one at C, so the read is linearizable. Four invariants make
sure of that:

1. A filter covers every entry from the applied index that comes with it up to C (``through``).

2. The local log holds the committed entries up to C. Either it reaches C and ends in the term of
   the leader that committed C (``QuorumReads``), or Raft has matched it that far (``Barriers``).

3. An entry adds the keys that its commands declare (``footprints``). Any other command adds all
   keys, as do a member list, a rise of the feature level, and an entry that was not examined.

4. Only the first attempt of a GET or HEAD skips entries, and the reads of a bucket's settings that
   precede it. Even those wait until C is applied if the bucket is a snapshot, or has object lock or
   a running rollback (``CatalogClient.read``). Every other read always waits.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from sos.catalog.schema.decoded_entry import DecodedEntry
from sos.catalog.schema.footprints import changed_keys
from sos.link.key_filter import ALL_KEYS, NO_KEYS, filter_of
from sos.raft.node import RaftNode

_ENTRIES_MAX: Final = 512  # The keys of a longer backlog would nearly fill the filter.
# A request from a gateway keeps the filter in the core's position for this many further entries.
_PUBLISHED_ENTRIES: Final = 256


class _EntryKeys(Struct, frozen=True):
    index: int
    term: int
    keys: int


class UnappliedKeys:
    """Computes filters on demand, so that writes without readers pay nothing for them."""

    def __init__(self, raft: RaftNode, read_level: Callable[[], int]) -> None:
        """``read_level`` returns the feature level that views of the catalog show."""
        # The position carries a filter while the log ends at or before this index.
        self.published_until_index = 0
        self._raft = raft
        self._read_level = read_level
        self._level = 0  # Invariant: at most the catalog's level, which never falls.
        self._entries: deque[_EntryKeys] = deque()  # Invariant: the indexes are consecutive.

    def note_reader(self) -> None:
        """Publish the filter for a while, because a gateway has a read that it can help."""
        self.published_until_index = self._raft.last_index + _PUBLISHED_ENTRIES

    def through(self, index: int) -> int:
        """Return the filter of the entries above the applied index, up to ``index``."""
        raft = self._raft
        applied = raft.applied_index
        if index <= applied:
            return NO_KEYS
        assert index <= raft.last_index, "the filter would miss entries that the log lacks"
        self._drop_outdated(applied)
        entries = self._entries
        if (first := applied + len(entries) + 1) <= index <= applied + _ENTRIES_MAX:
            for entry_index, term, decoded in raft.decoded_entries(first, index):
                entries.append(_EntryKeys(entry_index, term, self._keys_of(decoded)))
        if applied + len(entries) < index:
            return ALL_KEYS
        assert entries[0].index == applied + 1, "the filter misses the first unapplied entry"
        assert entries[-1].index == applied + len(entries), "the filter has a gap"
        keys = NO_KEYS
        for entry in entries:
            if entry.index <= index:
                keys |= entry.keys
        return keys

    def _drop_outdated(self, applied: int) -> None:
        """Forget the entries that were applied, or that another leader's entries have replaced."""
        entries = self._entries
        while entries and entries[0].index <= applied:
            entries.popleft()
        # If the log still holds the last entry, it holds all earlier ones (Raft's log matching).
        if entries and not self._raft.holds(entries[-1].index, entries[-1].term):
            entries.clear()

    def _keys_of(self, decoded: object) -> int:
        if not isinstance(decoded, DecodedEntry):
            return ALL_KEYS
        keys = NO_KEYS
        for operation in decoded.operations:
            if operation.level > self._level:
                self._level = self._read_level()
            changed = changed_keys(operation.command)
            if changed is None or operation.level > self._level:
                return ALL_KEYS
            for key in changed:
                keys |= filter_of(key)
        return keys
