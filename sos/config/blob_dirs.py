"""Checks of the paths of blob disks that need no access to the disks' files."""

import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from sos.host.filesystem import files

BLOB_DIRS_MAX: Final = 64
_INNER_LENGTH: Final = 110  # No path inside a data directory or a blob disk is longer.


def home_directory(data: str) -> str:
    """Return the blob directory inside the data directory."""
    return os.path.join(data, "blobs")


def is_same_path(first: str, second: str) -> bool:
    """Whether both paths lead to one directory after symbolic links are resolved."""
    return first == second or files.comparable_path(first) == files.comparable_path(second)


def check_blob_dirs(paths: Sequence[str], data: str) -> list[str]:
    """Return the problems of the absolute paths in ``--blob-dir``."""
    if len(paths) > BLOB_DIRS_MAX:
        return [f"--blob-dir: a node has at most {BLOB_DIRS_MAX} blob directories"]
    found = (
        (path, unusable_name(path) or overlap(path, paths[:index], data))
        for index, path in enumerate(paths)
    )
    return [f"--blob-dir {path!r} {problem}" for path, problem in found if problem]


def unusable_name(path: str) -> str:
    """Describe why this system cannot keep a node's files at the absolute ``path``, if so."""
    return files.path_problem(path, _INNER_LENGTH)


def overlap(path: str, others: Iterable[str], data: str) -> str | None:
    """Describe how ``path`` collides with other blob directories or the data directory."""
    own = Path(files.comparable_path(path))
    for other in others:
        real = Path(files.comparable_path(other))
        if own == real:
            return f"is the same directory as {other!r}: name each disk once"
        if own.is_relative_to(real) or real.is_relative_to(own):
            relation = "is inside" if own.is_relative_to(real) else "contains"
            return f"{relation} {other!r}: blob directories must not be nested"
    real = Path(files.comparable_path(data))
    home = home_directory(data)
    if (own.is_relative_to(real) or real.is_relative_to(own)) and not is_same_path(path, home):
        return (
            f"overlaps the data directory {data!r}: choose a directory beside it, or give "
            f"{home!r} to keep blobs there too"
        )
    return None
