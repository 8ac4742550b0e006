"""Lets background work leave the CPU to requests."""

import ctypes
import os
import sys
import time
from contextlib import suppress
from functools import partial
from typing import Final

_BELOW_NORMAL_PRIORITY_CLASS: Final = 0x4000

if sys.platform == "linux":
    # This releases the GIL. A thread with a low nice priority would hold it while it waits for a
    # core.
    sched_yield: Final = os.sched_yield
else:
    sched_yield: Final = partial(time.sleep, 0)


def lower_priority(steps: int) -> None:
    """Add ``steps`` to this process's nice value. Windows has one class for all steps."""
    if sys.platform == "win32":
        this_process = ctypes.c_void_p(-1)
        ctypes.windll.kernel32.SetPriorityClass(this_process, _BELOW_NORMAL_PRIORITY_CLASS)
    else:
        os.nice(steps)


def set_batch_scheduling(*, is_on: bool) -> bool:
    """Move this thread from the default policy to SCHED_BATCH, or back. Return whether it moved."""
    if sys.platform == "linux":
        old, new = (os.SCHED_OTHER, os.SCHED_BATCH) if is_on else (os.SCHED_BATCH, os.SCHED_OTHER)
        with suppress(OSError):
            if os.sched_getscheduler(0) == old:
                os.sched_setscheduler(0, new, os.sched_param(0))
                return True
    return False
