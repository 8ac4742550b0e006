"""Serves the console's pages, scripts and styles from the installed package."""

from __future__ import annotations

import hashlib
import re
from importlib import resources
from typing import Final

from aiohttp import web

from sos.console.responses import PAGE_POLICY, POLICY_HEADER, ConsoleError, respond

_INDEX: Final = "index.html"
# No segment starts with a dot, so a name cannot leave the directory.
_NAME: Final = re.compile(r"(?:[\w-]{1,64}/){0,4}[\w-][\w.-]{0,64}\.(\w+)", re.ASCII)
# The system's table is not used, because some systems map .js to a type that browsers refuse.
_CONTENT_TYPES: Final = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
    "png": "image/png",
}


def serve_static(name: str, if_none_match: str) -> web.Response:
    """Return the file ``name``, or the page for an empty name. Raises: ConsoleError."""
    name = name or _INDEX
    not_found = ConsoleError(404, "The console has no such file.")
    found = _NAME.fullmatch(name)
    if found is None or found[1] not in _CONTENT_TYPES:
        raise not_found
    try:
        body = resources.files("sos.console").joinpath(f"static/{name}").read_bytes()
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError) as error:
        raise not_found from error
    etag = f'"{hashlib.sha256(body).hexdigest()[:32]}"'
    headers = {
        "Content-Type": _CONTENT_TYPES[found[1]],
        "ETag": etag,
        "Cache-Control": "no-cache",  # so that an upgrade takes effect at the next load
        POLICY_HEADER: PAGE_POLICY,
    }
    if etag in if_none_match:
        return respond(b"", 304, headers=headers)
    return respond(body, headers=headers)
