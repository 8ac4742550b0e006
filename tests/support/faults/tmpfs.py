"""A small real file system, for tests that fill it (needs root)."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from sos.tools.checkers.prove.disk import fill, free


@contextmanager
def small_disk(directory: Path, size_bytes: int) -> Iterator[None]:
    """Mount a tmpfs at ``directory`` within the block. Raises CalledProcessError or OSError."""
    options = f"size={size_bytes},mode=0700"
    subprocess.run(
        ["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(directory)],
        check=True,
        capture_output=True,
    )
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(directory)], check=True, capture_output=True)


def leave_inodes(directory: Path, count: int) -> None:
    """Leave ``count`` free inodes in the tmpfs at ``directory``. Raises CalledProcessError."""
    space = os.statvfs(directory)
    options = f"remount,nr_inodes={space.f_files - space.f_ffree + count}"
    subprocess.run(["mount", "-o", options, str(directory)], check=True, capture_output=True)


__all__ = ["fill", "free", "leave_inodes", "small_disk"]
