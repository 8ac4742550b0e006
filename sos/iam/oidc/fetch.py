"""One bounded request to an issuer. This module imports aiohttp, so load it on first use."""

import asyncio
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

import aiohttp

from sos.base.limits import KIB
from sos.net.http_client import cause_of, open_session
from sos.net.trust import context_trusting

REQUEST_S_MAX: Final = 10.0  # From the DNS lookup to the end of the response.
RESPONSE_BYTES_MAX: Final = 256 * KIB

_context_trusting: Final = lru_cache(maxsize=16)(context_trusting)


async def fetch(
    url: str, ca_pem: str, form: Mapping[str, str] | None, headers: Mapping[str, str]
) -> tuple[int, bytes]:
    """GET ``url``, or POST ``form`` to it. Return the status and body. Raises: ConnectionError."""
    method = "GET" if form is None else "POST"
    body = bytearray()
    try:
        tls = await asyncio.to_thread(_context_trusting, ca_pem)
        async with (
            asyncio.timeout(REQUEST_S_MAX),
            open_session(tls, headers) as session,
            session.request(method, url, data=form, allow_redirects=False) as response,
        ):
            while len(body) <= RESPONSE_BYTES_MAX and (piece := await response.content.readany()):
                body += piece
    except (OSError, ValueError, aiohttp.ClientError) as error:
        raise ConnectionError(cause_of(error, REQUEST_S_MAX)) from error
    if 300 <= response.status < 400:
        raise ConnectionError(f"HTTP {response.status}; redirects are not followed")
    if len(body) > RESPONSE_BYTES_MAX:
        raise ConnectionError(f"the response is larger than {RESPONSE_BYTES_MAX} bytes")
    return response.status, bytes(body)
