"""Decodes text that a person saved, whichever editor or shell wrote it. Pure."""

from __future__ import annotations

import codecs
from typing import Final

BYTE_ORDER_MARK: Final = "\ufeff"

# The UTF-32-LE mark starts with the UTF-16-LE mark, so it is tested first.
_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "UTF-32-LE"),
    (codecs.BOM_UTF32_BE, "UTF-32-BE"),
    (codecs.BOM_UTF16_LE, "UTF-16-LE"),
    (codecs.BOM_UTF16_BE, "UTF-16-BE"),
)
# Which of the first four bytes are zero if the text starts with ASCII (RFC 4627 section 3).
_ZERO_PATTERNS: Final[dict[tuple[bool, ...], str]] = {
    (False, True, True, True): "UTF-32-LE",
    (True, True, True, False): "UTF-32-BE",
    (False, True, False, True): "UTF-16-LE",
    (True, False, True, False): "UTF-16-BE",
}


def decode_text(data: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, drop the byte order mark, and end every line with LF.

    Other encodings are not guessed.

    Raises: ValueError that names the cause and the line. The message never quotes the content,
    which may be a secret.
    """
    encoding = _encoding_of(data)
    try:
        text = _unify_line_ends(data.decode(encoding))
    except UnicodeDecodeError as error:
        line = _unify_line_ends(data[: error.start].decode(encoding)).count("\n") + 1
        raise ValueError(f"line {line} is not valid {encoding} text; save it as UTF-8") from None
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise ValueError(f"line {line} has a NUL character and is not text; save it as UTF-8")
    return text.lstrip(BYTE_ORDER_MARK)


def trim(text: str) -> str:
    """Remove the white space, line ends and byte order mark that surround a typed value."""
    return text.strip().lstrip(BYTE_ORDER_MARK).lstrip()


def split_list(text: str) -> list[str]:
    """The items of a list that commas, blanks or line ends separate."""
    return trim(text).replace(",", " ").split()


def _encoding_of(data: bytes) -> str:
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return encoding
    return _ZERO_PATTERNS.get(tuple(byte == 0 for byte in data[:4]), "UTF-8")


def _unify_line_ends(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")
