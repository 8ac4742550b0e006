"""Waits for a condition, and fails the test at a deadline."""

import threading
import time
from collections.abc import Callable

from tests.support.cluster.nodes import poll_intervals_s


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def eventually(condition: Callable[[], bool], seconds: float = 10.0) -> None:
    deadline = time.monotonic() + seconds
    pause = threading.Event()
    while not condition():
        assert time.monotonic() < deadline, "the condition did not come true"
        pause.wait(0.02)


def wait(condition):
    end, intervals = time.monotonic() + 90, poll_intervals_s()
    while not condition():
        assert time.monotonic() < end
        time.sleep(next(intervals))
