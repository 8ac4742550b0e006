"""Marker files that request a full check of the catalog, or a search for corrupt inline bodies.

Damaged pages can kill the process with a signal, which leaves no record of what LMDB was reading. A
marker makes the next start check the catalog whatever its size. Markers are only hints, because
writing one can fail.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from sos.host.anchor import anchored, overwrite

MARK_NAME: Final = "suspect"
_CORRUPT_BODIES_NAME: Final = "rotten"


def suspect(catalog: Path) -> None:
    """Request a full check. In this module, ``catalog`` is the catalog's directory."""
    _leave(catalog / MARK_NAME)


def is_suspect(catalog: Path) -> bool:
    return (catalog / MARK_NAME).exists()


def clear(catalog: Path) -> None:
    """Remove the request, after the check passed or could not finish in time."""
    _remove(catalog / MARK_NAME)


def note_corrupt_bodies(catalog: Path) -> None:
    """Record that the startup check tolerated corrupt inline bodies."""
    _leave(catalog / _CORRUPT_BODIES_NAME)


def has_corrupt_bodies(catalog: Path) -> bool:
    return (catalog / _CORRUPT_BODIES_NAME).exists()


def clear_corrupt_bodies(catalog: Path) -> None:
    """Record that all corrupt inline bodies are repaired."""
    _remove(catalog / _CORRUPT_BODIES_NAME)


def _leave(mark: Path) -> None:
    with suppress(OSError):
        overwrite(mark, b"")


def _remove(mark: Path) -> None:
    with suppress(OSError):
        os.unlink(anchored(mark))
