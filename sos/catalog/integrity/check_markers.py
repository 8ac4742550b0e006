"""Marker files that request a full check of the catalog, or a search for corrupt inline bodies.

Damaged pages can kill the process with a signal, which leaves no record of what LMDB was reading. A
marker makes the next start check the catalog whatever its size. Markers are only hints, because
writing one can fail.
"""

import faulthandler
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from sos.host.filesystem import lookup
from sos.host.filesystem.anchor import anchored, overwrite
from sos.host.filesystem.files import open_file

MARK_NAME: Final = "suspect"
_CRASH_NAME: Final = "crash"  # A crash writes its traceback here. An empty file requests nothing.
_CORRUPT_BODIES_NAME: Final = "rotten"


def suspect(catalog: Path) -> None:
    """Request a full check. In this module, ``catalog`` is the catalog's directory."""
    _create(catalog / MARK_NAME)


def record_crashes(catalog: Path) -> None:
    """Request a full check if this process crashes. A supervisor does that for its children."""
    with suppress(OSError):
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        faulthandler.enable(open_file(anchored(catalog / _CRASH_NAME), flags))


def requests(catalog: Path) -> list[Path]:
    """Return the files that request a full check."""
    mark = catalog / MARK_NAME
    crash = catalog / _CRASH_NAME
    found = [mark] if lookup.exists(mark) else []
    with suppress(OSError):
        if crash.stat().st_size:
            found.append(crash)
    return found


def is_suspect(catalog: Path) -> bool:
    return bool(requests(catalog))


def clear(catalog: Path) -> None:
    """Remove the request, after the check passed or could not finish in time."""
    _remove(catalog / MARK_NAME)
    with suppress(OSError):
        os.truncate(anchored(catalog / _CRASH_NAME), 0)


def note_corrupt_bodies(catalog: Path) -> None:
    """Record that the startup check tolerated corrupt inline bodies."""
    _create(catalog / _CORRUPT_BODIES_NAME)


def has_corrupt_bodies(catalog: Path) -> bool:
    return lookup.exists(catalog / _CORRUPT_BODIES_NAME)


def clear_corrupt_bodies(catalog: Path) -> None:
    """Record that all corrupt inline bodies are repaired."""
    _remove(catalog / _CORRUPT_BODIES_NAME)


def _create(mark: Path) -> None:
    with suppress(OSError):
        overwrite(mark, b"")


def _remove(mark: Path) -> None:
    with suppress(OSError):
        os.unlink(anchored(mark))
