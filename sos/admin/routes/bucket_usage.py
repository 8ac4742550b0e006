"""The routes that report the size and the growth of buckets."""

from sos.admin.bucket_ranking import rank
from sos.admin.operations import bucket_usage as ops
from sos.admin.operations.buckets import ExistingBucket
from sos.admin.operations.usage import UsageQuery
from sos.admin.routes.table import ROUTES
from sos.admin.routing import Call
from sos.admin.stores.bucket_usage import bucket_days, ranking_candidates
from sos.base.errors import Refusal


@ROUTES.serves(ops.RANK_BUCKETS)
async def rank_buckets(call: Call, query: UsageQuery) -> ops.BucketRanking:
    """Return the ten `largest` and the ten fastest `growing` buckets, by their `bytes`.

    Records are daily, so growth counts from `since_ms`, the last midnight in UTC before the range.
    A newer bucket counts from zero. Without a record of that time, a bucket's `growth_since_ms` is
    the time of the nearest record, or null. A Deny of `s3:ListBucket` hides a bucket.
    """

    async def may_list(name: str) -> bool:
        try:
            await call.check_denies(ops.DESCRIBE_BUCKET_USAGE.resource, None, [name])
        except Refusal:
            return False
        return True

    return await rank(await ranking_candidates(call.stores.member, query.range), may_list)


@ROUTES.serves(ops.DESCRIBE_BUCKET_USAGE)
async def describe_bucket_usage(call: Call, bucket: ExistingBucket) -> ops.BucketDays:
    """Return a bucket's `bytes` and `objects` for each day of up to a year, and its `space` now.

    Each value is the last that was recorded on its day in UTC, or null. The last one is current.
    History can share bytes with versions and forks, so `history_bytes_max` is an upper bound.
    """
    return await bucket_days(call.stores.member, bucket.name)
