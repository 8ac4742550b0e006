"""What the buckets' usage records keep through idle days, downtime, churn and wrong clocks."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from sos.admin.stores.bucket_usage import ranked
from sos.catalog.schema.model import BucketRecord
from sos.cluster.usage.bucket_days import BUCKETS_MAX, BucketLog, Counters, Sizes
from sos.cluster.usage.bucket_sampler import BucketSampler
from sos.cluster.usage.layout import BUCKETS, DAY_S
from sos.cluster.usage.sections import Section

DAY = 20_000
NOON_S = DAY * DAY_S + DAY_S // 2


def bucket(bucket_id, size_bytes, created_s=0):
    return BucketRecord(
        name=f"b{bucket_id:06}",
        bucket_id=bucket_id,
        created_ms=created_s * 1000,
        object_count=1,
        size_bytes=size_bytes,
    )


def sizes(size_by_id):
    return Sizes.of((bucket_id, Counters(size, 1)) for bucket_id, size in size_by_id.items())


class Node:
    """A sampler over a fake catalog, which counts how often it is read."""

    def __init__(self):
        self.section = Section(BUCKETS)
        self.log = BucketLog(self.section)
        self.is_current = True
        self.reads = 0
        self.index = 0
        self.rows = []
        self.sampler = BucketSampler(self.log, self, self.passes_barrier)

    async def passes_barrier(self):
        return self.is_current

    def applied(self):
        return self.index, 1

    def view(self):
        self.reads += 1
        return nullcontext(SimpleNamespace(buckets=self.page))

    def page(self, after, limit):
        return [row for row in self.rows if row.name > after][:limit]

    def write(self, *rows):
        self.index += 1
        self.rows = rows

    def run(self, start_s, seconds=1):
        async def sample():
            for now_s in range(start_s, start_s + seconds, 240):
                await self.sampler.sample(now_s)

        asyncio.run(sample())

    def days(self, bucket_id, count, first=DAY):
        days = range(first, first + count)
        readings = sorted(self.log.readings(bucket_id, days))
        by_day = {reading.time_s // DAY_S: reading.size_bytes for reading in readings}
        return [by_day.get(day) for day in days]


@pytest.fixture
def node():
    return Node()


def test_idle_days_carry_the_last_value_without_reading_the_catalog(node):
    node.write(bucket(1, 10))
    node.run(NOON_S, 2 * DAY_S)
    assert node.reads == 1
    node.write(bucket(1, 30))
    node.run(NOON_S + 2 * DAY_S)
    assert node.days(1, 4) == [10, 10, 30, None]


def test_days_without_a_current_catalog_are_gaps(node):
    node.write(bucket(1, 10))
    node.run(NOON_S)
    node.is_current = False
    node.run(NOON_S + 240, 3 * DAY_S)
    node.is_current = True
    node.run(NOON_S + 3 * DAY_S + 240)
    assert node.days(1, 4) == [10, None, None, 10]


def test_stop_records_the_last_write_only_on_a_current_node(node):
    node.write(bucket(1, 10))
    asyncio.run(node.sampler.sample_at_stop(NOON_S))
    assert node.days(1, 1) == [None]
    node.run(NOON_S)
    node.write(bucket(1, 20))
    asyncio.run(node.sampler.sample_at_stop(NOON_S + 5))
    assert node.days(1, 1) == [20]


def test_stop_records_the_last_write_also_while_scans_are_rate_limited(node):
    others = [bucket(number, 1) for number in range(2, 2 * BUCKETS_MAX + 1)]
    node.write(bucket(1, 10), *others)
    node.run(NOON_S)
    node.write(bucket(1, 20), *others)
    asyncio.run(node.sampler.sample_at_stop(NOON_S + 1))
    assert node.days(1, 1) == [20]


@pytest.mark.parametrize("jump_days", [-DAY, -400, 2, 384, 10_000])
def test_clock_jump_keeps_the_records_and_recording_goes_on(node, jump_days):
    for day in range(3):
        node.write(bucket(1, 10 + day))
        node.run(NOON_S + day * DAY_S)
    node.run(NOON_S + (2 + jump_days) * DAY_S, 3600)
    node.write(bucket(1, 13))
    node.run(NOON_S + 3 * DAY_S)
    assert node.days(1, 4) == [10, 11, 12, 13]


def test_a_year_stays_while_thousands_of_buckets_come_and_go(node):
    for day in range(500):
        temporary = dict.fromkeys(range(100 * day + 2, 100 * day + 102), 5)
        node.log.add(NOON_S + day * DAY_S, sizes({1: day + 1, **temporary}))
    assert node.days(1, 366, first=DAY + 134) == list(range(135, 501))


def test_past_the_limit_the_smallest_buckets_are_unknown_and_not_zero(node):
    node.write(*(bucket(number, number) for number in range(1, BUCKETS_MAX + 2)))
    node.run(NOON_S)
    assert [node.days(number, 1) for number in (1, 2, BUCKETS_MAX + 1)] == [[None], [2], [1001]]
    record = node.log.nearest(NOON_S, before_s=NOON_S + 1)
    assert ranked(bucket(1, 9), NOON_S, record).growth_bytes is None
    assert ranked(bucket(2, 9), NOON_S, record).growth_bytes == 7


def test_past_the_limit_a_bucket_that_outgrew_the_smallest_by_far_counts_from_zero(node):
    node.log.add(NOON_S, sizes({number: 50 + number for number in range(1, BUCKETS_MAX + 2)}))
    record = node.log.nearest(NOON_S, before_s=NOON_S + 1)
    assert ranked(bucket(1, 900_000), NOON_S, record).growth_bytes == 900_000
    assert ranked(bucket(1, 5000), NOON_S, record).growth_bytes is None


def test_empty_buckets_do_not_count_toward_the_limit(node):
    empty = [(number, Counters(0, 0)) for number in range(2, 3 * BUCKETS_MAX)]
    node.log.add(NOON_S, Sizes.of([(1, Counters(7, 1)), *empty]))
    assert (node.days(1, 1), node.days(2, 1)) == ([7], [0])


@pytest.mark.parametrize("slot", [6, 8, 11])
@pytest.mark.parametrize("is_lost", [True, False])
def test_partly_saved_record_is_a_gap(node, slot, is_lost):
    for day in range(3):
        node.log.add(NOON_S + day * DAY_S, sizes(dict.fromkeys(range(BUCKETS_MAX), day + 1)))
    if is_lost:
        node.section.clear(slot)
    else:
        node.section.put(slot, node.section.get(slot - 6))
    assert node.days(1, 3) == [1, None, 3]


def test_growth_names_the_time_of_the_nearest_record(node):
    node.log.add(NOON_S, sizes({1: 10}))
    node.log.add(NOON_S + 9 * DAY_S, sizes({1: 50}))
    since_s = (DAY + 7) * DAY_S
    record = node.log.nearest(since_s, before_s=since_s + 30 * DAY_S)
    row = ranked(bucket(1, 70), since_s, record)
    assert (row.growth_bytes, row.growth_since_ms) == (20, (NOON_S + 9 * DAY_S) * 1000)
    row = ranked(bucket(1, 70, created_s=since_s + 1), since_s, record)
    assert (row.growth_bytes, row.growth_since_ms) == (70, since_s * 1000)
