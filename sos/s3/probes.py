"""Unsigned liveness and readiness probes on the S3 port, for load balancers and orchestrators."""

import asyncio
from typing import Final

from sos.base.errors import Unavailable
from sos.s3.errors import RETRY
from sos.s3.exchange import Response
from sos.s3.http.head import RequestHead
from sos.s3.routing.addressing import host_bucket
from sos.service.catalog_access.client import CatalogClient

_MINIO_BUCKET: Final = "minio"
# "_sos" is not a valid bucket name, so these paths hide no object.
_LIVENESS_PATHS: Final = frozenset({"/_sos/healthz", "/minio/health/live"})
PROBE_PATHS: Final = _LIVENESS_PATHS | {
    "/_sos/readyz",
    "/minio/health/ready",
    "/minio/health/cluster",
    "/minio/health/cluster/read",
}
# On the private socket, this header keeps a request out of the metrics and the request log.
UNCOUNTED_HEADER: Final = "x-sos-uncounted"
_SIGNATURE_PARAMETERS: Final = ("X-Amz-Signature", "Signature")
_REUSE_S: Final = 0.1  # limits the read barriers that unauthenticated callers can cause

_HEADERS: Final = (("Content-Type", "text/plain; charset=utf-8"), ("Cache-Control", "no-store"))
_ALIVE: Final = Response(headers=_HEADERS, body=b"ok\n")
_READY: Final = Response(headers=_HEADERS, body=b"ready\n")
_NOT_READY: Final = Response(status=503, headers=(*_HEADERS, *RETRY), body=b"not ready\n")
_NO_MAINTENANCE: Final = Response(
    status=501,
    headers=_HEADERS,
    body=b"not implemented: run `sos member may-stop` to learn whether a node may be stopped\n",
)


def is_unsigned_probe(
    head: RequestHead, domains: tuple[str, ...], access: CatalogClient | None
) -> bool:
    """Whether a request for a probe's path is unsigned, and cannot be the read of an object."""
    if head.method not in ("GET", "HEAD") or "authorization" in head.headers:
        return False
    if any(name in head.params for name in _SIGNATURE_PARAMETERS):
        return False
    if host_bucket(head.headers.get("host", ""), domains):
        return False
    if access is None or not head.path.startswith(f"/{_MINIO_BUCKET}/"):
        return True
    # This uses no read barrier, because liveness must not depend on a quorum.
    return access.peek(lambda view: view.bucket(_MINIO_BUCKET) is None)


class Probes:
    """Answers probes from the start of the process. The node is not ready before ``open``."""

    def __init__(self, domains: tuple[str, ...]) -> None:
        self._domains = domains
        self._access: CatalogClient | None = None
        self._check: asyncio.Task[bool] | None = None
        self._reuse_until_s = 0.0

    def open(self, access: CatalogClient) -> None:
        """Mark the gateway as serving S3 requests."""
        self._access = access

    async def answer(self, head: RequestHead) -> Response | None:
        """The response for one of ``PROBE_PATHS``; ``None`` if this is an S3 request instead.

        Raises: Unavailable if the local catalog is damaged.
        """
        if not is_unsigned_probe(head, self._domains, self._access):
            return None
        if head.path in _LIVENESS_PATHS:
            return _ALIVE
        # A script would take a 200 as permission to stop the node.
        if head.params.get("maintenance", "false") != "false":
            return _NO_MAINTENANCE
        return _READY if await self._is_ready() else _NOT_READY

    async def _is_ready(self) -> bool:
        """Whether a read barrier passes. All callers share a running or very recent check."""
        if self._access is None:
            return False
        loop = asyncio.get_running_loop()
        if self._check is None or (self._check.done() and loop.time() >= self._reuse_until_s):
            self._check = loop.create_task(self._pass_barrier(self._access))
        return await asyncio.shield(self._check)

    async def _pass_barrier(self, access: CatalogClient) -> bool:
        try:
            await access.link.barrier()
        except Unavailable:
            return False
        finally:
            self._reuse_until_s = asyncio.get_running_loop().time() + _REUSE_S
        return True
