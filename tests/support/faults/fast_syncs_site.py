"""A ``sitecustomize`` module that makes each sync sleep as briefly as that of an SSD.

A sync on tmpfs never gives up the CPU, and one on a real disk takes as long as the machine's other
users make it. Files beside this module add faults to the syncs of the Raft log:

- ``busy``: another thread runs Python code, and so competes for the interpreter lock.
- ``slow``: each sync takes ``SLOW_SYNC_S``.
- ``pause``: the process stops itself in each sync, until it gets SIGCONT.
"""

import os
import signal
import sys
import threading
import time
from pathlib import Path

SYNC_S = 0.0005
SLOW_SYNC_S = 0.25
_BUSY = Path(__file__).with_name("busy")
_SLOW = Path(__file__).with_name("slow")
_PAUSE = Path(__file__).with_name("pause")


def _spin():
    while _BUSY.exists():
        for _ in range(3_000_000):
            pass


_spinner = threading.Thread(target=_spin, daemon=True)


def _sync(descriptor):
    caller = sys._getframe()
    while caller and caller.f_code.co_name != "_measure":
        caller = caller.f_back
    # Each look at a file would wait for the lock once more, so the looks end with ``busy``.
    if caller and _spinner.ident is None:
        _sync.seconds = SLOW_SYNC_S if _SLOW.exists() else SYNC_S
        if _BUSY.exists():
            _spinner.start()
        elif _PAUSE.exists():
            os.kill(os.getpid(), signal.SIGSTOP)
    time.sleep(_sync.seconds if caller else SYNC_S)


if __name__ == "sitecustomize":
    os.fsync = _sync
    os.fdatasync = _sync
