"""Reports how buckets have grown, from the catalog's counters and the members' usage records."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from copy import replace
from typing import Final

from sos.admin.bucket_ranking import Candidates, NotListable
from sos.admin.operations.bucket_usage import BucketDays, BucketSpace, RankedBucket
from sos.admin.operations.usage import UsageRange
from sos.admin.stores.catalog import OperatorCatalog
from sos.admin.stores.usage import Period
from sos.catalog.schema.model import BucketRecord, NodeId
from sos.catalog.schema.results import BucketUsage
from sos.cluster.local_member import LocalMember
from sos.cluster.usage.bucket_days import (
    DAYS_SHOWN,
    EMPTY,
    BucketLog,
    Counters,
    DayRecord,
    Reading,
    Sizes,
)
from sos.cluster.usage.bucket_sampler import scan_buckets
from sos.cluster.usage.layout import DAY_S, MINUTE_S

# Samples are a minute apart, so a record that is this near to midnight stands for midnight.
_MIDNIGHT_TOLERANCE_S: Final = 2 * MINUTE_S
# A bucket that a record left out counts from zero if that is wrong by 1% of its size at most.
_OUTGROWN_FACTOR: Final = 100

BucketFilter = Callable[[BucketRecord], Awaitable[bool]]


async def _any_bucket(_: BucketRecord) -> bool:
    return True


async def ranking_candidates(
    member: LocalMember, usage_range: UsageRange, includes: BucketFilter = _any_bucket
) -> Candidates:
    """Return the size and the growth of each bucket. Call this after a read barrier."""
    now_s = member.usage.now_s()
    starts_s = Period(usage_range, now_s).starts_s
    since_s = _midnight_s(now_s - len(starts_s) * starts_s.step)
    buckets = [
        _without_future_date(bucket, now_s)
        for bucket in await scan_buckets(member.store)
        if (bucket.size_bytes or bucket.object_count) and await includes(bucket)
    ]
    earlier = None
    if any(bucket.created_ms < since_s * 1000 for bucket in buckets):
        earlier = await _nearest_record(member, since_s, before_s=_midnight_s(now_s))
    return Candidates(since_s * 1000, [ranked(bucket, since_s, earlier) for bucket in buckets])


def ranked(bucket: BucketRecord, since_s: int, earlier: DayRecord | None) -> RankedBucket:
    """Compare a bucket with the record nearest to ``since_s``. A newer bucket counts from zero."""
    if bucket.created_ms >= since_s * 1000:
        start = Reading(since_s, 0, 0)
    elif earlier is None or (counters := _earlier_counters(bucket, earlier.sizes)) is None:
        return RankedBucket(bucket.name, bucket.size_bytes, bucket.object_count)
    elif _stands_for(earlier, since_s):
        start = Reading(since_s, *counters)
    else:
        start = Reading(earlier.period.nearest(since_s), *counters)
    return RankedBucket(
        name=bucket.name,
        bytes=bucket.size_bytes,
        objects=bucket.object_count,
        growth_bytes=bucket.size_bytes - start.size_bytes,
        growth_objects=bucket.object_count - start.object_count,
        growth_since_ms=start.time_s * 1000,
    )


def _earlier_counters(bucket: BucketRecord, sizes: Sizes) -> Counters | None:
    counters = sizes.find(bucket.bucket_id)
    if counters is None and bucket.size_bytes >= _OUTGROWN_FACTOR * sizes.smallest_bytes:
        return EMPTY
    return counters


def _without_future_date(bucket: BucketRecord, now_s: int) -> BucketRecord:
    """Treat a bucket that a fast clock dated after today as old, so that its records count."""
    is_future = bucket.created_ms // 1000 >= _midnight_s(now_s) + DAY_S
    return replace(bucket, created_ms=0) if is_future else bucket


async def _nearest_record(member: LocalMember, time_s: int, *, before_s: int) -> DayRecord | None:
    own = BucketLog(member.usage.buckets).nearest(time_s, before_s=before_s)
    if own is not None and _stands_for(own, time_s):
        return own
    ask = member.usage_exchange.ask_bucket_record
    others = await asyncio.gather(*(ask(peer, time_s, before_s) for peer in _peers(member)))
    records = filter(None, (own, *others))
    return min(records, key=lambda record: record.period.distance_s(time_s), default=None)


async def bucket_days(
    member: LocalMember, name: str, includes: BucketFilter = _any_bucket
) -> BucketDays:
    """Return a bucket's days and its space. Raises: NotFound, NotListable, Unavailable."""
    async with OperatorCatalog(member).bucket(name) as (view, bucket):
        usage = view.usage(bucket)
    if not await includes(bucket):
        raise NotListable(name)
    now_s = member.usage.now_s()
    today = now_s // DAY_S
    created_s = _without_future_date(bucket, now_s).created_ms // 1000
    days = range(max(today + 1 - DAYS_SHOWN, created_s // DAY_S), today)
    readings = BucketLog(member.usage.buckets).readings(bucket.bucket_id, days)
    if sum(map(_ends_its_day, _last_of_each_day(readings).values())) < len(days):
        ask = member.usage_exchange.ask_bucket_readings
        answers = await asyncio.gather(
            *(ask(peer, bucket.bucket_id, days) for peer in _peers(member))
        )
        readings += [reading for answer in answers for reading in answer]
    by_day = _last_of_each_day(reading for reading in readings if reading.time_s >= created_s)
    return _report(name, usage, by_day, today)


def _report(name: str, usage: BucketUsage, by_day: dict[int, Reading], today: int) -> BucketDays:
    first_day = min(by_day, default=today)
    past = [by_day.get(day) for day in range(first_day, today)]
    return BucketDays(
        name=name,
        start_ms=first_day * DAY_S * 1000,
        step_s=DAY_S,
        bytes=[*(day.size_bytes if day else None for day in past), usage.size_bytes],
        objects=[*(day.object_count if day else None for day in past), usage.object_count],
        has_records=bool(by_day),
        space=BucketSpace(
            objects=usage.object_count,
            versions=usage.version_count,
            bytes=usage.size_bytes,
            history_bytes_max=usage.retained_bytes,
            uploads=usage.upload_count,
            upload_bytes=usage.part_bytes,
            is_counting=usage.is_counting,
        ),
    )


def _peers(member: LocalMember) -> list[NodeId]:
    peers = map(NodeId, sorted(member.raft.members.nodes - {member.node}))
    return [peer for peer in peers if peer in member.connected()]


def _last_of_each_day(readings: Iterable[Reading]) -> dict[int, Reading]:
    return {reading.time_s // DAY_S: reading for reading in sorted(readings)}


def _ends_its_day(reading: Reading) -> bool:
    return reading.time_s % DAY_S >= DAY_S - _MIDNIGHT_TOLERANCE_S


def _stands_for(record: DayRecord, midnight_s: int) -> bool:
    return record.period.distance_s(midnight_s) <= _MIDNIGHT_TOLERANCE_S


def _midnight_s(time_s: int) -> int:
    return time_s - time_s % DAY_S
