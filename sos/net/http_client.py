"""The HTTP client with which a node calls other programs: webhooks, issuers and mirror sources.

This module imports aiohttp, so load it on first use.
"""

import asyncio
import socket
import ssl
from collections.abc import Mapping

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult

from sos import __version__
from sos.net.connection_errors import connection_cause
from sos.net.resolver import Resolver


def open_session(
    tls: ssl.SSLContext, headers: Mapping[str, str], *, connections_max: int = 100
) -> aiohttp.ClientSession:
    """Return a session without proxies, cookies or compression. The caller sets time limits.

    A ``connections_max`` of 0 means no limit.
    """
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(
            resolver=_OwnThreadResolver(), ssl=tls, limit=connections_max
        ),
        cookie_jar=aiohttp.DummyCookieJar(),
        trust_env=False,
        timeout=aiohttp.ClientTimeout(),
        auto_decompress=False,
        skip_auto_headers=("Accept-Encoding",),
        headers={**headers, "User-Agent": f"sos/{__version__}"},
    )


class _OwnThreadResolver(AbstractResolver):
    """Keeps a hanging DNS lookup out of the thread pool that the gateway's requests need."""

    def __init__(self) -> None:
        self._resolvers: dict[tuple[str, int], Resolver] = {}

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        resolver = self._resolvers.setdefault((host, port), Resolver(host, port))
        found = await resolver.addresses(asyncio.get_running_loop())
        flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            ResolveResult(hostname=host, host=ip, port=port, family=kind, proto=0, flags=flags)
            for kind, (ip, _) in found
        ]

    async def close(self) -> None:
        """Do nothing, because the thread of a lookup ends by itself."""


def cause_of(error: Exception, timeout_s: float) -> str:
    """Say why a request failed, without quoting the URL or text that the server sent."""
    match error:
        case aiohttp.ClientConnectorCertificateError(
            certificate_error=ssl.SSLCertVerificationError() as failure
        ):
            return connection_cause(failure, timeout_s)
        case aiohttp.ClientSSLError():
            return connection_cause(ssl.SSLError(), timeout_s)
        case aiohttp.ClientConnectorDNSError():
            return connection_cause(socket.gaierror(), timeout_s)
        case OSError():
            return connection_cause(error, timeout_s)
        case aiohttp.ClientConnectionError():
            return connection_cause(ConnectionError(), timeout_s)
        case ValueError():
            return "the URL is not valid"
        case _:
            return "the response is not valid HTTP"
