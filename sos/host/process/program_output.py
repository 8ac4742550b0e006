"""Runs a user's program and returns its output, which may be a secret."""

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

_POLL_S: Final = 0.01
_KILL_S_MAX: Final = 1.0  # A process that waits for a hung disk cannot die.
# The guard's input ends when this process does, even by SIGKILL.
_GUARD: Final = "import os, sys; os.read(0, 1); os.killpg(int(sys.argv[1]), 9)"


class ProgramFailed(ValueError):
    """The message gives the cause. It quotes neither the arguments nor any output."""


def read_output(
    words: Sequence[str],
    environment: Mapping[str, str],
    *,
    timeout_s: float,
    bytes_max: int,
    cancelled: threading.Event | None = None,
    is_interactive: bool = False,
) -> bytes:
    """Run a program without a shell, and return its standard output once it has exited with 0.

    An interactive program shares the terminal, standard input and standard error. Any other gets
    no descriptor of this process. This blocks, and starts no thread, so the caller can still fork
    afterwards.

    Raises: ProgramFailed.
    """
    cancelled = cancelled or threading.Event()
    deadline = time.monotonic() + timeout_s
    output = b""
    try:
        with _running(words, environment, is_interactive) as process:
            assert process.stdout is not None
            # The exit ends the output, because a child of the program may keep the pipe open.
            while True:
                code = process.poll()
                chunk = _read_available(process.stdout.fileno(), bytes_max + 1)
                output += chunk
                if len(output) > bytes_max:
                    raise ProgramFailed(f"printed more than {bytes_max} bytes")
                if code is not None and not chunk:
                    break
                if time.monotonic() > deadline:
                    raise ProgramFailed(f"did not finish within {timeout_s:g} s")
                if cancelled.wait(0 if chunk else _POLL_S):
                    raise ProgramFailed("was cancelled")
    except OSError as error:
        raise ProgramFailed(f"cannot be run: {error.strerror}") from error
    if code:
        raise ProgramFailed(f"exited with {code}" if code > 0 else f"died of signal {-code}")
    return output


@contextmanager
def _running(
    words: Sequence[str], environment: Mapping[str, str], is_interactive: bool
) -> Iterator[subprocess.Popen[bytes]]:
    """Run the program during the block. Then kill it, and its process group if it has one."""
    with ExitStack() as stack:
        if is_interactive:  # Only the terminal's own process group can read from it.
            process = subprocess.Popen(words, env=environment, stdout=subprocess.PIPE)  # noqa: S603
            stack.enter_context(process)
            stack.callback(process.kill)
            yield process
            return
        process = _start(words, environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
        stack.callback(_kill, process)
        if sys.platform != "win32":
            command = [sys.executable, "-I", "-S", "-c", _GUARD, str(process.pid)]
            guard = _start(command, environment, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
            stack.callback(_kill, guard)
        yield process


def _start(
    words: Sequence[str], environment: Mapping[str, str], *, stdin: int, stdout: int
) -> subprocess.Popen[bytes]:
    return subprocess.Popen(  # noqa: S603 - the operator has configured this command
        words,
        env=environment,
        stdin=stdin,
        stdout=stdout,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )


def _kill(process: subprocess.Popen[bytes]) -> None:
    with suppress(OSError):  # The group is empty, or a program such as sudo has changed its user.
        if sys.platform == "win32":
            process.kill()
        else:
            os.killpg(process.pid, signal.SIGKILL)
    with suppress(subprocess.TimeoutExpired):
        process.wait(_KILL_S_MAX)
    for pipe in filter(None, (process.stdin, process.stdout)):
        pipe.close()


def _read_available(pipe: int, bytes_max: int) -> bytes:
    """Read without waiting."""
    with suppress(BlockingIOError, BrokenPipeError):
        if sys.platform == "win32":  # Before Python 3.12, a pipe always blocks here.
            import _winapi
            import msvcrt

            if not _winapi.PeekNamedPipe(msvcrt.get_osfhandle(pipe), 0)[-2]:
                return b""
        else:
            os.set_blocking(pipe, False)
        return os.read(pipe, bytes_max)
    return b""
