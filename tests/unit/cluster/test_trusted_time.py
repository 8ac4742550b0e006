"""P44: one start with a wrong clock ends nothing early, and needs no operator afterwards."""

from copy import replace

import pytest

from sos.base.features import LEVEL, LEVEL_TEAMS, LEVEL_TRUSTED_TIME
from sos.catalog.schema.commands import DeleteObject
from sos.catalog.schema.feed.change_tables import EVENTS
from sos.catalog.schema.model import ALWAYS
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.bucket_tasks import StartRollback
from sos.catalog.schema.snapshots.history import TRIM_ROWS_MAX
from sos.shared.lifecycle_rule import DAY_MS
from tests.support.models.clocked_store import (
    EXPIRY_DAYS,
    HOUR_MS,
    LOCK_DAYS,
    MINUTE_MS,
    SCHEDULED_KEEP,
    YEAR_MS,
    clocked_store,
)
from tests.support.samples.catalog import ROOT
from tests.support.samples.feed import set_feed
from tests.support.samples.history import create_snapshot

WAIT_MS = 12 * HOUR_MS + MINUTE_MS
EXPIRY_MS = (EXPIRY_DAYS + 1) * DAY_MS  # Objects expire at the next midnight.


@pytest.fixture
def store(tmp_path):
    with clocked_store(tmp_path) as store:
        yield store


@pytest.mark.parametrize("error_ms", [40 * DAY_MS, 10 * YEAR_MS])
def test_fast_start_expires_nothing_and_ends_no_lock(store, error_ms):
    written = store.write()
    store.restart(error_ms=error_ms)

    assert not store.is_expired(written), "P44: the object expired early"
    assert not store.is_unlocked(written), "P44: the lock ended early"
    store.run_for(11 * HOUR_MS)
    assert not store.is_expired(written), "P44: the object expired early"
    assert store.offset_ms == pytest.approx(error_ms, abs=MINUTE_MS)
    assert store.keys_at(store.date_ms()) == {written.key}

    store.restart()
    store.run_for(MINUTE_MS)
    assert store.offset_ms == 0
    assert store.keys_at(written.true_ms) == set(), "the history was pruned"
    store.run_for(EXPIRY_MS)
    assert store.is_expired(written)
    assert store.is_unlocked(written)


def test_clock_that_is_minutes_fast_ends_no_lock_early(store):
    written = store.write()
    store.run_for(LOCK_DAYS * DAY_MS - 5 * MINUTE_MS)

    store.clock.error_ms = 10 * MINUTE_MS

    assert not store.is_unlocked(written), "P44: the lock ended early"
    store.run_for(6 * MINUTE_MS)
    assert store.is_unlocked(written)


@pytest.mark.parametrize("off_days", [0, 60])
@pytest.mark.parametrize("wrong_ms", [MINUTE_MS, 2 * DAY_MS])
@pytest.mark.parametrize("error_days", [-70, -365])
def test_object_of_a_slow_start_gets_its_full_time(store, off_days, wrong_ms, error_days):
    """After downtime, the trusted time is also too early a date."""
    store.run_for(3 * DAY_MS)
    store.restart(off_ms=off_days * DAY_MS, error_ms=error_days * DAY_MS)
    store.run_for(wrong_ms)
    written = store.write()

    store.restart()
    store.run_for(DAY_MS)

    assert store.offset_ms == 0
    assert not store.is_unlocked(written), "P44: the lock ended early"
    store.run_for((EXPIRY_DAYS - 2) * DAY_MS)
    assert not store.is_expired(written), "P44: the object expired early"
    store.run_for(3 * DAY_MS)
    assert store.is_expired(written)
    assert store.is_unlocked(written)


@pytest.mark.parametrize("is_set_while_running", [False, True])
def test_slow_start_during_the_wait_after_downtime_ends_nothing(store, is_set_while_running):
    """The slow clock is still ahead of the trusted time, so it looks like a correction."""
    store.restart(off_ms=60 * DAY_MS)
    store.write()
    store.restart(error_ms=-40 * DAY_MS)
    written = store.write()
    if is_set_while_running:
        store.clock.error_ms = 0
    else:
        store.restart()

    store.run_for(DAY_MS)

    assert store.offset_ms == 0
    assert not store.is_expired(written), "P44: the object expired early"
    assert not store.is_unlocked(written), "P44: the lock ended early"
    assert store.keys_at(written.true_ms - HOUR_MS) is Rejection.CLOCK_WAS_WRONG


def test_sleep_of_the_machine_is_downtime(store):
    written = store.write()
    store.write()

    store.clock.true_ms += 8 * HOUR_MS
    store.clock.slept_ms += 8 * HOUR_MS
    store.run_for(MINUTE_MS)

    assert store.keys_at(written.true_ms + 1000) == {written.key}


def test_clock_that_ntp_corrects_after_the_start_expires_nothing_new(store):
    """A machine without a battery starts with the time of its last stop."""
    store.clock.has_ntp = True
    store.tick()
    old = store.write()
    store.run_for(MINUTE_MS)  # Dates that are closer to the start cannot be told apart.
    store.restart(off_ms=60 * DAY_MS, error_ms=-60 * DAY_MS)
    new = store.write()

    store.clock.error_ms = 0
    store.run_for(MINUTE_MS)

    assert store.offset_ms == 0
    assert store.is_expired(old)
    assert not store.is_expired(new), "P44: the object expired early"
    assert not store.is_unlocked(new), "P44: the lock ended early"


def test_store_that_was_off_resumes_after_12_running_hours_across_restarts(store):
    written = store.write()
    store.restart(off_ms=89 * DAY_MS)
    store.run_for(8 * HOUR_MS)
    store.restart(off_ms=16 * HOUR_MS)
    store.run_for(3 * HOUR_MS)
    assert not store.is_expired(written), "P44: the object expired early"

    store.run_for(HOUR_MS + MINUTE_MS)

    assert store.is_expired(written)
    assert store.offset_ms == pytest.approx(16 * HOUR_MS, abs=MINUTE_MS)


@pytest.mark.parametrize("evidence", ["ntp", "operator"])
def test_jump_of_over_90_days_needs_ntp_or_the_operator(store, evidence):
    store.clock.has_ntp = evidence == "ntp"
    store.tick()
    written = store.write()
    store.clock.has_ntp = False
    store.restart(off_ms=91 * DAY_MS)
    store.run_for(20 * DAY_MS)
    assert not store.is_expired(written), "P44: the object expired early"
    assert store.trusted_clock.wait_ms(store.trusted_clock.current) is None

    if evidence == "ntp":
        store.clock.has_ntp = True
    else:
        store.accept_clock()
    store.run_for(MINUTE_MS)

    assert store.offset_ms == 0
    assert store.is_expired(written)


@pytest.mark.parametrize("ntp_delay_ms", [0, MINUTE_MS])
def test_store_that_was_created_in_the_past_keeps_its_objects_under_ntp(tmp_path, ntp_delay_ms):
    with clocked_store(tmp_path, error_ms=-10 * YEAR_MS) as store:
        written = store.write()
        store.clock.has_ntp = not ntp_delay_ms
        store.restart()
        store.run_for(ntp_delay_ms)
        store.clock.has_ntp = True
        store.run_for(DAY_MS)

        assert store.offset_ms == 0
        assert not store.is_expired(written), "P44: the object expired early"
        assert not store.is_unlocked(written), "P44: the lock ended early"
        store.run_for(EXPIRY_MS)
        assert store.is_expired(written)


def test_store_that_was_created_in_the_future_needs_no_operator(tmp_path):
    with clocked_store(tmp_path, error_ms=10 * YEAR_MS) as store:
        store.write()
        store.restart()
        store.run_for(WAIT_MS)
        written = store.write()

        assert store.offset_ms == 0
        assert store.keys_at(store.clock.true_ms) == {"key-0", written.key}
        store.run_for(EXPIRY_MS)
        assert store.is_expired(written)


def test_idle_store_writes_nothing_and_keeps_its_time_across_a_stop(store):
    store.set_schedule(0)
    store.run_for(MINUTE_MS)
    index = store.catalog.log.index

    store.run_for(200 * DAY_MS)
    store.restart()
    store.run_for(DAY_MS)

    assert store.offset_ms == 0
    assert store.catalog.log.index == index


@pytest.mark.parametrize("error_ms", [2 * HOUR_MS, YEAR_MS, -YEAR_MS])
def test_schedule_continues_during_and_after_a_wrong_start(store, error_ms):
    def takes_a_snapshot_each_hour():
        for _ in range(3):
            newest = store.scheduled()[-1].number
            store.run_for(HOUR_MS)
            assert store.scheduled()[-1].number > newest

    store.run_for(DAY_MS // 2 - store.clock.true_ms % HOUR_MS)
    store.restart(off_ms=0, error_ms=error_ms)
    takes_a_snapshot_each_hour()
    store.restart(off_ms=0)
    takes_a_snapshot_each_hour()

    assert len(store.scheduled()) == SCHEDULED_KEEP


def test_snapshot_of_a_fast_start_prunes_no_older_one(store):
    store.run_for(DAY_MS)
    before = store.scheduled()

    store.restart(error_ms=YEAR_MS)
    store.run_for(1000)

    assert store.scheduled()[:-1] == before


@pytest.mark.parametrize(
    ("level", "error_ms"), [(LEVEL, 2 * DAY_MS), (LEVEL, YEAR_MS), (LEVEL_TRUSTED_TIME, YEAR_MS)]
)
def test_corrected_fast_start_displaces_no_snapshot(tmp_path, level, error_ms):
    with clocked_store(tmp_path, level=level) as store:
        store.set_schedule(DAY_MS // 1000)
        store.run_for(4 * DAY_MS + DAY_MS // 2 - store.clock.true_ms % DAY_MS)
        before = store.scheduled()

        store.restart(error_ms=error_ms)
        store.run_for(MINUTE_MS)
        store.restart()
        store.run_for(MINUTE_MS)

        for day in range(SCHEDULED_KEEP):
            assert [old for old in before if old in store.scheduled()] == before[day:]
            store.run_for(DAY_MS)
        assert len(store.scheduled()) == SCHEDULED_KEEP


@pytest.mark.parametrize(
    ("off_days", "run_ms"),
    [([22 / 24] * 30, 2 * HOUR_MS), ([1] * 15 + [35] * 3, MINUTE_MS), ([80] * 20, MINUTE_MS)],
)
def test_store_that_seldom_runs_needs_no_operator(store, off_days, run_ms):
    written = store.write()
    for days in off_days:
        store.restart(off_ms=int(days * DAY_MS))
        store.run_for(run_ms)
        assert store.trusted_clock.wait_ms(store.trusted_clock.current) is not None, "degraded"
        assert store.date_ms() < store.trusted_clock.retention_start_ms_max

    store.run_for(WAIT_MS)

    assert store.offset_ms == 0
    assert store.is_unlocked(written)


@pytest.mark.parametrize("pause_count", [1, 20])
@pytest.mark.parametrize("is_accepted_at_once", [False, True])
def test_confirmed_pauses_end_locks_on_their_date(store, pause_count, is_accepted_at_once):
    for _ in range(pause_count):
        written = store.write()
        store.write()
        store.pause(2 * DAY_MS)
        if is_accepted_at_once:
            store.accept_clock()
    store.accept_clock()
    assert store.keys_at(written.true_ms + 1000) is Rejection.CLOCK_WAS_WRONG
    assert not store.is_unlocked(written), "P44: the lock ended without a confirmation"

    store.accept_clock(store.doubts())

    assert store.doubts() == []
    assert store.keys_at(written.true_ms + 1000) == {other.key for other in store.written[:-1]}
    assert store.is_unlocked(written)


def test_old_store_that_ntp_meets_can_be_confirmed(store):
    written = store.write()
    store.clock.has_ntp = True
    store.restart(off_ms=100 * DAY_MS)
    store.run_for(MINUTE_MS)
    assert not store.is_unlocked(written), "P44: the lock ended without a confirmation"

    store.accept_clock(store.doubts())

    assert store.is_unlocked(written)
    assert store.is_expired(written)


@pytest.mark.parametrize("is_paused", [False, True])
def test_downtime_after_a_corrected_fast_start_can_be_confirmed(store, is_paused):
    """Only the size of the step back stays in doubt."""
    store.restart(error_ms=2 * HOUR_MS)
    store.run_for(MINUTE_MS)
    store.restart()
    store.run_for(DAY_MS)
    old = store.write()
    store.run_for(DAY_MS)
    new = store.write()
    if is_paused:
        store.pause(LOCK_DAYS * DAY_MS + HOUR_MS)
    else:
        store.restart(off_ms=LOCK_DAYS * DAY_MS + HOUR_MS)
    store.accept_clock()
    assert not store.is_unlocked(old), "P44: the lock ended without a confirmation"

    store.accept_clock(store.doubts())
    store.accept_clock(store.doubts())

    assert store.is_unlocked(old)
    assert not store.is_unlocked(new), "P44: the record of the step back was dropped"


def test_confirmation_covers_only_the_jumps_that_it_names(store):
    store.pause(HOUR_MS)
    shown = store.doubts()
    written = store.write()
    store.pause(3 * DAY_MS)

    store.accept_clock(shown)

    assert len(store.doubts()) == 1
    assert not store.is_unlocked(written), "P44: the lock ended without a confirmation"


def test_jump_that_the_clock_took_back_cannot_be_confirmed(store):
    store.clock.error_ms = 5 * DAY_MS
    store.run_for(WAIT_MS)
    store.clock.error_ms = 0
    store.run_for(WAIT_MS)
    [doubt] = store.doubts()

    store.accept_clock([doubt])

    assert store.doubts() == [doubt]


def test_rollback_starts_no_retention_by_a_clock_that_is_years_ahead(store):
    store.write()
    store.do(create_snapshot("full", bucket="locked", now_ms=store.date_ms()))
    delete = DeleteObject(access_key=ROOT, bucket="locked", key="key-0", condition=ALWAYS)
    store.do(replace(delete, modified_ms=store.date_ms()))
    rollback = {"snapshot": "full", "undo_snapshot": "undo", "now_ms": store.date_ms()}
    store.do(StartRollback(access_key=ROOT, bucket="locked", **rollback))

    store.restart(error_ms=10 * YEAR_MS)
    store.run_for(MINUTE_MS)
    store.restart()
    store.run_for(MINUTE_MS)

    with store.catalog.store.view() as view:
        restored = view.object(view.bucket("locked").bucket_id, "key-0")
    assert not restored.is_marker
    assert restored.lock.until_ms <= store.clock.true_ms + LOCK_DAYS * DAY_MS


@pytest.mark.parametrize("level", [LEVEL_TRUSTED_TIME, LEVEL])
@pytest.mark.parametrize("is_set_while_running", [False, True])
def test_record_of_a_slow_start_cannot_be_confirmed(tmp_path, level, is_set_while_running):
    """The downtime was real, but the write came after it."""
    with clocked_store(tmp_path, level=level) as store:
        store.restart(off_ms=60 * DAY_MS, error_ms=-YEAR_MS)
        written = store.write()
        if is_set_while_running:
            store.clock.error_ms = 0
        else:
            store.restart()
        store.run_for(MINUTE_MS)
        store.pause(HOUR_MS)

        store.accept_clock(store.doubts())

        assert not store.is_unlocked(written), "P44: the lock ended early"
        assert not store.is_expired(written), "P44: the object expired early"
        with store.catalog.store.view() as view:
            assert view.level() == level


@pytest.mark.parametrize("write_count", [1, TRIM_ROWS_MAX + 5])
def test_history_after_a_fast_start_is_right_or_refused(store, write_count):
    first = store.write()
    before_ms = store.clock.true_ms
    store.run_for(2000)
    store.restart(error_ms=20 * MINUTE_MS, is_crash=False)
    fast = [store.write() for _ in range(write_count)]
    during_ms = store.clock.true_ms
    store.restart()
    store.run_for(2000)
    report = store.write()
    after_ms = store.clock.true_ms
    store.write()

    assert store.keys_at(before_ms - 1000) == {first.key}
    assert store.keys_at(during_ms) is Rejection.CLOCK_WAS_WRONG, "P44: a wrong state was given"
    assert store.keys_at(after_ms) == {written.key for written in (first, *fast, report)}


@pytest.mark.parametrize("is_opened_fast", [False, True])
def test_raising_the_level_repairs_what_a_fast_clock_left(tmp_path, is_opened_fast):
    with clocked_store(tmp_path, level=LEVEL_TEAMS, error_ms=DAY_MS * is_opened_fast) as store:
        store.restart(error_ms=10 * DAY_MS)
        store.write()
        store.restart()
        unmarked = store.write()
        store.run_for(2 * HOUR_MS)
        stuck = store.scheduled()[-1]

        store.raise_level()
        store.run_for(2000)
        store.write()

        assert store.scheduled()[-1] != stuck
        assert isinstance(store.keys_at(unmarked.true_ms + 1000), Rejection)
        assert store.keys_at(store.clock.true_ms - 3000) == {"key-0", "key-1"}
        assert store.keys_at(store.clock.true_ms) == {"key-0", "key-1", "key-2"}


def test_event_of_a_fast_start_expires_in_time(store):
    def event_count():
        with store.catalog.store.view() as view:
            return len(list(view.scan_rows(EVENTS.prefix, EVENTS.prefix)))

    store.do(set_feed(keep_s=HOUR_MS // 1000))
    store.write()
    store.restart(error_ms=YEAR_MS)
    store.write()
    store.restart()
    store.write()
    store.run_for(50 * MINUTE_MS)
    assert event_count() == 3

    store.run_for(20 * MINUTE_MS)

    assert event_count() == 0
