"""The classes of disks, and every threshold by which SOS judges a disk's speed. Pure.

========  ===========================================================================
fast      A typical sync takes at most 3 ms.
rotating  A typical sync takes longer, as on a healthy hard disk.
slow      A typical sync takes 100 ms or more. Requests wait for such a disk.
stalled   A call has been unfinished for 2 s, and for four times the other members'
          wait. Requests bypass such a disk.
hung      A call has been unfinished for 30 s. Such a disk counts as failed.
========  ===========================================================================

Other modules measure and act, but hold no threshold of their own. Some actions begin earlier or
later than a class does, because they cost less or more than a wrong judgement would. Their
thresholds follow the classes below, each with its reason.

The length of a call must leave out waits for a CPU: see ``sos.base.timing.cpu_waits``.
"""

from collections.abc import Collection, Iterable, Mapping
from enum import IntEnum
from typing import Final

from sos.base.limits import BLOB_DURABLE_S_MAX, PEER_DEAD_S, SPIN_UP_S_MAX


class DiskClass(IntEnum):
    """How a disk responds, from best to worst."""

    FAST = 0
    ROTATING = 1
    SLOW = 2
    STALLED = 3
    HUNG = 4


# --- the classes --------------------------------------------------------------------------------
FAST_SYNC_S_MAX: Final = 0.003  # The event loop itself waits for syncs up to this length.
SLOW_SYNC_S: Final = 0.1  # A healthy disk takes 0.2 to 20 ms.
STALLED_S: Final = PEER_DEAD_S
HUNG_S: Final = BLOB_DURABLE_S_MAX
# One disk is clearly worse than another if it takes this many times longer.
_CLEAR_RATIO: Final = 4

# --- rotating disks -----------------------------------------------------------------------------
CHECKPOINT_SYNC_S: Final = 0.005  # From here on, checkpoints are cheaper than synced commits.

# --- slow disks ---------------------------------------------------------------------------------
# After one call of this length, the core's loop leaves all calls to threads for a while.
LONG_CALL_S: Final = 0.2
LONG_CALL_REMEMBERED_S: Final = 60.0
# With a blob job of this age, resync backs off, and the event loop stops reading from the cache.
BUSY_S: Final = 0.25
DEADLINE_WAIT_S: Final = 0.5  # The plain deadlines allow for disk calls of this length.
DEADLINE_FACTOR_MAX: Final = 10.0
WAIT_S_MAX: Final = 10.0  # A longer wait would stretch no deadline further.
_HALF_LIFE_S: Final = 10.0  # Of the memory of a wait.
BACKLOG_S: Final = 1.0  # With replicas pending for so long, a disk may get no new ones.
HANDOVER_SLOW_FOR_S: Final = 1.5  # A leader stays with a slow disk for three consecutive reports.
_HANDOVER_LAG_S: Final = 1.0
# A member may lag by this share of a write that waited for it. Under full load a healthy member
# exceeds SLOW_SYNC_S, and waiting keeps it in step.
_REPLICA_LAG_SHARE: Final = 0.25
# A member applies an entry after one sync of its journal and two of its catalog. Each write may
# first wait for the one before it, which makes six syncs. The other two allow for their spread.
_APPLY_LAG_SYNCS: Final = 8

# --- stalled disks ------------------------------------------------------------------------------
# Reads prefer peers to the local disk. The value is well above a peer's response deadline: if all
# disks are merely busy, asking peers would only get them marked as down.
READ_ELSEWHERE_S: Final = 2.5 * STALLED_S
# A member stops counting as a spare. The time before that lets the leader ask for a synced write.
_SPARE_SILENT_S_MAX: Final = 2.5 * STALLED_S
# A blocked core cannot tell whether the other disks pause too. After this time, which covers a
# spin-up, its gateways assume that they do not.
COMMON_PAUSE_S_MAX: Final = 12.0
FOLDER_SCAN_S_MAX: Final = 5.0  # Requests stop waiting for the scan of a volume's folders.
# A drive accepts no clients while its last health check is this much older than another drive's.
# This is below the read barrier's deadline, so that a retry reaches another drive.
DRIVE_LAG_S_MAX: Final = 1.5
DRIVE_JOB_S_MAX: Final = 5.0  # A drive with an older blob job fails its health check.
# After this further lag, a drive's connections are reset, and status reports the drive.
DRIVE_UNRESPONSIVE_S: Final = 8.0
DRIVE_SURVEY_S_MAX: Final = 10.0  # A start leaves out a drive that completes no I/O for so long.

# --- hung disks ---------------------------------------------------------------------------------
# Jobs also queue on a busy disk, so a gateway gives up a blob disk only after this many HUNG_S.
QUEUED_HUNG_FACTOR: Final = 4


class LongestWait:
    """The longest of the recent waits, which is gradually forgotten."""

    def __init__(self, numbers: memoryview[float] | None = None) -> None:
        """The first two ``numbers`` store the wait and its monotonic time."""
        self._numbers = numbers or memoryview(bytearray(16)).cast("d")

    def add(self, wait_s: float, now: float) -> None:
        if wait_s > self.length_s(now):
            self._numbers[1] = now
            self._numbers[0] = min(wait_s, WAIT_S_MAX)

    def length_s(self, now: float) -> float:
        age_s = max(now - self._numbers[1], 0.0)
        return self._numbers[0] * float(0.5 ** (age_s / _HALF_LIFE_S))


def classify(
    *, sync_s: float | None = None, unfinished_s: float = 0.0, cluster_s: float = 0.0
) -> DiskClass:
    """Return the class of a disk. Without any measurement, that is ``FAST``.

    ``sync_s`` is the length of a typical sync, and ``unfinished_s`` the age of the oldest
    unfinished call. ``cluster_s`` is the result of ``cluster_wait_s``.
    """
    if unfinished_s >= HUNG_S:
        return DiskClass.HUNG
    if is_stalled(unfinished_s, cluster_s):
        return DiskClass.STALLED
    if sync_s is None or sync_s <= FAST_SYNC_S_MAX:
        return DiskClass.FAST
    return DiskClass.SLOW if sync_s >= SLOW_SYNC_S else DiskClass.ROTATING


def is_stalled(unfinished_s: float, cluster_s: float) -> bool:
    """Whether a member with a disk call of this age should be bypassed like one that is down."""
    return unfinished_s >= max(STALLED_S, _CLEAR_RATIO * cluster_s)


def spare_silent_s_max(usual_s: float = 0.0) -> float:
    """Return how long a member counts as a spare while its disk has work and completes no sync.

    ``usual_s`` is the length of that disk's own recent calls. The other disks are no measure here,
    because most or all of them may have stalled together.
    """
    return min(max(_SPARE_SILENT_S_MAX, _CLEAR_RATIO * usual_s), HUNG_S)


def apply_lag_s_max(sync_s: float | None) -> float:
    """Return how long a slow disk may delay a committed entry while its member stays in sync.

    The result is 0 for any faster disk, which needs less than the time between two reports.
    """
    if sync_s is None or classify(sync_s=sync_s) < DiskClass.SLOW:
        return 0.0
    return min(_APPLY_LAG_SYNCS * sync_s, _SPARE_SILENT_S_MAX)


def needs_test_write(silent_s: float, usual_s: float) -> bool:
    """Whether to send a silent disk a log entry, so that it can sync and remain a spare."""
    return 2 * silent_s >= spare_silent_s_max(usual_s)


def write_check_s_max(*, may_sleep: bool) -> float:
    """Return how long `may-stop` waits for a test write, which any disk short of hung completes."""
    return HUNG_S + spin_up_s(may_sleep=may_sleep)


def spin_up_s(*, may_sleep: bool) -> float:
    """Return the part of a call's age that says nothing about the disk's health."""
    return SPIN_UP_S_MAX if may_sleep else 0.0


def common_wait_s(waits_s: Iterable[float]) -> float:
    """Return the longest wait that two disks share. Hung disks do not count."""
    return sorted([0.0, 0.0, *(wait_s for wait_s in waits_s if wait_s < HUNG_S)])[-2]


def cluster_wait_s(waits_s: Mapping[str, float], voters: Collection[str]) -> float:
    """Return the wait that requests cannot avoid, given those of the members that respond."""
    of_voters = sorted(wait_s for node, wait_s in waits_s.items() if node in voters)
    fastest_majority = of_voters[: len(voters) // 2 + 1]
    return max([common_wait_s(waits_s.values()), *fastest_majority])


def stretches_deadlines(wait_s: float) -> bool:
    """Whether calls of this length are longer than the plain deadlines allow for."""
    return wait_s > DEADLINE_WAIT_S


def deadline_factor(wait_s: float) -> float:
    """Return the factor by which deadlines grow while disk calls take ``wait_s``."""
    return min(max(wait_s / DEADLINE_WAIT_S, 1.0), DEADLINE_FACTOR_MAX)


def is_clearly_faster(wait_s: float, *, than_s: float) -> bool:
    """Whether the difference between two disks is worth a change of leader."""
    return wait_s * _CLEAR_RATIO <= than_s


def is_leader_overdue(lag_s: float, *, others_sync_s: float, cpu_factor: float) -> bool:
    """Whether a leader must hand over if its sync lags a majority's by ``lag_s``."""
    return lag_s > max(_HANDOVER_LAG_S * cpu_factor, _CLEAR_RATIO * others_sync_s)


def is_replica_slow(behind_s: float, *, write_s: float, cpu_factor: float) -> bool:
    """Whether a member is slow that finished a replica ``behind_s`` after the quorum.

    ``write_s`` is the time that the quorum took. A busy but healthy member lags by tens of
    milliseconds.
    """
    return behind_s >= max(SLOW_SYNC_S * cpu_factor, _REPLICA_LAG_SHARE * write_s)
