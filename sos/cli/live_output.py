"""What the commands that print until Ctrl-C share: `sos watch` and `sos trace`."""

from __future__ import annotations

import select
import sys
from typing import Final

import click

from sos.base.log_text import printable

PIPE_CHECK_S: Final = 0.5


def is_output_closed() -> bool:
    """Return whether the output is a pipe without a reader. Only Linux is known to report that."""
    if sys.platform != "linux":
        return False
    poller = select.poll()
    poller.register(1, 0)
    return any(flags & select.POLLERR for _, flags in poller.poll(0))


def note(text: str) -> None:
    click.echo(f"sos: {printable(text)}", err=True)
