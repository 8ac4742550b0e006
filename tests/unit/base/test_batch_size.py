"""The commands into which a deletion of 1,000 keys is split."""

import pytest

from sos.base.timing.batch_size import KEYS_MIN, BatchSize
from tests.support.clock import ManualClock


def durations(size, clock, sync_s, key_s):
    left = 1000
    while count := min(left, size.keys):
        began_s = clock.monotonic()
        clock.advance(sync_s + count * key_s)
        size.note(count, began_s)
        left -= count
        yield clock.monotonic() - began_s


@pytest.mark.parametrize(
    ("sync_s", "key_s", "commands_max", "longest_s"),
    [(0.002, 2e-5, 2, 0.1), (1.2, 2e-5, 5, 1.3), (0.03, 0.015, 25, 1.0)],
    ids=["fast", "slow syncs", "uncached"],
)
def test_commands_are_few_and_short(sync_s, key_s, commands_max, longest_s):
    clock = ManualClock()
    took = list(durations(BatchSize(clock, 1000), clock, sync_s, key_s))
    assert len(took) <= commands_max
    assert max(took) <= longest_s


def test_size_is_kept_between_requests_but_not_over_a_pause():
    clock = ManualClock()
    size = BatchSize(clock, 1000)
    list(durations(size, clock, 0.002, 2e-5))
    assert size.keys == 1000
    clock.advance(60)
    assert size.keys == KEYS_MIN
