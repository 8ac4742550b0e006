"""The events and cursors of the change feed. The fixture audits the catalog after each test."""

from contextlib import closing
from copy import replace

import pytest

from sos.base.features import LEVEL_MULTIPART, LEVEL_TRANSACTIONS
from sos.catalog.integrity.audit import audit
from sos.catalog.schema.codec import command_level, encode_command, encode_members
from sos.catalog.schema.commands import (
    DeleteBucket,
    DeleteEntry,
    DeleteObjects,
    Idempotent,
    Position,
    PutObjectAcl,
    PutObjectTags,
    SetVersioning,
)
from sos.catalog.schema.feed.change_tables import EVENTS, FEEDS
from sos.catalog.schema.feed.changes import (
    Cause,
    CurrentVersion,
    EndFeedLease,
    Event,
    EventPosition,
    FeedRange,
    FeedSetting,
    RenewFeedLease,
    TrimFeed,
)
from sos.catalog.schema.feed.cursors import CursorCodec, CursorExpired, MalformedCursor
from sos.catalog.schema.model import BucketSetting, Versioning, WriteCondition
from sos.catalog.schema.records import seal
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.transaction import CopyKey
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.listing.changes import SCAN_ROWS_MAX, NotRecording
from tests.support.samples.catalog import (
    MD5,
    ROOT,
    Log,
    copy,
    create_bucket,
    delete,
    formation,
    move_key,
    put,
    put_key,
    run,
    transact,
)
from tests.support.samples.feed import keys_of, read, set_feed, set_notification, timed_delete
from tests.support.samples.uploads import NOW, Catalog, open_catalog


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as catalog:
        catalog.do(set_feed())
        yield catalog


def tag(key, *tags, modified_ms=NOW):
    return PutObjectTags(
        access_key=ROOT, bucket="bucket", key=key, tags=tags, modified_ms=modified_ms
    )


def test_each_operation_has_one_event_with_its_cause(catalog):
    upload = catalog.create()
    catalog.part(upload, 1, catalog.body(9))
    catalog.put("a", 5)
    catalog.do(copy("a", "b"))
    catalog.complete(upload, 1)
    run(catalog.store, catalog.log, tag("a", ("t", "1")), tag("a"), timed_delete("b"))

    events = [entry.event for entry in read(catalog).entries]

    assert [(event.cause, event.key, event.size_bytes) for event in events] == [
        (Cause.PUT, "a", 5),
        (Cause.COPY, "b", 5),
        (Cause.COMPLETE_UPLOAD, "k", 9),
        (Cause.PUT_TAGS, "a", 5),
        (Cause.DELETE_TAGS, "a", 5),
        (Cause.DELETE, "b", 5),
    ]
    assert all(event.access_key == ROOT and event.time_ms >= NOW for event in events)


def test_commands_that_change_no_object_have_no_event(catalog):
    catalog.put("a", 5)
    once = Idempotent(fingerprint=bytes(32), now_ms=NOW, write=put("b"))
    catalog.do(once)
    catalog.limit(object_count=2)
    cursor = read(catalog, "now").cursor
    acl = PutObjectAcl(
        access_key=ROOT, bucket="bucket", key="a", acl="public-read", seen_acl="", seen_owner=""
    )
    refused = put("a", condition=WriteCondition(if_none_match_any=True))

    run(catalog.store, catalog.log, once, acl, refused, put("c"), tag("a"), timed_delete("absent"))

    page = read(catalog, cursor)
    assert (page.entries, page.cursor) == ((), cursor)


def test_command_without_a_time_is_refused_only_while_the_bucket_records(catalog):
    catalog.put("a", 0)
    many = DeleteObjects(access_key=ROOT, bucket="bucket", entries=(DeleteEntry(key="a"),))
    undated = (tag("a", ("t", "1"), modified_ms=0), delete("a"), many)

    assert run(catalog.store, catalog.log, *undated) == [Rejection.DELETE_NEEDS_TIME] * 3
    catalog.do(set_feed(0))
    assert Rejection.DELETE_NEEDS_TIME not in run(catalog.store, catalog.log, *undated)


def test_removing_a_marker_names_the_version_that_becomes_current(catalog):
    catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED))
    first = catalog.put("a", 5).version
    marker = catalog.do(timed_delete("a")).version
    catalog.do(timed_delete("a", marker))

    _, added, removed = (entry.event for entry in read(catalog).entries)

    assert (added.version, added.is_marker, added.is_permanent) == (marker, True, False)
    assert (removed.version, removed.is_marker, removed.is_permanent) == (marker, True, True)
    assert (added.current, removed.current) == (None, CurrentVersion(first, MD5.hex(), 5))


def test_page_never_ends_inside_a_transaction(catalog):
    catalog.put("a", 1)
    catalog.do(transact(put_key("b"), move_key("a", "c"), CopyKey(key="d", source="a")))
    catalog.do(transact(put_key("e")))

    page = read(catalog, limit=2)
    (last,) = read(catalog, page.cursor).entries

    assert (keys_of(page), page.has_more) == (["a", "b", "c", "a", "d"], True)
    causes = [entry.event.cause for entry in page.entries[1:]]
    assert causes == [Cause.PUT, Cause.MOVE, Cause.DELETE, Cause.COPY]
    assert page.entries[0].transaction is None
    assert len({entry.transaction for entry in page.entries[1:]}) == 1
    assert last.transaction not in (None, page.entries[1].transaction)
    assert keys_of(read(catalog, page.cursor_of(page.entries[3]))) == ["d", "e"]


def test_scan_is_bounded_and_its_cursor_advances_over_filtered_events(catalog):
    run(catalog.store, catalog.log, *[put("other")] * SCAN_ROWS_MAX, put("p/1"), put("p/2"))

    first = read(catalog, prefix="p/")
    second = read(catalog, first.cursor, prefix="p/", accepts=lambda event: event.key != "p/2")

    assert (keys_of(first), first.has_more) == ([], True)
    assert (keys_of(second), second.has_more) == (["p/1"], False)
    assert second.cursor == read(catalog, "now").cursor


def test_feeds_of_buckets_are_separate(catalog):
    run(catalog.store, catalog.log, create_bucket("other"), set_feed(bucket="other"))
    catalog.put("a", 0)
    cursor = read(catalog, "now", "other").cursor
    catalog.do(put("b", bucket="other"))

    assert (keys_of(read(catalog)), keys_of(read(catalog, cursor, "other"))) == (["a"], ["b"])
    with pytest.raises(MalformedCursor):
        read(catalog, cursor)


def test_altered_cursor_is_malformed(catalog):
    cursor = read(catalog).cursor
    altered = [
        cursor[:at] + ("1" if digit == "0" else "0") + cursor[at + 1 :]
        for at, digit in enumerate(cursor)
    ]
    for text in ("", "é", cursor[:-2], cursor + "00", cursor + "\n", *altered):
        with pytest.raises(MalformedCursor):
            read(catalog, text)


def test_trim_expires_only_the_cursors_that_would_miss_an_event(catalog):
    run(catalog.store, catalog.log, put("a"), put("b"), put("c"))
    page = read(catalog)
    a, b, _ = (entry.position for entry in page.entries)

    catalog.do(TrimFeed(bucket_id=catalog.bucket().bucket_id, through=b))

    assert keys_of(read(catalog)) == keys_of(read(catalog, page.cursors.encode(b))) == ["c"]
    with pytest.raises(CursorExpired):
        read(catalog, page.cursors.encode(a))


def test_trim_cannot_expire_future_events(catalog):
    trim = TrimFeed(bucket_id=catalog.bucket().bucket_id, through=EventPosition(1 << 60, 0))
    assert catalog.do(trim) == Done(existed=False)
    catalog.put("a", 0)
    assert keys_of(read(catalog)) == ["a"]


@pytest.mark.parametrize(
    "restart", [set_feed(), set_notification(b"rules"), RenewFeedLease(bucket="bucket")]
)
def test_cursor_expires_when_recording_was_interrupted(catalog, restart):
    catalog.put("before", 0)
    cursor = read(catalog).cursor
    catalog.do(set_feed(0))
    with pytest.raises(NotRecording):
        read(catalog, cursor)

    run(catalog.store, catalog.log, put("unrecorded"), restart, put("after"))

    assert keys_of(read(catalog)) == ["after"]
    with pytest.raises(CursorExpired):
        read(catalog, cursor)


def test_cursor_survives_while_the_reasons_to_record_overlap(catalog):
    cursor = read(catalog).cursor
    steps = (set_notification(b"rules"), set_feed(0), RenewFeedLease(bucket="bucket"))
    for step in (*steps, set_notification(None), set_feed(5), set_feed(9)):
        run(catalog.store, catalog.log, step, put("a"))
    assert len(read(catalog, cursor).entries) == 6


def test_renewal_that_commits_first_keeps_the_lease(catalog):
    catalog.do(set_feed(0))
    ends = []
    for _ in range(2):
        catalog.do(RenewFeedLease(bucket="bucket"))
        lease = Position(index=catalog.log.index, ordinal=0).number
        ends.append(EndFeedLease(bucket="bucket", lease=lease))

    assert run(catalog.store, catalog.log, *ends) == [Done(existed=False), Done()]
    assert catalog.bucket().configured == 0


def test_cursor_expires_when_the_bucket_is_created_again(catalog):
    cursor = read(catalog).cursor
    deletion = DeleteBucket(access_key=ROOT, bucket="bucket")
    run(catalog.store, catalog.log, deletion, create_bucket(), set_feed())
    with pytest.raises(CursorExpired):
        read(catalog, cursor)


def test_cursor_expires_after_a_recovery_but_the_events_stay(catalog):
    catalog.put("a", 0)
    cursor = read(catalog).cursor
    catalog.store.apply([catalog.log.payload(encode_members(formation(1).members, epoch=1 << 32))])
    catalog.put("b", 0)

    assert keys_of(read(catalog)) == ["a", "b"]
    with pytest.raises(CursorExpired):
        read(catalog, cursor)


@pytest.mark.parametrize("new_writes", [0, 2])
def test_cursor_expires_when_the_catalog_returns_to_an_older_copy(catalog, tmp_path, new_writes):
    cursor_of_copy = read(catalog).cursor
    catalog.put("lost", 0)
    with closing(CatalogStore.create(tmp_path / "copy", formation())) as store:
        store.apply(catalog.log.entries[:-1])
        older = Catalog(store, replace(catalog.log, index=catalog.log.index - 1, entries=[]))
        for _ in range(new_writes):
            older.do(put("new", modified_ms=NOW + 60_000))

        assert len(read(older, cursor_of_copy).entries) == new_writes
        with pytest.raises(CursorExpired):
            read(older, read(catalog).cursor)


def test_cursor_of_another_cluster_has_expired(catalog, tmp_path):
    record = replace(formation(), cluster_id=b"d" * 16)
    with closing(CatalogStore.create(tmp_path / "other", record)) as store:
        other = Catalog(store, Log())
        other.do(create_bucket())
        other.do(set_feed())
        with pytest.raises(CursorExpired):
            read(other, read(catalog).cursor)


def test_generic_commands_cannot_bypass_the_feed_state(catalog):
    setting = replace(set_notification(None), setting=BucketSetting.CHANGES)
    creation = replace(create_bucket("new"), settings=((BucketSetting.NOTIFICATION, b"rules"),))
    assert run(catalog.store, catalog.log, setting, creation) == [Rejection.UNKNOWN_COMMAND] * 2


def test_only_commands_for_a_recording_bucket_need_the_new_level():
    assert command_level(encode_command(tag("a", modified_ms=0))) == LEVEL_MULTIPART
    for command in (tag("a"), set_feed()):
        assert command_level(encode_command(command)) == LEVEL_TRANSACTIONS


def test_audit_reports_a_lost_feed_state(catalog):
    catalog.put("a", 0)
    lost, problems = FEEDS.row_key(catalog.bucket().bucket_id), []

    class WithoutFeed:
        def get(self, row_key):
            return None if row_key == lost else view.transaction.get(row_key)

        def cursor(self):
            return view.transaction.cursor()

    with catalog.store.view() as view:
        audit(WithoutFeed(), lambda _, what: problems.append(what), lambda _: None)

    assert "records its changes, but has no feed state" in problems
    assert "is an event that belongs to no feed" in problems


def test_rows_and_cursors_are_pinned():
    position = EventPosition(9 << 16, 2)
    event = Event(
        cause=Cause.EXPIRE,
        key="k",
        version=7,
        etag="e",
        size_bytes=3,
        time_ms=5,
        is_permanent=True,
        current=CurrentVersion(0, "c", 4),
        access_key="A",
    )
    feed = FeedRange(bucket="b", floor=position)
    rows = (
        (
            EVENTS,
            (6, position),
            event,
            "750000010000000000000006000000000009000000000002",
            "9dcc830107a16b07a1650305c2c39300a16304a141c2",
        ),
        (FEEDS, 6, feed, "740000010000000000000006", "94cc8201a16292ce0009000002"),
    )
    for table, key, record, key_hex, value_hex in rows:
        row_key, body = table.row_key(key), table.encode(record)
        assert (row_key.hex(), body.hex()) == (key_hex, value_hex)
        assert table.decode(row_key, seal(row_key, body)) == record
    assert FeedSetting(keep_s=60, lease=7).pack() == bytes.fromhex("923c07")
    codec = CursorCodec(cluster_id=b"c" * 16, epoch=1, bucket_id=6, bucket="b")
    cursor = "010a871d0b292f7dc900000000000900000000000200000000000000051f8b0330"
    assert codec.encode(position, 5) == cursor
    names = "PUT COPY COMPLETE_UPLOAD MOVE IMPORT DELETE EXPIRE PUT_TAGS DELETE_TAGS"
    assert " ".join(Cause(number).name for number in range(1, 10)) == names
