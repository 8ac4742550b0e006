"""Marks lines on stderr with their priority, if stderr is systemd's journal. See sd-daemon(3)."""

import os
import sys
from typing import Final, TextIO

# The journal removes the prefix, and files a line without one as "info".
_PREFIXES: Final = {"debug": "<7>", "warning": "<4>", "error": "<3>"}


def with_priority(lines: str, level: str, stream: TextIO) -> str:
    """Return the text to write to ``stream``. ``lines`` ends with a newline."""
    if level not in _PREFIXES or not _is_journal(stream):
        return lines
    return "".join(f"{_PREFIXES[level]}{line}\n" for line in lines.removesuffix("\n").split("\n"))


def write_error(lines: str) -> None:
    """Write an error message for a person to stderr. ``lines`` ends with a newline."""
    sys.stderr.write(with_priority(lines, "error", sys.stderr))


def _is_journal(stream: TextIO) -> bool:
    """A process whose output is redirected still inherits the variable, so compare the inodes."""
    if not (journal := os.environ.get("JOURNAL_STREAM")):
        return False
    try:
        status = os.fstat(stream.fileno())
    except OSError, ValueError:
        return False
    return journal == f"{status.st_dev}:{status.st_ino}"
