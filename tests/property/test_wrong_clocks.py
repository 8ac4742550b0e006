"""P44: whatever surrounds a start with a wrong clock, nothing ends early and history stays true."""

from hypothesis import given, settings
from hypothesis import strategies as st

from sos.catalog.schema.results import Rejection
from sos.catalog.schema.trusted_time import TOLERANCE_MS
from sos.shared.lifecycle_rule import DAY_MS
from tests.support.models.clocked_store import (
    EXPIRY_DAYS,
    HOUR_MS,
    LOCK_DAYS,
    MINUTE_MS,
    YEAR_MS,
    clocked_store,
)

durations = st.sampled_from([4000, 5 * MINUTE_MS, 3 * HOUR_MS, DAY_MS, 25 * DAY_MS])
errors = st.sampled_from([3 * MINUTE_MS, 2 * HOUR_MS, 3 * DAY_MS, 40 * DAY_MS, 10 * YEAR_MS])
actions = st.lists(
    st.one_of(
        st.just(("write",)),
        st.tuples(st.just("run"), durations),
        st.tuples(st.just("restart"), durations, st.booleans()),
    ),
    max_size=5,
)


def check_nothing_ended_early(store):
    for written in store.written:
        age_ms = store.clock.true_ms + TOLERANCE_MS - written.true_ms
        assert age_ms >= EXPIRY_DAYS * DAY_MS or not store.is_expired(written)
        assert age_ms >= LOCK_DAYS * DAY_MS or not store.is_unlocked(written)


def check_history(store):
    """Ask for the times around each write. A clock within the tolerance may err by that much."""
    for written in store.written:
        for distance_ms in (-HOUR_MS, -2 * MINUTE_MS, 2 * MINUTE_MS, HOUR_MS, DAY_MS):
            at_ms = written.true_ms + distance_ms
            keys = store.keys_at(at_ms)
            if not isinstance(keys, Rejection):
                for other in store.written:
                    if abs(other.true_ms - at_ms) > TOLERANCE_MS:
                        assert (other.key in keys) == (other.true_ms < at_ms)


def play(store, actions):
    for name, *arguments in actions:
        if name == "write":
            store.write()
        elif name == "run":
            store.run_for(*arguments)
        else:
            store.restart(off_ms=arguments[0], is_crash=arguments[1])
        check_nothing_ended_early(store)


@settings(deadline=None, max_examples=40)
@given(
    has_ntp=st.booleans(),
    before=actions,
    off_ms=durations,
    error_ms=errors | errors.map(lambda error_ms: -error_ms),
    wrong_ms=st.sampled_from([4000, 10 * MINUTE_MS, 5 * HOUR_MS]),
    is_set_while_running=st.booleans(),
    after=actions,
)
def test_wrong_start_costs_nothing(
    tmp_path_factory, has_ntp, before, off_ms, error_ms, wrong_ms, is_set_while_running, after
):
    """P44: the model knows the true time of every write."""
    with clocked_store(tmp_path_factory.mktemp("store")) as store:
        store.clock.has_ntp = has_ntp
        store.write()
        play(store, before)
        store.restart(off_ms=off_ms, error_ms=error_ms)
        store.tick()
        looks_like_downtime = error_ms < 0 and store.offset_ms >= 0
        play(store, [("write",), ("run", wrong_ms), ("write",), ("run", wrong_ms)])

        if is_set_while_running or looks_like_downtime:
            store.clock.error_ms = 0
        else:
            store.restart()
        play(store, [("run", 4000), ("write",), *after])

        check_history(store)
        store.run_for(DAY_MS)
        check_nothing_ended_early(store)
        check_history(store)
        newest = store.write()
        store.run_for(MINUTE_MS)
        assert store.offset_ms == 0
        assert newest.key in store.keys_at(store.clock.true_ms)
        store.run_for((EXPIRY_DAYS + 1) * DAY_MS)
        assert store.is_expired(newest)
        assert store.is_unlocked(newest)
