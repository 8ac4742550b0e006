"""Decides when a leader with a slow, full or rolled-back disk transfers leadership. Pure.

Leadership cannot oscillate: it goes only to a clearly better disk, and at most once a minute. A
leader with a full disk ignores that interval, because no write succeeds while it leads.
"""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from sos.base.disk_health import HANDOVER_SLOW_FOR_S, DiskClass, classify, is_clearly_faster
from sos.base.free_space import UploadRoom
from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NodeId

# If a majority was rolled back, this delay lets the member with the newer state stop first, while
# the others continue.
_ROLLED_BACK_FOR_S: Final = 15.0
# A rollback accusation is remembered this long, because it is not repeated while the accuser is
# dialed at its other addresses.
_ACCUSATION_KEPT_S: Final = 10.0
_RETRY_S: Final = 5.0  # A transfer fails if the target does not catch up in time.
_TRANSFER_INTERVAL_S: Final = 60.0


class DiskReport(Struct, frozen=True, kw_only=True):
    """A node's report on its disk.

    - ``sync_s``: the typical duration of a journal sync, or None if there are too few samples.
    - ``is_rolled_back``: a member has seen a newer state of this disk, and rejects this node.
    - ``takes_rows``: the disk is low, but still accepts writes that need no blob.
    - ``is_hung``: a gateway's disk I/O has outlasted its deadline, whatever ``sync_s`` says.
    - ``wait_s``: the longest recent or unfinished call of the core or a gateway, or 0 if short.
    - ``unfinished_s``: the age of the core's oldest unfinished call, or 0 if short.
    - ``finished_s``: the core's longest recent finished call, or 0 if it was short.
    - ``room``: the space for an upload, or None if it is ample or before 0.10.0.
    """

    sync_s: float | None
    is_full: bool
    is_rolled_back: bool = False
    takes_rows: bool = False
    is_hung: bool = False
    wait_s: float = 0.0
    unfinished_s: float = 0.0
    finished_s: float = 0.0
    room: UploadRoom | None = None

    @property
    def usual_s(self) -> float:
        """How long a call to this disk can be expected to take."""
        return max(self.finished_s, self.sync_s or 0.0)

    @property
    def pending_s(self) -> float:
        """The age of the oldest unfinished call. ``finished_s`` may hide that of a gateway."""
        return self.wait_s if self.wait_s > self.finished_s else self.unfinished_s


class Successor(Struct, frozen=True, kw_only=True):
    """A voter that is connected, is up to date and has a running gateway."""

    node: NodeId
    disk: DiskReport


class LeaderTransferPolicy:
    """The policy for leadership transfers. The leader consults it with every report."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._slow_since_s: float | None = None
        self._old_since_s: float | None = None
        self._old_at_s = float("-inf")
        self._attempted_at_s = float("-inf")
        self._transferred_at_s = float("-inf")

    def choose(self, own: DiskReport, successors: Sequence[Successor]) -> NodeId | None:
        """Return the member to transfer leadership to now, if any. ``own`` is the leader's disk."""
        now = self._clock.monotonic()
        is_slow = classify(sync_s=own.sync_s) is DiskClass.SLOW
        if not is_slow:
            self._slow_since_s = None
        elif self._slow_since_s is None:
            self._slow_since_s = now
        is_slow_for_long = (
            self._slow_since_s is not None and now - self._slow_since_s >= HANDOVER_SLOW_FOR_S
        )
        if own.is_rolled_back:
            self._old_at_s = now
        if now - self._old_at_s > _ACCUSATION_KEPT_S:
            self._old_since_s = None
        elif self._old_since_s is None:
            self._old_since_s = now
        is_old_for_long = (
            self._old_since_s is not None and now - self._old_since_s >= _ROLLED_BACK_FOR_S
        )
        is_interval_over = now - self._transferred_at_s >= _TRANSFER_INTERVAL_S
        is_due = own.is_full or (is_interval_over and (is_slow_for_long or is_old_for_long))
        if not is_due or now - self._attempted_at_s < _RETRY_S:
            return None
        target = fastest([successor for successor in successors if _is_better(successor.disk, own)])
        if target is not None:
            self._attempted_at_s = now
        return target

    def stepped_down(self) -> None:
        """Record that this node has lost leadership."""
        now = self._clock.monotonic()
        if now - self._attempted_at_s < _RETRY_S:
            self._transferred_at_s = now
        self._slow_since_s = self._old_since_s = None


def fastest(successors: Sequence[Successor]) -> NodeId | None:
    """Return the successor whose disk syncs fastest, or None if there is none."""
    if not successors:
        return None
    return min(
        successors, key=lambda successor: (successor.disk.sync_s or float("inf"), successor.node)
    ).node


def _is_better(other: DiskReport, own: DiskReport) -> bool:
    if other.is_full or other.is_rolled_back:
        return False
    if own.is_full or own.is_rolled_back:
        return True
    return (
        other.sync_s is not None
        and own.sync_s is not None
        and is_clearly_faster(other.sync_s, than_s=own.sync_s)
        # Compare the current waits too. When all disks become slow, the typical sync time of some
        # disks shows that only many seconds later.
        and is_clearly_faster(other.wait_s, than_s=own.wait_s)
    )
