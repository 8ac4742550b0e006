"""What the handlers share: the cluster's constants, the owner check, rejections as errors."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from sos.catalog.schema.model import NOBODY, AccountId, account_number
from sos.catalog.schema.results import Rejection
from sos.s3.error_map import Subject, s3_error_for
from sos.s3.errors import AccessDenied
from sos.s3.protocol.retries import parse_invocation
from sos.s3.protocol.version_ids import parse_version_id, version_id, version_ids

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sos.catalog.schema.model import BucketRecord, FormationRecord, VersionNumber
    from sos.catalog.store.views import View
    from sos.s3.errors import S3Error
    from sos.s3.exchange import Exchange
    from sos.s3.routing.operations import BucketOperation, CopySource
    from sos.service.buckets import BucketService
    from sos.service.catalog_client import CatalogAccess
    from sos.service.requests import Invocation


# In all of S3 (UG: acl-overview).
_NOBODYS_ID: Final = AccountId("65a011a29cdf8ec533ec3d1ccaae921c")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFacts:
    """What never changes after formation."""

    owner_id: str
    token_secret: bytes
    region: str


class Cluster:
    """The facts, read once from the catalog."""

    def __init__(self, access: CatalogAccess) -> None:
        self._access = access
        self._facts: ClusterFacts | None = None

    @property
    def facts(self) -> ClusterFacts:
        """Only once the cluster is formed. Raises: Unavailable when the catalog is damaged here."""
        if self._facts is None:
            formation = self._access.peek(_formation)
            self._facts = ClusterFacts(
                owner_id=formation.owner_id,
                token_secret=formation.token_secret,
                region=formation.region,
            )
        return self._facts

    def canonical_id(self, account: AccountId) -> AccountId:
        """What clients know an account by: 64 hex digits, but for the one of requests without a signature."""
        if account == NOBODY:
            return _NOBODYS_ID
        return account or AccountId(self.facts.owner_id)

    @property
    def lasting_ids(self) -> frozenset[str]:
        """The canonical ids that are no account's of their own: the root one's, and nobody's."""
        return frozenset({self.facts.owner_id, _NOBODYS_ID})

    def version_id(self, version: VersionNumber) -> str:
        """The id of a version as clients see it."""
        return version_id(self.facts.token_secret, version)

    def version_ids(self, versions: Sequence[VersionNumber]) -> list[str]:
        """As ``version_id`` of each."""
        return version_ids(self.facts.token_secret, versions)

    def written_version(self, version: VersionNumber | None) -> list[tuple[str, str]]:
        """The header of a write's answer; the null version has none (S3 API: PutObject, "versioning suspended")."""
        return [("x-amz-version-id", self.version_id(version))] if version else []

    def parse_version_id(self, text: str, argument: str = "versionId") -> VersionNumber:
        """The version that an id names. Raises: InvalidArgument, for what we never issued."""
        return parse_version_id(self.facts.token_secret, text, argument)

    def parse_source_version(self, source: CopySource) -> VersionNumber | None:
        """The version that a copy source names. Raises: InvalidArgument."""
        if source.version_id is None:
            return None
        return self.parse_version_id(source.version_id, "x-amz-copy-source")


def _formation(view: View) -> FormationRecord:
    return view.formation()


class OwnerCheck:
    """``x-amz-expected-bucket-owner``: another account's id is refused, after the bucket was found (1.0)."""

    def __init__(self, buckets: BucketService, cluster: Cluster) -> None:
        self._buckets = buckets
        self._cluster = cluster

    async def check(self, exchange: Exchange, bucket: str, expected_owner: str | None) -> None:
        """``expected_owner``: canonical id or number of an account. Raises: AccessDenied, NoSuchBucket."""
        if expected_owner is None:
            return
        owner = self._cluster.canonical_id((await self.find(exchange, bucket)).owner)
        if expected_owner not in (owner, account_number(owner)):
            raise AccessDenied

    async def find(self, exchange: Exchange, bucket: str) -> BucketRecord:
        """The bucket as it is now; the request was judged by it. Raises: NoSuchBucket, NotAllowed."""
        record = await self._buckets.find(exchange.access_key, bucket)
        if isinstance(record, Rejection):
            raise rejected(record, exchange, bucket)
        return record

    async def admit(self, exchange: Exchange, operation: BucketOperation) -> None:
        """Before a document is read: whether the bucket is there and lets the request in (1.0, steps 5 and 6).

        Raises: NoSuchBucket, AccessDenied.
        """
        refusal = await self._buckets.check(exchange.access_key, operation.bucket)
        if refusal is not None:
            raise rejected(refusal, exchange, operation.bucket)
        await self.check(exchange, operation.bucket, operation.expected_owner)


def invocation_if(exchange: Exchange, *, is_conditional: bool) -> Invocation | None:
    """The SDK call of a conditional write. Other writes do not pay for deduplication."""
    return parse_invocation(exchange.head.headers) if is_conditional else None


def rejected(rejection: Rejection, exchange: Exchange, bucket: str = "", key: str = "") -> S3Error:
    """The error for a rejection about ``bucket`` and ``key``."""
    subject = Subject(bucket=bucket, key=key, access_key=exchange.access_key)
    return s3_error_for(rejection, subject)
