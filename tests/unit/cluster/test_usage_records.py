"""The usage records of a node: their file, when it is written, and the report of several nodes."""

import asyncio
import errno
import os
import threading
import zlib
from pathlib import Path

import pytest

from sos.admin.stores.usage import Period, merge_steps
from sos.base.errors import DiskFull
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.traffic import NO_TRAFFIC, Traffic
from sos.cluster.usage import recorder
from sos.cluster.usage.file import UsageFile
from sos.cluster.usage.layout import DAY_S, FILE_BYTES, FILE_NAME, HEADER_BYTES, HOUR_S, MINUTE_S
from sos.cluster.usage.recorder import Sources, UsageRecorder
from sos.cluster.usage.records import UsageRecords
from sos.cluster.usage.steps import Space, Step
from sos.host.storage.disk import SystemDisk
from sos.s3.traffic_counters import TrafficCounters
from tests.support.clock import ManualClock

START_S = 20_000 * DAY_S
SPACE = Space(usable_bytes=70, raw_bytes=300, raw_used_bytes=90)


def traffic(count, *, seconds=0.004, status="200"):
    counters = TrafficCounters(Metrics())
    for _ in range(count):
        counters.requests.add(1, "GetObject", status)
        counters.seconds.observe(seconds, "GetObject")
    return counters.take_increase()


def report(*members, usage_range="hour"):
    period = Period(usage_range, members[0].now_s())
    starts_s = period.starts_s
    encoded = [
        records.encoded_steps(starts_s.step, starts_s[0], starts_s[-1]) for records in members
    ]
    return merge_steps(period, encoded, [])


def records_with(*steps):
    records = UsageRecords(lambda: START_S)
    records.load([])
    for time_s, step in steps:
        records.add(time_s, step)
    return records


class CountingDisk(SystemDisk):
    """Counts the files that are opened, and runs ``fault`` first."""

    def __init__(self):
        self.calls = 0
        self.fault = lambda: None

    def open(self, path, *, writable=False):
        self.calls += 1
        self.fault()
        return super().open(path, writable=writable)


class Node:
    """A recorder with a real file, whose clock and activity the test controls."""

    def __init__(self, directory):
        self.path = Path(directory, FILE_NAME)
        self.disk = CountingDisk()
        self.clock = ManualClock(wall_ms=START_S * 1000)
        self.clock_error_s = 0
        self.applied_index = 1
        self._traffic = NO_TRAFFIC

    async def start(self, *, name="n1", may_disk_sleep=False, samplers=()):
        self.records = UsageRecords(lambda: self.clock.wall_ms() // 1000 + self.clock_error_s)
        file = UsageFile(self.disk, str(self.path.parent), cluster_id=bytes(16), node_name=name)
        sources = Sources(
            take_traffic=self._take_traffic,
            space=lambda: SPACE,
            running_peers=lambda: 0,
            applied_index=lambda: self.applied_index,
            is_disk_full=lambda: False,
            samplers=samplers,
        )
        self.recorder = UsageRecorder(
            self.records, file, sources, clock=self.clock, may_disk_sleep=may_disk_sleep
        )
        self.recorder.start()
        await settle()

    def _take_traffic(self):
        taken, self._traffic = self._traffic, NO_TRAFFIC
        return taken

    async def run(self, minutes, *, requests=0, writes=False):
        """Run for whole minutes, with ``requests`` in each."""
        for _ in range(minutes):
            self._traffic = traffic(requests)
            self.applied_index += writes
            for seconds in (30, 29.999):
                self.clock.advance(seconds)
                self.recorder.record()
                await settle()
            self.clock.advance(0.001)

    async def restart(self, *, down_minutes=0, is_clean=True, **options):
        if is_clean:
            await self.recorder.close()
        self.clock.advance(down_minutes * 60)
        await self.start(**options)

    def rates(self, count):
        """The requests per second in the last finished minutes."""
        return report(self.records).requests_per_s[-1 - count : -1]


async def settle():
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})


def run(story, directory):
    asyncio.run(story(Node(directory)))


def test_gateway_reports_each_request_once():
    counters = TrafficCounters(Metrics())
    for status in ("200", "404", "503"):
        counters.requests.add(1, "GetObject", status)
    counters.sent_bytes.add(7)
    assert counters.take_increase() == Traffic(requests=3, errors=1, sent_bytes=7)
    assert counters.take_increase() == NO_TRAFFIC
    counters.requests.add(1, "PutObject", "200")
    assert counters.take_increase() == Traffic(requests=1)


def test_idle_time_is_zero_and_downtime_is_a_gap_after_a_clean_stop(tmp_path):
    async def story(node):
        await node.start()
        await node.run(1, requests=120)
        calls = node.disk.calls
        await node.run(3)
        assert node.rates(4) == [2, 0, 0, 0]
        assert node.disk.calls == calls
        await node.restart(down_minutes=3)
        await node.run(1)
        # The stop falls into the first moment of a minute.
        assert node.rates(8) == [2, 0, 0, 0, 0, None, None, 0]
        assert report(node.records).usable_bytes[-4:-1] == [None, None, 70]
        assert node.path.stat().st_size == FILE_BYTES

    run(story, tmp_path)


def test_kill_keeps_the_activity_and_leaves_later_idle_time_unknown(tmp_path):
    async def story(node):
        await node.start()
        await node.run(2)
        await node.run(1, requests=60)
        await node.run(2)
        await node.restart(is_clean=False)
        assert node.rates(5)[:2] == [0, 0]
        assert node.rates(2) == [None, None]
        assert report(node.records).totals.requests == 60

    run(story, tmp_path)


def test_pause_is_a_gap_and_does_not_lower_the_next_rate(tmp_path):
    async def story(node):
        await node.start()
        await node.run(1, requests=60)
        node.clock.advance(3 * 60)
        await node.run(1, requests=60)
        assert node.rates(5) == [1, None, None, None, pytest.approx(1, rel=0.05)]

    run(story, tmp_path)


def test_reads_do_not_wake_a_disk_that_may_sleep(tmp_path):
    async def story(node):
        await node.start(may_disk_sleep=True)
        await node.run(1)
        calls = node.disk.calls
        await node.run(2, requests=60)
        assert node.disk.calls == calls
        await node.run(1, requests=60, writes=True)
        await node.restart(is_clean=False)
        assert report(node.records).totals.requests == 180

    run(story, tmp_path)


@pytest.mark.parametrize("error_s", [400 * DAY_S, -400 * DAY_S, -START_S - DAY_S, -30 * DAY_S])
def test_wrong_clock_keeps_the_year(tmp_path, error_s):
    async def story(node):
        await node.start()
        for day in range(364, 0, -1):
            node.records.add(START_S - day * DAY_S, Step(DAY_S * 1000, Traffic(requests=DAY_S)))
        await node.run(1, requests=60)
        node.clock_error_s = error_s
        await node.run(3, requests=60)
        node.clock_error_s = 0
        await node.restart()
        assert report(node.records, usage_range="year").requests_per_s == [1] * 365
        assert node.rates(4) == [1, None, None, None]

    run(story, tmp_path)


def test_new_steps_replace_the_oldest_also_after_a_restart(tmp_path):
    async def story(node):
        await node.start()
        for hour in range(1000, 0, -1):
            node.records.add(START_S - hour * HOUR_S, Step(1000, space=Space(hour, 0, 0)))
            if hour % 300 == 0:
                node.clock_error_s = -hour * HOUR_S
                await node.restart()
        node.clock_error_s = 0
        free = [point.usable_bytes for point in node.records.space_history(days=36)]
        assert free == list(range(864, 0, -1))
        assert node.path.stat().st_size == FILE_BYTES

    run(story, tmp_path)


def flip(path, offset):
    with path.open("r+b") as file:
        byte = os.pread(file.fileno(), 1, offset)[0]
        os.pwrite(file.fileno(), bytes([byte ^ 1]), offset)


DAMAGE = {
    "a bit of the second step": (lambda path: flip(path, HEADER_BYTES + 128 + 19), [1, None, 1]),
    "a bit of the version": (lambda path: flip(path, 8), [1, 1, 1]),
    "truncated": (lambda path: os.truncate(path, HEADER_BYTES + 200), [1, None, None]),
    "empty": (lambda path: os.truncate(path, 0), [None] * 3),
    "noise": (lambda path: path.write_bytes(b"\xa5" * FILE_BYTES), [None] * 3),
    "deleted": (Path.unlink, [None] * 3),
}


@pytest.mark.parametrize(("damage", "rates"), DAMAGE.values(), ids=DAMAGE)
def test_damage_is_a_gap_and_recording_continues(tmp_path, damage, rates):
    async def story(node):
        await node.start()
        await node.run(3, requests=60)
        await node.recorder.close()
        damage(node.path)
        await node.start()
        await node.run(1, requests=120)
        await node.restart()
        assert node.rates(4) == [*rates, 2]
        assert node.path.stat().st_size == FILE_BYTES

    run(story, tmp_path)


def test_file_of_another_node_is_not_counted(tmp_path):
    async def story(node):
        await node.start()
        await node.run(1, requests=60)
        await node.restart(name="n2")
        await node.run(1, requests=120)
        await node.restart(name="n2")
        assert report(node.records).totals.requests == 120

    run(story, tmp_path)


def test_file_that_is_deleted_under_the_node_returns_whole(tmp_path):
    async def story(node):
        await node.start()
        node.records.buckets.put(3, payload := b"x" * node.records.buckets.payload_bytes)
        await node.run(2, requests=60)
        node.path.unlink()
        await node.restart()
        assert node.rates(2) == [1, 1]
        assert dict(node.records.buckets.items()) == {3: payload}

    run(story, tmp_path)


def test_newer_file_is_left_unchanged(tmp_path):
    header = b"SOSUSAGE" + (2).to_bytes(4) + bytes(4)
    content = header + zlib.crc32(header).to_bytes(4) + b"later"

    async def story(node):
        node.path.write_bytes(content)
        await node.start()
        await node.run(1, requests=60)
        assert node.rates(1) == [1]
        await node.recorder.close()
        assert node.path.read_bytes() == content

    run(story, tmp_path)


def test_changes_that_a_full_disk_refused_are_saved_later(tmp_path):
    def refuse():
        raise DiskFull(errno.ENOSPC, "no space")

    async def story(node):
        await node.start()
        await node.run(1, requests=60)
        calls = node.disk.calls
        node.disk.fault = refuse
        await node.run(2, requests=60)
        assert node.disk.calls > calls
        node.disk.fault = lambda: None
        await node.restart()
        assert node.rates(3) == [1, 1, 1]

    run(story, tmp_path)


def test_hanging_file_blocks_neither_recording_nor_the_stop(tmp_path, monkeypatch):
    monkeypatch.setattr(recorder, "_STOP_S_MAX", 0.05)
    has_hung = threading.Event()
    release = threading.Event()

    def hang():
        has_hung.set()
        release.wait()
        raise OSError(errno.EIO, "timed out")

    async def story(node):
        await node.start()
        node.disk.fault = hang
        for _ in range(3):
            node.applied_index += 1
            node.clock.advance(60)
            node.recorder.record()
            assert await asyncio.to_thread(has_hung.wait, 30)
        assert node.rates(2) == [0, 0]
        await node.recorder.close()
        assert node.disk.calls == 2  # The load, and one save.

    try:
        run(story, tmp_path)
    finally:
        release.set()


def test_failing_sampler_stops_no_other_record(tmp_path):
    async def story(node):
        async def fail(_):
            raise ValueError("a bug")

        async def sample(_):
            node.records.buckets.put(0, b"x" * node.records.buckets.payload_bytes)

        await node.start(samplers=[fail, sample])
        await node.run(1, requests=60)
        await node.restart(is_clean=False)
        assert node.records.buckets.get(0)
        assert report(node.records).totals.requests == 60

    run(story, tmp_path)


def test_report_adds_traffic_but_not_space_and_merges_latency():
    fast = records_with((START_S, Step(60_000, traffic(980), SPACE)))
    slow = records_with((START_S, Step(60_000, traffic(20, seconds=2, status="503"), SPACE)))
    brief = records_with((START_S, Step(1000, traffic(200), Space(1, 1, 1))))
    for usage_range in ("hour", "day", "month", "year"):
        merged = report(brief, fast, slow, usage_range=usage_range)
        assert merged.requests_per_s[-2:] == [None, 20]
        assert merged.errors_per_s[-1] == 0.3333
        assert 2 < merged.p50_ms[-1] <= 5
        assert 1000 < merged.p99_ms[-1] <= 2500
        assert (merged.usable_bytes[-1], merged.raw_bytes[-1]) == (70, 300)
        assert merged.start_s + (len(merged.p50_ms) - 1) * merged.step_s == START_S


# The seconds for which each member with a record ran, and for which it saw its peers run.
COVERAGE = {
    "all records": ([(60, 120)] * 3, False),
    "a member was down": ([(60, 60)] * 2, False),
    "a member was added": ([(60, 80), (60, 80), (20, 40)], False),
    "members record at different moments": ([(1, 2), (2, 4), (0, 0)], False),
    "a member was cut off": ([(60, 60), (60, 60), (60, 0)], False),
    "a record is lost": ([(60, 120)] * 2, True),
    "a record lacks its beginning": ([(60, 120), (60, 120), (20, 40)], True),
    "only one record is left": ([(60, 120)], True),
}


@pytest.mark.parametrize(("seconds", "is_incomplete"), COVERAGE.values(), ids=COVERAGE)
def test_step_is_incomplete_if_members_ran_for_longer_than_their_records(seconds, is_incomplete):
    members = [
        records_with((START_S, Step(own_s * 1000, peers_s=peers_s))) for own_s, peers_s in seconds
    ]
    assert report(*members).is_incomplete == [False] * 59 + [is_incomplete]


def test_step_keeps_its_released_bytes(tmp_path):
    seen = Traffic(1, 2, 3, 4, tuple(range(15)))
    records = records_with((START_S + MINUTE_S + 1, Step(5, seen, SPACE, peers_s=6)))
    file = UsageFile(SystemDisk(), str(tmp_path), cluster_id=bytes(16), node_name="n1")
    file.write(records.take_changes())
    content = Path(file.path).read_bytes()
    assert content[:20].hex() == "534f53555341474500000001cdbb895e7e08a02e"
    assert content[HEADER_BYTES : HEADER_BYTES + 128].hex() == (
        "0000000001b77401000000060000000500000001000000020000000000000003"
        "00000000000000040000000000000046000000000000012c000000000000005a"
        "0000000000000001000000020000000300000004000000050000000600000007"
        "00000008000000090000000a0000000b0000000c0000000d0000000e6d613e71"
    )
