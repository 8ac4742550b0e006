"""Ties the life of a child process to its parent.

`python -m sos.host.process.child PARENT MODULE ARGUMENT...` sets the parent-death signal and then
runs MODULE. Importing a core or gateway takes seconds on a busy machine. A child that set the
signal only afterwards would outlive a killed supervisor by that long and keep its ports. This
module must therefore import nothing slow.
"""

import ctypes
import os
import runpy
import signal
import sys
import threading
import time
from contextlib import suppress
from typing import Final

import sos

_PR_SET_PDEATHSIG: Final = 1
_SYNCHRONIZE: Final = 0x0010_0000
_PARENT_POLL_S: Final = 0.1
_EXIT_ORPHAN: Final = 71  # The parent is gone, so no process reads this code.
_parents: list[int] = []  # The arguments of ``die_with_parent``. A fork appends its own.


def die_with_parent(parent: int) -> None:
    """Have the kernel kill this process when ``parent``, which started it, exits.

    The signal fires when the *thread* that started this process exits, so supervisors start
    children only from their main thread. If the parent has died already, this process exits at
    once. Other systems than Linux have no such signal, so a thread waits for the parent there.
    """
    _parents.append(parent)
    if sys.platform != "linux":
        threading.Thread(target=_exit_after, args=(parent,), daemon=True).start()
        return
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG) failed")
    if os.getppid() != parent:
        raise SystemExit(_EXIT_ORPHAN)


def _exit_after(parent: int) -> None:
    if sys.platform == "win32":
        # ``getppid`` never changes here, and in a virtual environment it names a launcher.
        kernel = ctypes.WinDLL("kernel32")
        if handle := kernel.OpenProcess(_SYNCHRONIZE, 0, parent):
            kernel.WaitForSingleObject(ctypes.c_void_p(handle), -1)
    else:
        while os.getppid() == parent:
            time.sleep(_PARENT_POLL_S)
    os._exit(_EXIT_ORPHAN)


def child_command(module: str, *arguments: str) -> list[str]:
    """The command line that runs ``module`` as a child of this process."""
    return [*_interpreter(), "-m", "sos.host.process.child", str(os.getpid()), module, *arguments]


def successor_command(module: str, *arguments: str) -> list[str]:
    """The command line that runs ``module`` in place of this process, tied to the same parent."""
    tie = ["sos.host.process.child", str(_parents[-1])] if _parents else []
    return [*_interpreter(), "-m", *tie, module, *arguments]


def _interpreter() -> list[str]:
    """Keep files in the working directory from shadowing modules, unless SOS itself is there."""
    with suppress(OSError):
        if os.path.samefile(os.curdir, os.path.dirname(sos.__path__[0])):
            return [sys.executable]
    return [sys.executable, "-P"]


def main() -> None:
    """Set the parent-death signal, then run MODULE as ``python -m`` would."""
    if len(sys.argv) < 3 or not sys.argv[1].isdigit():
        sys.stderr.write("this module is started by `sos serve`\n")
        raise SystemExit(2)
    die_with_parent(int(sys.argv[1]))
    module = sys.argv[2]
    del sys.argv[:2]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    from sos.host.process import child  # Other modules see the ``_parents`` of this copy.

    child.main()
