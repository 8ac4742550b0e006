"""Operations that read the usage records of buckets."""

from msgspec import Struct

from sos.admin.operations.buckets import ExistingBucket
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit, Operation
from sos.admin.operations.resources import LIST, Lookup, OnBuckets
from sos.admin.operations.usage import UsageQuery
from sos.base.names.admin_actions import Admin


class RankedBucket(Struct, frozen=True):
    """A bucket's counters, and their change. The change is None without an earlier record."""

    name: str
    bytes: int
    objects: int
    growth_bytes: int | None = None
    growth_objects: int | None = None
    growth_since_ms: int | None = None  # the ranking's ``since_ms``, or the nearest record's time


class BucketRanking(Struct, frozen=True):
    since_ms: int  # the last midnight in UTC at or before the start of the range
    largest: list[RankedBucket]
    growing: list[RankedBucket]


class BucketSpace(Struct, frozen=True):
    """What a bucket holds now. The counters are those of its ``BucketRow``."""

    objects: int
    versions: int
    bytes: int  # of the objects and their versions
    # History can share its bytes with versions and forks. None if the caller may not see it.
    history_bytes_max: int | None
    uploads: int
    upload_bytes: int  # too low while ``is_counting``
    is_counting: bool


class BucketDays(Struct, frozen=True):
    """A bucket's counters at the end of each day. None is a gap, and the last day is today."""

    name: str
    start_ms: int
    step_s: int
    bytes: list[int | None]
    objects: list[int | None]
    has_records: bool  # whether any day before today is known
    space: BucketSpace


RANK_BUCKETS = Operation(
    "GET",
    "/buckets/ranking",
    body=UsageQuery,
    reply=BucketRanking,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.ranking", arguments=("range",), is_polled=True),
)
DESCRIBE_BUCKET_USAGE = Operation(
    "GET",
    "/buckets/usage",
    body=ExistingBucket,
    reply=BucketDays,
    errors=(Code.NOT_FOUND,),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, LIST),
    audit=Audit("bucket.usage", arguments=("name",), is_polled=True),
)
