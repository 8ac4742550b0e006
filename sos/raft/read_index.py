"""Batched read index: rounds of a leader, questions of any node. Pure.

No clock decides anything (a lease gave 208-290 ms of stale reads in 8 of 8 runs, pysyncobj.md 6): a round's
index was the leader's commit index when the round began, and holds once a majority said *after* the
question that the leader's term is still theirs. Any later leader needed a durable higher term on one of them.
A node's question to its leader carries the term the node is in: it is itself a confirmation, given after all who
wait for its answer began. With three voters that and the leader's own are the majority, and no round is needed.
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
    """The leader's side. All waiters that came before a round began share it."""

    seq: int  # starts at random: an answer to a former life's question must not match
    # A round without a majority for this long is asked again, or the next one begins.
    again_s: float
    _waiting: list[Waiter] = field(default_factory=list)
    _rounds: list[_Round[Waiter]] = field(default_factory=list)

    def add(self, waiter: Waiter) -> None:
        self._waiting.append(waiter)

    def begin(self, *, now_s: float, term: int, commit_index: int) -> int | None:
        """The number of a round to ask for now: a new one if anybody waits, else the last one again; none beside a young one."""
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
        """``node`` said, after the question of round ``seq``, that ``term`` is its own."""
        for round_ in self._rounds:
            # a later confirmation is also one after an earlier question
            if round_.seq <= seq and round_.term == term:
                round_.confirmed.add(node)

    def finished(
        self, *, term: int, voters: Set[str], self_node: str
    ) -> list[tuple[int, list[Waiter]]]:
        """Rounds of ``term`` that a majority of ``voters`` confirmed, each with its index."""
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
        """Whether a majority, self included, stood by the leader's term after the question."""
        count = len((confirmed | {self_node}) & voters)
        return current and count * 2 > len(voters)

    def take_all(self) -> list[Waiter]:
        """Everybody who waits, because leadership is gone or for a look at deadlines."""
        waiters = [waiter for round_ in self._rounds for waiter in round_.waiters] + self._waiting
        self._rounds, self._waiting = [], []
        return waiters

    @property
    def idle(self) -> bool:
        return not self._rounds and not self._waiting

    def drop(self, is_late: Callable[[Waiter], bool]) -> list[Waiter]:
        """Take out those who wait too long; a round that nobody waits for any more goes too."""
        late = [waiter for waiter in self._waiting if is_late(waiter)]
        self._waiting = [waiter for waiter in self._waiting if not is_late(waiter)]
        for round_ in self._rounds:
            late += [waiter for waiter in round_.waiters if is_late(waiter)]
            round_.waiters = [waiter for waiter in round_.waiters if not is_late(waiter)]
        self._rounds = [round_ for round_ in self._rounds if round_.waiters]
        return late


@dataclass(frozen=True, slots=True)
class LocalBarrier:
    """A caller on this node. ``deadline_s``: then the answer is None."""

    done: Callable[[int | None], None]
    deadline_s: float


@dataclass(frozen=True, slots=True)
class RemoteBarrier:
    """A peer's question ``seq``; the peer keeps its own deadline and asks again."""

    node: str
    seq: int
    deadline_s: float


@dataclass(slots=True)
class BarrierQuestions:
    """The asking side of a node that does not lead: one question at a time, for all who wait."""

    seq: int  # starts at random, as above
    again_s: float
    pause_s: float  # after "no answer", so that asking does not go round at the speed of the link
    _waiting: list[LocalBarrier] = field(default_factory=list)
    # Each with the first question that was asked after it came.
    _asked: list[tuple[int, LocalBarrier]] = field(default_factory=list)
    _not_before_s: float = float("-inf")
    _again_at_s: float = float("inf")
    _term: int = 0  # of the leader that is asked

    def add(self, waiter: LocalBarrier) -> None:
        self._waiting.append(waiter)

    @property
    def idle(self) -> bool:
        return not self._waiting and not self._asked

    def follow(self, term: int) -> None:
        """The leader of ``term`` is the one to ask: nobody waits for an earlier one, who may be silent."""
        if term != self._term:
            self._term, self._not_before_s = term, float("-inf")
            self.put_back()

    def next_question(self, *, now_s: float) -> int | None:
        """The number of a question to ask now; none beside a young one without answer."""
        if self.idle or now_s < self._not_before_s or (self._asked and now_s < self._again_at_s):
            return None
        self.seq += 1
        self._asked += [(self.seq, waiter) for waiter in self._waiting]
        self._waiting, self._again_at_s = [], now_s + self.again_s
        return self.seq

    def answered(self, seq: int) -> list[LocalBarrier]:
        """Those who came before question ``seq``, also if it was repeated since: a far leader's answers are all late."""
        if seq > self.seq:
            return []
        served = [waiter for first, waiter in self._asked if first <= seq]
        del self._asked[: len(served)]
        return served

    def unanswered(self, seq: int, *, now_s: float) -> None:
        """The leader of question ``seq`` is none: ask again after a pause."""
        if seq == self.seq and self._asked:
            self._not_before_s = now_s + self.pause_s
            self.put_back()

    def put_back(self) -> None:
        """No answer will come to the present question: ask again."""
        self._waiting = self.take_all()
        self.seq += 1  # a late answer is answer to nothing

    def take_all(self) -> list[LocalBarrier]:
        """Everybody who waits."""
        waiters = self._all()
        self._asked, self._waiting = [], []
        return waiters

    def drop(self, is_late: Callable[[LocalBarrier], bool]) -> list[LocalBarrier]:
        """Take out those who wait too long."""
        late = [waiter for waiter in self._all() if is_late(waiter)]
        if late:
            self._asked = [(first, waiter) for first, waiter in self._asked if not is_late(waiter)]
            self._waiting = [waiter for waiter in self._waiting if not is_late(waiter)]
        return late

    def _all(self) -> list[LocalBarrier]:
        return [waiter for _, waiter in self._asked] + self._waiting
