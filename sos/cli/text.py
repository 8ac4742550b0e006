"""Reads the text files that commands are given, and lays out plain tables."""

import sys
from collections.abc import Iterable, Sequence
from typing import Final

from sos.admin.client import for_terminal
from sos.base.text.text_input import decode_text, trim
from sos.cli.cells import cell_width, pad
from sos.cli.options import UserPath, fail, warn
from sos.host.filesystem.user_files import read_file, read_stream

TEXT_FILE: Final = UserPath(readable=False)
_SECRET_CHARS_MAX: Final = 4096


def read_text(label: str, path: str) -> str:
    """Return the text of a file, or of standard input for "-". Errors start with ``label``."""
    try:
        return decode_text(read_stream(sys.stdin.buffer) if path == "-" else read_file(path))
    except ValueError as error:
        fail(f"{label} {path}: {error}", 2)


def read_secret(flag: str, path: str, noun: str) -> str:
    """Return the only line of a file, or of standard input for "-"."""
    text = read_text(flag, path)
    secret = trim(text)
    if not 0 < len(secret) <= _SECRET_CHARS_MAX or "\n" in secret:
        fail(f"{flag} {path}: expected one line with the {noun}", 2)
    if secret != text.strip("\n"):
        warn(f"the blanks around the {noun} are not part of it")
    return secret


def columns(rows: Iterable[Sequence[str]]) -> list[str]:
    """Return aligned lines that are safe to print.

    A rich table would take a millisecond per row, and truncate ids to the terminal's width.
    """
    lines = [[*map(for_terminal, row)] for row in rows]
    widths = [max(map(cell_width, column)) for column in zip(*lines, strict=True)]
    return ["  ".join([*map(pad, cells, widths, strict=False), last]) for *cells, last in lines]
