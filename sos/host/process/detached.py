"""Starts and stops a Python process that the terminal's Ctrl-C does not reach."""

import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import IO


def start_detached(
    command: Sequence[str],
    variables: Mapping[str, str],
    *,
    stdin: IO[bytes] | int | None = subprocess.DEVNULL,
    output: IO[bytes] | int = subprocess.DEVNULL,
    directory: str | None = None,
) -> subprocess.Popen[bytes]:
    """Run ``command``, which starts with this interpreter. Its output is UTF-8."""
    program = command[0]
    flags = 0
    # The user's working directory must not shadow a module.
    variables = {**variables, "PYTHONSAFEPATH": "1", "PYTHONIOENCODING": "utf-8"}
    if sys.platform == "win32":
        flags = subprocess.CREATE_NEW_PROCESS_GROUP
        if sys.prefix != sys.base_prefix:
            # A virtual environment's python.exe is a launcher, which a kill ends before the
            # interpreter. ``multiprocessing`` bypasses it in the same way.
            variables["__PYVENV_LAUNCHER__"] = program
            program = vars(sys)["_base_executable"]
    return subprocess.Popen(  # noqa: S603 - our own interpreter
        [program, *command[1:]],
        cwd=directory,
        env=variables,
        stdin=stdin,
        stdout=output,
        stderr=output,
        creationflags=flags,
        start_new_session=True,
    )


def stop_detached(process: subprocess.Popen[bytes], timeout_s: float) -> None:
    """Ask the process to stop, and kill it if that fails or is interrupted."""
    try:
        if sys.platform == "win32":
            # This fails without a console, in Python 3.11 with a SystemError.
            process.send_signal(signal.CTRL_BREAK_EVENT)
        else:
            process.terminate()
        process.wait(timeout_s)
    except OSError, SystemError, subprocess.TimeoutExpired, KeyboardInterrupt:
        process.kill()
        process.wait()
