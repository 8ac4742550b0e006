"""Checks of the paths of blob disks that need no access to the disks' files."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

BLOB_DIRS_MAX: Final = 64


def home_directory(data: str) -> str:
    """Return the blob directory inside the data directory."""
    return os.path.join(data, "blobs")


def is_same_path(one: str, other: str) -> bool:
    """Whether both paths lead to one directory after symbolic links are resolved."""
    return one == other or os.path.realpath(one) == os.path.realpath(other)


def check_blob_dirs(paths: Sequence[str], data: str) -> list[str]:
    """Return the problems of the absolute paths in ``--blob-dir``."""
    if len(paths) > BLOB_DIRS_MAX:
        return [f"--blob-dir: a node has at most {BLOB_DIRS_MAX} blob directories"]
    found = ((path, overlap(path, paths[:index], data)) for index, path in enumerate(paths))
    return [f"--blob-dir {path!r} {problem}" for path, problem in found if problem]


def overlap(path: str, others: Iterable[str], data: str) -> str | None:
    """Describe how ``path`` collides with other blob directories or the data directory."""
    own = Path(os.path.realpath(path))
    for other in others:
        real = Path(os.path.realpath(other))
        if own == real:
            return f"is the same directory as {other!r}: name each disk once"
        if own.is_relative_to(real) or real.is_relative_to(own):
            relation = "is inside" if own.is_relative_to(real) else "contains"
            return f"{relation} {other!r}: blob directories must not be nested"
    real, home = Path(os.path.realpath(data)), home_directory(data)
    if (own.is_relative_to(real) or real.is_relative_to(own)) and not is_same_path(path, home):
        return (
            f"overlaps the data directory {data!r}: choose a directory beside it, or give "
            f"{home!r} to keep blobs there too"
        )
    return None


def unmounted_parent(path: str, fstab: str = "/etc/fstab") -> str | None:
    """Return a mount point at or above ``path`` that fstab(5) lists and that is not mounted."""
    own = Path(os.path.realpath(path))
    listed = (os.path.realpath(point) for point in _mount_points(fstab))
    return next((one for one in listed if own.is_relative_to(one) and not is_mounted(one)), None)


def is_mounted(path: str) -> bool:
    """Unlike ``os.path.ismount``, this also sees a bind mount from the same file system."""
    return os.path.ismount(path) or path in _mount_points("/proc/self/mounts")


def mount_point_of(path: str) -> str:
    """Return the mount point of the file system that holds ``path``."""
    real = Path(os.path.realpath(path))
    return next(str(one) for one in (real, *real.parents) if is_mounted(str(one)))


def _mount_points(table: str) -> list[str]:
    try:
        lines = os.fsdecode(Path(table).read_bytes()).splitlines()
    except OSError:
        return []
    rows = (line.split() for line in lines if not line.lstrip().startswith("#"))
    return [
        re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), row[1])
        for row in rows
        if len(row) > 1 and row[1].startswith("/")
    ]
