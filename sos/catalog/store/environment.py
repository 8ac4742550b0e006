"""The only module that imports LMDB. It opens environments and manages their directory.

    catalog/current            names the generation in use; replaced by rename
    catalog/<generation>/      one LMDB environment: data.mdb, lock.mdb

One process writes and many read. A process opens an environment only once, and never forks while it
is open.
"""

import errno
import os
import shutil
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager, suppress
from io import FileIO
from pathlib import Path
from typing import Any, Final, Protocol, cast

import lmdb

from sos.base.errors import (
    DISK_FAULT_ERRNOS,
    SHORTAGE_ERRNOS,
    Corruption,
    DiskFull,
    NodeUnavailable,
    Shortage,
    SosError,
    Unavailable,
)
from sos.base.limits import COPY_SYNC_BYTES, MIB
from sos.catalog.integrity.free_pages import highest_page, lacks_only_free_pages
from sos.catalog.store.checkpoints import Record, pending_roll_back, read_records
from sos.host.filesystem import files, lookup
from sos.host.filesystem.anchor import anchored
from sos.host.filesystem.mapped_files import can_overlay, overlaying
from sos.host.memory.address_space import (
    MAPS_EXTEND_FILES,
    are_large_maps_free,
    can_map,
    describe_exhaustion,
)
from sos.host.storage.disk import preallocate, write_all
from sos.host.storage.io_errors import is_no_space, raising_disk_full, sync_failed

Environment = lmdb.Environment
LmdbError = lmdb.Error
LmdbMemoryError = lmdb.MemoryError
MapFullError = lmdb.MapFullError
MapResizedError = lmdb.MapResizedError


class MapLost(lmdb.MemoryError):
    """LMDB unmapped the file and could not map it again: the environment must be reopened."""


_SHORT: Final = (lmdb.ReadersFullError, lmdb.TlsFullError, lmdb.MemoryError)
_DAMAGE: Final = (
    *(lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.PanicError, lmdb.InvalidError),
    *(lmdb.VersionMismatchError, lmdb.BadRslotError, lmdb.BadTxnError),
    *(lmdb.CursorFullError, lmdb.PageFullError),  # These report LMDB's own broken invariants.
)


def translate_error(error: LmdbError) -> SosError | None:
    """Translate a reader's LMDB error, or return None if only a bug in SOS can cause it.

    Such errors must not count as corruption. Otherwise a client could stop the node with an
    overlong key.
    """
    if isinstance(error, _DAMAGE):
        return Corruption(f"catalog: {error}")
    if _is_short(error):
        return Shortage(f"catalog: {error}")
    if isinstance(error, lmdb.DiskError):
        return NodeUnavailable("its disk failed to read the catalog")
    return None


def failed_check(error: LmdbError, what: object) -> Corruption | Shortage:
    """Translate an error from a check without client input: a shortage, or else corruption."""
    is_short = _is_short(error) or isinstance(error, MapFullError)
    return (Shortage if is_short else Corruption)(f"{what}: {error}")


def _is_short(error: LmdbError) -> bool:
    return isinstance(error, _SHORT) or any(os.strerror(n) in str(error) for n in SHORTAGE_ERRNOS)


class Cursor(Protocol):
    """The subset of LMDB's cursor that SOS uses. Values are bytes, not buffers."""

    def set_range(self, key: bytes, /) -> bool: ...

    def key(self) -> bytes: ...

    def value(self) -> bytes: ...

    def next(self) -> bool: ...

    def prev(self) -> bool: ...

    def last(self) -> bool: ...

    def iternext(self, keys: bool = ..., values: bool = ...) -> Iterator[tuple[bytes, bytes]]: ...


class Transaction(Protocol):
    """The subset of LMDB's transaction that SOS uses. Values are bytes, not buffers."""

    def get(self, key: bytes, /) -> bytes | None: ...

    def put(
        self,
        key: bytes,
        value: bytes,
        dupdata: bool = ...,
        overwrite: bool = ...,
        append: bool = ...,
    ) -> bool: ...

    def pop(self, key: bytes, /) -> bytes | None: ...

    def cursor(self) -> Cursor: ...

    def id(self) -> int: ...

    def commit(self) -> None: ...

    def abort(self) -> None: ...


# A map takes address space, not memory or disk. Where address space is plentiful, the first map is
# so large that it hardly ever grows. Elsewhere it is about twice the catalog's size.
MAP_BYTES: Final = 1 << 40
_PLENTIFUL_MAPS: Final = 8  # A process maps several catalogs while it installs a snapshot.
HEADROOM_BYTES: Final = 32 * MIB  # The headroom of a small catalog.
HEADROOM_BYTES_MIN: Final = 4 * MIB
# LMDB 0.9's format, which ``free_pages`` reads, whatever LMDB_DEFAULT_LIB_VERSION says.
_NEW_FILE_LIB_VERSION: Final = 0
READERS_MAX: Final = 254  # This many slots fit a 16 KiB lock file.
_LOCK_FILE_BYTES: Final = 16 * 1024
_SPARE_TRANSACTIONS: Final = 8
_POLL_INTERVAL_S: Final = 0.02  # For the size of a snapshot copy, and for the end of views.
_VIEW_S_MAX: Final = 60.0  # A view that stays open for longer has leaked.
INCOMING: Final = "incoming"  # Holds a snapshot that is being downloaded from another member.
COMPACTED_FILE: Final = "compacted.mdb"  # A compacted copy that will replace its source.
DATA_FILE: Final = "data.mdb"
POINTER: Final = "current"


# --- environments ---------------------------------------------------------------------------------
def open_writer(directory: Path, *, expected_bytes: int = 0, syncs: bool = True) -> Environment:
    """Open a generation's environment for its single writer.

    With ``metasync=False``, a commit syncs its data pages, and its meta page becomes durable with
    the next commit. A power loss can undo the last transaction but cannot tear it, and the journal
    then replays it. On macOS, LMDB syncs with ``F_FULLFSYNC``. Without ``syncs``, only
    ``checkpoints`` make the file durable. An existing file needs ``checkpoints.roll_back`` first.

    The file is written with system calls instead of a writable map, so a full disk fails the commit
    instead of raising SIGBUS.

    ``expected_bytes`` is how much the caller will write without growing the map. Raises: LmdbError,
    Corruption, DiskFull, OSError.
    """
    with raising_disk_full(directory):
        _prepare_lock_file(directory)
    stored_bytes = _file_bytes(directory / DATA_FILE)
    if MAPS_EXTEND_FILES:  # Opening would hide a truncation, or fill the disk.
        _check_last_page(directory / DATA_FILE)
    try:
        environment = _open_anchored(
            directory,
            map_size=_first_map_bytes(directory / DATA_FILE, expected_bytes),
            # None selects the format of the existing file.
            lib_version=None if stored_bytes else _NEW_FILE_LIB_VERSION,
            create=False,  # On Windows, the binding's mkdir garbles a path that is not ASCII.
            mode=0o600,
            metasync=False,
            sync=syncs,
            max_readers=READERS_MAX,
            max_spare_txns=_SPARE_TRANSACTIONS,
        )
    except lmdb.DiskError as error:  # A full disk is not corruption.
        raise DiskFull(errno.ENOSPC, str(error), str(directory)) from error
    except LmdbError as error:  # A shortage or a permission error is not corruption either.
        if isinstance(error, lmdb.MemoryError):
            _check_last_page(directory / DATA_FILE)
        _raise_numbered(error, directory, *SHORTAGE_ERRNOS, errno.EACCES, errno.EROFS)
        raise
    os.chmod(anchored(directory / DATA_FILE), 0o600)
    return environment


def _open_anchored(directory: Path, **options: Any) -> Environment:  # noqa: ANN401 - LMDB's options
    """Raises: LmdbError, which names ``directory``."""
    path = anchored(directory)
    try:
        return lmdb.open(os.fsdecode(os.fsencode(path)), **options)  # It refuses a subclass of str.
    except LmdbError as error:
        error.args = (str(error).replace(path, str(directory)),)
        raise


def _raise_numbered(error: LmdbError, path: Path, *numbers: int) -> None:
    """Raise OSError if ``error`` is one of ``numbers``. The binding keeps only the error's text."""
    for number in numbers:
        if os.strerror(number) in str(error):
            raise OSError(number, str(error), str(path)) from error


def _check_last_page(file: Path) -> None:
    """Reject an implausible last-page number. Raises: Corruption, OSError.

    LMDB maps as many pages as a meta page names, so a flipped high bit would look like a lack of
    memory.
    """
    if lookup.exists(file):
        last_page, page_bytes = highest_page(file)
        if last_page * page_bytes > file.stat().st_size and not lacks_only_free_pages(file):
            raise Corruption(f"{file} names page {last_page} as its last")


def open_reader(directory: Path) -> Environment:
    """Open a generation's environment read-only, while another process writes it.

    Raises: LmdbError, OSError.
    """
    return _open_anchored(
        directory,
        map_size=_first_map_bytes(directory / DATA_FILE),
        readonly=True,
        create=False,
        max_readers=READERS_MAX,
        max_spare_txns=_SPARE_TRANSACTIONS,
    )


def open_for_inspection(directory: Path) -> Environment:
    """Open the catalog of a node that may be running, stopped or crashed. See ``open_copy``."""
    path = generation_directory(directory, read_pointer(directory))
    has_crashed = _pending_roll_back(path / DATA_FILE) is not None
    return open_copy(path / DATA_FILE) if has_crashed else open_reader(path)


def open_untouched(directory: Path) -> Environment:
    """Open a catalog without registering in its lock file, so that no byte changes.

    A running node may reuse the pages that this reader sees, so use a child process, and expect
    Corruption.
    """
    return open_copy(generation_directory(directory, read_pointer(directory)) / DATA_FILE)


def open_copy(file: Path) -> Environment:
    """Open a file that no process writes. After a crash, this shows its last checkpoint.

    The file does not change. Raises: LmdbError, Corruption, Unavailable, OSError.
    """
    if (record := _pending_roll_back(file)) is None:
        return _open_unlocked(file)
    if not can_overlay():
        raise Unavailable(f"{file} was not closed cleanly: start its node once, or use Linux")
    with overlaying(2 * record.meta_page()):
        return _open_unlocked(file)


def _pending_roll_back(file: Path) -> Record | None:
    if not lookup.is_file(file):
        return None  # LMDB reports this.
    with file.open("rb", buffering=0) as opened:
        return pending_roll_back(opened.fileno())


def checkpoint_index(directory: Path) -> int | None:
    """Return the index to which a crash could roll the catalog back, or None if commits sync.

    Raises: Corruption, OSError.
    """
    records = read_records(generation_directory(directory, read_pointer(directory)) / DATA_FILE)
    return records[0].applied_index if records else None


def sync_commits(directory: Path) -> None:
    """Make the meta page of the last synced commit durable, from any process. This blocks.

    The descriptor is not the writer's, so Linux reports a failed write-back to the writer too.
    Raises: FatalStop if the sync fails; Corruption, OSError.
    """
    file = generation_directory(directory, read_pointer(directory)) / DATA_FILE
    with FileIO(anchored(file), "r+", opener=files.open_file) as opened:
        try:
            files.sync_data(opened.fileno())
        except OSError as error:
            raise sync_failed(str(file), error) from error


def rewrite_meta_pages(environment: Environment, file: Path) -> None:
    """Write both meta pages again, unchanged, so that the next sync includes them.

    Linux marks a page clean when its write-back fails. The cache then shows a meta page that the
    disk lacks, and a further sync succeeds without writing it.

    Only the writer may call this. Raises: DiskFull, OSError.
    """
    with raising_disk_full(file), FileIO(anchored(file), "r+", opener=files.open_file) as opened:
        pages = files.pread(opened.fileno(), 2 * environment.stat()["psize"], 0)
        write_all(files.pwrite, opened.fileno(), pages, 0)


def has_ample_map(environment: Environment) -> bool:
    """Whether the map is far from having to grow."""
    return map_bytes(environment) == MAP_BYTES and used_bytes(environment) < MAP_BYTES // 4


def supports_checkpoints(environment: Environment) -> bool:
    """Whether this system and this file can use checkpoints.

    The file must have LMDB 0.9's layout. The map must be so large that it need not grow, because
    the pin of a checkpoint is an open transaction, which prevents a resize.
    """
    is_ample = has_ample_map(environment)
    return is_ample and environment.lib_version()[0] == _NEW_FILE_LIB_VERSION and can_overlay()


def _open_unlocked(file: Path) -> Environment:
    try:
        # LMDB raises the map size to cover the pages in use, and a snapshot does not grow.
        return lmdb.open(
            str(file), subdir=False, map_size=MIB, readonly=True, create=False, lock=False
        )
    except LmdbError as error:
        if isinstance(error, lmdb.MemoryError):
            _check_last_page(file)
        if isinstance(error, lmdb.MemoryError) and not can_map(size := _file_bytes(file)):
            raise lmdb.MemoryError(describe_exhaustion(size)) from error
        raise


@contextmanager
def checked_copy(file: Path) -> Iterator[Environment]:
    """Open a snapshot file, check its length and translate LMDB's errors.

    Raises: Corruption, Shortage, OSError.
    """
    try:
        with closing(open_copy(file)) as environment:
            check_length(environment, file)
            yield environment
    except LmdbError as error:
        raise failed_check(error, file) from error


def copy_environment(environment: Environment, file: Path) -> None:
    """Write a consistent, compacted copy to a new durable file.

    Raises: FileExistsError, LmdbError, OSError.
    """
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    descriptor = files.open_file(anchored(file), flags, 0o600)
    try:
        with ThreadPoolExecutor(1) as pool:
            copying = pool.submit(environment.copyfd, descriptor, compact=True)
            synced = 0
            while wait((copying,), _POLL_INTERVAL_S).not_done:
                if (size := os.fstat(descriptor).st_size) - synced >= COPY_SYNC_BYTES:
                    files.sync_data(descriptor)
                    synced = size
            copying.result()
        files.sync(descriptor)
    except LmdbError as error:
        traceback.clear_frames(error.__traceback__)  # The pool's frames hold the environment too.
        _raise_numbered(error, file, *DISK_FAULT_ERRNOS)
        raise
    finally:
        # A traceback would keep the environment open, and with it the disk space of a file that a
        # compaction has replaced.
        del environment
        os.close(descriptor)


def used_bytes(environment: Environment) -> int:
    """Return the size of all pages ever used, including free ones. ``Preallocator`` adds more."""
    pages: int = environment.info()["last_pgno"] + 1
    page_bytes: int = environment.stat()["psize"]
    return pages * page_bytes


def live_bytes(environment: Environment) -> int:
    """Return the size of the pages that hold rows, which approximates a compacted copy."""
    stat = environment.stat()
    pages: int = stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
    page_bytes: int = stat["psize"]
    return pages * page_bytes


def check_length(environment: Environment, file: Path) -> None:
    """Raise Corruption if the file ends before a page in use, whose read would raise SIGBUS."""
    needed = used_bytes(environment)
    if file.stat().st_size < needed and not lacks_only_free_pages(file):
        raise Corruption(f"{file} has {file.stat().st_size} bytes of {needed}")


class Preallocator:
    """Preallocates blocks after the last page, so a commit succeeds even if the disk fills up."""

    def __init__(self, environment: Environment, file: Path) -> None:
        self.environment = environment
        self._file = file
        self._kept_to = 0

    @property
    def ahead_bytes(self) -> int:
        """The preallocated space after the last page."""
        return max(0, self._kept_to - used_bytes(self.environment))

    def keep(self, ahead_bytes: int) -> bool:
        """Reserve ``ahead_bytes`` for the next transaction. Return False if there is no space.

        Raises: OSError.
        """
        used = used_bytes(self.environment)
        if used + ahead_bytes <= self._kept_to:
            return True
        stop = used + ahead_bytes + ahead_bytes // 2
        descriptor = files.open_file(anchored(self._file), os.O_RDWR)
        try:
            preallocate(descriptor, used, stop - used)
        except OSError as error:
            if is_no_space(error):
                return False
            raise
        finally:
            os.close(descriptor)
        self._kept_to = stop
        return True


def _prepare_lock_file(directory: Path) -> None:
    """Preallocate the shared lock file. On a full disk, its mapping would raise SIGBUS."""
    descriptor = files.open_file(anchored(directory / "lock.mdb"), os.O_RDWR | os.O_CREAT, 0o600)
    try:
        preallocate(descriptor, 0, _LOCK_FILE_BYTES)
    finally:
        os.close(descriptor)


def begin(environment: Environment, *, write: bool = False) -> Transaction:
    """Begin a transaction. A write transaction must end in the same thread. Raises: LmdbError."""
    return cast(Transaction, environment.begin(write=write))


def reading_processes(environment: Environment) -> set[int]:
    """The ids of the processes that have a read transaction open."""
    return set(_readers(environment))


def _readers(environment: Environment) -> list[int]:
    rows = (line.split() for line in environment.readers().splitlines()[1:])
    return [int(pid) for pid, _, transaction in rows if transaction != "-"]


# --- the size of the map --------------------------------------------------------------------------
def map_bytes(environment: Environment) -> int:
    """The size of this process's map. Each process chooses its own; the file's is ignored."""
    size_bytes: int = environment.info()["map_size"]
    return size_bytes


def _first_map_bytes(file: Path, expected_bytes: int = 0) -> int:
    """Choose the initial map size. Raises: LmdbMemoryError, OSError."""
    stored_bytes = _file_bytes(file)
    if MAPS_EXTEND_FILES and stored_bytes and not expected_bytes:
        # The file includes its headroom, and adding more would double it at every start.
        last_page, page_bytes = highest_page(file)
        return max(stored_bytes, last_page * page_bytes + HEADROOM_BYTES_MIN)
    needed_bytes = stored_bytes + expected_bytes
    is_plentiful = are_large_maps_free() and can_map(_PLENTIFUL_MAPS * MAP_BYTES)
    if needed_bytes <= MAP_BYTES // 2 and is_plentiful:
        return MAP_BYTES
    return _fitting_map_bytes(needed_bytes)


def _file_bytes(file: Path) -> int:
    """Return the file's size, or 0 if it does not exist. Raises: OSError."""
    try:
        return file.stat().st_size
    except FileNotFoundError:
        return 0


def _fitting_map_bytes(needed_bytes: int, *, replaced_bytes: int = 0) -> int:
    """Twice ``needed_bytes``, or less if that does not fit. Raises: LmdbMemoryError, OSError."""
    headroom_bytes = max(needed_bytes, HEADROOM_BYTES)
    while True:
        size_bytes = (needed_bytes + headroom_bytes) // MIB * MIB
        if can_map(size_bytes, replaced_bytes=replaced_bytes):
            return size_bytes
        headroom_bytes //= 2
        if headroom_bytes < HEADROOM_BYTES_MIN:
            raise lmdb.MemoryError(describe_exhaustion(size_bytes))


class MapResizer:
    """Enlarges a process's map while none of its transactions uses the map.

    LMDB unmaps the file to resize, which ends every transaction of the process. Other processes are
    not affected. Any thread but the resizing one must begin its transactions inside ``pinned``.
    """

    def __init__(self) -> None:
        self._unpinned = threading.Condition()
        self._pins = 0

    @contextmanager
    def pinned(self) -> Iterator[None]:
        """Keep the map in place for the duration of the block."""
        with self._unpinned:
            self._pins += 1
        try:
            yield
        finally:
            with self._unpinned:
                self._pins -= 1
                self._unpinned.notify_all()

    def grow(self, environment: Environment, *, waits: bool = False) -> bool:
        """Enlarge a map that proved too small. Returns False if a transaction uses the map.

        ``waits``: block until no thread is inside ``pinned`` or has a view open.
        Raises: LmdbMemoryError if the address space is exhausted; OSError; MapLost.
        """
        old_bytes = map_bytes(environment)
        needed_bytes = max(used_bytes(environment), old_bytes)
        size_bytes = _fitting_map_bytes(needed_bytes, replaced_bytes=old_bytes)
        return self._resize(environment, size_bytes, waits=waits)

    def grow_ahead(self, environment: Environment) -> None:
        """Enlarge a map whose headroom is half gone, if that is possible now.

        This leaves a long transaction, such as a snapshot copy, time to end before the map is full.
        Raises: MapLost.
        """
        used = used_bytes(environment)
        old_bytes = map_bytes(environment)
        size_bytes = (used + max(used, HEADROOM_BYTES)) // MIB * MIB
        if 2 * (old_bytes - used) >= size_bytes - used:
            return
        # Without a descriptor to measure the address space, a later call tries again.
        with suppress(OSError):
            if can_map(size_bytes, replaced_bytes=old_bytes):
                self._resize(environment, size_bytes, waits=False)

    def close_if_unused(self, environment: Environment) -> bool:
        """Close the environment to free its addresses. Returns False if a transaction uses it."""
        with self._unpinned:
            if self._is_in_use(environment):
                return False
            environment.close()
        return True

    @contextmanager
    def exclusive(self, environment: Environment, *, own_readers: int) -> Iterator[bool]:
        """Keep other threads out, and yield whether only the caller's transactions are open."""
        with self._unpinned:
            yield not self._is_in_use(environment, own_readers)

    def _is_in_use(self, environment: Environment, own_readers: int = 0) -> bool:
        return self._pins > 0 or _readers(environment).count(os.getpid()) > own_readers

    def _wait_until_unused(self, environment: Environment) -> None:
        deadline = time.monotonic() + _VIEW_S_MAX
        while self._pins or (self._is_in_use(environment) and time.monotonic() < deadline):
            self._unpinned.wait(_POLL_INTERVAL_S)  # The end of a view sends no notification.

    def _resize(self, environment: Environment, size_bytes: int, *, waits: bool) -> bool:
        with self._unpinned:
            if waits:
                self._wait_until_unused(environment)
            if self._is_in_use(environment):
                return False
            try:
                environment.set_mapsize(size_bytes)
            except LmdbError as error:
                raise MapLost(describe_exhaustion(size_bytes)) from error
        return True


# --- generations ----------------------------------------------------------------------------------
def generation_directory(directory: Path, generation: int) -> Path:
    return directory / str(generation)


def has_pointer(directory: Path) -> bool:
    """Return whether a catalog exists, even a damaged one. Raises: OSError."""
    return lookup.name_exists(directory / POINTER)


def read_pointer(directory: Path) -> int:
    """Return the current generation. Raises: FileNotFoundError, Corruption."""
    with open(anchored(directory / POINTER), "rb", opener=files.open_file) as pointer:
        text = pointer.read()
    if not text.endswith(b"\n") or not text[:-1].isdigit():
        raise Corruption(f"{directory / POINTER} does not name a generation")
    return int(text)


def write_pointer(directory: Path, generation: int) -> None:
    """Durably make ``generation`` the current one."""
    temporary = directory / f"{POINTER}.tmp"
    with raising_disk_full(temporary):
        descriptor = files.open_file(
            anchored(temporary), os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600
        )
    try:
        with raising_disk_full(temporary):
            write_all(files.pwrite, descriptor, b"%d\n" % generation, 0)
        files.sync(descriptor)
    finally:
        os.close(descriptor)
    with raising_disk_full(directory):
        files.replace(anchored(temporary), anchored(directory / POINTER))
    sync_path(directory)


def make_generation(directory: Path, generation: int) -> Path:
    """Create an empty directory for ``generation``, removing what a crashed attempt left."""
    path = generation_directory(directory, generation)
    if lookup.exists(path):
        shutil.rmtree(anchored(path))
    with raising_disk_full(path):
        files.make_directory(anchored(path))
    return path


def remove_generations(directory: Path, is_unused: Callable[[int], bool]) -> None:
    """Delete other generations. A reader that still maps a file keeps it until it closes."""
    for path in directory.iterdir():
        if path.name.isdigit() and is_unused(int(path.name)):
            shutil.rmtree(anchored(path))


def sync_path(path: Path) -> None:
    """fsync a file or a directory."""
    files.sync_path(anchored(path))
