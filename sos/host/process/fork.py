"""Starts a node's processes by forking the supervisor.

Importing modules dominates startup time. With fork they are imported once, and a dead gateway is
replaced within milliseconds. A child exits only through ``os._exit``, so no ``finally`` block,
finalizer or exit handler of the parent can close a descriptor or remove a directory from it.
"""

import atexit
import ctypes
import gc
import importlib
import os
import select
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, Protocol

from sos.base.reporting.priorities import write_error
from sos.host.memory.allocator import fill_heap_gaps
from sos.host.process.child import die_with_parent
from sos.host.process.progress import ProgressSender, receive_answer

# Portable modules import this one for ``can_fork``, and Windows lacks these names.
_WNOHANG: Final = 1
_SIGKILL: Final = 9
_PR_SET_NAME: Final = 15
_EXIT_BUG: Final = 1  # Python's exit code for an uncaught exception.


class Process(Protocol):
    """The part of ``subprocess.Popen`` that the supervisor uses."""

    pid: int
    returncode: int | Any

    def poll(self) -> int | None: ...

    def wait(self) -> int: ...

    def send_signal(self, number: int, /) -> None: ...

    def terminate(self) -> None: ...

    def kill(self) -> None: ...


class Forked:
    """A child made by ``fork``."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    def poll(self) -> int | None:
        """The exit code, negative for a signal, or None while the child runs."""
        return self._reap(_WNOHANG)

    def wait(self) -> int:
        """Wait for the child to exit, and return its exit code."""
        code = self._reap(0)
        assert code is not None
        return code

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(_SIGKILL)

    def _reap(self, options: int) -> int | None:
        if self.returncode is None:
            pid, status = os.waitpid(self.pid, options)
            if pid:
                self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:  # The id of a reaped child may have been reused.
            os.kill(self.pid, number)


def can_fork() -> bool:
    """Whether this is Linux, with one thread. A fork would never release other threads' locks."""
    return sys.platform == "linux" and threading.active_count() == 1


def fork_main(
    module: str,
    argument: str,
    *,
    name: str,
    descriptors: Iterable[int],
    output: int | None,
    without: Iterable[str],
) -> Forked:
    """Fork this single-threaded process and run ``module.main`` with one command-line argument.

    The child keeps ``descriptors`` and its standard output and error, which are redirected to
    ``output`` if that is given. It loses the environment variables in ``without``, appears as
    ``name`` in the process table, and dies with its parent.
    """
    main = importlib.import_module(module).main
    share_heap()
    return fork_call(
        main, argument, name=name, descriptors=descriptors, output=output, without=without
    )


def share_heap() -> None:
    """Prepare this process's memory so that children copy few of its pages."""
    gc.collect()  # Leave no garbage for the child to finalize.
    gc.freeze()  # Keep the child's collections from writing to shared pages.
    fill_heap_gaps()


def fork_call(
    main: Callable[[], int | None],
    argument: str = "",
    *,
    name: str,
    descriptors: Iterable[int],
    output: int | None = None,
    without: Iterable[str] = (),
) -> Forked:
    """Like ``fork_main``, for a function that returns the exit code."""
    if sys.platform != "linux":
        raise AssertionError("only Linux forks")
    assert can_fork(), "other threads may hold locks"
    sys.stdout.flush()
    sys.stderr.flush()
    parent = os.getpid()
    # Block signals until the child has reset its handlers.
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
        except SystemExit:
            pass  # The parent has ended, so nobody reads the exit code.
        except BaseException:  # noqa: BLE001 - nothing may rise into the parent's frames
            traceback.print_exc()
        finally:
            os._exit(code)
    signal.pthread_sigmask(signal.SIG_SETMASK, former)
    return Forked(pid)


def forked_answer(
    work: Callable[[Callable[[], None]], tuple[int, bytes]],
    *,
    stall_s: float,
    on_progress: Callable[[], object],
    failure_code: int,
) -> tuple[int, bytes]:
    """Run ``work`` in a fork, and return its exit code and the first 4 KiB of its answer.

    ``work`` must call its argument at least every ``stall_s``, which leads to ``on_progress`` here.
    An exception gives ``failure_code``. Raises: TimeoutError, OSError.
    """
    if sys.platform != "linux":
        raise AssertionError("only Linux forks")
    parent = os.getpid()
    reading, writing = os.pipe()
    child = Forked(os.fork())
    if child.pid == 0:
        code = failure_code
        try:
            die_with_parent(parent)
            code, answer = work(ProgressSender(writing).send)
            os.write(writing, answer[: select.PIPE_BUF])
        finally:
            os._exit(code)
    os.close(writing)
    with open(reading, "rb", buffering=0) as pipe:
        poller = select.poll()
        poller.register(pipe, select.POLLIN)

        def read(size_bytes: int) -> bytes:
            if not poller.poll(stall_s * 1000):  # The end of the pipe counts too.
                child.kill()
                child.wait()
                raise TimeoutError
            return pipe.read(size_bytes)

        answer = receive_answer(read, on_progress)
        return child.wait(), answer


def _become(
    name: str, argument: str, kept: set[int], output: int | None, without: Iterable[str]
) -> None:
    """Reset the process state, as ``exec`` would."""
    if sys.platform != "linux":
        raise AssertionError("only Linux forks")
    atexit._clear()  # noqa: SLF001 - those of the parent
    os.setpgid(0, 0)  # Ctrl-C in a terminal must reach only the supervisor.
    signal.set_wakeup_fd(-1)
    for number in (signal.SIGTERM, signal.SIGCHLD, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:  # Respect nohup.
            signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    nothing = os.open(os.devnull, os.O_RDONLY)
    os.dup2(nothing, 0)
    if output is not None:
        os.dup2(output, 1)
        os.dup2(output, 2)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        if descriptor > 2 and descriptor not in kept:
            with suppress(OSError):  # The listing's own descriptor is closed already.
                os.close(descriptor)
    _forget_variables(without)
    sys.argv = [name, argument]
    ctypes.CDLL(None).prctl(_PR_SET_NAME, name.encode()[:15], 0, 0, 0)


def _forget_variables(names: Iterable[str]) -> None:
    """Unset variables and zero their values, which /proc/PID/environ would still show."""
    libc = ctypes.CDLL(None)
    libc.getenv.restype = ctypes.c_void_p
    for name in names:
        value = os.environ.get(name)
        if value is not None:
            ctypes.memset(libc.getenv(name.encode()), 0, len(os.fsencode(value)))
            del os.environ[name]


def _run(main: Any) -> int:  # noqa: ANN401 - () -> int | None
    """Run ``main`` and return the exit code that the interpreter would use."""
    try:
        code = main()
    except SystemExit as end:
        code = end.code
    except BaseException:  # noqa: BLE001 - nothing may rise into the parent's frames
        write_error(traceback.format_exc())
        code = _EXIT_BUG
    if isinstance(code, str):
        write_error(f"{code}\n")
        code = _EXIT_BUG
    atexit._run_exitfuncs()  # noqa: SLF001 - the log's last lines
    sys.stdout.flush()
    sys.stderr.flush()
    return code or 0
