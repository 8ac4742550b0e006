"""The deadline of a shutdown, which is extended while a slow disk makes progress."""

from typing import Final

from sos.base.disk_health import spin_up_s
from sos.base.limits import DRAIN_S_MAX
from sos.base.timing.progress_deadline import ProgressDeadline

STOP_POLL_S: Final = 0.25
STOP_S_MAX: Final = 50.0  # The files in deploy/ wait longer before they kill a node.


def stop_deadline(now_s: float, *, may_sleep: bool) -> ProgressDeadline:
    """Return a deadline that is extended while the core keeps writing.

    The caller passes it the core's count of written bytes every ``STOP_POLL_S``. A closing core
    alternates between writes and syncs, so that count stands still on a hung disk. It also stands
    still while a sleeping disk spins up.
    """
    stall_s = DRAIN_S_MAX + spin_up_s(may_sleep=may_sleep)
    return ProgressDeadline(now_s, stall_s, total_s=STOP_S_MAX)


def unclosed_message(name: str) -> str:
    return (
        f"sos: the core of {name} has not closed in time, and is killed: check its disk "
        "(see `dmesg`); the next start recovers as after a crash\n"
    )
