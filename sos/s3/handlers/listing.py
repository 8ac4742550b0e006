"""Lists buckets, keys and object versions. Each page comes from one catalog view."""

from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NULL_VERSION
from sos.catalog.schema.results import KeyPage, Rejection, VersionPage, VersionPosition
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.listing import (
    ListParameters,
    ListPosition,
    list_position,
    page_buckets,
    seal_token,
)
from sos.s3.documents.listing_xml import (
    render_list_buckets,
    render_list_objects,
    render_list_objects_v2,
    render_list_versions,
)
from sos.s3.exchange import Exchange, Response, xml_response
from sos.s3.handlers.common import BucketChecker, handles, rejected
from sos.s3.handlers.listed_metadata import ListedMetadata
from sos.s3.protocol.display_names import with_display_names
from sos.s3.protocol.version_ids import parse_position_marker, position_marker
from sos.s3.routing.operations import (
    BucketOperation,
    ListBuckets,
    ListObjects,
    ListObjectsV2,
    ListObjectVersions,
)
from sos.s3.settings import S3Settings
from sos.service.buckets.service import BucketService


class ListingHandlers:
    """The listing operations."""

    def __init__(
        self,
        buckets: BucketService,
        checker: BucketChecker,
        cluster: ClusterInfo,
        settings: S3Settings,
        clock: Clock,
    ) -> None:
        self._clock = clock
        self._buckets = buckets
        self._checker = checker
        self._cluster = cluster
        self._settings = settings
        self._region = [("x-amz-bucket-region", settings.region)]

    @handles(ListBuckets)
    async def list_buckets(self, exchange: Exchange, operation: ListBuckets) -> Response:
        """ListBuckets (S3 API).

        Lists the caller's own buckets, in the byte order of their names.
        """
        authorization = exchange.account_authorization
        assert authorization is not None
        records = await self._buckets.list_all(
            exchange.session, exchange.access_key, authorization.listable
        )
        if isinstance(records, Rejection):
            raise rejected(records, exchange)
        region = self._settings.region
        if self._settings.any_region:  # every region name is an alias of this cluster
            region = operation.bucket_region or region
        elif operation.bucket_region not in (None, region):
            records = []
        constants = self._cluster.constants
        page = page_buckets(
            records,
            secret=constants.token_secret,
            prefix=operation.prefix,
            token=operation.continuation_token,
            max_buckets=operation.max_buckets,
        )
        return self._response(
            render_list_buckets(
                operation,
                page,
                owner_id=self._cluster.canonical_id(exchange.caller.account),
                region=region,
            )
        )

    @handles(ListObjectsV2)
    async def list_objects_v2(self, exchange: Exchange, operation: ListObjectsV2) -> Response:
        """ListObjectsV2 (S3 API)."""
        constants = self._cluster.constants
        position = list_position(
            constants.token_secret,
            token=operation.continuation_token,
            start_after=operation.start_after,
        )
        metadata = self._metadata(exchange, operation)
        page = await self._page(exchange, operation, operation.list, position, metadata)
        token = None
        if page.truncated and page.last is not None:
            token = seal_token(constants.token_secret, page.last)
        authorization = exchange.authorization
        return self._response(
            render_list_objects_v2(
                operation,
                page,
                next_token=token,
                owner_id=authorization.owner_id(),
                others=authorization.other_owners(page.objects),
                metadata=await metadata.render() if metadata else (),
            ),
            self._region,
        )

    @handles(ListObjects)
    async def list_objects(self, exchange: Exchange, operation: ListObjects) -> Response:
        """ListObjects (S3 API), version 1."""
        page = await self._page(exchange, operation, operation.list, ListPosition(operation.marker))
        authorization = exchange.authorization
        return self._response(
            render_list_objects(
                operation,
                page,
                owner_id=authorization.owner_id(),
                others=authorization.other_owners(page.objects),
            ),
            self._region,
        )

    @handles(ListObjectVersions)
    async def list_object_versions(
        self, exchange: Exchange, operation: ListObjectVersions
    ) -> Response:
        """ListObjectVersions (S3 API)."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        parameters = operation.list
        metadata = self._metadata(exchange, operation)
        page = await self._buckets.list_versions(
            exchange.session,
            exchange.access_key,
            operation.bucket,
            prefix=parameters.prefix,
            delimiter=parameters.delimiter,
            after=self._position(operation),
            limit=parameters.max_keys,
            inspect=metadata.collect if metadata else None,
        )
        if isinstance(page, Rejection):
            raise rejected(page, exchange, operation.bucket)
        authorization = exchange.authorization
        return self._response(
            render_list_versions(
                operation,
                page,
                owner_id=authorization.owner_id(),
                others=authorization.other_owners(page.versions),
                ids=self._cluster.version_ids([entry.version for entry in page.versions]),
                next_id=self._next_id(page),
                metadata=await metadata.render() if metadata else (),
            )
        )

    def _metadata(
        self, exchange: Exchange, operation: ListObjectsV2 | ListObjectVersions
    ) -> ListedMetadata | None:
        if not operation.shows_metadata:
            return None
        return ListedMetadata(exchange, self._cluster, self._clock)

    def _response(self, document: bytes, headers: list[tuple[str, str]] | None = None) -> Response:
        return xml_response(with_display_names(document, self._settings), headers)

    def _position(self, operation: ListObjectVersions) -> VersionPosition | None:
        """Return the position that the request's markers name. Raises: InvalidArgument."""
        key = operation.key_marker
        marker = operation.version_id_marker
        if not key:
            return None
        if not marker:
            return VersionPosition(key=key)
        order = parse_position_marker(self._cluster.constants.token_secret, marker)
        if order is not None:
            return VersionPosition(key=key, version=NULL_VERSION, order=order)
        version = self._cluster.parse_version_id(marker, "version-id-marker")
        return VersionPosition(key=key, version=version)

    def _next_id(self, page: VersionPage) -> str | None:
        last = page.last
        if last is None or last.version is None:
            return None
        if last.order:
            return position_marker(self._cluster.constants.token_secret, last.order)
        return self._cluster.version_id(last.version)

    async def _page(
        self,
        exchange: Exchange,
        operation: BucketOperation,
        parameters: ListParameters,
        position: ListPosition,
        metadata: ListedMetadata | None = None,
    ) -> KeyPage:
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        page = await self._buckets.list_keys(
            exchange.session,
            exchange.access_key,
            operation.bucket,
            prefix=parameters.prefix,
            delimiter=parameters.delimiter,
            after=position.after,
            limit=parameters.max_keys,
            is_inside=position.is_inside,
            inspect=metadata.collect if metadata else None,
        )
        if isinstance(page, Rejection):
            raise rejected(page, exchange, operation.bucket)
        return page
