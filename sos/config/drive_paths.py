"""Lists of drives on a command line, and the file that marks a directory as one of them."""

import os
import re
import stat
from collections.abc import Iterable
from typing import Final

from sos.base.errors import ConfigProblems
from sos.host.filesystem import files
from sos.host.filesystem.lookup import visible_mode

RECORD_NAME: Final = "drives.json"
STORE_NAME: Final = ".sos"  # The data directory inside a converted MinIO volume.
CONVERSION_NAME: Final = ".conversion"  # The conversion's own files, inside that directory.
CONVERSION_RECORD: Final = f"{CONVERSION_NAME}/record"
CONVERSION_LOSSES: Final = f"{CONVERSION_NAME}/losses.jsonl"  # Written at the conversion's end.
UNFINISHED_CONVERSION: Final = f"{CONVERSION_NAME}/unfinished"
CONVERTED_ELSEWHERE: Final = ".sos-converted"  # On a drive of MinIO whose store is on other drives.
INSIDE_RESTORE: Final = "SOS_INSIDE_RESTORE"  # Set only for the store that `sos restore` runs.
DRIVES_MAX: Final = 32  # Their default ports end below the default admin port.
_NUMBERS: Final = re.compile(r"\{(\d{1,9})\.\.\.?(\d{1,9})\}")
_HEXADECIMAL: Final = re.compile(r"\{([0-9a-f]{1,9})\.\.\.([0-9a-f]{1,9})\}")
_LETTERS: Final = re.compile(r"\{([a-z])\.\.\.?([a-z])\}")


def expand_paths(arguments: Iterable[str], limit: int = DRIVES_MAX) -> list[str]:
    """Expand ``d{1...4}`` and ``sd{a...d}``, unless that name exists. Raises: ConfigProblems."""
    paths: list[str] = []
    pending = list(arguments)
    while pending:
        if len(paths) + len(pending) > limit:
            raise ConfigProblems([f"too many drives are given: the limit is {limit}"])
        path = pending.pop(0)
        if (expanded := _expand_one_range(path, limit)) is None:
            paths.append(path)
        elif expanded:
            pending[:0] = expanded
        else:
            raise ConfigProblems([f"{path!r}: a range must begin with its lower number or letter"])
    return paths


def _expand_one_range(path: str, limit: int) -> list[str] | None:
    """Return None if ``path`` is the name of one directory."""
    if (found := _NUMBERS.search(path)) and not os.path.exists(path):
        first, last = found.groups()
        numbers = range(int(first), int(last) + 1)[: limit + 1]
        items = [str(number).zfill(len(first)) for number in numbers]
        is_padding_unclear = last.startswith("0") and len(last) > len(first)
        if is_padding_unclear and not any(_exists_with(found, item) for item in items):
            raise ConfigProblems([f"{path!r}: pad both ends of the range, as in {{01...04}}"])
    elif (found := _LETTERS.search(path)) and not _exists_with(found, found[0]):
        items = [chr(code) for code in range(ord(found[1]), ord(found[2]) + 1)]
    elif (found := _HEXADECIMAL.search(path)) and not _exists_with(found, found[0]):
        numbers = range(int(found[1], 16), int(found[2], 16) + 1)[: limit + 1]
        items = [f"{number:x}".zfill(len(found[1])) for number in numbers]
    else:
        return None
    return [path.replace(found[0], item, 1) for item in items]


def _exists_with(found: re.Match[str], item: str) -> bool:
    """Whether the directory whose name has the range exists, with ``item`` in the range's place."""
    before, _, after = found.string.partition(found[0])
    rest_of_name = after.replace(os.sep, "/").partition("/")[0]
    return os.path.exists(os.path.expanduser(before + item + rest_of_name))


def has_store(path: str) -> bool:
    """Whether a node has used the directory, alone or as one of several drives. Raises: OSError."""
    return stat.S_ISREG(visible_mode(os.path.join(path, "identity"))) or is_drive(path)


def store_of(path: str) -> str:
    """Return the data directory inside a converted MinIO volume, or ``path``. Raises: OSError."""
    inner = os.path.join(path, STORE_NAME)
    return inner if stat.S_ISDIR(visible_mode(inner)) and not has_store(path) else path


def store_or_failed_drive(path: str) -> str:
    """Like ``store_of``, but return a failing drive as it is, so that the others can be used."""
    try:
        return store_of(path)
    except OSError:
        return path


def given_path(path: str, among: Iterable[str]) -> str:
    """Return the path by which the operator knows a drive. ``among`` are the store's drives. Pure.

    For a converted store, that is the volume: the operator mounts it, and commands accept it.
    """
    is_converted = all(os.path.basename(drive) == STORE_NAME for drive in (path, *among))
    return os.path.dirname(path) if is_converted else path


def create_inner_store(path: str) -> None:
    """Create the data directory on an empty drive of a converted store. Raises: OSError."""
    if os.path.basename(path) == STORE_NAME and not os.path.lexists(path):
        files.make_directory(path)


def is_drive(path: str) -> bool:
    return bool(visible_mode(os.path.join(path, RECORD_NAME)))
