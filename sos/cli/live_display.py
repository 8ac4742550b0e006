"""Output that is redrawn in place on a terminal, and printed line by line elsewhere.

rich is imported at first use, because most runs of a command show no progress.
"""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

lazy from rich.console import Console
lazy from rich.live import Live
lazy from rich.status import Status
lazy from rich.text import Text

from sos.cli.layout import Part, lay_out, print_parts

_REPEAT_S: Final = 2.0  # Print a plain line at least this often, so the command does not seem hung.
_CHANGE_S: Final = 0.5  # Print a changed state at most this often.


class LiveLine:
    """Shows the elapsed time and a state: in place on a terminal, else as a line per change."""

    def __init__(self, console: Console | None = None) -> None:
        """Without a ``console``, the line goes to standard error."""
        self._console = console = console or _new_console(stderr=True)
        self._started = self._shown_at = time.monotonic()
        self._shown = ""
        self._status: Status | None = console.status("") if console.is_terminal else None

    def __enter__(self) -> LiveLine:
        if self._status is not None:
            self._status.start()
            _keep_cursor(self._console)
        return self

    def __exit__(self, *_: object) -> None:
        if self._status is not None:
            self._status.stop()

    def show(self, text: str) -> None:
        """Set the current state to ``text``."""
        now = time.monotonic()
        elapsed = now - self._started
        if self._status is not None:
            self._status.update(
                self._console.render_str(
                    f"{elapsed:.0f} s: {text}", markup=False, emoji=False, highlight=False
                )
            )
        elif now - self._shown_at > (_CHANGE_S if text != self._shown else _REPEAT_S):
            self._console.print(f"  {elapsed:.1f} s: {text}", markup=False, soft_wrap=True)
            self._shown = text
            self._shown_at = now


@contextmanager
def live_view() -> Iterator[Callable[..., None]]:
    """Yield a function like ``print_parts``. On a terminal, it replaces its last output."""
    if not sys.stdout.isatty():
        yield print_parts
        return

    def show(*parts: Part) -> None:
        live.update(Text.from_ansi(lay_out(parts, console.width)), refresh=True)

    console = _new_console(stderr=False)
    with Live(console=console, auto_refresh=False, transient=True) as live:
        _keep_cursor(console)
        yield show


def _new_console(*, stderr: bool) -> Console:
    return Console(stderr=stderr, highlight=False)


def _keep_cursor(console: Console) -> None:
    """Show the cursor. A live display would leave it hidden after SIGTERM, SIGHUP or Ctrl-Z."""
    console.show_cursor(True)
