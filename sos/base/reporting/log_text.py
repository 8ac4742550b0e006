"""Formats a log line for a person to read. Pure."""

import json
import re
from collections.abc import Mapping
from typing import Final

_BARE_WORD: Final = re.compile(r'[^\s"=\\]+')
_COLORS: Final = {"debug": "2", "info": "32", "warning": "33", "error": "1;31"}  # ECMA-48 SGR
_LABELS: Final = {"debug": "DEBUG", "info": "INFO ", "warning": "WARN ", "error": "ERROR"}


def text_line(
    stamp: str, level: str, event: str, fields: Mapping[str, object], *, has_color: bool
) -> str:
    """Return ``STAMP LEVEL event name=value ...``. A traceback follows on indented lines.

    Values may come from clients, so no character in them can start a line or control the terminal.
    """
    label = f"\x1b[{_COLORS[level]}m{_LABELS[level]}\x1b[0m" if has_color else _LABELS[level]
    pairs = (f"{name}={_value(value)}" for name, value in fields.items() if name != "traceback")
    lines = [f"{stamp} {label} {printable(' '.join([event, *pairs]))}"]
    if trace := fields.get("traceback"):
        lines += [f"    {printable(line)}" for line in str(trace).rstrip("\n").split("\n")]
    return "\n".join(lines) + "\n"


def printable(text: str) -> str:
    """Replace control characters and invisible ones, such as bidi overrides, with escapes."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)


def plain_value(value: object) -> str:
    """The text of a value that JSON has no type for."""
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value).hex()
    return str(value)


def _value(value: object) -> str:
    if value is None or isinstance(value, int | float | list | tuple | dict):
        return json.dumps(value, default=plain_value, ensure_ascii=False, separators=(",", ":"))
    text = plain_value(value)
    return text if _BARE_WORD.fullmatch(text) else json.dumps(text, ensure_ascii=False)
