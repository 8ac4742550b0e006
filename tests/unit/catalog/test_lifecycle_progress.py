"""A lifecycle scan continues under the next leader, and reads a large bucket once a day."""

from contextlib import closing

import pytest

from sos.base.errors import Unavailable
from sos.base.features import LEVEL_LARGE_STORES
from sos.catalog.schema.backups import LifecyclePause, PauseReason
from sos.catalog.schema.commands import PauseLifecycle, RaiseLevel, ResumeLifecycle
from sos.catalog.schema.model import Versioning
from sos.catalog.store.reading.views import View
from sos.workers import lifecycle
from tests.support.catalog.lifecycle import Harness, rule
from tests.support.clock import ManualClock

KEYS = [f"{folder}/{number}" for folder in "abc" for number in range(8)]


class Scanned(Harness):
    """Records the keys that each scan reads."""

    def scan(self, days=0, *, rows_max=1000):
        list_versions = View.list_versions
        keys = []

        def listing(*arguments, **options):
            if len(keys) >= rows_max:
                raise Unavailable("the leader has changed")
            page = list_versions(*arguments, **options)
            keys.extend(version.key for version in page.versions)
            return page

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(View, "list_versions", listing)
            self.pass_days(days)
        return keys

    def elect(self):
        self.walk = lifecycle.LifecycleScan(self.walk._access, ManualClock())

    def interrupt(self, days, rows_max):
        with pytest.raises(Unavailable):
            self.scan(days, rows_max=rows_max)
        self.elect()


@pytest.fixture
def bucket(tmp_path, monkeypatch):
    for name in ("PAGE_ROWS_MAX", "_SAVE_ROWS", "_RECHECK_ROWS_MAX"):
        monkeypatch.setattr(lifecycle, name, 4)
    bucket = Scanned(tmp_path / "catalog")
    with closing(bucket.store):
        for key in KEYS:
            bucket.put(key)
        bucket.do(RaiseLevel(level=LEVEL_LARGE_STORES))
        yield bucket


@pytest.mark.parametrize(("days", "next_scan"), [(0, []), (1, KEYS)])
def test_new_leader_continues_the_scan(bucket, days, next_scan):
    bucket.rules(*(rule(prefix=folder, days=30) for folder in "abc"))
    bucket.interrupt(0, rows_max=12)
    assert bucket.scan(days) == KEYS[11:]
    bucket.elect()
    assert bucket.scan() == next_scan


def test_election_within_a_key_skips_none_of_its_versions(bucket):
    bucket.version(Versioning.ENABLED)
    for _ in range(9):
        bucket.put("a/2")
    bucket.rules(rule(noncurrent_days=1, newer_noncurrent=2))
    bucket.interrupt(3, rows_max=8)
    bucket.scan()
    assert len(bucket.versions()) == len(KEYS) + 2


def test_new_rules_start_from_the_first_key(bucket):
    bucket.rules(rule(days=30))
    bucket.interrupt(3, rows_max=12)
    bucket.rules(rule(days=1))
    bucket.scan()
    assert bucket.keys() == ""


def test_pause_discards_the_position(bucket):
    bucket.rules(rule(days=30))
    bucket.scan()
    pause = LifecyclePause(reason=PauseReason.IMPORT, since_ms=0)
    bucket.do(PauseLifecycle(bucket="bucket", pause=pause))
    assert bucket.scan() == []
    bucket.do(ResumeLifecycle(bucket="bucket"))
    bucket.elect()
    assert bucket.scan() == KEYS


def test_past_date_causes_a_search_of_its_own_prefix_only(bucket):
    bucket.rules(rule(days=30), rule(prefix="tmp/", date_ms=0))
    bucket.scan()
    new = [f"tmp/{number}" for number in range(9)]
    for key in new:
        bucket.put(key)
    assert bucket.scan(0.05) == new
    assert bucket.keys().split() == KEYS


def test_past_date_with_a_filter_reads_a_large_bucket_once_a_day(bucket):
    tags = (("temporary", "yes"),)
    bucket.rules(rule(tags=tags, date_ms=0))
    bucket.scan()
    bucket.put("z", tags=tags)
    assert bucket.scan(0.05) == KEYS[:4]
    bucket.scan(1)
    assert bucket.keys().split() == KEYS
