"""Records a program's system calls on one directory with strace and parses them into operations.

An unknown call on a tracked file aborts the recording, because a write that is not modelled would
invalidate every state built from it.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from copy import replace
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

_TRACED: Final = "%file,%desc,msync,mmap,io_uring_setup,sync"
# The data of these calls would dominate the trace, so strace does not decode it.
_UNDECODED: Final = "read,pread64,readv,preadv,preadv2"
_LINE: Final = re.compile(rb"^\d+\s+(\w+)\((.*)\)\s+= (-?\d+)")
_TEXT: Final = re.compile(rb'"((?:\\x[0-9a-f]{2})*)"(\.\.\.)?')
_OPENED: Final = re.compile(rb"(-?\d+|AT_FDCWD)<((?:\\x[0-9a-f]{2})*)>")
_NUMBER: Final = re.compile(rb"-?\d+$")
# These calls change nothing that a power loss could undo, or nothing that start-up reads.
_IGNORED: Final = frozenset(
    [
        "close",
        "fstat",
        "stat",
        "lstat",
        "newfstatat",
        "statx",
        "statfs",
        "fstatfs",
        "getdents64",
        "fcntl",
        "flock",
        "ioctl",
        "chmod",
        "fchmod",
        "fchmodat",
        "utimensat",
        "access",
        "faccessat",
        "faccessat2",
        "readlink",
        "readlinkat",
        "getcwd",
        "chdir",
        "poll",
        "ppoll",
        "select",
        "fadvise64",
        "sync_file_range",
        "execve",
        "read",
        "pread64",
        "readv",
        "preadv",
        "preadv2",
        "openat2",  # Only cached reads use it.
        "cachestat",
        "dup",
        "dup2",
        "dup3",
        "epoll_ctl",
        "getxattr",
        "lgetxattr",
    ]
)
# LMDB reinitializes this file, so writes through its mapping do not matter.
_LOCK_FILE: Final = "lock.mdb"

Kind = Literal[
    "create", "write", "resize", "grow", "rename", "unlink", "mkdir", "rmdir", "sync", "mark"
]


class NotModelled(Exception):
    """The recorded program made a call on its files that this module does not model."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """One change, one sync, or one line that the program printed (``mark``).

    ``path`` is relative to the tracked directory.
    """

    kind: Kind
    path: str = ""
    other: str = ""  # The new name for a rename, or the text for a mark.
    offset: int = 0  # The offset for a write, or the size for a resize.
    data: bytes = b""
    is_synced: bool = False  # The file was opened with O_DSYNC or O_SYNC.

    def inside(self) -> Operation:
        """Return the operation with paths relative to their first component, a node's directory."""
        path, other = self.path.partition("/")[2], self.other.partition("/")[2]
        return replace(self, path=f"/{path}", other=f"/{other}")


def record(module: str, directory: Path, log: Path, *, seed: int = 1) -> list[Operation]:
    """Run ``python -m MODULE DIRECTORY SEED`` under strace and return its operations.

    Raises NotModelled or CalledProcessError.
    """
    command = ["strace", "-f", "-q", "-y", "-xx", "-s", str(1 << 20), "-o", str(log)]
    command += ["--seccomp-bpf", "-e", f"trace={_TRACED}", "-e", f"raw={_UNDECODED}"]
    subprocess.run(
        [*command, sys.executable, "-m", module, str(directory), str(seed)],
        check=True,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        env={**os.environ, "PYTHONHASHSEED": "0"},
    )
    with log.open("rb") as lines:
        return list(_Parser(str(directory)).parse(lines))


def _text(escaped: bytes) -> bytes:
    return bytes.fromhex(escaped.replace(b"\\x", b"").decode())


class _Parser:
    def __init__(self, directory: str) -> None:
        self._root = f"{directory}/"
        # The file position of each descriptor, for ``write`` and ``writev``.
        self._offsets: dict[int, int] = {}
        self._synced: set[int] = set()  # Descriptors whose writes are durable immediately.
        self._files: set[str] = set()

    def parse(self, lines: Iterable[bytes]) -> Iterator[Operation]:
        """Parse a trace. A call that strace split across two lines is ordered by its completion."""
        unfinished: dict[bytes, bytes] = {}
        for line in lines:
            thread = line.split(None, 1)[0]
            if (at := line.find(b" <unfinished ...>")) >= 0:
                unfinished[thread] = line[:at]
                continue
            if (at := line.find(b" resumed>")) >= 0:
                line = unfinished.pop(thread) + line[at + len(b" resumed>") :]
            match = _LINE.match(line)
            if match is None or match[3].startswith(b"-"):
                continue  # The line reports a signal, an exit or a failed call.
            yield from self._call(match[1].decode(), match[2], int(match[3]))

    def _call(self, call: str, arguments: bytes, result: int) -> Iterator[Operation]:
        opened = _OPENED.match(arguments)
        descriptor = -1 if opened is None or opened[1] == b"AT_FDCWD" else int(opened[1])
        own = "" if opened is None else _text(opened[2]).decode(errors="replace")
        if call == "write" and descriptor == 1:
            yield Operation(kind="mark", other=self._data(arguments, result).decode().strip())
            return
        if call in ("open", "openat", "creat"):
            yield from self._open(arguments, own, result)
            return
        if call in _IGNORED:
            return
        if call == "mmap":
            self._check_mapping(arguments)
            return
        names = [] if "write" in call else self._names(arguments, own, descriptor)
        if descriptor >= 0 and not names:
            names = [own]
        if not any(name.startswith(self._root) for name in names):
            return
        yield from self._change(call, arguments, result, descriptor, names)

    def _change(
        self, call: str, arguments: bytes, result: int, descriptor: int, names: list[str]
    ) -> Iterator[Operation]:
        path = names[0][len(self._root) :]
        if path.endswith(" (deleted)"):
            return
        last = _NUMBER.search(arguments)
        number = 0 if last is None else int(last[0])
        is_synced = descriptor in self._synced
        match call:
            case "pwrite64" | "pwritev":
                data = self._data(arguments, result)
                yield Operation(
                    kind="write", path=path, offset=number, data=data, is_synced=is_synced
                )
            case "write" | "writev":
                data, offset = self._data(arguments, result), self._offsets.get(descriptor, 0)
                self._offsets[descriptor] = offset + result
                yield Operation(
                    kind="write", path=path, offset=offset, data=data, is_synced=is_synced
                )
            case "lseek":
                self._offsets[descriptor] = result
            case "ftruncate":
                yield Operation(kind="resize", path=path, offset=number)
            case "fallocate":
                start = int(arguments.rsplit(b",", 2)[1])
                yield Operation(kind="grow", path=path, offset=start + number)
            case "fsync" | "fdatasync":
                yield Operation(kind="sync", path=path)
            case "rename" | "renameat" | "renameat2":
                self._files.discard(path)
                new = names[1][len(self._root) :]
                self._files.add(new)
                yield Operation(kind="rename", path=path, other=new)
            case "unlink" | "unlinkat" | "rmdir":
                is_directory = call == "rmdir" or b"AT_REMOVEDIR" in arguments
                self._files.discard(path)
                yield Operation(kind="rmdir" if is_directory else "unlink", path=path)
            case "mkdir" | "mkdirat":
                yield Operation(kind="mkdir", path=path)
            case _:
                raise NotModelled(f"{call} on {path}")

    def _open(self, arguments: bytes, directory: str, descriptor: int) -> Iterator[Operation]:
        self._offsets[descriptor] = 0
        self._synced.discard(descriptor)
        name = self._names(arguments, directory, -1)[0]
        if not name.startswith(self._root):
            return
        path = name[len(self._root) :]
        if b"O_APPEND" in arguments or b"O_TMPFILE" in arguments:
            raise NotModelled(f"open of {path} with {arguments[-60:]!r}")
        if b"SYNC" in arguments:
            self._synced.add(descriptor)
        if b"O_CREAT" in arguments and path not in self._files:
            self._files.add(path)
            yield Operation(kind="create", path=path)
        if b"O_TRUNC" in arguments:
            yield Operation(kind="resize", path=path, offset=0)

    def _names(self, arguments: bytes, own: str, descriptor: int) -> list[str]:
        """Return the absolute paths in a call's arguments."""
        names = [_text(match[1]).decode(errors="replace") for match in _TEXT.finditer(arguments)]
        return [os.path.normpath(os.path.join(own or "/", name)) for name in names if name]

    def _data(self, arguments: bytes, count: int) -> bytes:
        parts = []
        for match in _TEXT.finditer(arguments):
            if match[2]:
                raise NotModelled("strace truncated the data of a write")
            parts.append(_text(match[1]))
        return b"".join(parts)[:count]

    def _check_mapping(self, arguments: bytes) -> None:
        """Reject writable shared mappings, whose stores strace cannot see. SOS uses ``pwrite``."""
        if b"MAP_SHARED" not in arguments or b"PROT_WRITE" not in arguments:
            return
        for match in _OPENED.finditer(arguments):
            path = _text(match[2]).decode(errors="replace")
            if path.startswith(self._root) and not path.endswith(_LOCK_FILE):
                raise NotModelled(f"a writable mapping of {path}")
