"""Checkpoints, which make a catalog durable while its commits do not sync.

After a power cut, unsynced commits can leave any mix of old and new pages. But LMDB overwrites no
page that an open read transaction can see. A checkpoint is such a transaction (the *pin*) whose
pages are synced, and a *record* that holds its meta page. After a crash, ``roll_back`` restores
that meta page, and the journal replays the rest.

LMDB uses only the start of its two meta pages, and each holds a copy of the record further on. A
record therefore needs no free space, and cannot be separated from its file. Snapshots have none.

Invariants
----------

Assertions check the order of SOS's own calls. Nothing that is read from the file is asserted,
because the disk may have damaged it. Each invariant names the code that maintains it.

1. The identity file has version 4 before the first record is written. Older releases would ignore
   the record and open a torn catalog, but they refuse that version (``CheckpointScheduler``).
2. A record is durable before the first unsynced commit (``Checkpoints.committing``). The record
   is erased only while the file is fully synced (``Checkpoints.finish``, ``roll_back``).
3. A checkpoint pins its pages, syncs them, writes and syncs each copy of the record, and only then
   releases the older pin (``Checkpoints._take``). Nothing commits while the disk may hold a record
   whose pages are not pinned (``Checkpoints.committing``, ``CatalogStore._reopen``).
4. The journal is compacted, and blobs are unlinked, only up to the checkpoint. A crashed node that
   has also lost its journal loses the later writes, but its catalog names no file that garbage
   collection has unlinked (``CatalogStore.durable_index``, ``environment.checkpoint_index``).
5. After any unclean exit, the process that holds the data directory's lock restores the meta page,
   syncs, and erases the record (``roll_back``). The journal replays the rest. Gateways exit with
   their core, so no view sees the catalog go back.
6. Offline readers change nothing. They overlay the record's meta page on their own map
   (``environment.open_copy``), and `sos verify` replays the later entries in memory. `sos recover`
   rolls back as a start does, even for a preview, and keeps the later entries up to the first
   corrupt one.
7. A failed sync stops the process, and no later checkpoint succeeds (``Checkpoints.take``).
8. The writer waits for a checkpoint after a member list or 64 MiB of writes
   (``CatalogStore.commit``). It does not wait after a row repair: if a crash undoes the repair,
   the next read of that row repeats it.
9. A new generation starts fully synced, without a record (``CatalogStore.install_snapshot``). A
   compaction takes a checkpoint after its copy, so that a failed write-back stops the process
   before the swap (``CatalogStore.copy_snapshot``).
10. A torn copy of the record is overwritten first, so no crash leaves two torn copies
    (``_torn_first``).
11. The pin depends on the core's POSIX lock on ``lock.mdb``, by which LMDB recognizes a live
    reader. Closing any descriptor of that file would release the lock, so the core must not open
    the file while the environment is open.
"""

import struct
import threading
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from io import FileIO
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from sos.base.errors import EXIT_BUG, Corruption, FatalStop
from sos.base.limits import KIB, MIB
from sos.host.filesystem import files
from sos.host.filesystem.anchor import anchored
from sos.host.filesystem.mapped_files import hold_writer_lock, is_writer_locked
from sos.host.storage.disk import write_all

# The pin stops the reuse of pages, so the file grows by what is written between checkpoints.
UNSYNCED_BYTES_MAX: Final = 64 * MIB
_COMMIT_BYTES: Final = 32 * KIB  # The branch and free-list pages that any commit writes.

_META_AT: Final = 16  # ``MDB_meta`` follows the page header.
_META_BYTES: Final = 136
_META: Final = struct.Struct("=24xI100xQ")  # The page size and the transaction id.
_RECORD_AT: Final = 2048
_RECORD: Final = struct.Struct(f">8sQ{_META_BYTES}s")  # A CRC32 follows.
_MAGIC: Final = b"SOSCKPT1"
_ERASED: Final = bytes(_RECORD.size + 4)
_PAGE_BYTES_MIN: Final = 4 * KIB

assert _META.size == _META_BYTES
assert _META_AT + _META_BYTES <= _RECORD_AT, "the record would overwrite LMDB's meta data"
assert _RECORD_AT + len(_ERASED) <= _PAGE_BYTES_MIN, "the record would leave its meta page"


class Record(NamedTuple):
    """The applied index and the ``MDB_meta`` of a checkpoint."""

    applied_index: int
    meta: bytes

    @property
    def page_bytes(self) -> int:
        return int(_META.unpack(self.meta)[0])

    @property
    def transaction(self) -> int:
        return int(_META.unpack(self.meta)[1])

    def meta_page(self) -> bytes:
        """Return the meta page, with a blank header."""
        return (bytes(_META_AT) + self.meta).ljust(self.page_bytes, b"\0")

    def encode(self) -> bytes:
        body = _RECORD.pack(_MAGIC, *self)
        return body + zlib.crc32(body).to_bytes(4)


class Pin(Protocol):
    """A read transaction."""

    def id(self) -> int: ...

    def abort(self) -> None: ...


class Checkpoints:
    """The checkpoints of an open data file. Any thread may ``take`` one beside the writer.

    Call ``take`` before the first commit. The methods raise OSError and LmdbError.
    """

    def __init__(self, file: Path, begin_read: Callable[[], Pin], applied_index: int) -> None:
        self._begin_read = begin_read
        # Linux reports a failed write-back to each descriptor that was open at the time.
        self._file = _open(file, "r+")
        hold_writer_lock(self._file.fileno())
        self._taking = threading.Lock()  # Held for a whole checkpoint, including its syncs.
        self._committing = threading.Lock()  # Never held during a sync, so commits continue.
        # The pin of each record that the disk may hold, oldest first. A second pin exists only
        # while a checkpoint is being taken, or after it has failed.
        self._pins: list[Pin] = []
        self._has_durable_record = False
        self._failure: OSError | None = None
        # Invariant: durable_index <= _applied_index, and neither decreases.
        self._applied_index = applied_index
        self.durable_index = 0
        # Invariant: _synced_bytes <= _written_bytes. The two differ at first, because the last
        # synced commit left its meta page unsynced.
        self._written_bytes = _COMMIT_BYTES
        self._synced_bytes = 0

    @property
    def unsynced_bytes(self) -> int:
        """An estimate of what was committed after the last checkpoint. It is 0 if nothing was."""
        return self._written_bytes - self._synced_bytes

    @contextmanager
    def committing(self, applied_index: int, size_bytes: int) -> Iterator[None]:
        """Enclose a commit, so that a checkpoint's pin, meta page and index belong together."""
        with self._committing:
            assert self._has_durable_record, "an unsynced commit precedes the first checkpoint"
            assert self._pins, "a commit could overwrite the pages of the checkpoint"
            assert applied_index >= self._applied_index, "a commit lowers the applied index"
            yield
            self._applied_index = applied_index
            self._written_bytes += _COMMIT_BYTES + size_bytes

    def take(self) -> None:
        """Make all commits so far durable. After a failure, every later call fails too.

        Once the file is closed, this makes nothing durable.
        """
        with self._taking:
            if self._failure is not None:
                raise self._failure  # A second sync would succeed without the lost pages.
            if self.unsynced_bytes and not self._file.closed:
                try:
                    self._take()
                except OSError as error:
                    self._failure = error
                    raise

    def _take(self) -> None:
        assert len(self._pins) == int(self._has_durable_record), "each record needs one pin"
        descriptor = self._file.fileno()
        with self._committing:
            pin = self._begin_read()
            self._pins.append(pin)
            # LMDB's transactions alternate between the two meta pages.
            offset = pin.id() % 2 * _page_bytes(descriptor) + _META_AT
            record = Record(self._applied_index, files.pread(descriptor, _META_BYTES, offset))
            written_bytes = self._written_bytes
        assert record.applied_index >= self.durable_index, "a checkpoint lowers the durable index"
        files.sync_data(descriptor)
        for offset, _ in _torn_first(descriptor):
            _write_copy(descriptor, record.encode(), offset)
        self._has_durable_record = True
        # Until both copies were replaced, a crash could still return to the older checkpoint.
        while len(self._pins) > 1:
            self._pins.pop(0).abort()
        self.durable_index = record.applied_index
        self._synced_bytes = written_bytes

    def finish(self) -> None:
        """Make the file durable, erase its record, and close it. Only the writer may call this."""
        self.take()
        assert not self.unsynced_bytes, "the record is erased while commits are unsynced"
        _erase(self._file.fileno())
        self.abandon()

    def abandon(self) -> None:
        """Release the pins and close the file, without a sync.

        If a record remains, ``roll_back`` must precede the next commit.
        """
        with self._taking:
            while self._pins:
                self._pins.pop().abort()
            self._file.close()


def roll_back(file: Path) -> None:
    """Return to the checkpoint, if there is one. This is safe to repeat after a crash.

    The caller must hold the data directory's lock. Later commits are discarded even without a power
    cut, because the page cache may show pages whose sync failed. Raises: Corruption, OSError;
    FatalStop if the file's writer is alive.
    """
    if not (records := read_records(file)):
        return
    with _open(file, "r+") as opened:
        descriptor = opened.fileno()
        if is_writer_locked(descriptor):
            raise FatalStop(f"cannot roll back {file}: it is being written", exit_code=EXIT_BUG)
        for page_at in (0, records[-1].page_bytes):
            write_all(files.pwrite, descriptor, records[-1].meta, page_at + _META_AT)
        files.sync_data(descriptor)
        _erase(descriptor)


def pending_roll_back(descriptor: int) -> Record | None:
    """Return the checkpoint to which the next writer will return. Raises: Corruption, OSError."""
    records = _records(descriptor)
    return records[-1] if records and not is_writer_locked(descriptor) else None


def read_records(file: Path) -> list[Record]:
    """Return the intact copies of the record, oldest first. Raises: Corruption, OSError.

    The oldest is durable even while the writer runs, because the copies are synced one by one.
    """
    with _open(file, "r") as opened:
        return _records(opened.fileno())


def _records(descriptor: int) -> list[Record]:
    copies = _copies(descriptor).values()
    records = [record for record in map(_decode, copies) if record is not None]
    # A torn copy beside an erased copy is harmless. It results from a crash while the first record
    # is written or the last one is erased, and the file is fully synced at both times.
    if not records and not any(map(_is_erased, copies)):
        raise Corruption("both meta pages of the catalog have a corrupt checkpoint record")
    return sorted(records, key=lambda record: record.transaction)


def _copies(descriptor: int) -> dict[int, bytes]:
    """Read both copies of the record, by their offset in the file."""
    return {at: files.pread(descriptor, len(_ERASED), at) for at in _record_offsets(descriptor)}


def _decode(copy: bytes) -> Record | None:
    if len(copy) < len(_ERASED):
        return None
    record = Record(*_RECORD.unpack_from(copy)[1:])
    return record if record.encode() == copy else None


def _is_erased(copy: bytes) -> bool:
    return not any(copy)


def _is_torn(copy: bytes) -> bool:
    return not _is_erased(copy) and _decode(copy) is None


def _write_copy(descriptor: int, content: bytes, offset: int) -> None:
    assert len(content) == len(_ERASED)
    write_all(files.pwrite, descriptor, content, offset)
    files.sync_data(descriptor)


def _torn_first(descriptor: int) -> list[tuple[int, bytes]]:
    """Return the offset and content of each copy, in the order in which to overwrite them.

    An earlier crash may have torn one copy. If the other copy were written first, a second crash
    could tear it too, and two torn copies are reported as corruption.
    """
    copies = _copies(descriptor)
    offsets = sorted(copies, key=lambda offset: not _is_torn(copies[offset]))
    return [(offset, copies[offset]) for offset in offsets]


def _erase(descriptor: int) -> None:
    for offset, copy in _torn_first(descriptor):
        try:
            _write_copy(descriptor, _ERASED, offset)
        except OSError:
            # The disk may still hold this copy while the page cache shows zeros. The next writer
            # would then find no record and reuse the checkpoint's pages, and a later power cut
            # would bring the stale record back. So put the copy back into the cache.
            with suppress(OSError):
                write_all(files.pwrite, descriptor, copy, offset)
            raise


def _record_offsets(descriptor: int) -> tuple[int, int]:
    return _RECORD_AT, _page_bytes(descriptor) + _RECORD_AT


def _page_bytes(descriptor: int) -> int:
    meta = files.pread(descriptor, _META_BYTES, _META_AT)
    return int(_META.unpack(meta.ljust(_META_BYTES, b"\0"))[0])


def _open(file: Path, mode: str) -> FileIO:
    return FileIO(anchored(file), mode, opener=files.open_file)
