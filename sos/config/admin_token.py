"""The bearer token of the admin port, which nodes and commands read in the same way."""

from __future__ import annotations

import re
from typing import Final

from sos.base.text_input import decode_text, trim
from sos.host.user_files import read_file

_TOKEN: Final = re.compile(r"[!-~]{16,1024}")


def parse_token(text: str) -> str:
    """Return the token, or "" if ``text`` is blank. Raises: ValueError, without the text."""
    token = trim(text)
    if token and not _TOKEN.fullmatch(token):
        raise ValueError(
            "expected 16 to 1024 ASCII characters without spaces (try: openssl rand -hex 32)"
        )
    return token


def read_token(path: str) -> str:
    """Return the token in a file. Raises: ValueError that names the cause."""
    if not (token := parse_token(decode_text(read_file(path)))):
        raise ValueError("the file is empty")
    return token
