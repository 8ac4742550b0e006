"""Fetches the node's metrics from its core, for the scrapes on the S3 port."""

import asyncio
from typing import Final

from sos.admin.channel import ChannelClient
from sos.admin.messages import Request
from sos.admin.operations.public import DRIVE_METRICS_PATH
from sos.base.errors import Unavailable
from sos.net.private_socket import PrivateAddress
from sos.s3.exchange import Response

_TIMEOUT_S: Final = 10.0


class CoreMetrics:
    """A ``MetricsPage`` that reads the admin API's page through the core's private socket."""

    def __init__(self, address: PrivateAddress) -> None:
        self._channel = ChannelClient(address)
        self._running: dict[bool, asyncio.Task[Response]] = {}

    async def scrape(self, *, is_authorized: bool) -> Response:
        """Concurrent callers with the same access share one request. Raises: Unavailable."""
        task = self._running.get(is_authorized)
        if task is None or task.done():
            task = self._running[is_authorized] = asyncio.create_task(self._fetch(is_authorized))
        return await asyncio.shield(task)

    async def _fetch(self, is_authorized: bool) -> Response:
        request = Request(
            method="GET",
            path=DRIVE_METRICS_PATH,
            headers={},
            body=b"",
            is_console_call=is_authorized,
        )
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                reply = await self._channel.send(request)
        except OSError as error:
            raise Unavailable(f"the core did not send its metrics: {error!r}") from error
        return Response(reply.status, [("Content-Type", reply.content_type)], reply.body)
