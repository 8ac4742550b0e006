"""Exponential back-off."""

from sos.base.timing.backoff import Backoff


def test_the_pause_doubles_up_to_its_limit_until_it_is_reset():
    backoff = Backoff(1, 5)
    assert [backoff.next_pause_s() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert backoff.next_pause_s() == 1


def test_an_attempt_is_due_after_the_pause():
    backoff = Backoff(2, 60)
    assert backoff.is_due(0)
    backoff.fail(10)
    backoff.fail(12)
    assert not backoff.is_due(15)
    assert backoff.is_due(15, pause_s_max=3)
    assert backoff.is_due(16)
