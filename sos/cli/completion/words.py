"""Splits an unfinished command line into words, and quotes text for bash. Pure.

Nothing is run: a command substitution, a wildcard and an unknown variable stay text.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

_VARIABLE: Final = re.compile(r"\$(?:(\w+)|\{(\w+)\})", re.ASCII)
_SPECIAL: Final = re.compile(r"[^\w./+\x80-\U0010ffff-]")


class Line(NamedTuple):
    words: list[str]  # Never empty. The last word is unfinished, and is "" after a blank.
    quote: str  # The quotation mark that is open at the end, or "".


def split_line(text: str, variables: Mapping[str, str], *, is_fish: bool = False) -> Line:
    """Remove the quotes and backslashes, and replace the ``variables``."""
    escapable = {'"': '"\\$\n' if is_fish else '"\\$\n`', "'": "'\\" if is_fish else ""}
    words: list[str] = []
    word: str | None = None
    quote = ""
    at = 0
    while at < len(text):
        character = text[at]
        following = text[at + 1 : at + 2]
        variable = _VARIABLE.match(text, at) if quote != "'" else None
        at += 1
        if character in " \t\n" and not quote:
            words += [] if word is None else [word]
            word = None
        elif character == "\\" and (not quote or (following and following in escapable[quote])):
            word = word if following == "\n" else (word or "") + following
            at += 1
        elif character in "'\"" and quote in ("", character):
            quote = "" if quote else character
            word = word or ""
        elif variable and (name := variable[1] or variable[2]) in variables:
            word = (word or "") + variables[name]
            at = variable.end()
        else:
            word = (word or "") + character
    return Line([*words, word or ""], quote)


def quote_for_bash(text: str, quote: str) -> str:
    """Return what Readline must insert after the open quotation mark ``quote``, or after none.

    The text must be printable. Readline may insert only the start that several results share, so
    each character is quoted on its own.
    """
    if not quote:
        return _SPECIAL.sub(r"\\\g<0>", text)
    if quote == "'":
        quoted = text.replace("'", "'\\''")
    else:  # Inside double quotes, a backslash before ! would remain in the word.
        quoted = re.sub(r'["\\$`]', r"\\\g<0>", text).replace("!", '"\\!"')
    # Readline takes a mark at either end for the one that opens or closes the word.
    return quote * quoted.startswith(quote) + quoted + quote * quoted.endswith(quote)
