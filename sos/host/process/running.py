"""Finds other programs in ``/proc``. Without it, or in another container, none is visible."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple


class Program(NamedTuple):
    pid: int
    arguments: list[str]

    def is_same_file(self, its_path: str, our_path: Path) -> bool:
        """Return whether a path, with the program's mounts and directory, names our file."""
        base = "root" if os.path.isabs(its_path) else "cwd"
        try:
            return our_path.samefile(f"/proc/{self.pid}/{base}/{its_path}")
        except PermissionError:  # It belongs to another user, so only the names can be compared.
            return Path(its_path) == our_path.resolve()
        except OSError:
            return False


def running_programs(prefix: str) -> Iterator[Program]:
    """Yield the processes whose program has a name that starts with ``prefix``."""
    for process in Path("/proc").glob("[0-9]*"):
        try:
            program, *arguments = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
        except OSError:
            continue
        if os.path.basename(program).startswith(prefix):
            yield Program(int(process.name), arguments)
