"""S3 Control's ListTagsForResource, TagResource and UntagResource, for buckets."""

import hashlib
from collections.abc import Set

from sos.catalog.schema.model import BucketSetting
from sos.catalog.schema.results import Done, Rejection
from sos.s3.documents.control import parse_tag_request, render_resource_tags
from sos.s3.documents.tagging import BUCKET_TAGS_MAX, Tags, check_tags, pack_tags, unpack_tags
from sos.s3.exchange import Exchange, Response, xml_response
from sos.s3.handlers.common import BucketChecker, handles, rejected
from sos.s3.protocol.body import read_document
from sos.s3.routing.operations import ListTagsForResource, TagResource, UntagResource
from sos.service.buckets.service import BucketService


class ResourceTagHandlers:
    """Reads a bucket's tags, and changes some of them without touching the others."""

    def __init__(self, buckets: BucketService, checker: BucketChecker) -> None:
        self._buckets = buckets
        self._checker = checker

    @handles(ListTagsForResource)
    async def list_tags(self, exchange: Exchange, operation: ListTagsForResource) -> Response:
        """ListTagsForResource (S3 Control API). A bucket without tags has an empty list."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        stored = await self._buckets.find_setting(
            exchange.session, exchange.access_key, operation.bucket, BucketSetting.TAGGING
        )
        if isinstance(stored, Rejection):
            raise rejected(stored, exchange, operation.bucket)
        return xml_response(render_resource_tags(unpack_tags(stored) if stored else ()))

    @handles(TagResource)
    async def tag(self, exchange: Exchange, operation: TagResource) -> Response:
        """TagResource (S3 Control API). A key that exists gets the new value."""
        await self._checker.check_access(exchange, operation)
        data = await read_document(exchange, operation.body)
        exchange.audit.note_arguments(document=f"sha256:{hashlib.sha256(data).hexdigest()}")
        return await self._change(exchange, operation.bucket, added=parse_tag_request(data))

    @handles(UntagResource)
    async def untag(self, exchange: Exchange, operation: UntagResource) -> Response:
        """UntagResource (S3 Control API). It also succeeds for a key that does not exist."""
        await self._checker.check_access(exchange, operation)
        return await self._change(exchange, operation.bucket, removed=operation.tag_keys)

    async def _change(
        self, exchange: Exchange, bucket: str, *, added: Tags = (), removed: Set[str] = frozenset()
    ) -> Response:
        def changed(stored: bytes | None) -> bytes | None:
            tags = dict((*(unpack_tags(stored) if stored else ()), *added))
            kept = [(key, text) for key, text in tags.items() if key not in removed]
            return pack_tags(check_tags(kept, BUCKET_TAGS_MAX)) if kept else None

        result = await self._buckets.update_setting(
            exchange.session, exchange.access_key, bucket, BucketSetting.TAGGING, changed
        )
        if not isinstance(result, Done):
            raise rejected(result, exchange, bucket)
        return Response(status=204)
