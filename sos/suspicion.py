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
ROTTEN_NAME: Final = "rotten"


def suspect(catalog: Path, mark: str = MARK_NAME) -> None:
    """``catalog``: its directory, here and below."""
    with suppress(OSError):
        (catalog / mark).touch(mode=0o600)


def is_suspect(catalog: Path, mark: str = MARK_NAME) -> bool:
    return (catalog / mark).exists()


def clear(catalog: Path, mark: str = MARK_NAME) -> None:
    """All of it was read and is sound, or that cannot be found out in time."""
    with suppress(OSError):
        (catalog / mark).unlink()
