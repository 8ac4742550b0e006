"""The core's catalog: the single LMDB writer, with its snapshots and generations."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from copy import replace
from pathlib import Path
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from sos.base.errors import (
    EXIT_BUG,
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_SHORT,
    Corruption,
    CorruptRow,
    FatalStop,
    Unavailable,
    is_shortage,
)
from sos.base.failpoints import hit
from sos.base.features import check_level, check_version
from sos.base.limits import DEDUPE_ENTRIES, GIB
from sos.base.packing import PackingError
from sos.catalog.integrity.row_repair import restore
from sos.catalog.rules.view import AddHolder
from sos.catalog.schema import records
from sos.catalog.schema.model import FormationRecord
from sos.catalog.schema.records import CatalogState
from sos.catalog.schema.results import MemberList, SnapshotInfo
from sos.catalog.store.checkpoints import UNSYNCED_BYTES_MAX, Checkpoints, roll_back
from sos.catalog.store.environment import (
    COMPACTED_FILE,
    DATA_FILE,
    INCOMING,
    MAP_BYTES,
    LmdbError,
    LmdbMemoryError,
    MapFullError,
    MapResizer,
    Preallocator,
    begin,
    checked_copy,
    copy_environment,
    failed_check,
    generation_directory,
    has_ample_map,
    has_pointer,
    live_bytes,
    make_generation,
    map_bytes,
    open_writer,
    read_pointer,
    reading_processes,
    remove_generations,
    rewrite_meta_pages,
    supports_checkpoints,
    sync_path,
    translate_error,
    used_bytes,
    write_pointer,
)
from sos.catalog.store.idle_readers import IdleReaders
from sos.catalog.store.reading.views import View, open_view
from sos.catalog.store.writing.apply import CHAIN_BYTES, FORMAT_VERSION, Batch, Entry
from sos.catalog.store.writing.blob_writer import BlobRowWriter
from sos.catalog.store.writing.writer import RowWriter
from sos.host.filesystem import files, lookup
from sos.host.filesystem.anchor import anchored, ensure_directory, overwrite, remove_file
from sos.host.storage.io_errors import raising_disk_full

SCANNED_BYTES_MAX: Final = GIB  # About a million small objects, which take six seconds to scan.
_FIRST_GENERATION: Final = 1
_BOUNDARY_FILE: Final = "boundary"
_BOUNDARY_KEY: Final = b"boundary"


# This process's stores by real path. LMDB lets a process open each environment only once.
open_stores: Final[WeakValueDictionary[str, CatalogStore]] = WeakValueDictionary()


class Space(NamedTuple):
    """The bytes of the catalog's file that hold rows, and those that are free for reuse."""

    live_bytes: int
    free_bytes: int


class CatalogStore:
    """An open catalog that implements Raft's ``StateMachine``.

    One thread at a time writes, and a transaction ends in the thread that began it. Any thread may
    read meanwhile.
    """

    def __init__(self, directory: Path, generation: int, *, dedupe_entries: int) -> None:
        self._directory = directory
        self._dedupe_entries = dedupe_entries
        self._generation = generation
        self._is_failed = False
        self._batch: Batch | None = None  # The open transaction.
        self._committed: Batch | None = None  # The last batch, which the next transaction resumes.
        # The entries of the open transaction, which are applied again if the map is too small.
        self._held: list[Entry] = []
        # The index of the last entry, applied by this process, that reported a lost replica.
        self.loss_index = 0
        self.control_index = 0  # See ``Batch.control_index``.
        self.begun_index = 0  # The last entry that this process has begun to apply.
        self._resizer = MapResizer()
        self._idle = IdleReaders()
        self._durable_index = 0  # Invariant: at most the applied index.
        # The requested mode, which takes effect before a later transaction. Set it only after the
        # identity file makes older releases refuse the directory (``checkpoints``, invariant 1).
        self.wants_checkpoints = False
        self._was_reopen_blocked = False
        self._checkpoints: Checkpoints | None = None  # None while commits sync.
        roll_back(self.file)
        # The writer may reopen this, so other threads use it only inside ``_resizer.pinned``.
        self._environment = open_writer(generation_directory(directory, generation))
        self._growth = Preallocator(self._environment, self.file)
        with self.view() as view:
            self._state: CatalogState = view.state()
            check_format(view)
        # A crashed process may have left its last meta page only in the page cache. The journal
        # must not be compacted up to an index that a power loss could still undo. After a failed
        # sync, another sync alone would write nothing. A failing disk cannot reliably store a
        # marker of that failure, so every start rewrites the pages.
        rewrite_meta_pages(self._environment, self.file)
        self.sync()
        self._real_path = os.path.realpath(directory)
        open_stores[self._real_path] = self

    @classmethod
    def create(
        cls,
        directory: str | Path,
        formation: FormationRecord,
        *,
        dedupe_entries: int = DEDUPE_ENTRIES,
    ) -> CatalogStore:
        """Create a durable catalog at log index 1.

        An environment is unreadable until its first commit, and its directory entry needs its own
        sync, so the pointer is written after both. Raises: FileExistsError if a catalog exists;
        FatalStop, OSError.
        """
        path = Path(directory)
        ensure_directory(path)
        if has_pointer(path):
            raise FileExistsError(f"{path} holds a catalog")
        generation = make_generation(path, _FIRST_GENERATION)
        try:
            with closing(open_writer(generation)) as environment:
                transaction = begin(environment, write=True)
                batch = Batch(transaction, _empty_state(), dedupe_entries=dedupe_entries)
                batch.form(formation)
                batch.finish()
                transaction.commit()
                environment.sync(True)
        except LmdbError as error:
            raise _write_failed(error) from error
        sync_path(generation / DATA_FILE)
        sync_path(generation)
        write_pointer(path, _FIRST_GENERATION)
        return cls(path, _FIRST_GENERATION, dedupe_entries=dedupe_entries)

    @classmethod
    def open(cls, directory: str | Path, *, dedupe_entries: int = DEDUPE_ENTRIES) -> CatalogStore:
        """Open the current generation. ``sos.catalog.integrity.probe`` must have passed first.

        Raises: FileNotFoundError if there is no catalog; Corruption, Shortage, FatalStop.
        """
        path = Path(directory)
        generation = read_pointer(path)
        # Fail before the other generations are removed.
        (generation_directory(path, generation) / DATA_FILE).stat()
        remove_generations(path, lambda other: other != generation)
        for copy in lookup.glob(path, f"{INCOMING}/*"):
            remove_file(copy)
        try:
            return cls(path, generation, dedupe_entries=dedupe_entries)
        except LmdbError as error:
            raise failed_check(error, f"catalog generation {generation}") from error

    # --- the state machine ------------------------------------------------------------------------
    def applied(self) -> tuple[int, int]:
        """Return the (index, term) of the last entry whose effects are visible to readers."""
        state = self._state  # The writing thread may replace it.
        return state.index, state.term

    @property
    def durable_index(self) -> int:
        """The last index that no power loss can undo. The journal may drop entries up to it."""
        checkpoints = self._checkpoints
        return max(self._durable_index, 0 if checkpoints is None else checkpoints.durable_index)

    def apply(self, entries: Sequence[Entry], /, *, hold: bool = False) -> list[list[bytes] | None]:
        """Apply the next entries. Their effects and their (index, term) share one transaction.

        With ``hold``, the transaction stays open for further entries. Nothing is visible before
        ``commit``, not even in ``applied()``. The results are final regardless, because applying
        the entries again yields the same ones.

        Returns the encoded results for each entry of operations, and None for other entries.

        Raises: FatalStop. The transaction then has no effect and the store is unusable, because
        after a failed sync LMDB's next commit would succeed on top of pages that never reached the
        disk.
        """
        if not entries:
            return []
        self.begun_index = entries[-1].index
        with self._stop_on_failure():
            if self._batch is None:
                hit("apply.before_txn")
                self._idle.release()
                self._switch_mode()
                self._resizer.grow_ahead(self._environment)
            results = self._growing_map(lambda: list(map(self._open_batch().apply, entries)))
            self._held += entries
            batch = self._open_batch()
            self.loss_index = max(self.loss_index, batch.loss_index)
            self.control_index = max(self.control_index, batch.control_index, batch.loss_index)
        if not hold:
            self.commit()
        return results

    def _open_batch(self) -> Batch:
        """Return the open batch. A new batch first reapplies the entries of an aborted one."""
        if self._batch is None:
            batch = self._committed
            self._committed = None  # The caches of an aborted batch would be ahead of the file.
            transaction = begin(self._environment, write=True)
            state = replace(self._state)
            if batch is None or not batch.resume(transaction, state):
                batch = Batch(transaction, state, dedupe_entries=self._dedupe_entries)
            self._batch = batch
            for entry in self._held:
                self._batch.apply(entry)
        return self._batch

    def _growing_map[T](self, write: Callable[[], T]) -> T:
        """Run ``write``. If the map is full, abort the transaction, enlarge the map and retry.

        An aborted transaction leaves nothing behind, and applying entries is deterministic, so the
        results that ``apply`` has already returned stay true.
        """
        while True:
            try:
                return write()
            except MapFullError:
                self._abort()
                if not self._resizer.grow(self._environment, waits=True):
                    raise

    def keep_room(self, ahead_bytes: int) -> bool:
        """Reserve ``ahead_bytes`` on disk beyond the held writes, so that a commit cannot run out.

        Returns False if the disk has no space now. Raises: FatalStop.
        """
        with self._stop_on_failure():
            return self._growth.keep(ahead_bytes + self.held_bytes)

    @property
    def must_grow_map(self) -> bool:
        """Whether the map is only about as large as the catalog, for lack of address space."""
        with self._resizer.pinned():
            return map_bytes(self._environment) != MAP_BYTES

    @property
    def held_bytes(self) -> int:
        """An estimate of how much ``commit`` will write."""
        return 0 if self._batch is None else self._batch.held_bytes

    def take_changed_feeds(self) -> set[int]:
        """Return the ids of the buckets whose feed the held entries changed since the last call."""
        return set() if self._batch is None else self._batch.take_changed_feeds()

    def commit(self) -> None:
        """Make the held entries visible. Raises: FatalStop, as ``apply`` does."""
        if self._batch is None:
            return

        def commit_batch() -> Batch:
            batch = self._open_batch()
            batch.finish()
            hit("apply.in_txn")
            with self._committing(batch.state.index, batch.held_bytes):
                batch.commit()
            self._batch = None
            return batch

        with self._stop_on_failure():
            batch = self._growing_map(commit_batch)
        self._held.clear()
        if self._checkpoints is None:
            # The commit that just returned made the one before it durable (``metasync=False``).
            self._durable_index = self._state.index
        # A member list must be durable at once, because a start reads the list from each drive's
        # catalog before any journal is replayed.
        elif batch.has_member_list or self.unsynced_bytes >= UNSYNCED_BYTES_MAX:
            self.sync()
        self._state = batch.state
        self._committed = batch
        hit("apply.after_commit")

    def restore_row(self, row_key: bytes, original: bytes) -> bool:
        """Commit the held entries and restore a corrupt row. Return False if it needs no repair.

        Raises: FatalStop, as ``apply`` does, and also if ``original`` fails
        ``row_repair.is_original``.
        """
        self.commit()
        self._idle.release()

        def write_row() -> bool:
            transaction = begin(self._environment, write=True)
            try:
                is_restored = restore(transaction, row_key, original)
                with self._committing(self._state.index, len(original)):
                    transaction.commit()
            finally:
                transaction.abort()  # This does nothing after a commit.
            return is_restored

        with self._stop_on_failure():
            return self._growing_map(write_row)

    def add_holder_offline(self, write: AddHolder) -> None:
        """Record replicas without a log entry. Only a stopped cluster of one member may do so.

        Raises: FatalStop, as ``apply`` does.
        """
        assert self._batch is None
        assert self._checkpoints is None
        self._idle.release()

        def write_rows() -> CatalogState:
            transaction = begin(self._environment, write=True)
            try:
                rows = RowWriter(transaction, replace(self._state))
                BlobRowWriter(rows).perform(write)
                rows.finish()
                transaction.commit()
            finally:
                transaction.abort()  # This does nothing after a commit.
            return rows.state

        with self._stop_on_failure():
            self._state = self._growing_map(write_rows)

    def continue_at(self, index: int, boundary: bytes) -> None:
        """Move to ``index`` as if a snapshot with ``boundary`` had been installed there.

        Only a stopped cluster of one member may do so. Raises: FatalStop, as ``apply`` does.
        """
        with self._stop_on_failure():
            _write_boundary(self._path() / _BOUNDARY_FILE, boundary)
            sync_path(self._path())

            def write_rows() -> None:
                batch = self._open_batch()
                batch.continue_at(index)
                batch.finish()
                batch.commit()
                self._batch = None
                self._state = batch.state

            self._growing_map(write_rows)

    @contextmanager
    def _stop_on_failure(self) -> Iterator[None]:
        """On any failure, abort the transaction and make this store unusable."""
        if self._is_failed:
            raise FatalStop("the catalog is unusable after an earlier failure", exit_code=EXIT_DISK)
        self._is_failed = True
        try:
            yield
        except (LmdbError, OSError) as error:
            if isinstance(error, LmdbError) and isinstance(translate_error(error), Corruption):
                raise FatalStop(f"catalog: {error}", exit_code=EXIT_DAMAGE) from error
            raise _write_failed(error) from error
        except Corruption as error:
            raise FatalStop(str(error), exit_code=EXIT_DAMAGE) from error
        except (AssertionError, PackingError) as error:
            self._abort()
            if (damage := self._find_damage()) is not None:
                raise FatalStop(
                    f"{damage} (which caused: {error})", exit_code=EXIT_DAMAGE
                ) from error
            raise FatalStop(f"catalog: {error}", exit_code=EXIT_BUG) from error
        else:
            self._is_failed = False
        finally:
            if self._is_failed:
                self._abort()

    def _abort(self) -> None:
        if self._batch is not None:
            self._batch.abort()
            self._batch = None

    def _find_damage(self) -> Corruption | None:
        """Search for corruption that would explain a broken invariant.

        A corrupt key can hide rows once new rows are written next to it. A large catalog is left to
        the next start. If nothing is found, the failure is a bug, and must not cause every member
        to be rebuilt.
        """
        try:
            if used_bytes(self._environment) <= SCANNED_BYTES_MAX:
                with self.view() as view:
                    check_sum(view, self.file)
        except Corruption as damage:
            return damage
        except Unavailable, LmdbError:
            return None
        return None

    # --- checkpoints ------------------------------------------------------------------------------
    @property
    def supports_checkpoints(self) -> bool:
        with self._resizer.pinned():
            return supports_checkpoints(self._environment)

    @property
    def unsynced_bytes(self) -> int:
        """An estimate of what the next checkpoint will write. It is 0 if none is needed."""
        checkpoints = self._checkpoints
        return 0 if checkpoints is None else checkpoints.unsynced_bytes

    def take_checkpoint(self) -> None:
        """Make any unsynced commits durable, from any thread. Raises: FatalStop."""
        try:
            if (checkpoints := self._checkpoints) is not None:
                checkpoints.take()
        except (LmdbError, OSError) as error:
            raise _write_failed(error) from error

    def _committing(self, index: int, size_bytes: int) -> AbstractContextManager[None]:
        """Enclose a commit. Either the commit syncs, or a checkpoint protects the file."""
        commit_syncs = self._environment.flags()["sync"]
        assert commit_syncs == (self._checkpoints is None), "the sync mode is inconsistent"
        if self._checkpoints is None:
            return nullcontext()
        return self._checkpoints.committing(index, size_bytes)

    def _switch_mode(self) -> None:
        """Turn checkpoints on or off to match ``wants_checkpoints``, unless a view is open."""
        if self._checkpoints is None:
            if self.wants_checkpoints and self.supports_checkpoints and self._reopen(syncs=False):
                checkpoints = Checkpoints(self.file, self._environment.begin, self._state.index)
                self._checkpoints = checkpoints
                checkpoints.take()
        elif not self.wants_checkpoints:
            self._checkpoints.take()
            # Reopening ends the pin. That is safe, because ``finish`` erases the record before the
            # next commit.
            if self._reopen(syncs=True):
                self._checkpoints.finish()
                self._durable_index = self._state.index
                self._checkpoints = None

    def _reopen(self, *, syncs: bool) -> bool:
        """Reopen the environment in another sync mode. Return False if a view is open.

        LMDB's binding sets flags only when it opens a file. Closing ends every transaction of this
        process, including the pin of a checkpoint.
        """
        assert self._batch is None, "the sync mode changes inside a transaction"
        assert not self.unsynced_bytes, "the pin ends while commits are unsynced"
        pins = 0 if self._checkpoints is None else 1
        with self._resizer.exclusive(self._environment, own_readers=pins) as is_unused:
            if is_unused:
                self._environment.close()
                self._environment = open_writer(self._path(), syncs=syncs)
                self._growth.environment = self._environment
        self._was_reopen_blocked = not is_unused
        return is_unused

    # --- reads ------------------------------------------------------------------------------------
    @property
    def generation(self) -> int:
        """A number that increases when a snapshot replaces the environment."""
        return self._generation

    def view(self) -> View:
        """Open a view of the committed state, from any thread. Raises: Corruption, Unavailable."""
        with self._resizer.pinned():
            generation = self._generation  # Read first, because an install changes it last.
            return open_view(self._environment, generation, self._idle)

    def allows_long_views(self) -> bool:
        """Return False if open views could keep the map from growing, or the mode from changing."""
        if self._was_reopen_blocked and self.wants_checkpoints == (self._checkpoints is None):
            return False
        with self._resizer.pinned():
            return has_ample_map(self._environment)

    def members(self) -> MemberList:
        """Return the current member list, and the index of the entry that set it."""
        with self.view() as view:
            return view.member_list()

    def last_transaction(self) -> int:
        """Return a number that rises with each commit to this generation, even of a repair."""
        with self._resizer.pinned():
            number: int = self._environment.info()["last_txnid"]
        return number

    def space(self) -> Space:
        """Return the space usage as of the last commit."""
        with self._resizer.pinned():
            live = live_bytes(self._environment)
            return Space(live_bytes=live, free_bytes=used_bytes(self._environment) - live)

    @property
    def preallocated_bytes(self) -> int:
        """The space that ``keep_room`` has reserved after the last page."""
        with self._resizer.pinned():
            return self._growth.ahead_bytes

    def check_idle(self) -> None:
        """See ``IdleReaders.check``."""
        # The check may keep a read transaction open, which would stop an unfinished apply from
        # growing the map.
        if self.begun_index <= self._state.index:
            with self._resizer.pinned():
                self._idle.check(self._environment)

    def clear_stale_readers(self) -> int:
        """Free the reader slots of dead processes, which would pin old pages forever."""
        with self._resizer.pinned():
            return self._environment.reader_check()

    def reading_processes(self) -> set[int]:
        """Return the ids of the processes that have a view open."""
        with self._resizer.pinned():
            return reading_processes(self._environment)

    def sync(self) -> None:
        """Make everything that was committed durable. Raises: FatalStop."""
        try:
            if self._checkpoints is None:
                self._environment.sync(True)
            else:
                self._checkpoints.take()
        except (LmdbError, OSError) as error:
            self._is_failed = True
            raise FatalStop(f"catalog: {error}", exit_code=EXIT_DISK) from error
        self._durable_index = self._state.index

    def close(self) -> None:
        """Commit, sync and close. Close all views first."""
        open_stores.pop(self._real_path, None)
        if not self._is_failed:
            self.commit()
            self.sync()
            if self._checkpoints is not None:
                with self._stop_on_failure():
                    self._checkpoints.finish()
        self._abandon_checkpoints()
        self._environment.close()

    def _abandon_checkpoints(self) -> None:
        if self._checkpoints is not None:
            self._checkpoints.abandon()
            self._checkpoints = None

    @property
    def file(self) -> Path:
        """The LMDB data file."""
        return self._path() / DATA_FILE

    def _path(self) -> Path:
        return generation_directory(self._directory, self._generation)

    # --- snapshots --------------------------------------------------------------------------------
    @property
    def compacted_file(self) -> Path:
        """The path for a compacted replacement of this catalog. Startup removes any leftover."""
        return self._directory / COMPACTED_FILE

    def copy_snapshot(self, file: str | Path) -> SnapshotInfo:
        """Write a consistent, compacted snapshot to a new durable file.

        This is slow, so run it in a thread while ``apply`` continues. Raises: FileExistsError,
        LmdbError, OSError; FatalStop if the disk failed.
        """
        self.copy_unchecked(file)
        # After a failed write-back the copy can hold a stale page. Only this sync reports that.
        self.take_checkpoint()
        return check_snapshot(file)

    def copy_unchecked(self, file: str | Path) -> None:
        """Like ``copy_snapshot``, for a receiver that checks the copy itself."""
        with self._resizer.pinned():
            copy_environment(self._environment, Path(file))

    def write_snapshot(self, descriptor: int) -> None:
        """Like ``copy_unchecked``, but write to a pipe. Raises: LmdbError."""
        with self._resizer.pinned():
            self._environment.copyfd(descriptor, compact=True)

    def install_snapshot(self, file: str | Path, boundary: bytes = b"") -> SnapshotInfo:
        """Move a verified snapshot on the same file system into place as a new generation.

        ``boundary`` is stored with it. The journal needs that value if the node crashes before the
        journal is reset (docs/internals/raft.md). The new generation is durable on return, and an
        earlier crash leaves the old one intact. Views of the old generation stay readable until
        they are closed.

        Raises: Corruption; FatalStop if the disk failed.
        """
        point = check_snapshot(file)
        self.commit()  # An open transaction would outlive its environment.
        self._committed = None
        self._idle.release()
        old = self._environment
        generation = self._generation + 1
        try:
            path = make_generation(self._directory, generation)
            with raising_disk_full(path):
                files.replace(anchored(file), anchored(path / DATA_FILE))
            sync_path(path / DATA_FILE)
            if boundary:
                _write_boundary(path / _BOUNDARY_FILE, boundary)
            sync_path(path)
            hit("install.before_swap")
            write_pointer(self._directory, generation)
            hit("install.after_swap")
            self._abandon_checkpoints()
            self._environment = open_writer(path)
        except (LmdbError, OSError) as error:
            self._is_failed = True
            raise _write_failed(error) from error
        self._generation = generation
        self._growth = Preallocator(self._environment, self.file)
        with self.view() as view:
            self._state = view.state()
        self._durable_index = self._state.index
        del old  # The environment closes with its last view.
        return point

    def boundary(self) -> bytes | None:
        """Return the boundary that ``install_snapshot`` stored, or None without a snapshot."""
        return read_boundary(self._path())

    def remove_old_generations(self) -> None:
        """Delete replaced generations. Call this after all gateways use the new generation."""
        current = self._generation  # This runs in a thread, possibly during the next install.
        remove_generations(self._directory, lambda other: other < current)


def _write_failed(error: LmdbError | OSError) -> FatalStop:
    """Return the FatalStop for a failed write. A lack of memory is not reported as a disk fault."""
    is_short = isinstance(error, LmdbMemoryError | MapFullError) or is_shortage(error)
    return FatalStop(f"catalog: {error}", exit_code=EXIT_SHORT if is_short else EXIT_DISK)


def check_snapshot(file: str | Path) -> SnapshotInfo:
    """Check a snapshot's structure and return its log position. Raises: Corruption, Shortage."""
    return _examine(Path(file), scan=False)


def verify_snapshot(
    file: str | Path, on_progress: Callable[[], object] = lambda: None
) -> SnapshotInfo:
    """Like ``check_snapshot``, but also verify every record and the record sum.

    This is slow, and damaged pages can crash LMDB, so do not run it in the core's process. Raises:
    Corruption, Shortage.
    """
    return _examine(Path(file), scan=True, on_progress=on_progress)


def snapshot_members(file: str | Path) -> MemberList:
    """Return the member list of a snapshot. Raises: Corruption, Shortage."""
    with checked_copy(Path(file)) as environment, View(begin(environment), 0) as view:
        return view.member_list()


def _examine(
    path: Path, *, scan: bool, on_progress: Callable[[], object] = lambda: None
) -> SnapshotInfo:
    with checked_copy(path) as environment, View(begin(environment), 0) as view:
        check_format(view)
        if scan:
            check_sum(view, path, on_progress=on_progress)
        return SnapshotInfo(
            index=view.applied_index, term=view.applied_term, size_bytes=path.stat().st_size
        )


def check_sum(
    view: View,
    path: Path,
    spare: Callable[[CorruptRow], bool] = lambda _: False,
    on_progress: Callable[[], object] = lambda: None,
) -> None:
    """Verify every record and their sum. See ``scan_digest`` for ``spare``. Raises: Corruption."""
    if view.scan_digest(spare, on_progress) != view.digests().record_sum:
        raise Corruption(f"{path}: records are missing or stale")


def check_format(view: View) -> None:
    """Check that this build can read the catalog. Raises: NewerFormat, Corruption."""
    version = view.format_version()
    check_version("the catalog", version, FORMAT_VERSION)
    if version != FORMAT_VERSION:
        raise Corruption(f"catalog format {version}, this is {FORMAT_VERSION}")
    check_level("the catalog", view.level())
    view.formation()
    view.member_list()


def read_boundary(generation: Path) -> bytes | None:
    """Read the stored boundary from a generation's directory. Raises: Corruption."""
    try:
        value = (generation / _BOUNDARY_FILE).read_bytes()
    except FileNotFoundError:
        return None
    return records.unseal(_BOUNDARY_KEY, value)


def _write_boundary(path: Path, boundary: bytes) -> None:
    with raising_disk_full(path):
        overwrite(path, records.seal(_BOUNDARY_KEY, boundary))
    sync_path(path)


def _empty_state() -> CatalogState:
    return CatalogState(
        index=0,
        term=0,
        chain=bytes(CHAIN_BYTES),
        record_sum=0,
        gc_watermark=0,
        bucket_count=0,
        object_count=0,
        size_bytes=0,
        blob_count=0,
        blob_bytes=0,
        forgotten_count=0,
    )
