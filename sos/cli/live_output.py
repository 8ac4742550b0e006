"""What the commands that print until Ctrl-C share: `sos watch` and `sos trace`."""

from typing import Final

import click

from sos.base.reporting.log_text import printable

PIPE_CHECK_S: Final = 0.5


def note(text: str) -> None:
    click.echo(f"sos: {printable(text)}", err=True)
