"""Finds other programs in ``/proc``. Without it, or in another container, none is visible."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.host.filesystem import lookup

_TCP_LISTEN: Final = "0A"


class Listener(Struct, frozen=True):
    port: int
    inode: int  # The processes that share a socket have the same one.


class Program(Struct, frozen=True):
    pid: int
    arguments: list[str]

    def path_of(self, its_path: str) -> str:
        """Return a path that we can open, for one with the program's mounts and directory."""
        return f"/proc/{self.pid}/{'root' if os.path.isabs(its_path) else 'cwd'}/{its_path}"

    def is_same_file(self, its_path: str, our_path: Path) -> bool:
        """Return whether a path, with the program's mounts and directory, names our file."""
        try:
            return our_path.samefile(self.path_of(its_path))
        except PermissionError:  # It belongs to another user, so only the names can be compared.
            return Path(its_path) == our_path.resolve()
        except OSError:
            return False

    def has_open(self, our_path: Path) -> bool:
        """Whether the program is visible with that file open."""
        return any(
            os.path.basename(target) == our_path.name and self.is_same_file(target, our_path)
            for target in self._open_files()
        )

    def _open_files(self) -> Iterator[str]:
        with suppress(OSError):
            for link in Path(f"/proc/{self.pid}/fd").iterdir():
                with suppress(FileNotFoundError):
                    yield os.readlink(link)

    def listeners(self) -> set[Listener] | None:
        """Return its listening TCP sockets, or None if it has another user or another network."""
        process = Path(f"/proc/{self.pid}")
        try:
            if os.readlink(process / "ns/net") != os.readlink("/proc/self/ns/net"):
                return None
            sockets = {target for target in self._open_files() if target.startswith("socket:")}
            paths = lookup.glob(process, "net/tcp*")
            tables = [path.read_text() for path in paths] if sockets else []
        except OSError:
            return None
        rows = (line.split() for table in tables for line in table.splitlines()[1:])
        return {  # proc_net(5): the local address, the state and the inode.
            Listener(int(row[1].rpartition(":")[2], 16), int(row[9]))
            for row in rows
            if row[3] == _TCP_LISTEN and f"socket:[{row[9]}]" in sockets
        }


def own_context() -> object:
    """Return the umask, user, groups, CPUs and namespaces that a child would inherit on Linux."""
    own = Path("/proc/self")
    status = (own / "status").read_bytes()
    identity = re.findall(rb"^(?:Umask|Uid|Gid|Groups|Cpus_allowed):.*", status, re.MULTILINE)
    namespaces = [os.path.realpath(own / "ns" / kind) for kind in ("mnt", "net")]
    return identity, namespaces


def running_programs(prefix: str) -> Iterator[Program]:
    """Yield the processes whose program has a name that starts with ``prefix``."""
    for process in lookup.glob(Path("/proc"), "[0-9]*"):
        try:
            program, *arguments = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
        except OSError:
            continue
        if os.path.basename(program).startswith(prefix):
            yield Program(int(process.name), arguments)


def name_and_parent(pid: int) -> tuple[str, int]:
    """Return the name that `ps` shows, and the parent's id. Raises: OSError."""
    start, _, fields = os.fsdecode(Path(f"/proc/{pid}/stat").read_bytes()).rpartition(")")
    return start.partition("(")[2], int(fields.split()[1])


def child_state(pid: int, parent: int) -> str | None:
    """Return the state as in proc(5), or None if the process is gone or has another parent."""
    try:
        with open(f"/proc/{pid}/stat") as file:
            state, its_parent = file.read().rpartition(")")[2].split()[:2]
    except OSError:
        return None
    return state if int(its_parent) == parent else None


def child_pids(parent: int) -> list[int]:
    """Return the direct children of a process, from /proc."""
    found = []
    for entry in os.listdir("/proc"):
        if not entry.isdigit():
            continue
        try:
            stat = Path(f"/proc/{entry}/stat").read_text()
        except OSError:
            continue
        if int(stat.rpartition(")")[2].split()[1]) == parent:
            found.append(int(entry))
    return sorted(found)


def is_alive(pid: int) -> bool:
    """Whether the process is running.

    A zombie counts as dead only once its last thread has released its files and ports.
    """
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    fields = stat.rpartition(")")[2].split()  # proc_pid_stat(5), starting at the third field
    state = fields[0]
    threads = int(fields[17])
    return state != "Z" or threads > 1


def signal_tree(pid: int, number: int) -> None:
    """Send a signal to a process and its children (SIGSTOP, SIGCONT)."""
    for process_id in (pid, *child_pids(pid)):
        with suppress(ProcessLookupError):
            os.kill(process_id, number)
