"""An in-memory disk that simulates power loss and injects I/O errors.

The disk tracks durable data separately from the page cache, in sectors of 512 bytes, and keeps
directory changes in order. It only does what a real disk may do:

- Synced data survives.
- A failed sync drops the dirty sectors and the next sync succeeds, as on Linux.
- With ``stale_cache``, the page cache still shows those dropped sectors, as on ext4.
- A power loss drops the unsynced directory changes from some point on.

Corruption (``flip_bit``) and copied directories are separate faults.
"""

import copy
import errno
import os
import random
import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from sos.base.errors import DiskFull
from sos.host.storage.disk import write_all
from sos.host.storage.disk_interface import FileIdentity
from sos.host.storage.io_errors import lock_is_held, sync_failed

SECTOR_BYTES = 512
# As the operation of a planned fault, this matches every call except open and read.
ANY_CHANGE = "any change"
_READING = frozenset({"open", "pread"})


@dataclass(frozen=True, slots=True)
class Write:
    """A write that is in the page cache but possibly not on the disk."""

    offset: int
    data: bytes

    def sectors(self) -> Iterator[Write]:
        """Split the write at sector boundaries. Each piece reaches the disk atomically."""
        at = self.offset
        end = self.offset + len(self.data)
        while at < end:
            stop = min(end, (at // SECTOR_BYTES + 1) * SECTOR_BYTES)
            yield Write(at, self.data[at - self.offset : stop - self.offset])
            at = stop


@dataclass(frozen=True, slots=True)
class Resize:
    """A change of size: truncate, or fallocate, which never makes a file shorter."""

    size: int
    grow_only: bool = False


Change = Write | Resize


@dataclass(slots=True)
class Inode:
    number: int
    birth_ns: int
    durable: bytearray = field(default_factory=bytearray)
    cached: bytearray = field(default_factory=bytearray)
    unsynced: list[Change] = field(default_factory=list)

    def change(self, change: Change) -> None:
        apply_change(self.cached, change)
        self.unsynced.append(change)

    def copy(self) -> Inode:
        return Inode(
            self.number,
            self.birth_ns,
            bytearray(self.durable),
            bytearray(self.cached),
            list(self.unsynced),
        )

    def sync(self) -> None:
        for change in self.unsynced:
            apply_change(self.durable, change)
        self.unsynced.clear()

    def drop_dirty(self, *, stale_cache: bool = False) -> None:
        if not stale_cache:
            self.cached = bytearray(self.durable)
        self.unsynced.clear()

    def drop_clean(self) -> None:
        """Evict clean pages, so that the cache holds only durable data and unsynced changes."""
        self.cached = bytearray(self.durable)
        for change in self.unsynced:
            apply_change(self.cached, change)

    def settle(self, changes: Sequence[Change]) -> None:
        """Simulate a power loss in which only ``changes`` reached the disk."""
        for change in changes:
            apply_change(self.durable, change)
        self.drop_dirty()  # The page cache is lost too.


def apply_change(content: bytearray, change: Change) -> None:
    if isinstance(change, Resize):
        if change.size <= len(content):
            if not change.grow_only:
                del content[change.size :]
        else:
            content.extend(bytes(change.size - len(content)))
        return
    end = change.offset + len(change.data)
    if len(content) < end:
        content.extend(bytes(end - len(content)))
    content[change.offset : end] = change.data


DIRECTORY = "directory"


@dataclass(frozen=True, slots=True)
class NameChange:
    """A directory change: ``path`` now refers to ``target``, or is removed if that is None.

    ``gone`` is the old path of a rename. A renamed directory takes its contents with it, even to
    another parent.
    """

    path: str
    target: Inode | str | None
    gone: str | None = None
    directories: frozenset[str] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        changed = [self.path] if self.gone is None else [self.path, self.gone]
        object.__setattr__(self, "directories", frozenset(map(os.path.dirname, changed)))

    def apply(self, names: dict[str, Inode | str]) -> None:
        if self.gone is not None and self.target == DIRECTORY:
            inner = [name for name in names if name.startswith(f"{self.gone}/")]
            moved = {self.path + name[len(self.gone) :]: names.pop(name) for name in inner}
            names.update(moved)
        if self.gone is not None:
            names.pop(self.gone, None)
        if self.target is None:
            names.pop(self.path, None)
        else:
            names[self.path] = self.target

    def touches(self, directory: str) -> bool:
        return directory in self.directories


@dataclass(slots=True)
class PlannedFault:
    operation: str
    nth: int
    # "eio", "eagain", "enospc", or "short", which writes half of the data and then fails with
    # ENOSPC.
    kind: str
    part: str
    hits: int = 0


class SimFile:
    """An open file. It becomes invalid when its process crashes."""

    def __init__(self, disk: SimDisk, inode: Inode, path: str, *, writable: bool) -> None:
        self._disk = disk
        self._inode = inode
        self._path = path
        self._writable = writable
        self._boot = disk.boot
        self._closed = False

    def pwrite(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        self._check(writing=True)
        kind = self._disk.begin("pwrite", self._path)
        self._require_space(offset + len(data))
        if kind == "short":
            half = bytes(data)[: len(data) // 2]
            if half:
                self._inode.change(Write(offset, half))
            self._disk.done()
            raise DiskFull(errno.ENOSPC, "simulated short write", self._path)
        write_all(SimFile._take, self, data, offset)
        self._disk.done()

    def _take(self, data: bytes | bytearray | memoryview, offset: int) -> int:
        """Simulate one write system call and return the number of bytes written."""
        count = self._disk.takes(len(data))
        if count:
            self._inode.change(Write(offset, bytes(data[:count])))
            self._disk.written[self._path] += count
        return count

    def pread(self, count: int, offset: int) -> bytes:
        self._check()
        self._disk.begin("pread", self._path)
        return bytes(self._inode.cached[offset : offset + count])

    def fsync(self) -> None:
        self._sync("fsync")

    def fdatasync(self) -> None:
        self._sync("fdatasync")

    def _sync(self, operation: str) -> None:
        self._check()
        try:
            self._disk.begin(operation, self._path)
        except OSError as error:
            self._inode.drop_dirty(stale_cache=self._disk.stale_cache)
            raise sync_failed(self._path, error) from error
        if not self._disk.ignore_syncs:
            self._inode.sync()
        self._disk.done()

    def fallocate(self, offset: int, count: int) -> None:
        self._check(writing=True)
        self._disk.begin("fallocate", self._path)
        self._require_space(offset + count)
        if offset + count > len(self._inode.cached):
            self._inode.change(Resize(offset + count, grow_only=True))
        self._disk.done()

    def truncate(self, size_bytes: int) -> None:
        self._check(writing=True)
        self._disk.begin("truncate", self._path)
        self._inode.change(Resize(size_bytes))
        self._disk.done()

    def start_writeback(self) -> None:
        """Unsynced data may reach the disk at any time, so this changes nothing."""

    def drop_cache(self) -> None:
        self._check()
        self._inode.drop_clean()

    def size(self) -> int:
        self._check()
        return len(self._inode.cached)

    def identity(self) -> FileIdentity:
        self._check()
        return FileIdentity(inode=self._inode.number, birth_ns=self._inode.birth_ns)

    def close(self) -> None:
        self._closed = True

    def _require_space(self, end: int) -> None:
        if self._disk.is_full and end > len(self._inode.cached):
            raise DiskFull(errno.ENOSPC, "simulated", self._path)

    def _check(self, *, writing: bool = False) -> None:
        usable = not self._closed and self._boot == self._disk.boot
        if not usable or (writing and not self._writable):
            raise OSError(errno.EBADF, "simulated: file is closed or read-only", self._path)


class SimLock:
    def __init__(self, disk: SimDisk, path: str) -> None:
        self._disk = disk
        self._path = path
        self._boot = disk.boot

    def close(self) -> None:
        if self._boot == self._disk.boot:
            self._disk.locked.discard(self._path)


class SimDisk:
    """A simulated ``Disk``. ``on_change`` runs after each change, that is, at each crash point."""

    def __init__(self) -> None:
        self.boot = 0  # Incremented by each crash, which invalidates all open files.
        self.names: dict[str, Inode | str] = {"/": DIRECTORY}
        self.durable_names: dict[str, Inode | str] = {"/": DIRECTORY}
        self.pending: list[NameChange] = []
        self.locked: set[str] = set()
        self.calls: Counter[str] = Counter()
        # Bytes written, by the path under which the file was opened.
        self.written: Counter[str] = Counter()
        self.planned: list[PlannedFault] = []
        self._failed_syncs: Counter[str] = Counter()  # Counted per directory.
        # When set to a list, this collects the operation and path of each attempted change.
        self.changed: list[tuple[str, str]] | None = None
        # A full disk allocates no names or blocks, but existing blocks can be overwritten.
        self.is_full = False
        # Makes syncs no-ops, like eatmydata. Durability tests must then fail.
        self.ignore_syncs = False
        self.stale_cache = False
        # Maps the requested size of a write call to the bytes written. Zero simulates an
        # interruption by a signal, after which Python retries.
        self.takes: Callable[[int], int] = lambda count: count
        self.on_change: Callable[[], None] | None = None
        self._inodes_made = 0
        # Cached listings by directory, valid until a name changes.
        self._listings: dict[str, list[str]] | None = None

    # --- the disk protocol --------------------------------------------------------------------
    def create(self, path: str) -> SimFile:
        self.begin("create", path)
        self._parent_of(path)
        if path in self.names:
            raise FileExistsError(errno.EEXIST, "simulated", path)
        inode = self._new_inode()
        self._change_name(NameChange(path, inode))
        return SimFile(self, inode, path, writable=True)

    def open(self, path: str, *, writable: bool = False) -> SimFile:
        self.begin("open", path)
        return SimFile(self, self._file(path), path, writable=writable)

    def rename(self, old: str, new: str) -> None:
        self.begin("rename", new)
        if self.names.get(old) == DIRECTORY:
            self._parent_of(new)
            assert new not in self.names, "not modelled"
            self._change_name(NameChange(new, DIRECTORY, gone=old))
            return
        inode = self._file(old)
        if os.path.dirname(old) == os.path.dirname(new):
            self._change_name(NameChange(new, inode, gone=old))
            return
        # This is two changes, because syncing the target directory makes only the new name durable.
        self._change_name(NameChange(new, inode))
        self._change_name(NameChange(old, None))

    def unlink(self, path: str) -> None:
        self.begin("unlink", path)
        self._file(path)
        self._change_name(NameChange(path, None))

    def mkdir(self, path: str) -> None:
        self.begin("mkdir", path)
        self._parent_of(path)
        if path in self.names:
            raise FileExistsError(errno.EEXIST, "simulated", path)
        self._change_name(NameChange(path, DIRECTORY))

    def rmdir(self, path: str) -> None:
        self.begin("rmdir", path)
        if self.listing(path):
            raise OSError(errno.ENOTEMPTY, "simulated", path)
        self._change_name(NameChange(path, None))

    def fsync_directory(self, path: str) -> None:
        if self.names.get(path) != DIRECTORY:
            raise FileNotFoundError(errno.ENOENT, "simulated", path)
        try:
            self.begin("fsync_directory", path)
        except OSError as error:
            self._failed_syncs[path] += 1
            raise sync_failed(path, error) from error
        if not self.ignore_syncs and self.has_pending(path):
            for change in [change for change in self.pending if change.touches(path)]:
                change.apply(self.durable_names)
            self.pending = [change for change in self.pending if not change.touches(path)]
        self.done()

    @contextmanager
    def syncing_directory(self, path: str) -> Iterator[None]:
        with self.open_directory(path):
            yield
            self.fsync_directory(path)

    @contextmanager
    def open_directory(self, path: str) -> Iterator[None]:
        """Hold a directory open. As on Linux, every holder sees a sync that fails meanwhile."""
        failed = self._failed_syncs[path]
        yield
        if self._failed_syncs[path] > failed:
            raise sync_failed(path, OSError(errno.EIO, "simulated: a concurrent sync failed"))

    def has_pending(self, path: str) -> bool:
        """Return whether the directory ``path`` has changes that are not durable yet."""
        return any(path in change.directories for change in self.pending)

    def listing(self, path: str) -> list[str]:
        if self.names.get(path) != DIRECTORY:
            raise FileNotFoundError(errno.ENOENT, "simulated", path)
        if self._listings is None:
            self._listings = {}
            for name in sorted(self.names):
                directory, _, base = name.rpartition("/")
                if base:
                    self._listings.setdefault(directory or "/", []).append(base)
        return list(self._listings.get(path, ()))

    def exists(self, path: str) -> bool:
        return path in self.names

    def is_directory(self, path: str) -> bool:
        return self.names.get(path) == DIRECTORY

    def change_stamp(self, path: str) -> tuple[int, int]:
        """A checksum of the directory's names stands in for its change time."""
        return 0, zlib.crc32(repr(self.listing(path)).encode())

    def size(self, path: str) -> int:
        return len(self._file(path).cached)

    def lock(self, path: str) -> SimLock:
        if path in self.locked:
            raise lock_is_held(path)
        if path not in self.names:
            self.create(path).close()
        self.locked.add(path)
        return SimLock(self, path)

    # --- fault injection --------------------------------------------------------------------------
    def fail(self, operation: str, nth: int, kind: str, *, part: str = "") -> PlannedFault:
        """Fail the ``nth`` call (1 is the next) of ``operation`` on a path containing ``part``."""
        assert kind in {"eio", "eagain", "enospc", "short"}
        fault = PlannedFault(operation, nth, kind, part)
        self.planned.append(fault)
        return fault

    def crash(self) -> None:
        """Simulate a process crash. The page cache survives."""
        self.boot += 1
        self.locked.clear()

    def write_back(self) -> None:
        """Make all directory changes durable, as a file system does every few seconds."""
        self.durable_names = dict(self.names)
        self.pending = []

    def power_loss(self, rng: random.Random) -> None:
        """Simulate a power loss. ``rng`` decides whether unsynced data is kept, lost or torn."""
        self.crash()
        kept_names = rng.choice([0, len(self.pending), rng.randint(0, len(self.pending))])
        touched = self._inodes()
        self._settle_names(kept_names)
        for inode in touched:
            inode.settle(_draw_kept(inode.unsynced, rng))

    def power_loss_states(self) -> Iterator[SimDisk]:
        """Yield a copy of the disk for each systematic outcome of a power loss.

        Each prefix of the directory changes is combined with all or none of the unsynced data. With
        all directory changes kept, writes are also torn, zeroed, lost singly, kept singly or cut to
        a prefix.
        """
        for names in range(len(self.pending) + 1):
            whole = names == len(self.pending)
            for kept in self._kept_choices() if whole else ("all", "none"):
                state = self.clone()
                state.crash()
                inodes = state._inodes()
                state._settle_names(names)
                for number, inode in enumerate(inodes):
                    inode.settle(_choose(inode.unsynced, number, kept))
                yield state

    def flip_bit(self, path: str, bit: int) -> None:
        """Corrupt a file permanently by flipping one bit."""
        inode = self._file(path)
        for content in (inode.cached, inode.durable):
            if bit // 8 < len(content):
                content[bit // 8] ^= 1 << bit % 8

    def cut_file(self, path: str, size: int) -> None:
        """Corrupt a file permanently by truncating it."""
        inode = self._file(path)
        for content in (inode.cached, inode.durable):
            del content[size:]

    def lose_file(self, path: str) -> None:
        """Remove a file permanently, as file system corruption would."""
        self._file(path)
        self._listings = None
        del self.names[path]
        self.durable_names.pop(path, None)

    def lose_tree(self, path: str) -> None:
        """Remove everything in a directory permanently, as the loss of its device would."""
        self._listings, prefix = None, f"{path}/"
        self.pending = [change for change in self.pending if not change.path.startswith(prefix)]
        for names in (self.names, self.durable_names):
            for name in [name for name in names if name.startswith(prefix)]:
                del names[name]

    def add_directories(self, paths: Sequence[str]) -> None:
        """Create durable directories, without any fault or crash point."""
        self._listings = None
        for names in (self.names, self.durable_names):
            names.update(dict.fromkeys(paths, DIRECTORY))

    def copy_tree(self, source: str, target: str) -> None:
        """Copy a tree like ``cp -a``: the same bytes in new inodes."""
        self._listings = None
        for name in sorted(self.names):
            if name != source and not name.startswith(source + "/"):
                continue
            new = target + name[len(source) :]
            entry = self.names[name]
            if isinstance(entry, Inode):
                made = self._new_inode()
                made.cached = bytearray(entry.cached)
                made.durable = bytearray(entry.cached)
                entry = made
            self.names[new] = self.durable_names[new] = entry

    def clone(self) -> SimDisk:
        """Return an independent copy, which can crash without affecting the original."""
        made: dict[int, Inode] = {}

        def copy_entry(entry: Inode | str | None) -> Inode | str | None:
            if not isinstance(entry, Inode):
                return entry
            if entry.number not in made:
                made[entry.number] = entry.copy()
            return made[entry.number]

        other = copy.copy(self)
        other.on_change = None
        other.names = {path: copy_entry(entry) or DIRECTORY for path, entry in self.names.items()}
        other.durable_names = {
            path: copy_entry(entry) or DIRECTORY for path, entry in self.durable_names.items()
        }
        other.pending = [
            NameChange(change.path, copy_entry(change.target), change.gone)
            for change in self.pending
        ]
        other.locked = set(self.locked)
        other.calls = self.calls.copy()
        other.written = Counter()
        other.planned = [copy.copy(fault) for fault in self.planned]
        return other

    def content(self, path: str) -> bytes:
        return bytes(self._file(path).cached)

    # --- helpers ------------------------------------------------------------------------------
    def begin(self, operation: str, path: str) -> str | None:
        """Count a call and raise the error planned for it. Returns "short" for a short write."""
        self.calls[operation] += 1
        is_change = operation not in _READING
        if is_change and self.changed is not None:
            self.changed.append((operation, path))
        if self.is_full and operation in {"create", "mkdir"}:
            raise DiskFull(errno.ENOSPC, "simulated", path)
        for fault in self.planned:
            matches = fault.operation == operation or (fault.operation == ANY_CHANGE and is_change)
            if not matches or fault.part not in path or fault.nth < 1:
                continue
            fault.nth -= 1
            if fault.nth == 0:
                fault.hits += 1
                if fault.kind == "enospc":
                    raise DiskFull(errno.ENOSPC, "simulated", path)
                if fault.kind == "eio":
                    raise OSError(errno.EIO, "simulated", path)
                if fault.kind == "eagain":
                    raise OSError(errno.EAGAIN, "simulated", path)
                return fault.kind
        return None

    def done(self) -> None:
        if self.on_change is not None:
            self.on_change()

    def _change_name(self, change: NameChange) -> None:
        self._listings = None
        change.apply(self.names)
        self.pending.append(change)
        self.done()

    def _new_inode(self) -> Inode:
        self._inodes_made += 1
        return Inode(self._inodes_made, 1_000_000_000 * self._inodes_made)

    def _file(self, path: str) -> Inode:
        entry = self.names.get(path)
        if entry is None:
            raise FileNotFoundError(errno.ENOENT, "simulated", path)
        if isinstance(entry, str):
            raise IsADirectoryError(errno.EISDIR, "simulated", path)
        return entry

    def _parent_of(self, path: str) -> None:
        if self.names.get(os.path.dirname(path)) != DIRECTORY:
            raise FileNotFoundError(errno.ENOENT, "simulated", path)

    def _inodes(self) -> list[Inode]:
        """Return every inode that a name has referred to since the last sync, ordered by number."""
        entries = [*self.names.values(), *self.durable_names.values()]
        entries += [change.target for change in self.pending if change.target is not None]
        found = {entry.number: entry for entry in entries if isinstance(entry, Inode)}
        return [found[number] for number in sorted(found)]

    def _settle_names(self, kept: int) -> None:
        for change in self.pending[:kept]:
            change.apply(self.durable_names)
        self.pending = []
        names = self.durable_names
        # Parents sort first, so an entry is lost together with its directory.
        for path in sorted(names):
            if path != "/" and os.path.dirname(path) not in names:
                del names[path]
        self.names = dict(names)
        self._listings = None

    def _kept_choices(self) -> list[str]:
        choices = ["all", "none", "head", "tail", "zeroed"]
        for number, inode in enumerate(self._inodes()):
            for at in range(len(inode.unsynced)):
                choices += [f"lost {number} {at}", f"alone {number} {at}", f"prefix {number} {at}"]
        return choices


def _choose(changes: list[Change], inode: int, kept: str) -> list[Change]:
    """Return the part of an inode's unsynced ``changes`` that survives the outcome ``kept``."""
    word, *where = kept.split()
    if word == "none":
        return []
    if word in {"head", "tail"}:  # Every write is torn at the sector boundary nearest its middle.
        return [piece for change in changes for piece in _half(change, word)]
    # The new size reached the disk but the data did not. Earlier content is unchanged.
    if word == "zeroed":
        return [
            change
            if isinstance(change, Resize)
            else Resize(change.offset + len(change.data), grow_only=True)
            for change in changes
        ]
    if not where or int(where[0]) != inode:
        return [] if word == "alone" else list(changes)
    at = int(where[1])
    if word == "lost":
        return changes[:at] + changes[at + 1 :]
    return [changes[at]] if word == "alone" else changes[:at]


def _half(change: Change, part: str) -> list[Change]:
    if isinstance(change, Resize):
        return [change]
    sectors = list(change.sectors())
    middle = len(sectors) // 2
    return list(sectors[:middle] if part == "head" else sectors[middle:])


def _draw_kept(changes: list[Change], rng: random.Random) -> list[Change]:
    match rng.randrange(4):
        case 0:
            return []
        case 1:
            return list(changes)
        case 2:
            return [change for change in changes if rng.random() < 0.5]
    pieces: list[Change] = []
    for change in changes:
        parts = [change] if isinstance(change, Resize) else change.sectors()
        pieces += [piece for piece in parts if rng.random() < 0.5]
    return pieces
