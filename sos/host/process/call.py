"""Runs a function in a new interpreter, where forking is unsafe or impossible."""

from __future__ import annotations

import pickle
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress

from sos.host.process.child import child_command


def start_call(function: Callable[..., int | None], *arguments: object) -> subprocess.Popen[bytes]:
    """Start a module-level function in a child that dies with this process. Raises: OSError.

    The function's result is the exit code. The arguments are pickled, and other users cannot see
    them.
    """
    call = pickle.dumps((function, arguments))
    child = subprocess.Popen(child_command(__name__), stdin=subprocess.PIPE)  # noqa: S603
    assert child.stdin is not None
    with suppress(OSError), child.stdin:  # The exit code reports a child that ended early.
        child.stdin.write(call)
    return child


def _main() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The parent handles Ctrl-C.
    function, arguments = pickle.load(sys.stdin.buffer)  # noqa: S301 - from the parent
    sys.exit(function(*arguments))


if __name__ == "__main__":
    _main()
