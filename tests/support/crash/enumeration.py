"""Enumerates the states in which a crash can leave a node's directory, from recorded operations.

Synced data always survives, and any part of the unsynced data may. The kinds of state are:

- prefix: all unsynced changes survive.
- bare: no unsynced change survives.
- lost, alone: one write is missing, or is the only one that survives.
- torn: one write is split at a sector or page boundary.
- zeroed: the file grew, but the data of one write did not reach the disk.
- stale: older bytes of the same kind of file appear in place of one write.
- names: a prefix of the directory changes survives, with or without the file data.
- free: the changes of one directory are lost, which is stricter than ext4 and XFS.
- random: a random subset survives.
"""

import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from sos.base.checksum import xxhash128
from tests.support.crash.recording import Operation
from tests.support.faults.simdisk import (
    DIRECTORY,
    SECTOR_BYTES,
    Change,
    Inode,
    NameChange,
    Resize,
    SimDisk,
    Write,
    apply_change,
)

_PAGE_BYTES: Final = 4096
_RANDOM: Final = 3
_PENDING_MAX: Final = 24
Names = dict[str, Inode | str]
# Maps an inode number to its unsynced changes that reached the disk.
Kept = Mapping[int, Sequence[Change]]


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """A directory after a crash.

    ``files`` maps each path to its bytes, or to None for a directory. Equal states have the same
    ``key``.
    """

    kind: str
    key: bytes
    files: dict[str, bytes | None]


@dataclass(slots=True)
class Directory:
    """A node's directory while its operations are replayed."""

    disk: SimDisk = field(default_factory=SimDisk)
    _digests: dict[tuple[int, bytes], tuple[bytes, bytes]] = field(default_factory=dict)
    _has_changed: bool = False  # Whether the disk changed since the last call of ``states``.
    _stale_data: bytes = b""  # Data of the last synced write, which a recycled block may expose.

    @classmethod
    def after(cls, state: State) -> Directory:
        """Return the directory after a power loss that left ``state``; everything is durable."""
        directory = cls()
        for path, content in state.files.items():
            if content is not None:
                file = directory.disk.create(path)
                file.pwrite(content, 0)
                file.fsync()
            elif path != "/":
                directory.disk.mkdir(path)
        directory.disk.write_back()
        return directory

    def replay(self, operation: Operation) -> None:
        """Apply one operation, whose paths start with a slash."""
        disk, path = self.disk, operation.path
        self._has_changed |= operation.kind != "sync"
        match operation.kind:
            # A file that already exists predates the recording.
            case "create" if not disk.exists(path):
                disk.create(path)
            case "write":
                inode = disk._file(path)
                write = Write(operation.offset, operation.data)
                if operation.is_synced:
                    apply_change(inode.cached, write)
                    apply_change(inode.durable, write)
                else:
                    inode.change(write)
            case "resize":
                disk._file(path).change(Resize(operation.offset))
            case "grow":
                disk._file(path).change(Resize(operation.offset, grow_only=True))
            case "rename":
                disk.rename(path, operation.other)
            case "unlink":
                disk.unlink(path)
            case "mkdir":
                disk.mkdir(path)
            case "rmdir":
                disk.rmdir(path)
            case "sync":
                self._sync(path)

    def _sync(self, path: str) -> None:
        if self.disk.names[path] == DIRECTORY:
            self.disk.fsync_directory(path)
            return
        inode = self.disk._file(path)
        writes = [change for change in inode.unsynced if isinstance(change, Write)]
        if writes:
            self._stale_data = max((write.data for write in writes), key=len)
        inode.sync()
        self._digests = {
            key: value for key, value in self._digests.items() if key[0] != inode.number
        }

    # --- states -----------------------------------------------------------------------------------
    def current_state(self) -> State:
        """Return the state in which every operation so far has reached the disk."""
        return self._state("prefix", self.disk.pending, self._everything())

    def states(self, rng: random.Random) -> Iterator[Callable[[], State]]:
        """Yield a factory for each state that a power loss could leave now.

        Call each factory before requesting the next one. States may repeat. Nothing is yielded if
        only syncs happened since the last call, because a sync only removes possible states.
        """
        if not self._has_changed:
            return
        self._has_changed = False
        disk, whole = self.disk, self._everything()
        # A file system writes back its oldest changes without a sync.
        if len(disk.pending) > _PENDING_MAX:
            disk.durable_names = _names_after(disk.durable_names, disk.pending[:-_PENDING_MAX])
            disk.pending = disk.pending[-_PENDING_MAX:]
        pending = disk.pending
        yield self.current_state
        yield partial(self._state, "bare", [], {})
        for count in range(len(pending)):
            yield partial(self._state, "names", pending[:count], whole)
            yield partial(self._state, "names", pending[:count], {})
        yield partial(self._state, "names", pending, {})
        for directory in sorted({d for change in pending for d in change.directories}):
            kept = [change for change in pending if directory not in change.directories]
            yield partial(self._state, "free", kept, whole)
        for inode in disk._inodes():
            for at in range(len(inode.unsynced)):
                yield from self._one_change(inode, at, whole)
        for _ in range(_RANDOM if pending or whole else 0):
            kept = pending[: rng.randint(0, len(pending))]
            part = {n: [c for c in changes if rng.random() < 0.5] for n, changes in whole.items()}
            yield partial(self._state, "random", kept, part)

    def _one_change(self, inode: Inode, at: int, whole: Kept) -> Iterator[Callable[[], State]]:
        pending, changes, number = self.disk.pending, inode.unsynced, inode.number
        change = changes[at]

        def instead(kind: str, pieces: list[Change]) -> Callable[[], State]:
            arrived = [*changes[:at], *pieces, *changes[at + 1 :]]
            return partial(self._state, kind, pending, {**whole, number: arrived})

        yield instead("lost", [])
        yield partial(self._state, "alone", pending, {number: [change]})
        if isinstance(change, Resize):
            return
        size = len(change.data)
        for cut in (SECTOR_BYTES, _PAGE_BYTES, size - size % SECTOR_BYTES):
            boundary = cut - change.offset % SECTOR_BYTES  # Sector writes are atomic.
            if 0 < boundary < size:
                end = Resize(change.offset + size, grow_only=True)
                yield instead("torn", [Write(change.offset, change.data[:boundary]), end])
                yield instead("torn", [Write(change.offset + boundary, change.data[boundary:])])
        yield instead("zeroed", [Resize(change.offset + size, grow_only=True)])
        if self._stale_data and change.offset >= len(inode.durable):
            old = (self._stale_data * (size // len(self._stale_data) + 1))[:size]
            yield instead("stale", [Write(change.offset, old)])

    def _everything(self) -> dict[int, Sequence[Change]]:
        return {inode.number: inode.unsynced for inode in self.disk._inodes() if inode.unsynced}

    def _state(self, kind: str, renamed: Sequence[NameChange], kept: Kept) -> State:
        """Return the durable state plus the given directory changes and file changes."""
        names = _names_after(self.disk.durable_names, renamed)
        files: dict[str, bytes | None] = {}
        digests: list[bytes] = []
        for path in sorted(names):
            entry = names[path]
            if path != "/" and (path.rpartition("/")[0] or "/") not in names:
                continue  # An entry is lost together with its parent directory.
            if isinstance(entry, str):
                files[path] = None
                digests.append(b"/")
            else:
                digest, content = self._settled(entry, kept.get(entry.number, ()))
                files[path] = content
                digests.append(digest)
        key = xxhash128("\0".join(files).encode() + b"".join(digests))
        return State(kind=kind, key=key, files=files)

    def _settled(self, inode: Inode, changes: Sequence[Change]) -> tuple[bytes, bytes]:
        """Return the digest and content of a file after ``changes`` reached the disk."""
        if not changes and (known := self._digests.get((inode.number, b""))) is not None:
            return known
        content = bytearray(inode.durable)
        for change in changes:
            apply_change(content, change)
        arrived = bytes(content)
        settled = xxhash128(arrived), arrived
        if not changes:
            self._digests[inode.number, b""] = settled
        return settled


def _names_after(durable: Names, changes: Sequence[NameChange]) -> Names:
    names = dict(durable)
    for change in changes:
        change.apply(names)
    return names
