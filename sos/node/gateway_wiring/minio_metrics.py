"""Serves the node's public metrics on the S3 port, where Prometheus scrapes MinIO's."""

from __future__ import annotations

import asyncio
import http.client
import ssl
from contextlib import closing
from typing import Final

from sos.admin.operations.public import DRIVE_METRICS_PATH
from sos.base.errors import Unavailable
from sos.config.model import Config
from sos.net.address import reachable_address
from sos.s3.exchange import Response

_TIMEOUT_S: Final = 10.0


class PublicMetrics:
    """Relays the admin port's page without credentials, so that port still decides on access."""

    def __init__(self, config: Config) -> None:
        self._admin = config.admin
        self._running: asyncio.Task[Response] | None = None

    async def scrape(self) -> Response:
        """Concurrent callers share one request. Raises: Unavailable."""
        if self._running is None or self._running.done():
            self._running = asyncio.create_task(asyncio.to_thread(self._fetch))
        return await asyncio.shield(self._running)

    def _fetch(self) -> Response:
        address = str(reachable_address(self._admin.listen, "127.0.0.1"))
        connection = http.client.HTTPConnection(address, timeout=_TIMEOUT_S)
        if self._admin.tls_cert:  # This node holds the port, and the request has no secret.
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.check_hostname = False
            tls.verify_mode = ssl.CERT_NONE
            connection = http.client.HTTPSConnection(address, timeout=_TIMEOUT_S, context=tls)
        try:
            with closing(connection):
                connection.request("GET", DRIVE_METRICS_PATH)
                reply = connection.getresponse()
                kind = reply.getheader("Content-Type", "text/plain")
                return Response(reply.status, [("Content-Type", kind)], reply.read())
        except (OSError, http.client.HTTPException) as error:
            raise Unavailable(f"the admin port did not send its metrics: {error}") from error
