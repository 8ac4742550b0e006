"""The mark that has a catalog of any size read in full (docs/decisions/0094).

On damaged pages LMDB may end its process by a signal, and nothing says then what it was reading. The mark is a hint: the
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


def suspect(catalog: Path) -> None:
    """``catalog``: its directory, here and below."""
    with suppress(OSError):
        (catalog / MARK_NAME).touch(mode=0o600)


def is_suspect(catalog: Path) -> bool:
    return (catalog / MARK_NAME).exists()


def clear(catalog: Path) -> None:
    """All of it was read and is sound, or that cannot be found out in time."""
    with suppress(OSError):
        (catalog / MARK_NAME).unlink()
