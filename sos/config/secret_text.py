"""Parses the admin token and the root secret, for both settings and commands. Pure."""

from __future__ import annotations

import re
from typing import Final

from sos.base.text.text_input import BYTE_ORDER_MARK, trim

_TOKEN: Final = re.compile(r"[!-~]{16,1024}")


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
