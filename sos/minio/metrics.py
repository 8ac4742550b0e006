"""Serves the node's metrics on the S3 port, where Prometheus scrapes MinIO's."""

import re
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Final, Protocol

from sos.base.timing.clock import Clock
from sos.s3.access.policy.context import SIGNED, context_of_request
from sos.s3.errors import S3Error
from sos.s3.exchange import XML, RawBody, Response
from sos.s3.http.head import RequestHead
from sos.s3.probes import is_unsigned_probe
from sos.s3.protocol.xml import render_error
from sos.s3.request_log import RequestRecord
from sos.s3.routing.addressing import host_bucket
from sos.s3.settings import S3Settings
from sos.service.catalog_access.client import CatalogClient

if TYPE_CHECKING:
    from sos.minio.admin.metrics_tokens import MetricsTokens

# The paths that `mc admin prometheus generate` writes, and that of MinIO's first releases.
_PATH: Final = re.compile(
    r"/minio/(?:v2/metrics/(?:cluster|node|bucket|resource)|metrics/v3(?:/.*)?|prometheus/metrics)"
)


class MetricsPage(Protocol):
    """The core's page of metrics."""

    async def scrape(self, *, is_authorized: bool) -> Response:
        """Return the page. Unless ``is_authorized``, the rules of the admin port may refuse it.

        Raises: Unavailable.
        """
        ...


class MinioMetricsApi:
    """An ``OtherApi`` for MinIO mode. The loaders are called on first use, to save idle memory.

    A scrape needs the token of `mc admin prometheus generate`, unless the metrics are public.
    """

    def __init__(
        self,
        catalog: CatalogClient,
        load_page: Callable[[], MetricsPage],
        load_tokens: Callable[[], MetricsTokens],
        *,
        settings: S3Settings,
        clock: Clock,
        is_public: bool,
    ) -> None:
        self._catalog = catalog
        self._page = cache(load_page)
        self._tokens = cache(load_tokens)
        self._settings = settings
        self._clock = clock
        self._is_public = is_public

    def claims(self, head: RequestHead) -> bool:
        """Distinguish a scrape from a read in a bucket named ``minio``, which has no such token."""
        if not _PATH.fullmatch(head.path):
            return False
        domains = self._settings.domains
        if _bearer_token(head) is None or not self._settings.minio_compat:
            return self._is_public and is_unsigned_probe(head, domains, self._catalog)
        is_path_style = not host_bucket(head.headers.get("host", ""), domains)
        return is_path_style and head.method in ("GET", "HEAD")

    async def answer(self, head: RequestHead, body: RawBody, record: RequestRecord) -> Response:
        """Return the metrics. Only a refused token is logged. Raises: S3Error, Unavailable."""
        record.operation = "minio:metrics"
        token = _bearer_token(head)
        if self._is_public:  # As in MinIO, an outdated token then does no harm.
            response = await self._page().scrape(is_authorized=False)
            if token is None or response.status == 200:
                record.is_probe = True
                return response
        assert token is not None, "an unsigned request is claimed only if the metrics are public"
        context = context_of_request(
            head,
            record,
            auth_type=SIGNED,
            region=self._settings.region,
            now_ms=self._clock.wall_ms(),
        )
        await self._tokens().authorize(token, context, record)
        record.is_probe = True
        return await self._page().scrape(is_authorized=True)

    def error_response(self, error: S3Error, record: RequestRecord) -> Response:
        document = render_error(
            error, resource=record.resource, request_id=record.request_id, host_id=""
        )
        return Response(error.status, [XML, *error.headers], document)


def _bearer_token(head: RequestHead) -> str | None:
    scheme, _, token = head.headers.get("authorization", "").partition(" ")
    return token.strip() if scheme.lower() == "bearer" else None
