"""The kernel's report on the clock counts only for a process that sees the kernel's time."""

import ctypes
import sys
import time
from types import SimpleNamespace

import pytest

from sos.host import kernel_clock
from sos.host.kernel_clock import KernelClock

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux is asked")

TIME_OK, TIME_ERROR, NOT_PERMITTED = 0, 5, -1


@pytest.mark.parametrize(
    ("state", "shift_s", "expected"),
    [(TIME_OK, 0, True), (TIME_OK, 600, False), (TIME_ERROR, 0, False), (NOT_PERMITTED, 0, False)],
)
def test_report_of_the_kernel(monkeypatch, state, shift_s, expected):
    """The real call fills the structure, and only its result is replaced."""

    def adjtimex(timex):
        if ctypes.CDLL(None).adjtimex(timex) < 0:
            pytest.skip("this machine forbids adjtimex")
        return state

    monkeypatch.setattr(kernel_clock, "_libc", lambda: SimpleNamespace(adjtimex=adjtimex))
    monkeypatch.setattr(KernelClock, "wall_ms", lambda _: int((time.time() + shift_s) * 1000))

    assert KernelClock().is_synchronized() is expected
