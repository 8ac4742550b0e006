"""Detects that the leader's own disk delays commits. Pure.

Heartbeats do not wait for the disk, so the followers cannot detect this. Instead, the leader
compares its own progress with theirs. Its sync is *overdue* if a majority of the voters, not
counting the leader, synced an entry long ago and the leader still has not. That cannot happen with
fewer than three voters. If all disks pause together, it happens only if the pause begins between
the followers' sync and the leader's.
"""

from collections import deque
from math import inf
from typing import Final

from msgspec import Struct

from sos.base.disk_health import LongestWait, is_leader_overdue, is_stalled

_BATCHES_MAX: Final = 4096


class _Batch(Struct):
    last_index: int
    at_s: float
    own_s: float = inf  # How long the leader's own sync took, at most.


class OverdueSync(Struct):
    """The entry whose sync made a leader hand over, and the latest leader since then."""

    index: int
    successor: str | None = None
    _successor_term: int = 0

    def heard_leader(self, node: str, term: int) -> None:
        if term > self._successor_term:
            self.successor = node
            self._successor_term = term


class LeaderLag:
    """The lag of one leader in one term."""

    def __init__(self) -> None:
        self._last_index = 0
        # The batches that the followers have not synced yet. ``at_s`` is the time of the append.
        self._unconfirmed: deque[_Batch] = deque(maxlen=_BATCHES_MAX)
        # The batches that only the followers have synced. ``at_s`` is the time of their sync.
        self._only_elsewhere: deque[_Batch] = deque()
        self._others_sync = LongestWait()  # The time that the followers needed for a batch.
        # Batches up to this index waited for a follower that hung, which is no measure of speed.
        self._stalled_index = 0

    def is_overdue(
        self, now_s: float, *, last_index: int, synced_index: int, others_index: int, stretch: float
    ) -> bool:
        """Return whether the leader's sync is overdue. Call this in every tick.

        ``others_index`` is the index that a majority without the leader has synced, or 0.
        """
        if others_index == 0:  # No such majority exists, so there is nothing to compare with.
            self._unconfirmed.clear()
            self._only_elsewhere.clear()
            return False
        if last_index > self._last_index:
            self._last_index = last_index
            self._unconfirmed.append(_Batch(last_index, now_s))
        if self._unconfirmed and (oldest := self._unconfirmed[0]).last_index <= synced_index:
            oldest.own_s = min(oldest.own_s, now_s - oldest.at_s)
            if is_stalled(now_s - oldest.at_s, oldest.own_s):
                self._stalled_index = last_index
        while self._unconfirmed and self._unconfirmed[0].last_index <= others_index:
            batch = self._unconfirmed.popleft()
            if batch.last_index > self._stalled_index:
                self._others_sync.add(now_s - batch.at_s, now_s)
            self._only_elsewhere.append(_Batch(batch.last_index, now_s))
        while self._only_elsewhere and self._only_elsewhere[0].last_index <= synced_index:
            self._only_elsewhere.popleft()
        if not self._only_elsewhere:
            return False
        lag_s = now_s - self._only_elsewhere[0].at_s
        others_sync_s = self._others_sync.length_s(now_s)
        return is_leader_overdue(lag_s, others_sync_s=others_sync_s, cpu_factor=stretch)
