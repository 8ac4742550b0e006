"""The entry point of `sos`. Imports are deferred, so that an early Ctrl-C prints no traceback."""

import atexit
import os
import sys
lazy from contextlib import suppress

lazy from sos.cli.commands import run
lazy from sos.host.imports import preload


def run_program() -> None:
    """Run the command line as a whole process, which then exits with the command's code."""
    code: object = None
    atexit.register(lambda: _exit_without_teardown(code))  # The first handler runs last.
    try:
        main()
    except SystemExit as end:
        code = end.code
        raise


def main() -> None:
    """Run the command line, and raise SystemExit with its code. Ctrl-C gives code 130."""
    try:
        _open_standard_streams()
        preload(["sos.cli.commands"])
        run()
    except KeyboardInterrupt:
        raise SystemExit(130) from None


def _exit_without_teardown(code: object) -> None:
    """Skip the interpreter's teardown, and the exit handlers of C libraries.

    The teardown only frees memory, and takes a twentieth of a short command's time. OpenSSL's
    handler frees locks that a daemon thread may still use, and the crash would replace ``code``.
    """
    if isinstance(code, int):
        with suppress(OSError, ValueError):  # The interpreter's own exit reports lost output.
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(code)


def _open_standard_streams() -> None:
    """Open /dev/null for each standard stream that is closed, as after `>&-`.

    Otherwise the next file or socket would get that descriptor, and log lines would be written to
    it.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            # open() returns the lowest free descriptor, which is the stream's.
            descriptor = os.open(os.devnull, os.O_RDWR)
            os.set_inheritable(descriptor, True)
            stream = open(descriptor, mode, encoding="utf-8", closefd=False)  # noqa: SIM115 - stays open
            setattr(sys, name, stream)
