"""Reads the catalog's pages for a command in a thread, while its entry is still being synced.

The command's rule runs on a read view, and its decision is discarded. Apply never waits for this,
and decides again, so a stale view or a truncated entry only wastes some reads.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial
from typing import Final, cast

from sos.base.limits import PARTS_RELEASED_MAX
from sos.catalog.rules import decide
from sos.catalog.rules.blob import References
from sos.catalog.rules.view import DeleteRow, PutRow, ReleaseParts
from sos.catalog.schema.bulk_commands import bulk_candidates
from sos.catalog.schema.codec import decode_command
from sos.catalog.schema.commands import Position
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import Transaction
from sos.catalog.store.views import View
from sos.raft.steps import RunningStep, Worker

_QUEUED_ENTRIES_MAX: Final = 16


class Prefetcher:
    """Prefetches for the commands that can touch many rows."""

    def __init__(self, store: CatalogStore, worker: Worker) -> None:
        self._store = store
        self._worker = worker
        self._queued: deque[RunningStep] = deque()

    def add(self, index: int, payload: bytes) -> None:
        """Queue an entry, unless the thread is far behind."""
        while self._queued and self._queued[0].done():
            self._queued.popleft()
        commands = list(bulk_candidates(payload))
        if commands and len(self._queued) < _QUEUED_ENTRIES_MAX:
            self._queued.append(self._worker.submit(partial(self._prefetch, index, commands)))

    def _prefetch(self, index: int, commands: list[bytes]) -> None:
        for command in commands:
            # Apply meets and reports every failure that is not caused by the stale view.
            with suppress(Exception), self._store.view() as view:
                reads = _UntilApplied(view.transaction, self._store, index)
                _read_rows(View(cast(Transaction, reads), view.generation), command, index)


class _Overtaken(Exception):
    """Apply has reached the entry, so further prefetching would only compete for the CPU."""


class _UntilApplied:
    """A read transaction whose lookups raise ``_Overtaken`` once apply has reached ``index``."""

    def __init__(self, transaction: Transaction, store: CatalogStore, index: int) -> None:
        self.cursor = transaction.cursor
        self._get = transaction.get
        self._store = store
        self._index = index

    def get(self, row_key: bytes) -> bytes | None:
        if self._store.begun_index >= self._index:
            raise _Overtaken
        return self._get(row_key)


def _read_rows(view: View, command: bytes, index: int) -> None:
    """Read what the command's rule reads, and the table rows and parts that it would change."""
    position = Position(index=index, ordinal=0, epoch=view.member_list().epoch)
    parts_left = PARTS_RELEASED_MAX
    for write in decide(view, decode_command(command), position).writes:
        if isinstance(write, PutRow | DeleteRow):
            view.read_value(write.table.row_key(write.key))
        elif isinstance(write, ReleaseParts) and parts_left:
            parts = view.parts(write.upload, limit=parts_left)
            parts_left -= len(parts)
            references = References(view)
            for part in parts.values():
                references.release(part.blob)
            references.writes()
