"""Decides in batched rounds whether the local catalog shows every acknowledged write.

A leader publishes its commit index before anything depends on it, and a voter publishes its term
before it acknowledges an entry. While a majority publishes the leader's term, the leader's index
therefore covers every acknowledged write. If the local catalog is behind that index, the round
waits for the local core to apply it. A round that fails leaves its reads to the core's read index.

A read of one key also passes if the local log reaches the leader's index, and no unapplied entry
can change the key. ``sos.cluster.requests.unapplied_keys`` states the invariants.

A leader that has committed nothing in its term replies with its last index. A catalog at that index
is current too, but the index is never given to a core.
"""

import asyncio
from collections.abc import Set
from enum import Enum
from functools import partial
from typing import Final

from sos.base.reporting.metrics import Metrics
from sos.base.timing.clock import Clock
from sos.blob.rpc.client import PeerClient
from sos.link import Barrier, CoreLink, NodeState
from sos.link.key_filter import BucketAndKey, may_contain
from sos.link.position import Page, Position, PositionReader, members_digest
from sos.link.protocol import CatchUp
from sos.service.quorum_read.connections import OpenStreams, PositionPeer, Reply, Standing
from sos.service.replicas.peers import MemberAddresses

# One timer serves all rounds. A round that is in flight at two checks in a row is late.
_CHECK_S: Final = 0.02
_SKIP_S: Final = 1.0  # How long a peer is left out after a late or unusable reply.
# After a round has failed to catch up, the next ones would mostly only delay the read index.
_WRITES_PAUSE_S: Final = 0.01
# One round in this many asks every peer, so that the other rounds can ask the fastest.
_ASK_ALL_ROUNDS: Final = 64

# The result of a waiting read, and its key. A read without a key depends on every write.
type _Read = tuple[asyncio.Future[Barrier | None], BucketAndKey | None]


class Fallback(Enum):
    """The reason why a read takes the read index. The values are metric labels."""

    WRITES = "writes"  # The local catalog is behind the leader, and cannot catch up at once.
    CORE = "core"  # The local core publishes no position, or is stalled or disconnected.
    DISAGREEMENT = "disagreement"  # The positions differ in term or members, or lack a leader.
    NO_PEERS = "no_peers"  # Too few peers can be asked, or the leader cannot.
    LATE = "late"  # A peer did not reply in time.


def judge(own: Position, replies: list[Reply]) -> Reply | None:
    """Return the leader's position if a majority's positions include it and agree with it.

    A catalog that has applied its ``log_index`` is current.
    """
    leader = Reply.of(0, own) if own.is_leader else None
    for reply in replies:
        if not agrees(own, reply):
            return None
        if reply.standing != Standing.FOLLOWER:
            leader = reply
    return leader


def replies_needed(voters: Set[str], own: str) -> int:
    """Return how many other voters must reply. A storage node's own position does not count."""
    return len(voters) // 2 + (own not in voters)


def agrees(own: Position, reply: Reply) -> bool:
    """Whether both nodes are in the same epoch and term, and have the same voters."""
    return reply.term == own.term and reply.members == own.members and reply.epoch == own.epoch


def _skippable_keys(own: Position, leader: Reply) -> int | None:
    """Return a filter that covers the unapplied entries up to the leader's index, if one is known.

    The local log ends in the leader's term, so it is a prefix of the leader's log.
    """
    assert own.term == leader.term, "the local log may hold other entries than the leader's"
    is_committed = leader.standing == Standing.COMMITTING_LEADER
    return own.unapplied_keys if is_committed and own.last_index >= leader.log_index else None


class QuorumReads:
    """A gateway's read barriers. One round is in flight, and later reads share the next."""

    def __init__(
        self,
        link: CoreLink,
        page: Page,
        *,
        members: MemberAddresses,
        client: PeerClient,
        streams: OpenStreams,
        clock: Clock,
        metrics: Metrics,
    ) -> None:
        self._link = link
        self._page = PositionReader(page)
        self._members = members
        self._client = client
        self._streams = streams
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._served = metrics.counter(
            "sos_quorum_reads", "Read barriers that passed without the core's read index."
        )
        self._catch_ups = metrics.counter(
            "sos_quorum_read_catch_ups", "Rounds of quorum reads that waited for the local core."
        )
        self._fallbacks = metrics.counter(
            "sos_quorum_read_fallbacks", "Read barriers that took the core's read index.", "reason"
        )
        # The member list that the next five fields describe.
        self._state: NodeState | None = None
        self._digest = b""
        self._peers: list[PositionPeer] = []  # The fastest come first.
        self._leader: PositionPeer | None = None  # None if this node leads, or no member does.
        self._replies_needed = 0
        self._is_voter = False
        self._next: list[_Read] = []
        self._in_flight: list[_Read] = []
        self._round_number = 0
        self._began_at: Position | None = None  # This node's answer to the round in flight.
        self._replies: list[Reply] = []
        self._is_catching_up = False  # The round has its majority, and waits for the local core.
        self._timer: asyncio.TimerHandle | None = None
        self._paused_until_s = 0.0
        self._is_closed = False

    async def barrier(self, key: BucketAndKey | None = None) -> Barrier:
        """Return a catalog position that covers all writes acknowledged so far.

        With a ``key``, it may lack writes to other keys. Raises: Unavailable.
        """
        if not self._next and not self._in_flight:
            if (reason := self._obstacle(self.position(), self._loop.time())) is not None:
                self._fallbacks.add(1, reason.value)
                return await self._link.barrier(key)
            self._loop.call_soon(self._begin)  # The reads of this loop iteration share the round.
        result: asyncio.Future[Barrier | None] = self._loop.create_future()
        self._next.append((result, key))
        return await result or await self._link.barrier(key)

    def position(self) -> Position | None:
        """Return the position of the local core, unless the core is gone or stalled."""
        own = self._page.read()
        if own is None or not self._link.is_connected or own.expires_s < self._clock.monotonic():
            return None
        return own

    def close(self) -> None:
        """Close the connections. Waiting and later reads take the read index."""
        self._is_closed = True
        for peer in self._peers:
            peer.close()
        if self._in_flight:
            self._finish(Fallback.CORE)

    def _obstacle(self, own: Position | None, now_s: float) -> Fallback | None:
        """Return the reason why a round would be in vain, as far as this node can tell."""
        if own is None or self._is_closed:
            return Fallback.CORE
        if self._link.state is not self._state:
            self._follow_members()
        if own.members != self._digest:
            return Fallback.CORE
        return Fallback.WRITES if self._peers and now_s < self._paused_until_s else None

    def _follow_members(self) -> None:
        """Adopt the core's member list. No round may be in flight."""
        state = self._state = self._link.state
        voters = {member.node for member in state.members if member.is_voter}
        addresses = [address for address in self._members.all() if address.node in voters]
        self._digest = members_digest(voters)
        self._replies_needed = replies_needed(voters, state.node)
        self._is_voter = state.node in voters
        for peer in self._peers:
            if peer.address not in addresses:
                peer.close()
        self._peers = [peer for peer in self._peers if peer.address in addresses]
        known = {state.node, *(peer.address.node for peer in self._peers)}
        self._peers += [
            PositionPeer(address, client=self._client, streams=self._streams, on_reply=self._count)
            for address in addresses
            if address.node not in known
        ]
        self._leader = next(
            (peer for peer in self._peers if peer.address.node == state.leader), None
        )

    def _begin(self) -> None:
        """Start a round for the reads that have arrived. Later reads must not join it."""
        now_s = self._loop.time()
        self._began_at = self.position()
        reason = self._obstacle(self._began_at, now_s)
        self._in_flight = self._next
        self._next = []
        self._round_number += 1
        self._replies = []
        if reason is not None:
            self._finish(reason)
        elif not self._replies_needed:
            self._decide()
        else:
            self._ask_peers(now_s)

    def _ask_peers(self, now_s: float) -> None:
        ready = [peer for peer in self._peers if peer.prepare(now_s)]
        leader = self._leader
        needed = self._replies_needed
        if len(ready) < needed or (leader is not None and leader not in ready):
            self._finish(Fallback.NO_PEERS)
            return
        if leader is not None:
            ready.remove(leader)
            ready.insert(0, leader)
        if self._round_number % _ASK_ALL_ROUNDS:
            del ready[needed:]
        for peer in ready:
            peer.ask(self._round_number, now_s)
        self._start_checks()

    def _start_checks(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(_CHECK_S, self._check, 0)

    def _count(self, peer: PositionPeer, reply: Reply) -> None:
        """Count a reply toward the round in flight, if it answers that round."""
        if reply.round_number != self._round_number or not self._in_flight or self._is_catching_up:
            return
        if self._peers[len(self._replies)] is not peer:
            self._peers.remove(peer)
            self._peers.insert(len(self._replies), peer)
        self._replies.append(reply)
        awaits_leader = self._leader is not None and self._leader.outstanding
        if len(self._replies) >= self._replies_needed and not awaits_leader:
            self._decide()

    def _decide(self) -> None:
        own = self._began_at
        assert own is not None
        if (leader := judge(own, self._replies)) is not None:
            self._reach(leader, self._round_number)
            return
        # ``_count`` has put the peers in the order of their replies.
        for peer, reply in zip(self._peers, self._replies, strict=False):
            if not agrees(own, reply):
                peer.skip(_SKIP_S)
        self._finish(Fallback.DISAGREEMENT)

    def _reach(self, leader: Reply, round_number: int) -> None:
        """Pass the round if the catalog shows the leader's index. If not, catch up once."""
        if round_number != self._round_number or not self._in_flight:
            return  # The core has answered a round that was late.
        own = self.position()
        if own is None or not agrees(own, leader):
            self._finish(Fallback.CORE)
        elif own.applied_index >= leader.log_index:
            self._link.note_applied(own.applied_index)
            self._finish(Barrier(generation=own.generation, index=own.applied_index))
        elif (keys := _skippable_keys(own, leader)) is None:
            self._catch_up(leader, is_for_keys=all(key for _, key in self._in_flight))
        else:
            self._link.note_applied(own.applied_index)
            barrier = Barrier(
                generation=own.generation,
                index=own.applied_index,
                read_index=leader.log_index,
                skipped_keys=keys,
            )
            self._pass_other_keys(barrier)
            if self._in_flight:
                self._catch_up(leader, is_for_keys=False)
            else:
                self._finish(barrier)

    def _pass_other_keys(self, barrier: Barrier) -> None:
        """Pass the reads that the skipped entries cannot change, and leave the others in flight."""
        remaining: list[_Read] = []
        for waiter, key in self._in_flight:
            if key is None or may_contain(barrier.skipped_keys, key):
                remaining.append((waiter, key))
            elif not waiter.done():
                waiter.set_result(barrier)
        self._served.add(len(self._in_flight) - len(remaining))
        self._in_flight = remaining

    def _catch_up(self, leader: Reply, *, is_for_keys: bool) -> None:
        """Wait for the local core, or else leave the round's reads to the read index."""
        if self._may_catch_up(leader) and self._link.catch_up(
            CatchUp(leader.term, leader.log_index, is_for_keys),
            partial(self._reach, leader, self._round_number),
        ):
            self._is_catching_up = True
            self._catch_ups.add(1)
            self._start_checks()
        else:
            self._paused_until_s = self._loop.time() + _WRITES_PAUSE_S
            self._finish(Fallback.WRITES)

    def _may_catch_up(self, leader: Reply) -> bool:
        """Return whether the round may wait for the local core to reach the leader's index.

        The index must be committed, and a round waits only once. A storage node never waits,
        because only a read index makes the leader send it the entries.
        """
        is_committed = leader.standing == Standing.COMMITTING_LEADER
        return is_committed and self._is_voter and not self._is_catching_up

    def _check(self, checked_round: int) -> None:
        """End a late round. The timer stops while no round is in flight."""
        self._timer = None
        if not self._in_flight:
            return
        if checked_round != self._round_number:
            self._timer = self._loop.call_later(_CHECK_S, self._check, self._round_number)
            return
        if self._is_catching_up:
            self._finish(Fallback.WRITES)
            return
        for peer in self._peers:
            if peer.outstanding:
                peer.skip(_SKIP_S)
        self._finish(Fallback.LATE)

    def _finish(self, outcome: Barrier | Fallback) -> None:
        waiters = self._in_flight
        self._in_flight = []
        self._is_catching_up = False
        barrier = None
        if isinstance(outcome, Fallback):
            self._fallbacks.add(len(waiters), outcome.value)
        else:
            barrier = outcome
            self._served.add(len(waiters))
        for waiter, _ in waiters:
            if not waiter.done():
                waiter.set_result(barrier)
        if self._next:
            self._begin()
