"""Reads the catalog's pages for a command in a thread, while its entry is still being synced.

The command's rule runs on a read view, and its decision is discarded. Apply never waits for this,
and decides again, so a stale view or a truncated entry only wastes some reads.

The parts of a large deleted object are released in batches by the following entries, whatever their
commands are. The thread reads ahead of those batches too.
"""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from math import inf
from typing import Final, cast

from sos.base.limits import PARTS_RELEASED_MAX
from sos.catalog.rules import decide
from sos.catalog.rules.replicas.blob import References
from sos.catalog.rules.view import DeleteRow, PutRow, ReleaseParts
from sos.catalog.schema import keys
from sos.catalog.schema.commands import Command, Position
from sos.catalog.schema.model import UploadId
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import Transaction
from sos.catalog.store.reading.views import View
from sos.raft.steps import RunningStep, Worker

_QUEUED_ENTRIES_MAX: Final = 16
# The number of parts read ahead for each entry. It exceeds a batch, so that the thread gains on
# apply.
_PARTS_AHEAD: Final = 4 * PARTS_RELEASED_MAX


class Prefetcher:
    """Prefetches for the commands that can touch many rows."""

    def __init__(self, store: CatalogStore, worker: Worker) -> None:
        self._store = store
        self._worker = worker
        self._queued: deque[RunningStep] = deque()
        self._view_lock = threading.Lock()  # Held while a view is open.
        self._is_closed = False
        self._last_parts: dict[UploadId, int] = {}  # How far each released upload has been read.

    def add(self, index: int, commands: Sequence[Command]) -> None:
        """Queue an entry's ``many_rows_commands``, unless the thread is far behind."""
        while self._queued and self._queued[0].done():
            self._queued.popleft()
        if not self._queued or (commands and len(self._queued) < _QUEUED_ENTRIES_MAX):
            self._queued.append(self._worker.submit(partial(self._prefetch, index, commands)))

    def close(self) -> None:
        """Stop at the next lookup, and wait until the view has closed. The store may then close."""
        self._is_closed = True
        with self._view_lock:
            self._queued.clear()

    def _prefetch(self, index: int, commands: Sequence[Command]) -> None:
        for command in commands:
            self._read(partial(_read_rows, command=command, index=index), until_index=index)
        self._read(self._read_released_parts)

    def _read(self, read: Callable[[View], None], *, until_index: float = inf) -> None:
        """Run ``read`` on a view, and cancel it once apply has reached ``until_index``.

        Further reads would then only compete with apply for the CPU.
        """

        def is_cancelled() -> bool:
            return self._is_closed or self._store.begun_index >= until_index

        with self._view_lock:
            if is_cancelled():
                return
            # Failures are ignored here. Apply encounters and reports each one that the stale view
            # did not cause.
            with suppress(Exception), self._store.view() as view:
                transaction = _CancellableTransaction(view.transaction, is_cancelled)
                read(View(cast(Transaction, transaction), view.generation))

    def _read_released_parts(self, view: View) -> None:
        rows = islice(view.scan_rows(keys.RELEASING, keys.RELEASING), PARTS_RELEASED_MAX)
        uploads = [UploadId(row_key[keys.PREFIX_BYTES :]) for row_key, _ in rows]
        self._last_parts = {upload: self._last_parts.get(upload, 0) for upload in uploads}
        parts_left = _PARTS_AHEAD
        for upload in uploads:
            if numbers := _read_parts(view, upload, self._last_parts[upload], parts_left):
                self._last_parts[upload] = numbers[-1]
                parts_left -= len(numbers)


class _Cancelled(Exception):
    """The remaining reads are no longer useful."""


class _CancellableTransaction:
    """A read transaction whose lookups can raise ``_Cancelled``."""

    def __init__(self, transaction: Transaction, is_cancelled: Callable[[], bool]) -> None:
        self.cursor = transaction.cursor
        self._get = transaction.get
        self._is_cancelled = is_cancelled

    def get(self, row_key: bytes) -> bytes | None:
        if self._is_cancelled():
            raise _Cancelled
        return self._get(row_key)


def _read_rows(view: View, command: Command, index: int) -> None:
    """Read what the command's rule reads, and the table rows and parts that it would change."""
    position = Position(index=index, ordinal=0, epoch=view.member_list().epoch)
    parts_left = PARTS_RELEASED_MAX
    for write in decide(view, command, position).writes:
        if isinstance(write, PutRow | DeleteRow):
            view.read_value(write.table.row_key(write.key))
        elif isinstance(write, ReleaseParts):
            parts_left -= len(_read_parts(view, write.upload, 0, parts_left))


def _read_parts(view: View, upload: UploadId, after: int, limit: int) -> list[int]:
    """Read what the release of an upload's next parts reads, and return their numbers."""
    parts = view.parts(upload, after, limit) if limit else {}
    references = References(view)
    for part in parts.values():
        references.release_part(part)
    references.writes()
    return list(parts)
