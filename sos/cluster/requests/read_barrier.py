"""Read barriers, which make the gateways' reads of the local catalog linearizable."""

import heapq
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from sos.cluster.requests.unapplied_keys import UnappliedKeys
from sos.raft.api import BarrierDone
from sos.raft.node import RaftNode

type _Waiters = list[tuple[int, int, BarrierDone]]  # A heap by index, and then by arrival.


class Barriers:
    """Obtains a read index, then waits until it is applied (Raft dissertation, section 6.4).

    A *key barrier* waits only until the local log holds the index. ``unapplied`` then tells which
    keys need no further wait.
    """

    def __init__(self, raft: RaftNode, unapplied: UnappliedKeys) -> None:
        self.unapplied: Final = unapplied
        # Receives each barrier's duration in seconds.
        self.on_passed: Callable[[float], None] = _ignore
        self._raft = raft
        self._waiting: _Waiters = []
        self._waiting_for_log: _Waiters = []
        self._count = 0

    def request(self, done: BarrierDone) -> None:
        """Call ``done`` with a locally applied index that covers all writes acknowledged so far.

        The index is None if no majority confirmed the leader in time.
        """
        self._raft.barrier(partial(self._await_applied, done=self._timed(done)))

    def request_for_keys(self, done: BarrierDone) -> None:
        """Like ``request``, but the index need only be in the local log, synced or not."""
        self.unapplied.note_reader()
        self._raft.request_read_index(partial(self._await_logged, done=self._timed(done)))

    def catch_up(self, term: int, index: int, done: BarrierDone) -> None:
        """Call ``done`` once ``index`` is applied, which the leader of ``term`` has committed.

        If the local log lacks the entry, this takes a read index, which may fail.
        """
        if self._raft.learn_commit(term, index):
            self._raft.apply_promptly(index)
            self._await_applied(index, done)
        else:
            self.request(done)

    def catch_up_for_keys(self, term: int, index: int, done: BarrierDone) -> None:
        """Like ``catch_up``, but the index need only be in the local log, synced or not."""
        if self._raft.learn_commit(term, index):
            self.unapplied.note_reader()
            done(index)
        else:
            self.request_for_keys(done)

    def release(self) -> None:
        """Complete the barriers whose index has been reached. Called after every tick."""
        raft = self._raft
        while self._waiting_for_log and self._waiting_for_log[0][0] <= raft.logged_commit_index:
            index, _, done = heapq.heappop(self._waiting_for_log)
            done(index)
        while self._waiting and self._waiting[0][0] <= raft.applied_index:
            index, _, done = heapq.heappop(self._waiting)
            done(index)

    def _timed(self, done: BarrierDone) -> BarrierDone:
        asked = time.perf_counter()

        def passed(index: int | None) -> None:
            if index is not None:
                self.on_passed(time.perf_counter() - asked)
            done(index)

        return passed

    def _await_applied(self, index: int | None, done: BarrierDone) -> None:
        if index is None or index <= self._raft.applied_index:
            done(index)
        else:
            self._enqueue(self._waiting, index, done)

    def _await_logged(self, index: int | None, done: BarrierDone) -> None:
        if index is None or index <= self._raft.logged_commit_index:
            done(index)
        else:
            self._enqueue(self._waiting_for_log, index, done)

    def _enqueue(self, waiters: _Waiters, index: int, done: BarrierDone) -> None:
        self._count += 1
        heapq.heappush(waiters, (index, self._count, done))


def _ignore(seconds: float) -> None:
    """Discard a measurement while no metric is registered."""
