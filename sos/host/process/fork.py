"""Processes of a node that begin as copies of its supervisor: the modules are loaded once, not once in each.

Loading them is most of what a start costs (docs/decisions/0050). A gateway that died is back within milliseconds.
Nothing of the supervisor's ever runs or ends in a child: it leaves by ``os._exit`` alone, so no ``finally``, no
finalizer and no exit handler of the parent can close a descriptor or remove a directory here.
"""

from __future__ import annotations

import atexit
import ctypes
import gc
import importlib
import os
import signal
import sys
import threading
import traceback
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final, Protocol

from sos.host.process.parent_death import die_with_parent

_PR_SET_NAME: Final = 15
_EXIT_BUG: Final = 1  # as Python ends after an exception


class Process(Protocol):
    """What a supervisor needs of a child: ``subprocess.Popen`` has it, too."""

    pid: int
    returncode: int | Any

    def poll(self) -> int | None: ...

    def wait(self) -> int: ...

    def terminate(self) -> None: ...

    def kill(self) -> None: ...


class Forked:
    """A child made by ``fork``."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """Its exit code, negative for a signal; None while it runs."""
        return self._reap(os.WNOHANG)

    def wait(self) -> int:
        """Its exit code, when it has ended."""
        code = self._reap(0)
        assert code is not None
        return code

    def terminate(self) -> None:
        self._send(signal.SIGTERM)

    def kill(self) -> None:
        self._send(signal.SIGKILL)

    def _reap(self, options: int) -> int | None:
        if self.returncode is None:
            pid, status = os.waitpid(self.pid, options)
            if pid:
                self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode

    def _send(self, number: int) -> None:
        if self.poll() is None:  # else the id may be somebody else's by now
            os.kill(self.pid, number)


def can_fork() -> bool:
    """Whether this process is one thread: locks that others hold would stay locked in a copy for ever."""
    return threading.active_count() == 1


def fork_main(
    module: str,
    argument: str,
    *,
    name: str,
    descriptors: Iterable[int],
    output: int | None,
    without: Iterable[str],
) -> Forked:
    """Run ``module``'s ``main`` with one argument in a copy of this process, which has one thread.

    It keeps ``descriptors`` and standard output and error (``output``: both go there), loses the variables
    ``without``, is called ``name`` in the process table, and dies with its parent.
    """
    assert can_fork(), "other threads may hold locks"
    main = importlib.import_module(module).main
    gc.collect()  # nothing may be left for the child to finalize
    gc.freeze()  # and its collections do not write to the pages that are shared
    sys.stdout.flush()
    sys.stderr.flush()
    parent = os.getpid()
    # A signal that comes now waits until the child handles it in its own way.
    former = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        pid = os.fork()
    except OSError:
        signal.pthread_sigmask(signal.SIG_SETMASK, former)
        raise
    if pid == 0:
        code = _EXIT_BUG
        try:
            die_with_parent(parent)
            _become(name, argument, {*descriptors}, output, without)
            signal.pthread_sigmask(signal.SIG_SETMASK, former)
            code = _run(main)
        except BaseException:  # noqa: BLE001 - nothing may rise into the parent's frames
            traceback.print_exc()
        finally:
            os._exit(code)
    signal.pthread_sigmask(signal.SIG_SETMASK, former)
    return Forked(pid)


def _become(
    name: str, argument: str, kept: set[int], output: int | None, without: Iterable[str]
) -> None:
    """What ``exec`` does for a new program."""
    atexit._clear()  # noqa: SLF001 - those of the parent
    os.setpgid(0, 0)  # a terminal's Ctrl-C reaches the supervisor alone
    signal.set_wakeup_fd(-1)
    for number in (signal.SIGTERM, signal.SIGCHLD, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # nohup
            signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    nothing = os.open(os.devnull, os.O_RDONLY)
    os.dup2(nothing, 0)
    if output is not None:
        os.dup2(output, 1)
        os.dup2(output, 2)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor > 2 and descriptor not in kept:
            with suppress(OSError):  # that of the list itself
                os.close(descriptor)
    _forget_variables(without)
    sys.argv = [name, argument]
    ctypes.CDLL(None).prctl(_PR_SET_NAME, name.encode()[:15], 0, 0, 0)


def _forget_variables(names: Iterable[str]) -> None:
    """Also where the process table shows them: a copy has the memory that its parent was started with."""
    libc = ctypes.CDLL(None)
    libc.getenv.restype = ctypes.c_void_p
    for name in names:
        value = os.environ.get(name)
        if value is not None:
            ctypes.memset(libc.getenv(name.encode()), 0, len(os.fsencode(value)))
            del os.environ[name]


def _run(main: Any) -> int:  # noqa: ANN401 - () -> int | None
    """The exit code, told as the interpreter would."""
    try:
        code = main()
    except SystemExit as end:
        code = end.code
    except BaseException:  # noqa: BLE001 - nothing may rise into the parent's frames
        traceback.print_exc()
        code = _EXIT_BUG
    if isinstance(code, str):
        sys.stderr.write(f"{code}\n")
        code = _EXIT_BUG
    atexit._run_exitfuncs()  # noqa: SLF001 - the log's last lines
    sys.stdout.flush()
    sys.stderr.flush()
    return code or 0
