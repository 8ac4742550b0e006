"""Linearizable reads with a batched read index (Raft dissertation 6.4).

The leader notes its commit index and starts a round that asks each voter for its term. The index is
valid once a quorum has confirmed the leader's term, because a later leader would have needed a
durable higher term on one of those nodes. Safety does not depend on clocks; a leader lease would
allow stale reads.

A follower asks the leader for the index. Its request carries its own term and is sent after its
callers started waiting, so the request counts as a confirmation. With three voters, the follower
and the leader form a quorum and no round is needed.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from dataclasses import dataclass, field
from typing import Generic, TypeVar

Waiter = TypeVar("Waiter")


@dataclass(slots=True)
class _Round(Generic[Waiter]):
    seq: int
    term: int
    index: int
    asked_s: float
    waiters: list[Waiter]
    confirmed: set[str] = field(default_factory=set)


@dataclass(slots=True)
class ReadRounds(Generic[Waiter]):
    """The leader's confirmation rounds. Waiters that arrived before a round started share it."""

    # Starts at a random value, so that a reply to a round from before a restart cannot match.
    seq: int
    # After this long without a quorum, the round is repeated or the next one starts.
    again_s: float
    _waiting: list[Waiter] = field(default_factory=list)
    _rounds: list[_Round[Waiter]] = field(default_factory=list)

    def add(self, waiter: Waiter) -> None:
        self._waiting.append(waiter)

    def begin(self, *, now_s: float, term: int, commit_index: int) -> int | None:
        """Return the number of the round to send now, or None while a recent round is in flight.

        New waiters get a new round. Without new waiters, the last round is repeated.
        """
        if self.idle or (self._rounds and now_s - self._rounds[-1].asked_s < self.again_s):
            return None
        if not self._waiting:
            self._rounds[-1].asked_s = now_s
            return self._rounds[-1].seq
        self.seq += 1
        waiters, self._waiting = self._waiting, []
        self._rounds.append(_Round(self.seq, term, commit_index, now_s, waiters))
        return self.seq

    def answered(self, node: str, seq: int, term: int) -> None:
        """Record that ``node`` was in ``term`` when it received round ``seq``."""
        for round_ in self._rounds:
            # A confirmation also counts for all earlier rounds.
            if round_.seq <= seq and round_.term == term:
                round_.confirmed.add(node)

    def finished(
        self, *, term: int, voters: Set[str], self_node: str
    ) -> list[tuple[int, list[Waiter]]]:
        """Remove and return the index and waiters of each round of ``term`` that a quorum
        confirmed.
        """
        done: list[tuple[int, list[Waiter]]] = []
        open_: list[_Round[Waiter]] = []
        for round_ in self._rounds:
            if self.is_confirmed(round_.term == term, round_.confirmed, voters, self_node):
                done.append((round_.index, round_.waiters))
            else:
                open_.append(round_)
        self._rounds = open_
        return done

    @staticmethod
    def is_confirmed(current: bool, confirmed: Set[str], voters: Set[str], self_node: str) -> bool:
        """Whether a quorum, including this node, has confirmed the current term."""
        count = len((confirmed | {self_node}) & voters)
        return current and count * 2 > len(voters)

    def take_all(self) -> list[Waiter]:
        """Remove and return all waiters."""
        waiters = [waiter for round_ in self._rounds for waiter in round_.waiters] + self._waiting
        self._rounds, self._waiting = [], []
        return waiters

    @property
    def idle(self) -> bool:
        return not self._rounds and not self._waiting

    def drop(self, is_late: Callable[[Waiter], bool]) -> list[Waiter]:
        """Remove and return the expired waiters, and discard the rounds that have no waiter
        left.
        """
        late = [waiter for waiter in self._waiting if is_late(waiter)]
        self._waiting = [waiter for waiter in self._waiting if not is_late(waiter)]
        for round_ in self._rounds:
            late += [waiter for waiter in round_.waiters if is_late(waiter)]
            round_.waiters = [waiter for waiter in round_.waiters if not is_late(waiter)]
        self._rounds = [round_ for round_ in self._rounds if round_.waiters]
        return late


@dataclass(frozen=True, slots=True)
class LocalBarrier:
    """A caller on this node. It receives None at ``deadline_s``."""

    done: Callable[[int | None], None]
    deadline_s: float


@dataclass(frozen=True, slots=True)
class RemoteBarrier:
    """A peer's request number ``seq``. The peer has its own deadline and retries."""

    node: str
    seq: int
    deadline_s: float


@dataclass(slots=True)
class BarrierQuestions:
    """A follower's read index requests. One request at a time serves all waiters."""

    seq: int  # Starts at a random value, as in ``ReadRounds``.
    again_s: float
    pause_s: float  # The delay after a rejection, which keeps retries from spinning.
    _waiting: list[LocalBarrier] = field(default_factory=list)
    # Each waiter with the number of the first request that was sent after it arrived.
    _asked: list[tuple[int, LocalBarrier]] = field(default_factory=list)
    _not_before_s: float = float("-inf")
    _again_at_s: float = float("inf")
    _term: int = 0  # The term of the leader that the requests go to.

    def add(self, waiter: LocalBarrier) -> None:
        self._waiting.append(waiter)

    @property
    def idle(self) -> bool:
        return not self._waiting and not self._asked

    def follow(self, term: int) -> None:
        """Switch to the leader of ``term``, without waiting for a reply from an earlier leader."""
        if term != self._term:
            self._term, self._not_before_s = term, float("-inf")
            self.put_back()

    def next_question(self, *, now_s: float) -> int | None:
        """Return the number of the request to send now, or None while a recent one is in flight."""
        if self.idle or now_s < self._not_before_s or (self._asked and now_s < self._again_at_s):
            return None
        self.seq += 1
        self._asked += [(self.seq, waiter) for waiter in self._waiting]
        self._waiting, self._again_at_s = [], now_s + self.again_s
        return self.seq

    def answered(self, seq: int) -> list[LocalBarrier]:
        """Remove and return the waiters that arrived before request ``seq`` was sent.

        The reply counts even if the request was repeated since, because every reply from a distant
        leader is that late.
        """
        if seq > self.seq:
            return []
        served = [waiter for first, waiter in self._asked if first <= seq]
        del self._asked[: len(served)]
        return served

    def unanswered(self, seq: int, *, now_s: float) -> None:
        """Retry after a pause, because the recipient of request ``seq`` is not the leader."""
        if seq == self.seq and self._asked:
            self._not_before_s = now_s + self.pause_s
            self.put_back()

    def put_back(self) -> None:
        """Abandon the request in flight and queue its waiters for the next one."""
        self._waiting = self.take_all()
        self.seq += 1  # A late reply then matches no waiter.

    def take_all(self) -> list[LocalBarrier]:
        """Remove and return all waiters."""
        waiters = self._all()
        self._asked, self._waiting = [], []
        return waiters

    def drop(self, is_late: Callable[[LocalBarrier], bool]) -> list[LocalBarrier]:
        """Remove and return the expired waiters."""
        late = [waiter for waiter in self._all() if is_late(waiter)]
        if late:
            self._asked = [(first, waiter) for first, waiter in self._asked if not is_late(waiter)]
            self._waiting = [waiter for waiter in self._waiting if not is_late(waiter)]
        return late

    def _all(self) -> list[LocalBarrier]:
        return [waiter for _, waiter in self._asked] + self._waiting
