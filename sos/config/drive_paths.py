"""Lists of drives on a command line, and the file that marks a directory as one of them."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from typing import Final

from sos.base.errors import ConfigProblems

RECORD_NAME: Final = "drives.json"
DRIVES_MAX: Final = 32  # Their default ports end below the default admin port.
_RANGE: Final = re.compile(r"\{(\d{1,9})\.\.\.?(\d{1,9})\}")


def expand_paths(arguments: Iterable[str]) -> list[str]:
    """Expand ranges such as ``/mnt/d{1...4}``, unless that name exists. Raises: ConfigProblems."""
    paths: list[str] = []
    pending = list(arguments)
    while pending:
        if len(paths) + len(pending) > DRIVES_MAX:
            raise ConfigProblems([f"too many drives are given: the limit is {DRIVES_MAX}"])
        path = pending.pop(0)
        if not (found := _RANGE.search(path)) or os.path.exists(path):
            paths.append(path)
            continue
        numbers = range(int(found[1]), int(found[2]) + 1)[: DRIVES_MAX + 1]
        if not numbers:
            raise ConfigProblems([f"{path!r}: a range must begin with its lower number"])
        pending[:0] = (path.replace(found[0], str(n).zfill(len(found[1])), 1) for n in numbers)
    return paths


def is_drive(path: str) -> bool:
    return os.path.exists(os.path.join(path, RECORD_NAME))
