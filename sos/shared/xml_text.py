"""Renders S3's XML documents from strings. Pure."""

import re
from typing import Final

DECLARATION: Final = '<?xml version="1.0" encoding="UTF-8"?>\n'
NAMESPACE: Final = "http://s3.amazonaws.com/doc/2006-03-01/"
# Markup, CR (a parser would turn it into LF), and what XML 1.0 forbids (2.2, Char).
_SPECIAL: Final = re.compile('[&<>"\r\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]')
_NAMED: Final = {"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "\r": "&#13;"}
# For loops that call ``escape`` only where it changes something.
find_special: Final = _SPECIAL.search


def escape(text: str) -> str:
    """Escape ``text`` as XML character data."""
    return _SPECIAL.sub(_escape_one, text) if find_special(text) else text


def _escape_one(found: re.Match[str]) -> str:
    character = found[0]
    return _NAMED.get(character) or f"&#x{ord(character):x};"


def element(name: str, text: str) -> str:
    """One element with character data."""
    return f"<{name}>{escape(text)}</{name}>"


def document(root: str, *content: str, namespace: str = NAMESPACE) -> bytes:
    """Return a complete response document."""
    body = "".join(content)
    return f'{DECLARATION}<{root} xmlns="{namespace}">{body}</{root}>'.encode()
