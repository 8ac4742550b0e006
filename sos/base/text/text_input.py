"""Decodes and trims text that a person saved or typed. Pure."""

from codecs import BOM_UTF16_BE, BOM_UTF16_LE, BOM_UTF32_BE
from typing import Final

BYTE_ORDER_MARK: Final = "\ufeff"
_ADVICE: Final = "save the file as UTF-8"


def decode_text(data: bytes) -> str:
    """Decode UTF-8, drop byte order marks at the start, and end every line with LF.

    Raises: ValueError that names the cause. It never quotes the content, which may be a secret.
    """
    if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE, BOM_UTF32_BE)):
        raise ValueError(f"the text is UTF-16 or UTF-32; {_ADVICE}")
    try:
        text = data.decode("utf-8-sig").replace("\r\n", "\n").replace("\r", "\n")
    except UnicodeDecodeError as error:
        line = len(error.object[: error.end].splitlines())
        raise ValueError(f"line {line} is not valid UTF-8 text; {_ADVICE}") from None
    if "\0" in text:  # UTF-16 without a byte order mark can be valid UTF-8.
        line = text.count("\n", 0, text.index("\0")) + 1
        raise ValueError(f"line {line} has a NUL character, as UTF-16 text has; {_ADVICE}")
    return text.lstrip(BYTE_ORDER_MARK)


def trim(text: str) -> str:
    """Remove the white space, line ends and byte order mark that surround a typed value."""
    return text.strip().lstrip(BYTE_ORDER_MARK).lstrip()


def split_list(text: str) -> list[str]:
    """The items of a list that commas, blanks or line ends separate."""
    return trim(text).replace(",", " ").split()
