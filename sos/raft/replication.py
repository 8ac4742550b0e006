"""The leader's side of replication: pipelined appends within a window of unacknowledged bytes.

A write costs one append and one reply for each other voter. Followers learn the commit index from
the next append, from a read index, or from an early heartbeat after 20 to 40 ms. Only the commit of
a member list or a no-op is announced at once.

A storage node gets only committed entries, at most every 50 ms unless it has a backlog. A storage
node's own requests do not wait for a batch: the leader returns the result of a write directly, and
sends the missing entries right after a read index.
"""

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from msgspec import Struct, field

from sos.base.timing.clock import Clock
from sos.raft.api import Entry, Log, NodeId, RaftSettings
from sos.raft.engine import RaftEngine
from sos.raft.messages import Append, AppendReply, NeedSnapshot, encode

ENTRIES_PER_APPEND: Final = 4096
_FETCH_POLL_S: Final = 0.02
_ROUNDING_S: Final = 1e-4  # A timer that fires less than this early is not set again.

# Further nodes wait for the next tick, which serves the queued proposals first.
_NODES_PER_TICK: Final = 4


class _Peer(Struct):
    """The replication state of one peer.

    After a rejection or a reconnect the peer is ``probing``: it gets only heartbeats until it
    accepts one. Otherwise each of many rejections in flight would resend the same megabytes.
    """

    probing: bool = False
    paused_until_s: float = 0.0  # No entries are sent before this time.
    # A learner has a longer pause, which ends early when the log reaches this index, so that the
    # learner still gains on the leader.
    learner_pause_until_s: float = 0.0
    learner_pause_until_index: int = 0
    unacked_bytes: int = 0
    # (last index, bytes) of each append in flight.
    sent: deque[tuple[int, int]] = field(default_factory=deque)

    def clear(self) -> None:
        self.unacked_bytes = 0
        self.sent.clear()

    def acked(self, index: int) -> None:
        while self.sent and self.sent[0][0] <= index:
            self.unacked_bytes -= self.sent.popleft()[1]


class Replicator:
    """Sends each peer the entries that it lacks. It has no part in elections or the commit rule."""

    def __init__(
        self,
        *,
        engine: RaftEngine,
        log: Log,
        send: Callable[[NodeId, bytes], bool],
        clock: Clock,
        settings: RaftSettings,
        can_spare: Callable[[NodeId], bool],
        is_learner: Callable[[NodeId], bool],
        is_storage: Callable[[NodeId], bool],
    ) -> None:
        """``can_spare`` returns whether a quorum exists without a peer, which can then be paced."""
        self._engine = engine
        self._clock = clock
        self._log = log
        self._send = send
        self._settings = settings
        self._can_spare = can_spare
        self._is_learner = is_learner
        self._is_storage = is_storage
        self._peers: dict[NodeId, _Peer] = {}
        self._limits: dict[NodeId, int] = {}
        self._frame_key: tuple[int, ...] = ()
        self._frame = b""
        self.unacked_bytes_peak = 0

    def reset(self) -> None:
        """Start a term by assuming that every peer has the whole log. Rejections correct that."""
        self._peers.clear()

    def set_limits(self, limits: dict[NodeId, int]) -> None:
        """Set the last index for each departing member. See ``Membership.release_departing``."""
        self._limits = limits

    def set_limit(self, peer: NodeId, last_index: int) -> None:
        """Let a departing member receive the entries up to ``last_index``."""
        self._limits[peer] = last_index

    def connected(self, peer: NodeId) -> None:
        """Start probing ``peer``, because the appends on its old connection may be lost."""
        state = self._peers.setdefault(peer, _Peer())
        state.clear()
        state.probing = True
        match = self._engine.match_index(peer)
        if match:
            self._engine.set_next_index(peer, match + 1)

    def replied(self, peer: NodeId, reply: AppendReply) -> bool:
        """Handle a reply from the current term. Returns True if more can be sent now."""
        engine = self._engine
        state = self._peers.setdefault(peer, _Peer())
        next_before = engine.next_index(peer)
        engine.receive(
            peer,
            {
                "type": "next_node_idx",
                "next_node_idx": reply.next_index,
                "reset": reply.reset,
                "success": reply.success,
            },
        )
        if not reply.success and not reply.reset:
            return False  # The peer is alive but has no disk space for entries.
        match = engine.match_index(peer)
        if reply.success:
            state.probing = False
            state.acked(match)
            # PySyncObj resets the next index to the acknowledged one, which would resend the
            # entries in flight.
            engine.set_next_index(peer, max(next_before, match + 1))
        elif reply.reset:
            state.probing = True
            state.clear()
            engine.set_next_index(
                peer, max(match + 1, min(reply.next_index, self._log.last_index + 1))
            )
        next_index = engine.next_index(peer)
        if next_index <= self._snapshot_only_index:
            return False  # The peer needs a snapshot, and the heartbeats report that to it.
        return state.probing or next_index <= self._log.last_index

    def lacks_committed(self, peer: NodeId) -> bool:
        """Whether ``peer`` is being probed, or a committed entry has not been sent to it yet."""
        state = self._peers.get(peer)
        is_probing = state is not None and state.probing
        return is_probing or self._engine.next_index(peer) <= self._engine.commit_index

    def waits_for_disk(self, peer: NodeId) -> bool:
        """Whether ``peer`` cannot catch up until this node's disk has served a read."""
        next_index = self._engine.next_index(peer)
        return next_index <= self._snapshot_only_index or not self._log.is_at_hand(next_index)

    def catch_up(self, peer: NodeId) -> float | None:
        """Like ``send_to``, but send nothing to a peer that is up to date and not being probed."""
        is_behind = self._engine.next_index(peer) <= self._log.last_index
        state = self._peers.setdefault(peer, _Peer())
        if not state.probing and not is_behind:
            return None
        next_index = self._engine.next_index(peer)
        needs_entries = not state.probing and next_index > self._snapshot_only_index
        if needs_entries and not self._log.is_at_hand(next_index):
            # Poll for the read. A heartbeat would only cause a reply, which would lead here again.
            return _FETCH_POLL_S
        return self._pause_s(state) or self.send_to(peer)

    def send_to(self, peer: NodeId) -> float | None:
        """Send ``peer`` the next batch of entries that it lacks, or a heartbeat.

        A lagging peer that the quorum does not need gets a pause after each batch. A client request
        takes several ticks, and each tick would otherwise spend 1 to 3 ms on another batch.

        Returns the seconds until the next batch is due, or None if the peer is up to date or must
        reply first.
        """
        engine = self._engine
        log = self._log
        settings = self._settings
        state = self._peers.setdefault(peer, _Peer())
        next_index = engine.next_index(peer)
        if next_index <= self._snapshot_only_index:
            self._send(peer, encode(NeedSnapshot(engine.term, self._snapshot_only_index)))
            return None
        stop = min(log.last_index, self._limits.get(peer, log.last_index)) + 1
        if self._is_storage(peer):
            # A demoted voter with uncommitted entries could have the longest log. It would refuse
            # its vote to the nodes that still count it, and never campaign itself.
            stop = engine.commit_index + 1
        entries: list[Entry] = []
        room = settings.unacked_bytes_max - state.unacked_bytes
        pause_s = self._pause_s(state)
        if next_index < stop and room > 0 and not state.probing and not pause_s:
            entries = self._read(next_index, stop, min(room, settings.append_bytes_max))
        size_bytes = sum([len(entry[0]) for entry in entries])
        if size_bytes > room and state.unacked_bytes:
            entries = []  # The entry is larger than the rest of the window.
        if not self._send(peer, self._append_frame(next_index - 1, entries)) or not entries:
            return pause_s or None
        next_index = entries[-1][1] + 1
        engine.set_next_index(peer, next_index)
        state.sent.append((next_index - 1, size_bytes))
        state.unacked_bytes += size_bytes
        self.unacked_bytes_peak = max(self.unacked_bytes_peak, state.unacked_bytes)
        if next_index >= stop or state.unacked_bytes >= settings.unacked_bytes_max:
            return None
        if engine.match_index(peer) < engine.commit_index and self._can_spare(peer):
            state.paused_until_s = self._clock.monotonic() + settings.append_pause_s
            if self._is_learner(peer):
                state.learner_pause_until_s = self._clock.monotonic() + settings.learner_pause_s
                state.learner_pause_until_index = log.last_index + len(entries) // 2
        return self._pause_s(state)

    @property
    def _snapshot_only_index(self) -> int:
        """The highest index that a peer can get only through a snapshot.

        It is normally the log's first index, because that entry has no predecessor to match
        against. If `sos recover` rebuilt the log from a catalog, the first entry has term 0 and the
        second is also a placeholder.
        """
        first = self._log.first_index
        return first + 1 if first > 1 and self._log.term_at(first) == 0 else first

    def _pause_s(self, state: _Peer) -> float:
        until_s = state.paused_until_s
        if self._log.last_index < state.learner_pause_until_index:
            until_s = max(until_s, state.learner_pause_until_s)
        left_s = until_s - self._clock.monotonic()
        return left_s if left_s > _ROUNDING_S else 0.0

    def _read(self, first: int, stop: int, bytes_max: int) -> list[Entry]:
        return self._log.entries_at_hand(first, min(stop - first, ENTRIES_PER_APPEND), bytes_max)

    def _append_frame(self, prev_index: int, entries: Sequence[Entry]) -> bytes:
        """Encode an append. The last frame is cached for other peers at the same position."""
        engine = self._engine
        key = (engine.term, engine.commit_index, prev_index, len(entries))
        if key != self._frame_key:
            commands = [entry[0] for entry in entries]
            terms = [entry[2] for entry in entries]
            prev_term = self._log.term_at(prev_index)
            self._frame = encode(Append(key[0], key[1], prev_index, prev_term, terms, commands))
            self._frame_key = key
        return self._frame


class _Deadlines(Struct):
    """When a node is due. ``batch_s`` applies only while the node lacks committed entries."""

    heartbeat_s: float = -inf
    batch_s: float = -inf


class StorageFeed:
    """Decides when each storage node gets its next append. Runs on the leader.

    A storage node receives only committed entries, at the end of a tick, and in batches. The work
    for a commit therefore depends only on the number of voters. A node that has a reader waiting
    receives its entries in the next tick.
    """

    def __init__(self, *, replicator: Replicator, clock: Clock, settings: RaftSettings) -> None:
        self._replicator = replicator
        self._clock = clock
        self._settings = settings
        self._deadlines: dict[NodeId, _Deadlines] = {}

    def reset(self) -> None:
        """Start a term, in which every node is due at once."""
        self._deadlines.clear()

    def hurry(self, node: NodeId) -> None:
        """Make ``node`` due now, because one of its readers waits for committed entries."""
        if (deadlines := self._deadlines.get(node)) is not None:
            deadlines.batch_s = -inf

    def send_due(self, nodes: Sequence[NodeId]) -> float | None:
        """Send an append to those of ``nodes`` that are due, the longest overdue first.

        Returns the seconds until a tick is needed, or None if the regular ticks suffice.
        """
        now = self._clock.monotonic()
        settings = self._settings
        due = sorted((at_s, node) for node in nodes if (at_s := self._due_at_s(node)) <= now)
        delays_s = [0.0] if len(due) > _NODES_PER_TICK else []
        for _, node in due[:_NODES_PER_TICK]:
            pause_s = self._replicator.send_to(node)
            if pause_s is None:
                pause_s = settings.storage_batch_s
            else:
                delays_s.append(pause_s)  # The node has a backlog.
            self._deadlines[node] = _Deadlines(now + settings.heartbeat_s, now + pause_s)
        return min(delays_s, default=None)

    def _due_at_s(self, node: NodeId) -> float:
        deadlines = self._deadlines.get(node)
        if deadlines is None:
            return -inf
        if self._replicator.lacks_committed(node):
            return min(deadlines.batch_s, deadlines.heartbeat_s)
        return deadlines.heartbeat_s
