"""Work in a thread that no client waits for lets others have its core, as long as that is cheap (docs/decisions/0054)."""

from __future__ import annotations

import ctypes
import os
from contextlib import suppress
from time import perf_counter
from typing import Final, Self

# Through the C library, for ``os.sched_yield`` of Python 3.11 keeps the interpreter's lock; so does a low priority.
_sched_yield: Final = ctypes.CDLL(None).sched_yield
# Of one job. Without a bound copies went at a fifth of their speed on a machine whose cores are always wanted.
_GIVEN_S_MAX: Final = 0.025


class BulkJob:
    """Use it as ``with``: the thread takes no core from another when it wakes up (sched(7), SCHED_BATCH).

    It does nothing under a scheduling policy that an operator chose, or where a sandbox forbids it.
    """

    __slots__ = ("_given_s", "_gives_way")

    def __init__(self) -> None:
        self._given_s = 0.0
        self._gives_way = False

    def __enter__(self) -> Self:
        with suppress(OSError):
            if os.sched_getscheduler(0) == os.SCHED_OTHER:
                os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
                self._gives_way = True
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()

    def give_way(self) -> None:
        """Between two steps: whoever waits for this core goes first."""
        if self._gives_way:
            before = perf_counter()
            _sched_yield()
            self._given_s += perf_counter() - before
            if self._given_s > _GIVEN_S_MAX:
                self._stop()

    def _stop(self) -> None:
        if self._gives_way:
            self._gives_way = False
            with suppress(OSError):
                os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
