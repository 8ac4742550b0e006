"""Parses the admin token and the root secret, and hides keys in messages. Pure."""

import re
from typing import Final

from sos.base.text.text_input import BYTE_ORDER_MARK, trim

_TOKEN: Final = re.compile(r"[!-~]{16,1024}")
# Hex digits, the second half of NAME:BASE64, or padded base64. A key may also have been cut short.
_KEY: Final = re.compile(r"[0-9a-fA-F]{32,}|(?<=:)\s*[\w+/-]{22,}=*|[\w+/-]{43,}=+")


def without_keys(text: str) -> str:
    """Make a secret's path or program safe to show, in case the secret was given in its place."""
    return _KEY.sub("[hidden, because it looks like a key]", text)


def parse_token(text: str) -> str:
    """Return the token, or "" if ``text`` is blank. Raises: ValueError, without the text."""
    token = trim(text)
    if token and not _TOKEN.fullmatch(token):
        raise ValueError(
            "expected 16 to 1024 ASCII characters without spaces (try: openssl rand -hex 32)"
        )
    return token


def parse_root_secret(text: str) -> str:
    """Strip tabs, line ends and byte order marks. The secret is not validated here.

    Spaces stay, because an existing cluster may have a secret that starts or ends with one.
    """
    return text.strip("\t\r\n" + BYTE_ORDER_MARK)
