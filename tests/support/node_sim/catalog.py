"""A node's catalog: real LMDB, opened once in this process and shared by core and gateways.

LMDB does its own I/O, so a power loss is modelled by its contract for ``metasync=False``: the last
transaction may be undone, but is never torn. The simulation restores the meta page that the
transaction wrote. The crash tests check that LMDB honours this contract. With checkpoints, any
crash returns the catalog to the last one.
"""

import errno
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Any, Final

from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import (
    DATA_FILE,
    Environment,
    LmdbError,
    generation_directory,
    open_reader,
    read_pointer,
)
from sos.catalog.store.reader import CatalogReader
from sos.catalog.store.reading.row_reader import RowReader
from sos.catalog.store.writing.apply import Entry
from tests.support.faults.simdisk import PlannedFault
from tests.support.raft_sim.workers import LOOP, DiskThreads

_PAGE_BYTES: Final = 4096
OldMeta = tuple[Path, int, bytes]  # file, offset and previous content
# Called with an entry, its results, and the digest after the entry.
Observe = Callable[[Entry, list[bytes] | None, bytes], None]


class NodeCatalog:
    """The catalog files of one machine, which outlive its processes, and their open handles."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.opens = 0  # incremented whenever an environment is closed or replaced
        self.store: ObservedStore | None = None
        self._environment: Environment | None = None  # for readers, while no core runs
        self._meta: OldMeta | None = None  # the meta page before a dead core's last commit

    def core_opens(self) -> None:
        """Close the readers' environment, because a process may open an environment only once."""
        self.opens += 1
        if self._environment is not None:
            self._environment.close()
            self._environment = None

    def core_opened(
        self, store: CatalogStore, observe: Observe, threads: DiskThreads
    ) -> ObservedStore:
        self.store = ObservedStore(self, store, observe, threads)
        return self.store

    def core_died(self) -> None:
        """Close the core's environment, which discards its open transaction."""
        store, self.store = self.store, None
        self.opens += 1
        if store is not None:
            self._meta = store.meta
            if store.unsynced_bytes:
                store._threads.world.count("unsynced_commits_lost")
            store.inner._abandon_checkpoints()
            store.inner._environment.close()

    def lose_power(self, random: Random) -> None:
        """Undo the last commit with a probability of one half. Call this after ``core_died``."""
        if self._meta is not None and random.random() >= 0.5:
            self.take_back()

    def note_sync(self) -> None:
        """A gateway has synced the file, so no power loss undoes the last commit."""
        self._meta = None
        if self.store is not None:
            self.store.meta = None

    def take_back(self) -> None:
        """Undo the last commit, unless it was synced. Call this after ``core_died``."""
        if self._meta is None:
            return
        path, offset, before = self._meta
        if not path.exists():  # the core died before a new generation's first commit
            self._meta = None
            return
        if self._environment is not None:
            self._environment.close()
            self._environment = None
        self.opens += 1
        descriptor = os.open(path, os.O_WRONLY)
        os.pwrite(descriptor, before, offset)
        os.close(descriptor)
        self._meta = None

    def environment(self, generation: int) -> Environment:
        """Return the environment for a reader. Raises: LmdbError if that generation is gone."""
        store = self.store
        if store is not None:
            if store.inner.generation != generation:
                raise LmdbError("that generation was replaced")
            return store.inner._environment
        if self._environment is None:
            self._environment = open_reader(generation_directory(self.directory, generation))
        return self._environment

    def close(self) -> None:
        self.core_died()
        if self._environment is not None:
            self._environment.close()
            self._environment = None


class ObservedStore:
    """A ``CatalogStore`` wrapper that reports every entry it applies.

    It also saves the meta page that its last commit overwrote.
    """

    def __init__(
        self, catalog: NodeCatalog, inner: CatalogStore, observe: Observe, threads: DiskThreads
    ) -> None:
        self._catalog = catalog
        self.inner = inner
        self.meta: OldMeta | None = None
        self.held_index = 0  # the index before the entry that is being reported
        self.sync_error: PlannedFault | None = None  # makes the next commit fail
        self._observe = observe
        self._threads = threads
        self._writer = LOOP  # the thread that wrote last

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    @property
    def wants_checkpoints(self) -> bool:
        return self.inner.wants_checkpoints

    @wants_checkpoints.setter
    def wants_checkpoints(self, is_wanted: bool) -> None:
        self.inner.wants_checkpoints = is_wanted

    def _check_writer(self) -> None:
        """A transaction stays in one thread, and the loop does not write beside the worker."""
        thread = self._threads.current
        worker = self._threads.workers.get("apply")
        assert self.inner._batch is None or thread == self._writer, "a transaction changed threads"
        assert thread != LOOP or worker is None or worker.call.has_ended, "two threads write"
        self._writer = thread

    def restore_row(self, row_key: bytes, original: bytes) -> bool:
        self._check_writer()
        return self.inner.restore_row(row_key, original)

    def apply(self, entries: Sequence[Entry], /, *, hold: bool = False) -> list[list[bytes] | None]:
        self._check_writer()
        results = []
        for entry in entries:
            before = self.inner._batch
            self.held_index = self.applied()[0] if before is None else before.state.index
            environment = self.inner._environment
            results += self.inner.apply([entry], hold=True)
            if self.inner._environment is not environment:
                self._threads.world.count("catalog_mode_switched")
                self._catalog.opens += 1
                self.meta = None
            batch = self.inner._batch
            assert batch is not None
            self._observe(entry, results[-1], batch.state.chain)
        if not hold:
            self.commit()
        return results

    def open_rows(self) -> RowReader:
        """Return the rows of the open transaction, for an observer of the entry just applied."""
        return self.inner._batch._rows

    def commit(self) -> None:
        self._check_writer()
        if self.inner._batch is None:
            return
        if self.sync_error is not None:
            self.inner._batch.commit = self._fail_sync  # type: ignore[method-assign]
        path = self.inner._path() / DATA_FILE
        with path.open("rb") as file:
            before = file.read(2 * _PAGE_BYTES)
        self.inner.commit()
        if self.inner._checkpoints is not None:
            return
        # Transactions alternate between the two meta pages.
        offset = self.inner._environment.info()["last_txnid"] % 2 * _PAGE_BYTES
        self.meta = (path, offset, before[offset : offset + _PAGE_BYTES])

    def _fail_sync(self) -> None:
        """Fail as LMDB does when the sync before its meta page write fails."""
        assert self.sync_error is not None
        self.sync_error.hits += 1
        raise LmdbError(f"mdb_txn_commit: {os.strerror(errno.EIO)}")

    def sync(self) -> None:
        self.inner.sync()
        self.meta = None

    def install_snapshot(self, file: str | Path, boundary: bytes = b"") -> Any:
        self._check_writer()
        point = self.inner.install_snapshot(file, boundary)
        self.meta = None
        return point


class SharedReader(CatalogReader):
    """A gateway's catalog reader that shares the core's LMDB environment."""

    def __init__(self, catalog: NodeCatalog) -> None:
        self._catalog = catalog
        self._opens = catalog.opens
        super().__init__(catalog.directory)

    def refresh(self) -> bool:
        self._follow_core()
        return super().refresh()

    def check_idle(self) -> None:
        if self._opens == self._catalog.opens:
            super().check_idle()

    def sync_commits(self) -> None:
        self._catalog.note_sync()

    def _begin(self) -> Any:
        self._follow_core()
        return super()._begin()

    def _follow_core(self) -> None:
        """Replace an environment that the core has closed. A real gateway has its own."""
        if self._opens != self._catalog.opens:
            self._opens = self._catalog.opens
            self._generation, self._environment = self._open_current()

    def _open_current(self) -> tuple[int, Environment]:
        generation = read_pointer(self._directory)
        return generation, self._catalog.environment(generation)

    def close(self) -> None:
        """The core owns the environment."""
        self._idle.release()
