"""Every state that a crash may leave of one node's directory, from its recorded operations (``faults.md`` 3.4).

What a sync covered stays; of the rest any part may be there. Tried are: all of it (*prefix*), none (*bare*), each write
*lost* or *alone*, *torn* at a sector and at a page, *zeroed*, *stale* (older bytes of the same kind of file in its place),
each prefix of the changes of *names* with and without the bytes, changes of names lost in one directory only (*free*: stricter
than ext4 and xfs), and *random* parts.
"""

from __future__ import annotations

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
Kept = Mapping[int, Sequence[Change]]  # inode number -> the unsynced changes that arrived


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """One directory after a crash: path -> bytes, or None for a directory. ``key`` is equal for equal states."""

    kind: str
    key: bytes
    files: dict[str, bytes | None]


@dataclass(slots=True)
class Directory:
    """A node's directory while its operations are replayed."""

    disk: SimDisk = field(default_factory=SimDisk)
    _digests: dict[tuple[int, bytes], tuple[bytes, bytes]] = field(default_factory=dict)
    _is_new: bool = False  # something changed since the states were told
    _old: bytes = b""  # of the last write that was synced: what a recycled block may show

    @classmethod
    def after(cls, state: State) -> Directory:
        """As a machine finds it that was without power: all that is there is durable."""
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
        """One more operation; its paths begin with a slash."""
        disk, path = self.disk, operation.path
        self._is_new |= operation.kind != "sync"
        match operation.kind:
            case "create" if not disk.exists(path):  # else it is older than the recording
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
            self._old = max((write.data for write in writes), key=len)
        inode.sync()
        self._digests = {
            key: value for key, value in self._digests.items() if key[0] != inode.number
        }

    # --- states -------------------------------------------------------------------------------------
    def as_it_is(self) -> State:
        """The plain crash: everything so far, nothing after."""
        return self._state("prefix", self.disk.pending, self._everything())

    def states(self, rng: random.Random) -> Iterator[Callable[[], State]]:
        """All that a power cut may leave now, to be made before the next is asked for. Equal ones may come twice.

        None when nothing but syncs came since they were told: there are only fewer of them then.
        """
        if not self._is_new:
            return
        self._is_new = False
        disk, whole = self.disk, self._everything()
        if len(disk.pending) > _PENDING_MAX:  # a file system writes the oldest by itself
            disk.durable_names = _names_after(disk.durable_names, disk.pending[:-_PENDING_MAX])
            disk.pending = disk.pending[-_PENDING_MAX:]
        pending = disk.pending
        yield self.as_it_is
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
            border = cut - change.offset % SECTOR_BYTES  # a sector arrives whole or not at all
            if 0 < border < size:
                end = Resize(change.offset + size, grow_only=True)
                yield instead("torn", [Write(change.offset, change.data[:border]), end])
                yield instead("torn", [Write(change.offset + border, change.data[border:])])
        yield instead("zeroed", [Resize(change.offset + size, grow_only=True)])
        if self._old and change.offset >= len(inode.durable):
            old = (self._old * (size // len(self._old) + 1))[:size]
            yield instead("stale", [Write(change.offset, old)])

    def _everything(self) -> dict[int, Sequence[Change]]:
        return {inode.number: inode.unsynced for inode in self.disk._inodes() if inode.unsynced}

    def _state(self, kind: str, renamed: Sequence[NameChange], kept: Kept) -> State:
        """What is durable, with these changes of names and of files."""
        names = _names_after(self.disk.durable_names, renamed)
        files: dict[str, bytes | None] = {}
        digests: list[bytes] = []
        for path in sorted(names):
            entry = names[path]
            if path != "/" and (path.rpartition("/")[0] or "/") not in names:
                continue  # what lost its directory is lost too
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
        """Digest and bytes of a file of which ``changes`` arrived."""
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
