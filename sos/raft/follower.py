"""The follower's side of replication: checking appends, acknowledging them and committing.

PySyncObj truncates the log after ``prev_index`` on every append, even if the entries are already
there. That briefly drops an acknowledged suffix, which is lost if the leader fails at that moment.
``check_append`` therefore passes on only the entries that are new.
"""

from bisect import bisect_left
from collections.abc import Collection
from typing import Final, assert_never

from msgspec import Struct

from sos.base.errors import MajorityLostWrites
from sos.raft import messages as m
from sos.raft.api import Log, LogView, NodeId
from sos.raft.election import Election
from sos.raft.engine import RaftEngine
from sos.raft.membership import Membership

# A member with a full disk that is further behind than this does not try to catch up, which would
# only use up its remaining space.
NEAR_ENTRIES: Final = 1024


class Rejected(Struct, frozen=True):
    """The preceding entry does not match, so the leader must retry from an earlier index."""


class Matched(Struct, frozen=True):
    """The log already has all of the entries, up to ``last_index``."""

    last_index: int


class Fresh(Struct, frozen=True):
    """The log has the first ``skip`` commands of the append, and the rest are new.

    ``truncates`` is True if the new entries replace conflicting ones.
    """

    skip: int
    prev_index: int
    prev_term: int
    truncates: bool
    last_index: int


class WouldTruncateCommitted(Struct, frozen=True):
    """The append would replace a committed entry. That breaks Raft's safety, so the node stops."""

    index: int


type Verdict = Rejected | Matched | Fresh | WouldTruncateCommitted


def check_append(log: LogView, commit_index: int, message: m.Append) -> Verdict:
    """Compare ``message`` with the log.

    Only a conflicting entry truncates the log (Raft dissertation 3.5).
    """
    first = log.first_index
    last = log.last_index
    prev = message.prev_index
    if prev < first or prev > last or log.term_at(prev) != message.prev_term:
        return Rejected()
    terms = message.terms
    count = len(terms)
    skip = 0
    prev_term = message.prev_term
    while skip < count and prev + 1 + skip <= last and log.term_at(prev + 1 + skip) == terms[skip]:
        prev_term = terms[skip]
        skip += 1
    if skip == count:
        return Matched(prev + count)
    conflict_index = prev + 1 + skip
    if conflict_index <= last and conflict_index <= commit_index:
        return WouldTruncateCommitted(conflict_index)
    return Fresh(skip, prev + skip, prev_term, conflict_index <= last, prev + count)


class Follower:
    """Filters appends before they reach the engine, and acknowledges only durable entries."""

    def __init__(
        self,
        *,
        engine: RaftEngine,
        log: Log,
        membership: Membership,
        election: Election,
        send: m.Send,
    ) -> None:
        self._engine = engine
        self._log = log
        self._membership = membership
        self._election = election
        self._send = send
        self._replies: list[tuple[NodeId, m.AppendReply]] = []
        # The latest successful reply that waits for a sync, and the index that was acknowledged in
        # its place.
        self._held: tuple[NodeId, m.AppendReply] | None = None
        self._acknowledged_index = 0
        # The latest term in which this node dropped entries for lack of disk space.
        self._dropped_entries_term = 0
        # The leader's commit index, limited to the part of the local log that is known to match.
        self._leader_commit = 0
        # (term, index): the local log matches the log of that term's leader up to the index.
        self._verified = (0, 0)

    # --- messages from the leader -----------------------------------------------------------------
    def on_append(self, peer: NodeId, message: m.Append) -> None:
        """Pass the new part of an append to the engine."""
        if not self._is_outdated(peer, message.term):
            self._follow(peer, message, self._check(message))

    def _check(self, message: m.Append) -> Verdict:
        # The commit index waits for the disk, but a snapshot can show a later entry as committed.
        committed = max(self._engine.commit_index, self._leader_commit)
        return check_append(self._log, committed, message)

    def _is_outdated(self, peer: NodeId, term: int) -> bool:
        """Whether ``term`` is stale. If it is, ``peer`` is sent the current term."""
        if term >= self._engine.term:
            return False
        self._send(peer, m.NewerTerm(self._engine.term))
        return True

    def _follow(self, peer: NodeId, message: m.Append, verdict: Verdict) -> None:
        engine = self._engine
        match verdict:
            case Rejected():
                engine.receive(
                    peer, _engine_append(message, message.prev_index, message.prev_term, ())
                )
            case Matched():
                engine.heartbeat_from(peer, message.term)
                self.reply(peer, verdict.last_index + 1, reset=False, success=True)
                self._matches(message, verdict.last_index)
            case Fresh():
                self._take(peer, message, verdict)
            case WouldTruncateCommitted():
                # The data directory must not be quarantined, because it may hold the entry's only
                # replica.
                raise MajorityLostWrites(
                    f"{peer} would replace committed entry {verdict.index}: a majority forgot "
                    "entries that it had acknowledged, for example because disks were rolled back "
                    "to an older state"
                )
            case _:
                assert_never(verdict)
        self._election.heard_leader()

    def on_append_when_full(self, peer: NodeId, message: m.Append, *, spare_bytes: int) -> None:
        """Handle an append while the disk is full.

        The node accepts entries up to the first one of the leader's term, if they fit into the
        journal's preallocated segment. A leader serves no reads until it has committed an entry of
        its term (Raft dissertation 6.4), so otherwise a leader change would stop all reads while a
        majority of disks is full. ``spare_bytes`` limits the write, because a copy-on-write file
        system needs new blocks even for preallocated space.
        """
        if self._is_outdated(peer, message.term):
            return
        log = self._log
        wanted = _up_to_term_start(message)
        verdict = self._check(wanted)
        match verdict:
            case Matched():
                is_taken = True
            case Rejected():
                is_taken = self._needs_term_start(wanted)
            case Fresh(truncates=False, skip=skip) if self._needs_term_start(wanted):
                commands = wanted.commands[skip:]
                is_taken = log.has_blocks_for(commands) and sum(map(len, commands)) <= spare_bytes
            case _:
                is_taken = False
        if is_taken:
            self._follow(peer, wanted, verdict)
        else:
            self.treat_as_heartbeat(peer, message.term)
        # Stop rejecting appends in this term, because each rejection makes the leader resend the
        # dropped entries.
        is_left_out = not is_taken or wanted is not message
        if is_left_out and not isinstance(verdict, Rejected):
            self._dropped_entries_term = max(self._dropped_entries_term, message.term)

    def connected(self) -> None:
        """Reply to appends again, because a reply on the old connection may have been lost."""
        self._dropped_entries_term = 0

    def _needs_term_start(self, message: m.Append) -> bool:
        """Whether the leader may need this node to commit the first entry of its term.

        That requires a local log that is close to the leader's.
        """
        log = self._log
        committed = message.commit_index
        if message.term <= self._dropped_entries_term or committed - log.last_index > NEAR_ENTRIES:
            return False
        known = max(min(committed, log.last_index), log.first_index)
        return log.term_at(known) < message.term

    def treat_as_heartbeat(self, peer: NodeId, term: int) -> None:
        """Treat an append that does not fit on the disk as a heartbeat, and reply without progress.

        A rejection would make the leader resend continuously. Silence would make the leader step
        down when a majority of disks is full, causing an election every two seconds. Once there is
        space, the next append is rejected for the gap, and the leader backs up.
        """
        if self._is_outdated(peer, term):
            return
        self._engine.heartbeat_from(peer, term)
        self._election.heard_leader()
        self._send(
            peer, m.AppendReply(term, self._engine.commit_index + 1, reset=False, success=False)
        )

    def _take(self, peer: NodeId, message: m.Append, fresh: Fresh) -> None:
        first = fresh.prev_index + 1
        if fresh.truncates:
            self._membership.truncate_from(first)
        commands = message.commands[fresh.skip :]
        self._engine.receive(
            peer, _engine_append(message, fresh.prev_index, fresh.prev_term, commands)
        )
        self._membership.note(first, commands)
        self._matches(message, fresh.last_index)

    def _matches(self, message: m.Append, last_index: int) -> None:
        """Record that the log matches the leader's up to ``last_index``, and commit within that."""
        term, index = self._verified
        if term != message.term:
            index = 0
        self._verified = (message.term, max(index, last_index))
        self.note_leader_commit(min(message.commit_index, last_index))

    def on_need_snapshot(self, peer: NodeId, message: m.NeedSnapshot) -> bool:
        """Handle a heartbeat from a leader whose log is compacted. True if a snapshot is needed."""
        engine = self._engine
        if self._is_outdated(peer, message.term):
            return False
        engine.heartbeat_from(peer, message.term)
        self._election.heard_leader()
        next_index = max(2, engine.commit_index + 1)
        self.reply(peer, next_index, reset=True, success=False)
        return next_index <= message.first_index

    def on_read_index(self, term: int, index: int) -> int:
        """Adopt the commit index of the leader of ``term``, as far as the log is known to match.

        Returns the index up to which the next tick can commit.
        """
        verified_term, verified = self._verified
        if verified_term == term == self._engine.term:
            self.note_leader_commit(min(index, verified))
        return self._leader_commit

    # --- commit -----------------------------------------------------------------------------------
    @property
    def leader_commit(self) -> int:
        """The last entry of the local log, synced or not, that a leader has committed."""
        return self._leader_commit

    def note_leader_commit(self, index: int) -> None:
        """Record that the entries up to ``index`` are committed and in the local log."""
        self._leader_commit = max(self._leader_commit, index)

    def advance_commit(self) -> None:
        """Advance the commit index as far as the log is durable. Called once per tick."""
        self._engine.advance_commit(min(self._leader_commit, self._log.synced_index))

    def installed(self, index: int) -> None:
        """Reset the state after a snapshot has replaced the log."""
        self._verified = (0, 0)
        self._leader_commit = index
        self._held = None

    # --- acknowledgements -------------------------------------------------------------------------
    def reply_from_engine(
        self, node: NodeId, next_index: int, *, reset: bool, success: bool
    ) -> None:
        """Queue the engine's reply to an append. A rejection goes back to the commit index."""
        if not success:
            next_index = max(2, min(next_index, self._engine.commit_index + 1))
        self.reply(node, next_index, reset=reset, success=success)

    def reply(self, peer: NodeId, next_index: int, *, reset: bool, success: bool) -> None:
        """Queue a reply, which the next tick sends."""
        self._replies.append((peer, m.AppendReply(self._engine.term, next_index, reset, success)))

    def flush_replies(self) -> bool:
        """Send the queued replies, and acknowledge what a sync has added. Return False if idle.

        Of consecutive successes to the same leader, only the last is sent.
        """
        if self._held is not None and self._held[1].term != self._engine.term:
            self._held = None  # Another leader may replace those entries.
        if self._held is not None and self._log.synced_index > self._acknowledged_index:
            self._replies.insert(0, self._held)
            self._held = None
        if not self._replies:
            return False
        replies = self._replies
        self._replies = []
        term = self._engine.term
        count = len(replies)
        for at, (peer, reply) in enumerate(replies):
            if reply.term != term:
                continue
            if reply.success and at + 1 < count and replies[at + 1][0] == peer:
                next_reply = replies[at + 1][1]
                if next_reply.success and next_reply.next_index >= reply.next_index:
                    continue
            self._send(peer, self._durable_part(peer, reply) if reply.success else reply)
        return True

    def _durable_part(self, peer: NodeId, success: m.AppendReply) -> m.AppendReply:
        """Return a reply that acknowledges only synced entries, and hold ``success`` for later.

        If the sync has not advanced, the reply is a failure without ``reset``, which only shows
        that this node is alive. A repeated success would make the leader send again at once.
        """
        synced = self._log.synced_index
        if success.next_index <= synced + 1:
            return success
        if self._held is None or self._held[1].next_index < success.next_index:
            self._held = peer, success
        has_progress = synced != self._acknowledged_index
        self._acknowledged_index = synced
        return m.AppendReply(success.term, synced + 1, reset=False, success=has_progress)


def _up_to_term_start(message: m.Append) -> m.Append:
    """Drop the entries after the first one of the leader's term, or return ``message`` itself."""
    count = 0 if message.prev_term == message.term else bisect_left(message.terms, message.term) + 1
    if count >= len(message.terms):
        return message
    return m.Append(
        message.term,
        message.commit_index,
        message.prev_index,
        message.prev_term,
        message.terms[:count],
        message.commands[:count],
    )


def _engine_append(
    message: m.Append, prev_index: int, prev_term: int, commands: Collection[bytes]
) -> dict[str, object]:
    """Convert an append to PySyncObj's format.

    The commit index is left out, because ``advance_commit`` applies it after the sync.
    """
    skip = len(message.commands) - len(commands)
    return {
        "type": "append_entries",
        "term": message.term,
        "commit_index": 0,
        "prevLogIdx": prev_index,
        "prevLogTerm": prev_term,
        "entries": [
            (command, prev_index + at, message.terms[skip + at - 1])
            for at, command in enumerate(commands, 1)
        ],
    }
