"""Read barriers, which make the gateways' reads of the local catalog linearizable."""

import heapq
import time
from collections.abc import Callable

from sos.raft.node import RaftNode


class Barriers:
    """Obtains a read index, then waits until it is applied (Raft dissertation, section 6.4)."""

    def __init__(self, raft: RaftNode) -> None:
        # Receives each barrier's duration in seconds.
        self.on_passed: Callable[[float], None] = _ignore
        self._raft = raft
        self._waiting: list[tuple[int, int, Callable[[int | None], None]]] = []
        self._count = 0

    def request(self, done: Callable[[int | None], None]) -> None:
        """Call ``done`` with a locally applied index that covers all writes acknowledged so far.

        The index is None if no majority confirmed the leader in time.
        """

        asked = time.perf_counter()

        def passed(index: int | None) -> None:
            if index is not None:
                self.on_passed(time.perf_counter() - asked)
            done(index)

        self._raft.barrier(lambda index: self._await_applied(index, passed))

    def catch_up(self, term: int, index: int, done: Callable[[int | None], None]) -> None:
        """Call ``done`` once ``index`` is applied, which the leader of ``term`` has committed.

        If the local log lacks the entry, this takes a read index, which may fail.
        """
        if self._raft.learn_commit(term, index):
            self._await_applied(index, done)
        else:
            self.request(done)

    def _await_applied(self, index: int | None, done: Callable[[int | None], None]) -> None:
        if index is None or index <= self._raft.applied_index:
            done(index)
            return
        self._count += 1
        heapq.heappush(self._waiting, (index, self._count, done))

    def release(self) -> None:
        """Complete the barriers whose index has been applied. Called after every tick."""
        while self._waiting and self._waiting[0][0] <= self._raft.applied_index:
            index, _, done = heapq.heappop(self._waiting)
            done(index)


def _ignore(seconds: float) -> None:
    """Discard a measurement while no metric is registered."""
