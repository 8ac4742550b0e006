"""Marks that have a catalog looked at: read in full, whatever its size (docs/decisions/0094); or searched for rotten small bodies (0112).

On damaged pages LMDB may end its process by a signal, and nothing says then what it was reading. A mark is a hint: the
disk may not take it.
"""

from __future__ import annotations

import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

# As ``Popen.returncode`` tells them.
CRASH_CODES: Final = frozenset({-signal.SIGBUS, -signal.SIGSEGV, -signal.SIGABRT})
MARK_NAME: Final = "suspect"
_ROTTEN_NAME: Final = "rotten"


def suspect(catalog: Path) -> None:
    """``catalog``: its directory, here and below."""
    _leave(catalog / MARK_NAME)


def is_suspect(catalog: Path) -> bool:
    return (catalog / MARK_NAME).exists()


def clear(catalog: Path) -> None:
    """All of it was read and is sound, or that cannot be found out in time."""
    _remove(catalog / MARK_NAME)


def note_rotten_bodies(catalog: Path) -> None:
    """A start has passed some."""
    _leave(catalog / _ROTTEN_NAME)


def has_rotten_bodies(catalog: Path) -> bool:
    return (catalog / _ROTTEN_NAME).exists()


def clear_rotten_bodies(catalog: Path) -> None:
    """All are put back."""
    _remove(catalog / _ROTTEN_NAME)


def _leave(mark: Path) -> None:
    with suppress(OSError):
        mark.touch(mode=0o600)


def _remove(mark: Path) -> None:
    with suppress(OSError):
        mark.unlink()
