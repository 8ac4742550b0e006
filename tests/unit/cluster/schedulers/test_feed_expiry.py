"""The leader trims change feeds and ends leases. The fixture audits the catalog afterwards."""

import asyncio
from copy import replace

import pytest

from sos.base.errors import Unavailable
from sos.catalog.schema.commands import DeleteBucket
from sos.catalog.schema.feed.change_tables import EVENTS, FEEDS
from sos.catalog.schema.feed.changes import (
    KEEP_DEFAULT_S,
    LEASE_S,
    LISTENER_KEEP_S,
    TRIM_ROWS_MAX,
    RenewFeedLease,
    is_recording,
)
from sos.catalog.schema.feed.cursors import CursorExpired
from sos.catalog.schema.feed.notifications import NotificationRule, pack_notifications
from sos.catalog.schema.feed.webhooks import RecordDelivery
from sos.catalog.schema.tables import DELIVERIES
from sos.catalog.store.listing.changes import events_of_period
from sos.cluster.schedulers.feed_expiry import FEEDS_EXAMINED_MAX, FeedExpiry
from sos.cluster.schedulers.steps import StepRunner
from sos.cluster.time.trusted_clock import ClusterTime
from tests.support.clock import ManualClock
from tests.support.samples.catalog import ROOT, create_bucket, put, put_key, run, transact
from tests.support.samples.feed import keys_of, read, set_feed, set_notification, timed_delete
from tests.support.samples.uploads import NOW, open_catalog

RENEW = RenewFeedLease(bucket="bucket")


class Leader:
    """Runs ``FeedExpiry`` on a catalog, and notes the kept keys and the rows after each command."""

    def __init__(self, catalog):
        self.catalog = catalog
        self.clock = ManualClock(wall_ms=NOW)
        self.ahead_ms = 0  # How far this clock is ahead of the majority.
        self.is_available = True
        self.row_counts = []
        self.kept_keys = []
        self.expiry = StepRunner(
            FeedExpiry(self.clock).work,
            open_view=catalog.store.view,
            propose=self.propose,
            read_time=self.time,
        )

    def time(self):
        majority_ms = self.clock.wall_ms() - self.ahead_ms
        return ClusterTime(majority_ms, majority_ms)

    async def propose(self, command):
        if not self.is_available:
            raise Unavailable("no majority")
        result = self.catalog.do(command)
        self.row_counts.append(self.rows(EVENTS))
        with self.catalog.store.view() as view:
            bucket = view.bucket("bucket")
        if bucket and is_recording(bucket):
            self.kept_keys += keys_of(read(self.catalog))
        return result

    def do(self, *commands):
        run(self.catalog.store, self.catalog.log, *commands)

    def run_after(self, seconds):
        self.clock.advance(seconds)
        asyncio.run(self.update())

    async def update(self):
        with self.catalog.store.view() as view:
            self.expiry.update(view, self.time())
        if self.expiry.running is not None:
            await self.expiry.running

    def rows(self, table):
        with self.catalog.store.view() as view:
            return sum(1 for _ in view.scan_rows(table.prefix, table.prefix))


@pytest.fixture
def leader(tmp_path):
    with open_catalog(tmp_path) as catalog:
        yield Leader(catalog)


def test_one_run_trims_a_backlog_in_bounded_steps_and_keeps_newer_events(leader):
    leader.do(set_feed(100))
    cursor = read(leader.catalog).cursor
    leader.do(*[put("old")] * (2 * TRIM_ROWS_MAX + 5), put("new", modified_ms=NOW + 50_000))
    leader.run_after(99)
    assert leader.row_counts == []

    leader.run_after(20)

    assert leader.row_counts == [TRIM_ROWS_MAX + 6, 6, 1]
    assert keys_of(read(leader.catalog)) == ["new"]
    with pytest.raises(CursorExpired):
        read(leader.catalog, cursor)


def test_idle_feed_costs_no_entries_and_its_last_cursor_stays_valid(leader):
    leader.do(set_feed(100), put("a"))
    cursor = read(leader.catalog).cursor
    for _ in range(3):
        leader.run_after(1000)
    leader.do(put("b"))
    assert (leader.row_counts, keys_of(read(leader.catalog, cursor))) == ([0], ["b"])


def test_transaction_expires_as_a_whole(leader):
    leader.do(set_feed(100), transact(*(put_key(str(n)) for n in range(TRIM_ROWS_MAX + 5))))
    leader.run_after(200)
    assert (leader.row_counts, leader.kept_keys) == ([5, 0], [])


def test_fast_clock_of_the_leader_expires_nothing(leader):
    leader.do(set_feed(100), put("a"))
    leader.ahead_ms = 1_000_000
    leader.run_after(1000)
    assert leader.rows(EVENTS) == 1


@pytest.mark.parametrize(
    ("reasons", "keep_s"),
    [
        ([RENEW], LISTENER_KEEP_S),
        ([RENEW, set_notification(b"rules")], KEEP_DEFAULT_S),
        ([RENEW, set_notification(b"rules"), set_feed(100)], 100),
    ],
)
def test_retention_follows_the_reason_to_record(leader, reasons, keep_s):
    leader.do(*reasons, put("a"))
    leader.run_after(keep_s - 1)
    assert leader.rows(EVENTS) == 1
    leader.do(RENEW)
    leader.run_after(62)
    assert leader.rows(EVENTS) == 0


def test_lease_ends_without_renewals_and_a_new_leader_starts_it_again(leader):
    leader.do(RENEW, put("a"))
    leader.run_after(0)
    for restart in (lambda: leader.do(RENEW), leader.expiry.reset):
        restart()
        leader.run_after(1)
        leader.run_after(LEASE_S - 1)
        assert is_recording(leader.catalog.bucket())

    leader.run_after(1)

    assert not is_recording(leader.catalog.bucket())
    assert (leader.rows(EVENTS), leader.rows(FEEDS)) == (0, 0)


def test_events_of_a_deleted_bucket_are_removed_and_those_of_its_successor_stay(leader):
    leader.do(set_feed(), *[put("old")] * TRIM_ROWS_MAX, timed_delete("old"))
    leader.do(DeleteBucket(access_key=ROOT, bucket="bucket"), create_bucket(), set_feed())
    leader.do(put("new"))
    leader.is_available = False
    leader.run_after(0)
    leader.is_available = True

    leader.run_after(0)

    assert (leader.row_counts, leader.rows(FEEDS)) == ([2, 1], 1)
    assert keys_of(read(leader.catalog)) == ["new"]


def test_every_feed_gets_its_turn(leader):
    for name in map(str, range(2 * FEEDS_EXAMINED_MAX)):
        leader.do(create_bucket(name), set_feed(bucket=name))
    leader.do(create_bucket("last"), set_feed(1, "last"), put("a", bucket="last"))
    for _ in range(3):
        leader.run_after(5)
    assert leader.rows(EVENTS) == 0


def set_rules(rule_id):
    rule = NotificationRule(rule_id=rule_id, webhook="hook", event_types=("s3:ObjectCreated:*",))
    document = pack_notifications((rule,)) if rule_id else None
    return replace(set_notification(document), keeps_events=True)


def waiting_periods(leader):
    """Return the keys that wait in each former period, and whether a gap precedes them."""
    with leader.catalog.store.view() as view:
        row = view.get(DELIVERIES, "bucket")
        position = row.find("hook").position
        events = [events_of_period(view, period, position) for period in row.former]
        return [[entry.event.key for entry in each] for each in events], (
            position < row.former[0].floor
        )


def finish_delivery(leader):
    with leader.catalog.store.view() as view:
        end = view.get(DELIVERIES, "bucket").former[-1].end
    leader.do(RecordDelivery(bucket="bucket", webhook="hook", position=end, now_ms=NOW))


def test_events_of_a_deleted_bucket_are_kept_until_their_delivery(leader):
    leader.do(set_rules("a"), put("a"), timed_delete("a"))
    leader.do(DeleteBucket(access_key=ROOT, bucket="bucket", keeps_events=True))
    leader.run_after(KEEP_DEFAULT_S - 100)
    assert (leader.row_counts, waiting_periods(leader)) == ([], ([["a", "a"]], False))

    finish_delivery(leader)
    leader.run_after(1)

    assert [leader.rows(table) for table in (EVENTS, FEEDS, DELIVERIES)] == [0, 0, 0]


def test_events_of_a_removed_rule_outlast_those_of_a_listener_and_then_leave_a_gap(leader):
    leader.do(set_rules("a"), put("a"), set_rules(""), RENEW, put("b"))
    assert keys_of(read(leader.catalog)) == ["b"]
    leader.run_after(2 * LISTENER_KEEP_S)
    assert waiting_periods(leader) == ([["a"]], False)

    leader.run_after(KEEP_DEFAULT_S)

    assert waiting_periods(leader) == ([[]], True)
    finish_delivery(leader)
    leader.run_after(1)
    assert leader.rows(EVENTS) == 0


def test_too_many_changes_of_the_rules_leave_a_gap(leader):
    leader.do(set_rules("first"), put("a"), *(set_rules(str(number)) for number in range(200)))
    periods, has_gap = waiting_periods(leader)
    assert (periods[0], has_gap) == (["a"], False)

    leader.do(*(set_rules(str(number)) for number in range(100)))

    periods, has_gap = waiting_periods(leader)
    assert (periods[0], has_gap) == ([], True)
    assert len(periods) <= 256
