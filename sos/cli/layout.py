"""Styled lines and tables that fit the terminal, for `sos status`.

Importing rich would add a sixth to that command's time. All text is escaped before it is printed.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import zip_longest
from typing import Final

import click
from msgspec import Struct

from sos.admin.client import for_terminal
from sos.cli.cells import cell_width, chop, pad

_PIPE_WIDTH: Final = 140  # The width of output that does not go to a terminal.
_USUAL_WIDTH: Final = 80
_GAP: Final = "  "


class Text(Struct, frozen=True):
    """A text that the terminal wraps. ``plain_end`` follows it without the style."""

    text: str = ""
    color: str = ""
    is_bold: bool = False
    plain_end: str = ""

    def lines(self, _width: int) -> Iterator[str]:
        *first, last = map(self._styled, self.text.split("\n"))
        yield from first
        yield last + for_terminal(self.plain_end)

    def _styled(self, line: str) -> str:
        safe = for_terminal(line)
        if not (self.color or self.is_bold):
            return safe
        return click.style(safe, fg=self.color or None, bold=self.is_bold or None)


class Table:
    """Columns without borders. A cell that is too wide continues on the next line."""

    def __init__(self, *columns: str) -> None:
        self.columns = list(columns)
        self._rows: list[tuple[Sequence[str], str]] = []

    def add_row(self, *cells: str, color: str = "") -> None:
        """Add a row. The columns after the last of ``cells`` stay empty."""
        assert len(cells) <= len(self.columns)
        self._rows.append(([*map(for_terminal, cells)], color))

    def lines(self, width: int) -> Iterator[str]:
        columns = zip_longest(self.columns, *(cells for cells, _ in self._rows), fillvalue="")
        widths = [max(map(cell_width, column)) for column in columns]
        room = max(width - len(_GAP) * (len(widths) - 1), 2 * len(widths))
        for _ in range(sum(widths) - room):
            widths[widths.index(max(widths))] -= 1
        for line in _row_lines(self.columns, widths):
            yield from Text(line, is_bold=True).lines(width)
        for cells, color in self._rows:
            for line in _row_lines(cells, widths):
                yield from Text(line, color).lines(width)


Part = Text | Table


def output_width() -> int:
    """Return the terminal's width, which COLUMNS overrides."""
    if not sys.stdout.isatty():
        return _PIPE_WIDTH
    if (given := os.environ.get("COLUMNS", "")).isdecimal() and int(given):
        return int(given)
    with suppress(OSError, ValueError):
        return os.get_terminal_size(sys.stdout.fileno()).columns or _USUAL_WIDTH
    return _USUAL_WIDTH


def lay_out(parts: Sequence[Part], width: int) -> str:
    """Return the lines of ``parts``, with the escape sequences of their styles."""
    return "\n".join(line for part in parts for line in part.lines(width))


def print_parts(*parts: Part) -> None:
    """Print to standard output. NO_COLOR and FORCE_COLOR override whether it gets styles."""
    is_capable = sys.stdout.isatty() and os.environ.get("TERM") not in ("dumb", "unknown")
    is_styled = (is_capable or bool(os.environ.get("FORCE_COLOR"))) and not os.environ.get(
        "NO_COLOR"
    )
    click.echo(lay_out(parts, output_width()), color=is_styled)


def _row_lines(cells: Sequence[str], widths: Sequence[int]) -> Iterator[str]:
    for pieces in zip_longest(*map(_fold, cells, widths, strict=False), fillvalue=""):
        yield _GAP.join(map(pad, pieces, widths, strict=False)).rstrip()


def _fold(cell: str, width: int) -> list[str]:
    """Split a cell at its spaces, and also within a word that is wider than ``width``."""
    if cell_width(cell) <= width:
        return [cell]
    lines: list[str] = []
    for word in cell.split():
        if lines and cell_width(joined := f"{lines[-1]} {word}") <= width:
            lines[-1] = joined
        else:
            lines += chop(word, width)
    return lines
