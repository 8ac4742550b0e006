"""Linearizable reads with a batched read index (Raft dissertation 6.4).

The leader notes its commit index and starts a round that asks each voter for its term. The index is
valid once a quorum has confirmed the leader's term, because a later leader would have needed a
durable higher term on one of those nodes. Safety does not depend on clocks; a leader lease would
allow stale reads.

A follower asks the leader for the index. Its request carries its own term and is sent after its
callers started waiting, so the request counts as a confirmation. With three voters, the follower
and the leader form a quorum and no round is needed.
"""

from collections.abc import Callable, Set
from typing import Final

from msgspec import Struct

from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.raft import messages as m
from sos.raft.api import BarrierDone, RaftSettings
from sos.raft.engine import RaftEngine
from sos.raft.membership import Membership

RETRY_S: Final = 0.25  # An unanswered request or round is repeated after this time.
PAUSE_S: Final = 0.02


class _Round[Waiter](Struct):
    seq: int
    term: int
    index: int
    asked_s: float
    waiters: list[Waiter]
    confirmed: set[str] = set()


class ReadRounds[Waiter](Struct):
    """The leader's confirmation rounds. Waiters that arrived before a round started share it."""

    # Starts at a random value, so that a reply to a round from before a restart cannot match.
    seq: int
    # After this long without a quorum, the round is repeated or the next one starts.
    retry_s: float
    _waiting: list[Waiter] = []
    _rounds: list[_Round[Waiter]] = []

    def add(self, waiter: Waiter) -> None:
        self._waiting.append(waiter)

    def begin(self, *, now_s: float, term: int, commit_index: int) -> int | None:
        """Return the number of the round to send now, or None while a recent round is in flight.

        New waiters get a new round. Without new waiters, the last round is repeated.
        """
        if self.idle or (self._rounds and now_s - self._rounds[-1].asked_s < self.retry_s):
            return None
        if not self._waiting:
            self._rounds[-1].asked_s = now_s
            return self._rounds[-1].seq
        self.seq += 1
        waiters = self._waiting
        self._waiting = []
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
        """Remove each confirmed round of ``term``, and return its index and its waiters."""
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
        self._rounds = []
        self._waiting = []
        return waiters

    @property
    def idle(self) -> bool:
        return not self._rounds and not self._waiting

    def drop(self, is_late: Callable[[Waiter], bool]) -> list[Waiter]:
        """Remove and return the expired waiters, and discard the rounds without waiters."""
        late = [waiter for waiter in self._waiting if is_late(waiter)]
        self._waiting = [waiter for waiter in self._waiting if not is_late(waiter)]
        for round_ in self._rounds:
            late += [waiter for waiter in round_.waiters if is_late(waiter)]
            round_.waiters = [waiter for waiter in round_.waiters if not is_late(waiter)]
        self._rounds = [round_ for round_ in self._rounds if round_.waiters]
        return late


class LocalBarrier(Struct, frozen=True):
    """A caller on this node. It receives None at ``deadline_s``."""

    done: Callable[[int | None], None]
    deadline_s: float


class RemoteBarrier(Struct, frozen=True):
    """A peer's request number ``seq``. The peer has its own deadline and retries."""

    node: str
    seq: int
    deadline_s: float


class ReadIndexRequests(Struct):
    """A follower's read index requests. One request at a time serves all waiters."""

    seq: int  # Starts at a random value, as in ``ReadRounds``.
    retry_s: float
    pause_s: float  # The delay after a rejection, which keeps retries from spinning.
    _waiting: list[LocalBarrier] = []
    # Each waiter with the number of the first request that was sent after it arrived.
    _asked: list[tuple[int, LocalBarrier]] = []
    _not_before_s: float = float("-inf")
    _retry_at_s: float = float("inf")
    _term: int = 0  # The term of the leader that the requests go to.

    def add(self, waiter: LocalBarrier) -> None:
        self._waiting.append(waiter)

    @property
    def idle(self) -> bool:
        return not self._waiting and not self._asked

    def follow(self, term: int) -> None:
        """Switch to the leader of ``term``, without waiting for a reply from an earlier leader."""
        if term != self._term:
            self._term = term
            self._not_before_s = float("-inf")
            self.requeue()

    def next_request(self, *, now_s: float) -> int | None:
        """Return the number of the request to send now, or None while a recent one is in flight."""
        if self.idle or now_s < self._not_before_s or (self._asked and now_s < self._retry_at_s):
            return None
        self.seq += 1
        self._asked += [(self.seq, waiter) for waiter in self._waiting]
        self._waiting = []
        self._retry_at_s = now_s + self.retry_s
        return self.seq

    def answered(self, seq: int) -> list[LocalBarrier]:
        """Remove and return the waiters that arrived before request ``seq`` was sent.

        The reply counts even if the request was repeated since. With a distant leader, every reply
        arrives after the next repetition.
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
            self.requeue()

    def requeue(self) -> None:
        """Abandon the request in flight and queue its waiters for the next one."""
        self._waiting = self.take_all()
        self.seq += 1  # A late reply then matches no waiter.

    def take_all(self) -> list[LocalBarrier]:
        """Remove and return all waiters."""
        waiters = self._all()
        self._asked = []
        self._waiting = []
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


class ReadIndex:
    """Serves read barriers. Each caller is answered once, with an index or None on timeout."""

    def __init__(
        self,
        *,
        engine: RaftEngine,
        membership: Membership,
        send: m.Send,
        clock: Clock,
        slowdown: Slowdown,
        settings: RaftSettings,
        first_seq: int,
    ) -> None:
        self._engine = engine
        self._membership = membership
        self._send = send
        self._clock = clock
        self._slowdown = slowdown
        self._settings = settings
        self._rounds: ReadRounds[LocalBarrier | RemoteBarrier] = ReadRounds(
            seq=first_seq, retry_s=RETRY_S
        )
        self._requests = ReadIndexRequests(seq=first_seq, retry_s=RETRY_S, pause_s=PAUSE_S)

    @property
    def are_waiting(self) -> bool:
        return not (self._requests.idle and self._rounds.idle)

    def add(self, done: BarrierDone) -> None:
        deadline_s = self._clock.monotonic() + self._slowdown.disk_stretched(
            self._settings.barrier_s_max
        )
        self._requests.add(LocalBarrier(done, deadline_s))

    def tick(self) -> None:
        """Send the requests that are due, and answer the barriers that are confirmed."""
        if not self.are_waiting:
            return
        engine = self._engine
        requests = self._requests
        rounds = self._rounds
        if engine.is_leader:
            for waiter in requests.take_all():
                rounds.add(waiter)
            self._advance_rounds()
            return
        for stranded in rounds.take_all():
            if isinstance(stranded, LocalBarrier):
                requests.add(stranded)
            else:
                self._send(stranded.node, m.ReadIndexReply(stranded.seq, engine.term, 0))
        leader = engine.leader()
        if leader is not None and leader in self._membership.connected:
            requests.follow(engine.term)
            seq = requests.next_request(now_s=self._clock.monotonic())
            if seq is not None:
                self._send(leader, m.ReadIndexRequest(seq, engine.term))

    def _advance_rounds(self) -> None:
        """On the leader, finish the confirmed rounds, and start a round if one is due."""
        # Finish rounds first: the next round cannot start before that, and no further reply may
        # arrive to trigger it.
        self._answer_confirmed()
        engine = self._engine
        rounds = self._rounds
        term = engine.term
        # Until an entry of this term commits, acknowledged entries may lie above the commit index.
        if engine.own_term_committed():
            seq = rounds.begin(
                now_s=self._clock.monotonic(), term=term, commit_index=engine.commit_index
            )
            if seq is not None:
                for peer in self._membership.connected_voters():
                    self._send(peer, m.ConfirmTerm(seq, term))
        self._answer_confirmed()

    def _answer_confirmed(self) -> None:
        term = self._engine.term
        membership = self._membership
        for index, waiters in self._rounds.finished(
            term=term, voters=membership.voters, self_node=membership.self_id
        ):
            for waiter in waiters:
                if isinstance(waiter, LocalBarrier):
                    waiter.done(index)
                else:
                    self._send(waiter.node, m.ReadIndexReply(waiter.seq, term, index))

    def confirmed_by(self, peer: str, answer: m.ConfirmTermReply) -> None:
        """Count a peer's confirmation that it is still in this leader's term."""
        if answer.is_current and answer.term == self._engine.term and self._engine.is_leader:
            self._rounds.answered(peer, answer.seq, answer.term)
            self._advance_rounds()

    def asked_by(self, peer: str, ask: m.ReadIndexRequest) -> None:
        """Handle a follower's request, which itself confirms the term and may complete a quorum."""
        engine = self._engine
        membership = self._membership
        if engine.own_term_committed() and self._rounds.is_confirmed(
            ask.term == engine.term, {peer}, membership.voters, membership.self_id
        ):
            self._send(peer, m.ReadIndexReply(ask.seq, ask.term, engine.commit_index))
            return
        deadline_s = self._clock.monotonic() + self._slowdown.disk_stretched(
            self._settings.barrier_s_max
        )
        self._rounds.add(RemoteBarrier(peer, ask.seq, deadline_s))
        self.tick()

    def answered(self, answer: m.ReadIndexReply) -> None:
        """Handle the leader's reply to this node's request."""
        if answer.index == 0:
            self._requests.unanswered(answer.seq, now_s=self._clock.monotonic())
            return
        for waiter in self._requests.answered(answer.seq):
            waiter.done(answer.index)
        self.tick()  # Barriers that arrived meanwhile share the next request.

    def leader_is_gone(self) -> None:
        self._requests.requeue()

    def sweep(self, now: float) -> None:
        """Fail the barriers whose deadline has passed."""
        if not self.are_waiting:
            return

        def is_late(waiter: LocalBarrier | RemoteBarrier) -> bool:
            return waiter.deadline_s <= now

        for waiter in [*self._requests.drop(is_late), *self._rounds.drop(is_late)]:
            if isinstance(waiter, LocalBarrier):
                waiter.done(None)

    def close(self) -> None:
        """Fail all pending barriers."""
        for waiter in [*self._rounds.take_all(), *self._requests.take_all()]:
            if isinstance(waiter, LocalBarrier):
                waiter.done(None)
