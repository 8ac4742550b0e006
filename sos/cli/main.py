"""The entry point of `sos`. Imports are deferred, so that an early Ctrl-C prints no traceback."""

from __future__ import annotations


def main() -> None:
    """Run the command line. Ctrl-C exits with code 130."""
    try:
        _open_standard_streams()
        from sos.host.imports import preload

        preload(["sos.cli.commands"])
        from sos.cli.commands import run

        run()
    except KeyboardInterrupt:
        raise SystemExit(130) from None


def _open_standard_streams() -> None:
    """Open /dev/null for each standard stream that is closed, as after `>&-`.

    Otherwise the next file or socket would get that descriptor, and log lines would be written to
    it.
    """
    import os
    import sys

    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            # open() returns the lowest free descriptor, which is the stream's.
            descriptor = os.open(os.devnull, os.O_RDWR)
            os.set_inheritable(descriptor, True)
            stream = open(descriptor, mode, encoding="utf-8", closefd=False)  # noqa: SIM115 - stays open
            setattr(sys, name, stream)
