"""Snapshots, the history window and trimming. The fixture audits the catalog after each test."""

import random
from copy import replace

import pytest

from sos.base.errors import Corruption
from sos.base.features import LEVEL_PROTECTION
from sos.base.names.snapshot_names import alias_of, is_snapshot_name
from sos.catalog.rules.history import reads, snapshots, trimming
from sos.catalog.rules.history.last_tags import last_tags
from sos.catalog.schema import keys
from sos.catalog.schema.backups import LifecyclePause, PauseReason
from sos.catalog.schema.commands import (
    PauseLifecycle,
    PutObjectTags,
    RaiseLevel,
    ResumeLifecycle,
    SetVersioning,
)
from sos.catalog.schema.model import Switch, Versioning
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.snapshots.history import TrimHistory
from sos.catalog.schema.snapshots.history_tables import IMAGE_KEYS
from sos.catalog.store.listing import list_objects, list_past
from sos.catalog.store.reading.past_rows import merge_past
from tests.support.catalog.history import (
    BUCKET_ID,
    DELETE_BUCKET,
    assert_no_history,
    number_of,
    sizes,
    trim,
)
from tests.support.samples.catalog import (
    ROOT,
    copy,
    create_bucket,
    delete,
    move_key,
    put,
    run,
    transact,
    with_calls,
)
from tests.support.samples.feed import timed_delete
from tests.support.samples.history import create_snapshot, delete_snapshot, set_window
from tests.support.samples.uploads import NOW, open_catalog


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as catalog:
        yield catalog


def differences(catalog, old, new=None, **more):
    found, cursor = [], b""
    with catalog.store.view() as view:
        numbers = number_of(view, old), new and number_of(view, new)
        while cursor is not None:
            page, cursor = reads.diff(
                view, view.bucket("bucket"), *numbers, cursor=cursor, limit=2, **more
            )
            found += [(key, a and a.size_bytes, b and b.size_bytes) for key, a, b in page]
    return sorted(found)


def put_at(catalog, offset_ms, size):
    catalog.do(put("a", catalog.body(size), modified_ms=NOW + offset_ms))


def sizes_at(catalog, offset_s, now_s=20):
    result = catalog.do(
        create_snapshot("past", at_ms=NOW + offset_s * 1000, now_ms=NOW + now_s * 1000)
    )
    if isinstance(result, Rejection):
        return result
    found = sizes(catalog, "past")
    catalog.do(delete_snapshot("past"))
    return found


@pytest.mark.parametrize("has_window", [False, True])
@pytest.mark.parametrize("raised_before", ["tagging", "deletion", None])
def test_last_tags_last_as_long_as_the_object_is_in_history(catalog, has_window, raised_before):
    def retag(value):
        catalog.do(PutObjectTags(access_key=ROOT, bucket="bucket", key="a", tags=(("is", value),)))

    catalog.put("a", 5)
    catalog.do(create_snapshot("first"))
    if raised_before == "tagging":
        catalog.do(RaiseLevel(level=LEVEL_PROTECTION))
    retag("draft")
    catalog.do(create_snapshot("second"))
    retag("secret")
    if has_window:
        catalog.do(set_window(60))
    if raised_before == "deletion":
        catalog.do(RaiseLevel(level=LEVEL_PROTECTION))
    catalog.do(timed_delete("a"))
    catalog.do(delete_snapshot("second"))
    catalog.do(set_window(0))
    trim(catalog)
    with catalog.store.view() as view:
        assert view.object(BUCKET_ID, "a") is None
        number = number_of(view, "first")
        found = last_tags(view, BUCKET_ID, "a", view.object_at(BUCKET_ID, "a", number).etag, number)
    assert found == ((("is", "secret"),) if raised_before else None)
    catalog.do(delete_snapshot("first"))
    trim(catalog)
    assert_no_history(catalog)


@pytest.mark.parametrize("is_current_again", [False, True])
def test_last_tags_of_a_version_are_kept_behind_many_later_states(catalog, is_current_again):
    def put_version(number):
        catalog.do(replace(put("a"), etag=f"{number:032x}"))
        catalog.do(create_snapshot(f"s{number}"))
        with catalog.store.view() as view:
            return view.object(BUCKET_ID, "a")

    def retag(value):
        command = PutObjectTags(access_key=ROOT, bucket="bucket", key="a", tags=(("is", value),))
        catalog.do(replace(command, version=first.version))

    def forget(numbers):
        for number in numbers:
            catalog.do(delete_snapshot(f"s{number}"))
        trim(catalog)

    def last_value():
        with catalog.store.view() as view:
            tags = last_tags(view, BUCKET_ID, "a", first.etag, number_of(view, "s0"))
        return dict(tags or ()).get("is")

    catalog.do(RaiseLevel(level=LEVEL_PROTECTION))
    catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED))
    first, *later = map(put_version, range(20))
    for record in later if is_current_again else ():
        catalog.do(timed_delete("a", record.version))
    catalog.do(create_snapshot("s20"))
    retag("draft")
    forget([20])
    assert last_value() == "draft"
    forget(range(1, 20))
    retag("secret")
    catalog.do(timed_delete("a", first.version))
    assert last_value() == "secret"
    forget([0])
    assert_no_history(catalog)


def test_only_the_first_change_after_a_snapshot_is_retained(catalog):
    catalog.put("a", 5)
    catalog.do(create_snapshot("one"))
    for size in (6, 7, 8):
        catalog.put("a", size)

    assert sizes(catalog, "one") == {"a": 5}
    assert (catalog.blobs(), catalog.bucket().history.retained_bytes) == (2, 5)


def test_snapshot_separates_the_commands_of_one_entry(catalog):
    run(catalog.store, catalog.log, put("a"), create_snapshot("one"), delete("a"), put("b"))

    assert sizes(catalog, "one") == {"a": 0}


def test_parts_stay_until_the_last_snapshot_is_deleted(catalog):
    upload = catalog.create()
    catalog.part(upload, 1, catalog.body(9))
    catalog.complete(upload, 1)
    catalog.do(create_snapshot("one"))
    catalog.do(transact(move_key("k", "moved")))
    catalog.do(create_snapshot("two"))
    catalog.do(delete("moved"))

    for name, blobs in (("two", 1), ("one", 0)):
        catalog.do(delete_snapshot(name))
        trim(catalog)
        assert catalog.blobs() == blobs
    assert_no_history(catalog)


def test_diff_sees_tags_but_not_a_rewrite_of_the_same_content(catalog):
    for key in ("same", "tagged", "x/gone"):
        catalog.put(key, 5)
    catalog.do(create_snapshot("one"))
    catalog.put("same", 5)
    catalog.do(PutObjectTags(access_key=ROOT, bucket="bucket", key="tagged", tags=(("t", "1"),)))
    run(catalog.store, catalog.log, delete("x/gone"), put("brief"), delete("brief"))
    catalog.do(create_snapshot("two"))

    assert differences(catalog, "one") == [("tagged", 5, 5), ("x/gone", 5, None)]
    assert differences(catalog, "two", "one", prefix="x/") == [("x/gone", None, 5)]


def test_listing_has_the_folders_of_the_past(catalog):
    run(
        catalog.store,
        catalog.log,
        put("old/a"),
        create_snapshot("one"),
        delete("old/a"),
        put("new/a"),
    )

    with catalog.store.view() as view:
        for prefix, folders in (("", ["old/"]), ("old/", ["new/", "old/"]), ("new/", [])):
            switch = Switch(prefix, number_of(view, "one"))
            page = view.list_keys(BUCKET_ID, delimiter="/", limit=9, switch=switch)
            assert page.common_prefixes == folders


def test_page_skips_a_bounded_number_of_later_keys(catalog, monkeypatch):
    monkeypatch.setattr(list_objects, "SLICE_SKIPS", 3)
    run(catalog.store, catalog.log, put("z"), create_snapshot("one"), *map(put, "abcdefg"))

    with catalog.store.view() as view:
        page = view.list_keys(BUCKET_ID, limit=9, switch=Switch("", number_of(view, "one")))

    assert (page.objects, page.last, page.is_partial) == ([], "c", True)
    assert sizes(catalog, "one") == {"z": 0}


def test_damaged_key_cannot_hide_behind_a_before_image(catalog):
    run(catalog.store, catalog.log, put("b"), put("c"), create_snapshot("one"), delete("c"))

    with catalog.store.view() as view:
        damaged = (
            b"c",
            keys.object_key(BUCKET_ID, b"c"),
            view.stored(keys.object_key(BUCKET_ID, b"b")),
        )
        changed = list_objects.rows_from(view.transaction, BUCKET_ID, b"", IMAGE_KEYS)
        switch = Switch("", number_of(view, "one"))
        with pytest.raises(Corruption, match="table objects"):
            list(merge_past(view.transaction.cursor(), BUCKET_ID, switch, iter([damaged]), changed))


def test_cost_of_a_diff_does_not_grow_with_the_bucket_or_its_snapshots(catalog):
    costs = []
    for name in ("small", "large"):
        catalog.do(create_snapshot(name))
        catalog.put(name, 5)
        costs.append(with_calls(lambda name=name: differences(catalog, name))[1])
        more = [make(f"{name}{n}") for n in range(100) for make in (put, create_snapshot)]
        run(catalog.store, catalog.log, *more)

    assert costs[1] < costs[0] * 1.2


def test_window_has_the_state_at_the_start_of_each_second(catalog):
    catalog.do(set_window(60))
    for offset_ms, size in ((1000, 1), (1999, 2), (3500, 3)):
        put_at(catalog, offset_ms, size)
    assert catalog.do(delete("a")) is Rejection.DELETE_NEEDS_TIME
    catalog.do(replace(delete("a"), modified_ms=NOW + 5000))

    assert [sizes_at(catalog, s).get("a") for s in range(7)] == [None, None, 2, 2, 3, 3, None]
    assert sizes_at(catalog, -1) is sizes_at(catalog, 21) is Rejection.TIME_OUTSIDE_WINDOW


def test_slow_clock_cannot_move_a_change_before_an_earlier_one(catalog):
    catalog.do(set_window(60))
    for offset_ms, size in ((1000, 1), (5000, 2), (2000, 3)):
        put_at(catalog, offset_ms, size)

    assert [sizes_at(catalog, s)["a"] for s in (3, 5, 6)] == [1, 1, 3]


def test_longer_window_does_not_offer_expired_states(catalog):
    catalog.do(set_window(10))
    for offset_ms, size in ((1000, 1), (5000, 2), (15_000, 3)):
        put_at(catalog, offset_ms, size)
    trim(catalog, NOW + 20_000)
    catalog.do(set_window(60))

    assert catalog.blobs() == 2
    assert sizes_at(catalog, 5) is Rejection.TIME_OUTSIDE_WINDOW
    assert sizes_at(catalog, 6) == {"a": 2}


def test_window_does_not_expire_while_the_cluster_is_paused(catalog):
    catalog.put("a", 5)
    catalog.do(set_window(10))
    put_at(catalog, 1000, 6)
    pause = PauseLifecycle(
        bucket=None, pause=LifecyclePause(reason=PauseReason.RESTORE, since_ms=NOW)
    )

    for command, blobs in ((pause, 2), (ResumeLifecycle(bucket=None), 1)):
        catalog.do(command)
        trim(catalog, NOW + 20_000)
        assert catalog.blobs() == blobs


def test_longer_window_reaches_the_states_that_a_restore_has_kept(catalog):
    catalog.put("a", 5)
    catalog.do(set_window(10))
    put_at(catalog, 2000, 6)
    pause = LifecyclePause(reason=PauseReason.RESTORE, since_ms=NOW)
    catalog.do(PauseLifecycle(bucket=None, pause=pause))
    trim(catalog, NOW + 20_000)
    too_old = create_snapshot("past", at_ms=NOW + 1000, now_ms=NOW + 20_000)
    assert catalog.do(too_old) is Rejection.TIME_OUTSIDE_WINDOW

    catalog.do(set_window(60))

    assert sizes_at(catalog, 1) == {"a": 5}


def test_bucket_is_deleted_only_without_snapshots_and_window(catalog):
    catalog.put("a", 5)
    run(catalog.store, catalog.log, create_snapshot("one"), set_window(60), timed_delete("a"))
    for command in (delete_snapshot("one"), set_window(0)):
        assert catalog.do(DELETE_BUCKET) is Rejection.BUCKET_HAS_HISTORY
        catalog.do(command)

    assert catalog.do(DELETE_BUCKET) == Done()
    catalog.do(create_bucket())
    catalog.check()
    trim(catalog)

    assert catalog.blobs() == 0
    assert_no_history(catalog)


def test_refusals_change_nothing(catalog, monkeypatch):
    monkeypatch.setattr(snapshots, "SNAPSHOTS_MAX", 1)
    catalog.do(create_snapshot("one"))
    before = catalog.bucket()

    assert catalog.do(create_snapshot("one")) is Rejection.SNAPSHOT_EXISTS
    assert catalog.do(create_snapshot("two")) is Rejection.SNAPSHOTS_TOO_MANY
    assert catalog.do(create_snapshot("two", at_ms=NOW)) is Rejection.TIME_OUTSIDE_WINDOW
    assert catalog.do(delete_snapshot("two")) is Rejection.NO_SUCH_SNAPSHOT
    assert catalog.bucket() == before


def test_every_alias_fits_a_bucket_name_and_finds_its_snapshot(catalog):
    assert not any(map(is_snapshot_name, ["", "a--b", "-a", "a-", "A", "a\n", "a" * 64]))
    for bucket, name in (("a--b", "c"), ("b" * 63, "n" * 63), ("b" * 63, "n" * 62)):
        run(catalog.store, catalog.log, create_bucket(bucket), create_snapshot(name, bucket=bucket))
        with catalog.store.view() as view:
            found = reads.find_alias(view, alias_of(bucket, name))
        assert (found.bucket, found.name) == (bucket, name)
        assert len(found.alias) <= 63


def change_a_key(catalog, rng, now_ms):
    key, other = rng.sample(["a", "b/c", "k" * 400, "k" * 401, "k" * 900], 2)
    with catalog.store.view() as view:
        current = view.object(BUCKET_ID, key)
    new = put(key, catalog.body(catalog.log.index))
    removal = timed_delete(key, current and current.version)
    command = rng.choice(
        [new, new, delete(key), removal, copy(other, key), transact(move_key(other, key))]
    )
    catalog.do(replace(command, modified_ms=now_ms))


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(n, marks=pytest.mark.long) for n in range(4, 16))]
)
def test_unfinished_trimming_never_changes_a_kept_state(catalog, monkeypatch, seed):
    monkeypatch.setattr(trimming, "TRIM_ROWS_MAX", 2)
    rng, kept, timeline = random.Random(seed), {}, {}
    for step in range(120):
        now_ms, name = NOW + step * 1000, f"s{step}"
        timeline[now_ms] = live = sizes(catalog)
        for other, state in kept.items():
            assert sizes(catalog, other) == state
            pairs = [(key, state.get(key), live.get(key)) for key in sorted(state | live)]
            assert differences(catalog, other) == [one for one in pairs if one[1] != one[2]]
        match rng.randrange(10):
            case 0 | 1 | 2:
                at_ms = rng.choice([None, now_ms - rng.randrange(9) * 1000])
                if isinstance(catalog.do(create_snapshot(name, now_ms=now_ms, at_ms=at_ms)), Done):
                    kept[name] = timeline[at_ms or now_ms]
            case 3 | 4 if kept:
                del kept[name := rng.choice(list(kept))]
                catalog.do(delete_snapshot(name))
            case 5:
                catalog.do(set_window(rng.choice([0, 3, 8]), now_ms))
            case 6 if seed % 2:
                versioning = rng.choice([Versioning.ENABLED, Versioning.SUSPENDED])
                catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=versioning))
        for _ in range(rng.randrange(3)):
            change_a_key(catalog, rng, now_ms)
            catalog.do(TrimHistory(bucket_id=BUCKET_ID, now_ms=now_ms))
    catalog.check()

    run(catalog.store, catalog.log, set_window(0), *map(delete_snapshot, kept))
    trim(catalog)

    assert_no_history(catalog)


def past_objects(catalog, prefix, scope):
    found, cursor = [], (0, "")
    with catalog.store.view() as view:
        while cursor is not None:
            page, cursor = list_past.list_past(view, view.bucket("bucket"), prefix, scope, cursor)
            found += page
    return found


@pytest.mark.parametrize("images_max", [1, 250])
def test_past_objects_are_listed_and_copied_until_they_expire(catalog, monkeypatch, images_max):
    monkeypatch.setattr(list_past, "IMAGES_MAX", images_max)
    catalog.do(set_window(10))
    for offset_ms, size in ((0, 1), (2000, 2), (2001, 3), (7000, 4)):
        put_at(catalog, offset_ms, size)
    for key in ("a/x", "a/y", "b" * 1024):
        for size in (5, 6):
            catalog.do(put(key, catalog.body(size), modified_ms=NOW + 9000))
    assert [one.key[:3] for one in past_objects(catalog, "", "all")] == ["a", "a/x", "a/y", "bbb"]
    assert [one.key[:3] for one in past_objects(catalog, "", "folder")] == ["a", "a/x", "bbb"]
    states = past_objects(catalog, "a", "key")
    ends_s = [(one.record.size_bytes, one.expires_ms // 1000 - NOW // 1000) for one in states]
    assert ends_s == [(3, 17), (2, 12), (1, 12)]

    of_older_release = replace(copy("a", "back"), source_bucket=states[1].alias)
    assert catalog.do(of_older_release) is Rejection.NO_SUCH_SOURCE_BUCKET
    restore = replace(of_older_release, reads_window=True)
    trim(catalog, states[1].expires_ms)
    catalog.do(restore)
    assert sizes(catalog)["back"] == 2
    trim(catalog, states[1].expires_ms + 1000)
    assert past_objects(catalog, "a", "key") == states[:1]
    assert catalog.do(restore) is Rejection.NO_SUCH_SOURCE_BUCKET
