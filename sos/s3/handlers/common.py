"""What the handlers share: the cluster's constants, the owner check, rejections as errors."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.catalog.schema.model import account_number
from sos.catalog.schema.results import Rejection
from sos.s3.error_map import Subject, s3_error_for
from sos.s3.errors import AccessDenied
from sos.s3.protocol.retries import parse_invocation

if TYPE_CHECKING:
    from sos.catalog.schema.model import BucketRecord
    from sos.s3.cluster_info import ClusterInfo
    from sos.s3.errors import S3Error
    from sos.s3.exchange import Exchange
    from sos.s3.routing.operations import BucketOperation
    from sos.service.buckets import BucketService
    from sos.service.requests import Invocation


DELETE_MARKER_HEADER: Final = ("x-amz-delete-marker", "true")


class BucketChecker:
    """``x-amz-expected-bucket-owner``: another account's id is refused, after the bucket was found (1.0)."""

    def __init__(self, buckets: BucketService, cluster: ClusterInfo) -> None:
        self._buckets = buckets
        self._cluster = cluster

    async def check_owner(
        self, exchange: Exchange, bucket: str, expected_owner: str | None
    ) -> None:
        """``expected_owner``: canonical id or number of an account. Raises: AccessDenied, NoSuchBucket."""
        if expected_owner is None:
            return
        owner = self._cluster.canonical_id((await self.find_bucket(exchange, bucket)).owner)
        if expected_owner not in (owner, account_number(owner)):
            raise AccessDenied

    async def find_bucket(self, exchange: Exchange, bucket: str) -> BucketRecord:
        """The bucket as it is now; the request was judged by it. Raises: NoSuchBucket, NotAllowed."""
        record = await self._buckets.find(exchange.session, exchange.access_key, bucket)
        if isinstance(record, Rejection):
            raise rejected(record, exchange, bucket)
        return record

    async def check_access(self, exchange: Exchange, operation: BucketOperation) -> None:
        """Before a document is read: whether the bucket is there and lets the request in (1.0, steps 5 and 6).

        Raises: NoSuchBucket, AccessDenied.
        """
        rejection = await self._buckets.check(
            exchange.session, exchange.access_key, operation.bucket
        )
        if rejection is not None:
            raise rejected(rejection, exchange, operation.bucket)
        await self.check_owner(exchange, operation.bucket, operation.expected_owner)


def invocation_if(exchange: Exchange, *, is_conditional: bool) -> Invocation | None:
    """The SDK call of a conditional write. Other writes do not pay for deduplication."""
    return parse_invocation(exchange.head.headers) if is_conditional else None


def rejected(
    result: object,
    exchange: Exchange,
    bucket: str = "",
    key: str = "",
    version_id: str | None = None,
) -> S3Error:
    """Return the S3 error for a rejection. Any other ``result`` here is a bug."""
    assert isinstance(result, Rejection), f"the catalog answered {type(result).__name__}"
    subject = Subject(
        bucket=bucket, key=key, access_key=exchange.access_key, version_id=version_id or ""
    )
    return s3_error_for(result, subject)
