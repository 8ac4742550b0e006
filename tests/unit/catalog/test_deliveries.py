"""The positions of webhook delivery in the catalog, and the status that is derived from them."""

from contextlib import closing
from copy import replace

import pytest

from sos.catalog.schema.commands import DeleteBucket, PutBucketSetting
from sos.catalog.schema.feed.changes import EventPosition
from sos.catalog.schema.feed.notifications import NotificationRule, pack_notifications
from sos.catalog.schema.feed.webhooks import RecordDelivery
from sos.catalog.schema.model import BucketSetting
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import DELIVERIES
from sos.catalog.store.listing.changes import newest_position
from sos.cluster.monitors.webhooks import DELIVERIES_EXAMINED_MAX, WebhookMonitor
from tests.support.catalog.lifecycle import Harness
from tests.support.clock import ManualClock
from tests.support.samples.catalog import ROOT, create_bucket

IGNORED = Done(existed=False)


@pytest.fixture
def catalog(tmp_path):
    harness = Harness(tmp_path / "catalog")
    with closing(harness.store):
        yield harness


def notify(catalog, *webhooks, bucket="bucket"):
    rules = tuple(
        NotificationRule(rule_id=name, webhook=name, event_types=("s3:ObjectCreated:*",))
        for name in webhooks
    )
    document = pack_notifications(rules) if rules else None
    setting = BucketSetting.NOTIFICATION
    catalog.do(PutBucketSetting(access_key=ROOT, bucket=bucket, setting=setting, document=document))


def put(catalog, key):
    """Write an object, and return the position of its event."""
    catalog.put(key)
    with catalog.store.view() as view:
        return newest_position(view, view.bucket("bucket"))


def record(catalog, position, *, now_ms=1, **fields):
    command = RecordDelivery(bucket="bucket", webhook="a", position=position, now_ms=now_ms)
    return catalog.do(replace(command, **fields))


def stored(catalog, webhook="a"):
    with catalog.store.view() as view:
        row = view.get(DELIVERIES, "bucket")
    return row and row.find(webhook)


def test_position_never_moves_back_or_past_the_log(catalog):
    notify(catalog, "a")
    first, second = put(catalog, "1"), put(catalog, "2")
    assert record(catalog, second) == Done()
    assert record(catalog, first, error="late") == IGNORED
    assert record(catalog, EventPosition(1 << 62, 0)) == IGNORED
    assert record(catalog, second, webhook="other") == IGNORED
    assert (stored(catalog).position, stored(catalog).error) == (second, None)


def test_new_webhook_starts_now_and_an_old_one_keeps_its_backlog(catalog):
    notify(catalog, "a")
    event = put(catalog, "1")
    notify(catalog, "a", "b")
    assert stored(catalog, "a").position < event < stored(catalog, "b").position
    notify(catalog, "b")
    assert stored(catalog, "a") is None


def test_positions_are_deleted_with_the_configuration_and_with_the_bucket(catalog):
    notify(catalog, "a")
    notify(catalog)
    assert stored(catalog) is None
    notify(catalog, "a")
    catalog.do(DeleteBucket(access_key=ROOT, bucket="bucket"))
    assert stored(catalog) is None


def test_failure_keeps_its_start_and_a_repeated_gap_counts_once(catalog):
    notify(catalog, "a")
    event = put(catalog, "1")
    record(catalog, event, now_ms=5, error="HTTP 500", ends_gap=True)
    record(catalog, event, now_ms=9, error="HTTP 503", ends_gap=True)
    delivery = stored(catalog)
    assert (delivery.error, delivery.failing_since_ms) == ("HTTP 503", 5)
    assert (delivery.gaps, delivery.last_gap_ms) == (1, 5)
    record(catalog, event)
    assert (stored(catalog).failing_since_ms, stored(catalog).gaps) == (None, 1)


def test_status_covers_more_buckets_than_one_refresh_reads(catalog):
    webhooks = [f"w{number:02}" for number in range(DELIVERIES_EXAMINED_MAX // 2)]
    for name in ("aaa", "bbb"):
        catalog.do(replace(create_bucket(), bucket=name))
        notify(catalog, *webhooks, bucket=name)
    notify(catalog, "a")
    put(catalog, "1")
    monitor = WebhookMonitor(catalog.store.view, ManualClock(wall_ms=catalog.now_ms + 7000))

    def after_one_rotation():
        monitor.refresh()
        return {status.name: status for status in monitor.refresh()}

    statuses = after_one_rotation()
    assert (statuses["a"].lag_s, statuses["w00"].lag_s, statuses["w00"].buckets) == (7, 0, 2)
    notify(catalog)
    notify(catalog, bucket="aaa")
    statuses = after_one_rotation()
    assert "a" not in statuses
    assert statuses["w00"].buckets == 1
