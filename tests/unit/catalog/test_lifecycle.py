"""Lifecycle expiration, with the examples from the S3 User Guide, Expiring objects."""

import asyncio
import random
from contextlib import closing
from copy import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from sos.catalog.schema.backups import LifecyclePause, PauseReason
from sos.catalog.schema.buckets import lifecycle
from sos.catalog.schema.buckets.lifecycle import (
    Rules,
    first_abort,
    first_expiry,
    pack_rules,
    unpack_rules,
)
from sos.catalog.schema.commands import (
    Command,
    DeleteBucket,
    DueUpload,
    DueVersion,
    Expire,
    PauseLifecycle,
    PutBucketSetting,
    PutObjectTags,
    ResumeLifecycle,
)
from sos.catalog.schema.model import (
    NULL_VERSION,
    BucketSetting,
    Expiry,
    Stored,
    Versioning,
)
from sos.catalog.schema.results import Done
from sos.catalog.store.catalog_store import CatalogStore
from sos.shared.lifecycle_rule import DAY_MS, LifecycleRule, midnight_after
from sos.workers.lifecycle import scan_prefixes
from tests.support.catalog.lifecycle import NOON, Harness, rule
from tests.support.samples.catalog import ROOT, Log, create_bucket, formation, put, run, with_calls


def ms(year: int, month: int, day: int, hour: int = 0, minute: int = 0, second: int = 0) -> int:
    moment = datetime(year, month, day, hour, minute, second, tzinfo=UTC)
    return int(moment.timestamp()) * 1000


@pytest.mark.parametrize(
    ("written", "days", "due"),
    [
        ((2014, 1, 15, 10, 30), 3, (2014, 1, 19)),  # The User Guide's example.
        ((2014, 1, 15, 0, 0, 1), 1, (2014, 1, 17)),
        ((2014, 1, 15, 23, 59, 59), 1, (2014, 1, 17)),
        ((2014, 1, 15), 1, (2014, 1, 17)),
    ],
)
def test_ages_end_at_a_midnight(written: tuple[int, ...], days: int, due: tuple[int, ...]) -> None:
    """An age is rounded up to the next midnight UTC."""
    assert rule(days=days).expiry_ms(ms(*written)) == ms(*due)
    assert midnight_after(ms(*written)) > ms(*written)


def test_expiry_is_capped_at_the_last_http_date() -> None:
    assert rule(days=(1 << 31) - 1).expiry_ms(NOON) == ms(9999, 12, 31)


@pytest.mark.parametrize(
    ("more", "covered"),
    [
        ({}, "abcd"),
        ({"prefix": "a"}, "a"),
        ({"is_enabled": False}, ""),
        ({"tags": (("t", "1"),)}, "b"),
        ({"tags": (("t", "1"), ("u", ""))}, ""),
        ({"larger_than": 5}, "cd"),
        ({"larger_than": 5, "smaller_than": 9}, "c"),
    ],
)
def test_filters(more: dict[str, object], covered: str) -> None:
    """All conditions of a filter must hold, and size limits are exclusive."""
    one = rule(**more)
    keys = {"a": (1, ()), "b": (5, (("t", "1"),)), "c": (6, ()), "d": (9, ())}
    assert "".join(key for key, (size, tags) in keys.items() if one.covers(key, size, tags)) == (
        covered
    )


def _lifecycle(*rules: LifecycleRule) -> PutBucketSetting:
    return PutBucketSetting(
        access_key=ROOT,
        bucket="bucket",
        setting=BucketSetting.LIFECYCLE,
        document=pack_rules(rules),
    )


def test_the_earliest_rule_counts_and_of_equal_ones_the_first(tmp_path: Path) -> None:
    """A write's result names the rule, so the index must pick the one that a linear search
    picks.
    """
    choose = random.Random(1).choice
    amounts = (None, None, 0, 1, 2, 1 << 30, 1 << 31)
    dates = (None, 0, midnight_after(NOON), midnight_after(NOON + DAY_MS), 1 << 60, 1 << 61)
    tags = ((), (), (("a", "1"),), (("a", "2"),), (("a", "1"), ("b", "")))
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        run(store, Log(), create_bucket(), put("k"))
        with store.view() as view:
            written = view.object(view.buckets()[0].bucket_id, "k")
    assert written is not None

    def earliest(found: list[tuple[int | None, str]]) -> Expiry | None:
        due = [Expiry(when_ms, name) for when_ms, name in found if when_ms is not None]
        return min(due, key=lambda one: one.when_ms, default=None)

    for _ in range(1000):
        rules = Rules(
            rule(
                name=name, is_enabled=choose((True, True, False)),
                prefix=choose((None, "a", "ab", "é")),
                tags=choose(tags), larger_than=choose((None, None, 0, 1)),
                smaller_than=choose((None, None, 0, 2)), days=choose(amounts),
                date_ms=choose(dates), abort_days=choose(amounts),
            )
            for name in "zyxwvutsrq"
        )  # fmt: skip
        key, size_bytes, has = (
            choose(("a", "abc", "b", "é\U0010ffff")),
            choose((0, 1, 2)),
            choose(tags),
        )
        record = replace(written, modified_ms=NOON, size_bytes=size_bytes, tags=has)

        assert first_expiry(rules, key, record) == earliest(
            [(one.expiry_ms(NOON), one.name) for one in rules if one.covers(key, size_bytes, has)]
        )
        assert first_abort(rules, key, NOON) == earliest(
            [(one.abort_ms(NOON), one.name) for one in rules if one.covers(key, 0, ())]
        )


def test_write_cost_does_not_grow_with_the_number_of_rules(tmp_path: Path) -> None:
    """Testing every rule for each write would stall apply. New rules apply from their position."""
    log, count = Log(), 100
    many = _lifecycle(*(rule(name=str(n), days=2000 - n, prefix="jk"[n % 2]) for n in range(1000)))
    commands: list[Command] = [*[put("k")] * count, _lifecycle(rule(name="new", days=1)), put("k")]
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        run(store, log, create_bucket(), many, put("k"))

        results, calls = with_calls(lambda: run(store, log, *commands))

    named = [one.expiry.rule for one in results if isinstance(one, Stored) and one.expiry]
    assert named == ["999"] * count + ["new"]
    assert calls < 600 * count


def test_other_bytes_are_no_rules() -> None:
    """Apply reads the document and must not fail on it."""
    rules = (rule(days=1), rule(name="other", prefix="p/", tags=(("a", "b"),), date_ms=0))
    assert unpack_rules(pack_rules(rules)) == rules
    data = pack_rules(rules)
    assert unpack_rules(b"rules") == ()
    assert unpack_rules(b"") == ()
    for at in range(len(data)):
        unpack_rules(data[:at] + bytes([data[at] ^ 0x55]) + data[at + 1 :])


def test_the_rules_of_many_buckets_are_read_once_while_memory_allows() -> None:
    """Alternating writes to many buckets must not parse the rules again, which would stall
    apply.
    """
    documents = [pack_rules([rule(days=days)]) for days in range(1, 100)]
    first = [unpack_rules(data) for data in documents]
    assert all(unpack_rules(data) is rules for data, rules in zip(documents, first, strict=True))

    for filler in "abc":
        unpack_rules(pack_rules([rule(prefix=filler * 8_000_000)]))
        assert unpack_rules(documents[0]) is first[0], "what is in use stays"
    assert unpack_rules(documents[1]) is not first[1]


def test_rules_that_two_threads_parse_at_once_count_once(monkeypatch) -> None:
    """In a single process, a request can need the rules while the apply thread parses them."""
    data = pack_rules([rule(prefix="shared")])
    cache = lifecycle._RuleCache()
    read_rules = lifecycle._read_rules

    def read_beside_another_thread(data):
        monkeypatch.setattr(lifecycle, "_read_rules", read_rules)
        return cache.get(data)

    monkeypatch.setattr(lifecycle, "_KEPT_BYTES_MAX", 6000)  # Enough for one document.
    monkeypatch.setattr(lifecycle, "_read_rules", read_beside_another_thread)

    assert cache.get(data) is cache.get(data)


# --- a bucket with rules --------------------------------------------------------------------------


@pytest.fixture
def harness(tmp_path: Path) -> Harness:
    return Harness(tmp_path / "catalog")


def test_objects_expire_at_midnight(harness: Harness) -> None:
    """In an unversioned bucket, only matching objects expire, permanently and never early."""
    harness.rules(rule(prefix="log/", days=1))
    expiry = harness.put("log/a").expiry
    assert expiry == Expiry(midnight_after(NOON + DAY_MS), "rule")
    assert harness.put("log").expiry is None
    harness.pass_days(1.4)
    harness.put("log/late")
    harness.pass_days(0.0999)
    assert harness.keys() == "log log/a log/late"
    harness.pass_days(0.0001)
    assert harness.keys() == "log log/late"
    harness.pass_days(2)
    assert harness.keys() == "log"


def test_scan_candidates_are_rechecked_in_apply(harness: Harness) -> None:
    """An object stays if it is overwritten, or its tags or rules change, after the scan."""
    harness.rules(rule(days=1, tags=(("t", "1"),)))
    harness.put("k", tags=(("t", "1"),))
    later = NOON + 9 * DAY_MS
    seen = Expire(bucket="bucket", now_ms=later, versions=(DueVersion("k", 0),))

    harness.do(PutObjectTags(access_key=ROOT, bucket="bucket", key="k", tags=()))
    assert harness.do(seen) == Done(existed=False)
    harness.put("k", tags=(("t", "1"),))
    harness.rules()
    assert harness.do(seen) == Done(existed=False)
    harness.rules(rule(is_enabled=False, days=1))
    assert harness.do(seen) == Done(existed=False)
    harness.rules(rule(days=1))
    harness.now_ms = later
    harness.put("k")
    assert harness.do(seen) == Done(existed=False)
    assert harness.do(replace(seen, now_ms=later + 2 * DAY_MS)) == Done()
    assert harness.keys() == ""


def test_apply_ignores_candidates_that_are_not_due(harness: Harness) -> None:
    """Apply ignores candidates that are not due.

    These are a marker above older versions, the newest noncurrent version, a current version
    proposed as noncurrent, and an upload that no rule covers.
    """
    harness.version(Versioning.ENABLED)
    harness.rules(
        rule(prefix="k", noncurrent_days=1, newer_noncurrent=1, removes_markers=True, abort_days=1),
        rule(prefix="n", noncurrent_days=1),
    )
    old = [harness.put("k").version for _ in range(3)]
    harness.delete("k")
    current = harness.put("n").version
    upload = harness.create_upload("other").upload
    proposed = Expire(
        bucket="bucket",
        now_ms=NOON + 9 * DAY_MS,
        versions=(
            DueVersion("k", 0),
            *(DueVersion("k", 0, version) for version in old),
            DueVersion("n", 1, current),
        ),
        uploads=(DueUpload(upload, 0),),
    )
    harness.do(proposed)
    assert harness.versions() == [("k", True, True), ("k", False, False), ("n", True, False)]
    with harness.store.view() as view:
        assert view.upload(upload) is not None


def test_dated_rule_expires_existing_and_future_objects(harness: Harness) -> None:
    """A dated rule keeps acting after its date (S3 User Guide, lifecycle examples)."""
    harness.put("a")
    harness.rules(rule(date_ms=NOON // DAY_MS * DAY_MS + DAY_MS))
    harness.pass_days(0.4)
    assert harness.keys() == "a"
    harness.pass_days(0.2)
    assert harness.keys() == ""
    harness.put("b")
    harness.pass_days(0.01)
    assert harness.keys() == ""


@pytest.mark.parametrize("state", [Versioning.ENABLED, Versioning.SUSPENDED])
def test_expired_version_gets_a_marker_that_expires_later(
    harness: Harness, state: Versioning
) -> None:
    """A marker replaces the current version, and expires once it is the only version."""
    harness.version(Versioning.ENABLED)
    harness.put("k")
    harness.version(state)
    harness.rules(rule(days=1), rule(name="old", noncurrent_days=1))
    harness.pass_days(2)
    assert harness.versions() == [("k", True, True), ("k", False, False)]
    harness.pass_days(1)
    assert len(harness.versions()) == 2, "noncurrent for a day only"
    harness.pass_days(1)
    assert harness.versions() == [("k", True, True)]
    harness.pass_days(1)
    assert harness.versions() == []


def test_markers_alone(harness: Harness) -> None:
    """ExpiredObjectDeleteMarker removes only a marker that has no older versions."""
    harness.version(Versioning.ENABLED)
    harness.put("a")
    harness.delete("a")
    harness.delete("b")
    harness.put("c")
    harness.rules(rule(removes_markers=True))
    harness.pass_days(1)
    assert [key for key, _, _ in harness.versions()] == ["a", "a", "c"]


def test_newer_noncurrent_versions_are_kept(harness: Harness) -> None:
    """NewerNoncurrentVersions keeps versions of any age. An age counts from the successor."""
    harness.version(Versioning.ENABLED)
    numbers = []
    for _ in range(6):
        version = harness.put("k").version
        assert version is not None
        numbers.append(version)
        harness.now_ms += DAY_MS
    harness.rules(rule(noncurrent_days=3, newer_noncurrent=2))
    # The versions were written on days 0 to 5, and became noncurrent on days 1 to 5.
    seen = tuple(DueVersion("k", 0, number) for number in reversed(numbers))
    harness.do(Expire(bucket="bucket", now_ms=harness.now_ms, versions=seen))
    assert len(harness.versions()) == 4, "days 1 and 2 and three more, at the midnight after"
    harness.pass_days(9)
    assert len(harness.versions()) == 3


def test_a_null_version_that_is_noncurrent(harness: Harness) -> None:
    """With versioning suspended, the new marker replaces the null version and is not expired."""
    harness.put("k")
    harness.version(Versioning.ENABLED)
    harness.put("k")
    harness.version(Versioning.SUSPENDED)
    harness.rules(rule(days=1), rule(name="old", noncurrent_days=1))
    due = (DueVersion("k", 0), DueVersion("k", 1, NULL_VERSION))
    harness.do(Expire(bucket="bucket", now_ms=harness.now_ms + 3 * DAY_MS, versions=due))
    assert harness.versions() == [("k", True, True), ("k", False, False)]


def test_uploads_are_aborted(harness: Harness) -> None:
    """AbortIncompleteMultipartUpload counts days from initiation and filters by prefix."""
    harness.rules(rule(prefix="a", abort_days=2))
    one, two, other = [harness.create_upload(key) for key in ("a", "a", "b")]
    assert one.expiry == Expiry(midnight_after(NOON + 2 * DAY_MS), "rule")
    assert other.expiry is None
    due = (DueUpload(two.upload, 0), DueUpload(two.upload, 0), DueUpload(other.upload, 0))
    assert harness.do(Expire(bucket="bucket", now_ms=NOON, uploads=due)) == Done(existed=False)
    for days, left in ((2.4, 3), (0.2, 1), (9, 1)):
        harness.pass_days(days)
        with harness.store.view() as view:
            bucket = view.bucket("bucket")
            assert bucket is not None
            assert len(view.list_uploads(bucket.bucket_id, limit=9).uploads) == left
            assert bucket.upload_count == left


def test_pages_that_end_within_a_key(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """Small pages give the same result, and the cost per version does not grow."""
    monkeypatch.setattr("sos.workers.lifecycle.PAGE_ROWS_MAX", 2)
    harness.version(Versioning.ENABLED)
    for key in "abc":
        for _ in range(5):
            harness.put(key)
            harness.now_ms += 1000
    harness.rules(rule(noncurrent_days=1, newer_noncurrent=1), rule(name="b", prefix="b", days=1))
    harness.pass_days(2)
    found = harness.versions()
    assert [key for key, _, _ in found] == ["a", "a", "b", "b", "b", "c", "c"]
    assert [key for key, _, marker in found if marker] == ["b"]


def test_prefixes_walk_every_key_once() -> None:
    rules: tuple[LifecycleRule, ...] = (
        rule(prefix="a/b"),
        rule(prefix="a/"),
        rule(prefix="a0"),
        rule(prefix="", is_enabled=False),
        rule(prefix="c"),
    )
    assert scan_prefixes(rules) == ["a/", "a0", "c"]
    assert scan_prefixes((*rules, rule())) == [""]


def test_the_walk_reads_the_tags_of_a_version_once(tmp_path: Path) -> None:
    """Reading the tags once per rule would block a gateway for each page."""
    harness = Harness(tmp_path / "catalog")
    for number in range(50):
        harness.put(f"k{number}")
    calls = []
    for count in (1, 20):
        harness.rules(*(rule(days=1, tags=(("t", str(at)),)) for at in range(count)))
        calls.append(with_calls(lambda: harness.pass_days(3))[1])
    harness.store.close()

    assert calls[1] < 5 * calls[0]


def _pause(bucket: str | None, reason: PauseReason = PauseReason.OPERATOR) -> PauseLifecycle:
    return PauseLifecycle(bucket=bucket, pause=LifecyclePause(reason=reason, since_ms=NOON))


@pytest.mark.parametrize("scope", [None, "bucket"])
def test_nothing_expires_until_a_pause_ends(tmp_path: Path, scope: str | None) -> None:
    """Apply also ignores the proposal of a scan that began before the pause."""
    harness, later_ms = Harness(tmp_path / "catalog"), NOON + 9 * DAY_MS
    with closing(harness.store):
        harness.put("key")
        harness.do(_lifecycle(rule(days=1)))
        harness.do(_pause(scope))
        assert asyncio.run(harness.walk.run(later_ms)) == 0
        harness.do(Expire(bucket="bucket", now_ms=later_ms, versions=(DueVersion("key", 0, None),)))
        with harness.store.view() as view:
            assert view.counters().object_count == 1

        harness.do(ResumeLifecycle(bucket=scope))
        asyncio.run(harness.walk.run(later_ms))
        with harness.store.view() as view:
            assert view.counters().object_count == 0


@pytest.mark.parametrize("order", [1, -1])
def test_operators_pause_outlasts_an_import_but_not_its_bucket(tmp_path: Path, order: int) -> None:
    harness = Harness(tmp_path / "catalog")
    with closing(harness.store):
        for reason in (PauseReason.OPERATOR, PauseReason.IMPORT)[::order]:
            harness.do(_pause("bucket", reason))
        harness.do(ResumeLifecycle(bucket="bucket", if_reason=PauseReason.IMPORT))
        with harness.store.view() as view:
            assert [name for name, _ in view.paused_buckets(limit=9)] == ["bucket"]

        harness.do(DeleteBucket(access_key=ROOT, bucket="bucket"))
        with harness.store.view() as view:
            assert not view.paused_buckets(limit=9)
