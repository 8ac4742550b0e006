"""The follower's side: what an append may do, what is acknowledged and when, and what is committed."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection
from typing import Final, assert_never

from sos.base.errors import MajorityForgot
from sos.raft import messages as m
from sos.raft.api import Log, NodeId
from sos.raft.append_check import Fresh, Matched, Rejected, Verdict, WouldCutCommitted, judge_append
from sos.raft.election import Candidacy
from sos.raft.engine import SosRaft
from sos.raft.membership import Membership

_NEAR_ENTRIES: Final = 1024  # a full member that lacks more would only use up its last room


class Following:
    """Stands between the leaders' appends and the core (pysyncobj.md, items 4 and 6)."""

    def __init__(
        self,
        *,
        core: SosRaft,
        log: Log,
        membership: Membership,
        candidacy: Candidacy,
        send: m.Send,
    ) -> None:
        self._core = core
        self._log = log
        self._membership = membership
        self._candidacy = candidacy
        self._send = send
        self._replies: list[tuple[NodeId, m.AppendReply]] = []
        self._given_up_term = 0  # of a leader of whose entries some were left out for want of room
        self._told_commit = 0  # what a leader committed, as far as our log is known to match
        self._verified = (0, 0)  # (term, index): our log matches that leader's up to here

    # --- what leaders send ------------------------------------------------------------------------
    def on_append(self, peer: NodeId, message: m.Append) -> None:
        """Let only that part of an append reach the core which is new."""
        if not self._is_outdated(peer, message.term):
            self._follow(peer, message, judge_append(self._log, self._core.commit_index(), message))

    def _is_outdated(self, peer: NodeId, term: int) -> bool:
        """Whether ``peer`` leads an earlier term; it is told so."""
        if term >= self._core.term():
            return False
        self._send(peer, m.NewerTerm(self._core.term()))
        return True

    def _follow(self, peer: NodeId, message: m.Append, verdict: Verdict) -> None:
        core = self._core
        match verdict:
            case Rejected():
                core.receive(peer, _core_append(message, message.prev_index, message.prev_term, ()))
            case Matched():
                core.heartbeat_from(peer, message.term)
                self.reply(peer, verdict.last_index + 1, reset=False, success=True)
                self._matches(message, verdict.last_index)
            case Fresh():
                self._take(peer, message, verdict)
            case WouldCutCommitted():
                # What this node has must not be put aside for that: it may be the only copy.
                raise MajorityForgot(
                    f"{peer} would replace committed entry {verdict.index}: a majority forgot what it had acknowledged, as after "
                    "disks that were put back to an older state"
                )
            case _:
                assert_never(verdict)
        self._candidacy.heard_leader()

    def on_append_when_full(self, peer: NodeId, message: m.Append, *, spare_bytes: int) -> None:
        """Take what needs no room, and the beginning of a term as far as the journal has its blocks already.

        No read passes until a leader has committed an entry of its own term (Raft dissertation 6.4): with a majority full,
        a change of leaders would end all reads. ``spare_bytes``: for a file system that copies on write.
        """
        if self._is_outdated(peer, message.term):
            return
        log, wanted = self._log, _up_to_beginning(message)
        verdict = judge_append(log, self._core.commit_index(), wanted)
        match verdict:
            case Matched():
                is_taken = True
            case Rejected():
                is_taken = self._lacks_beginning(wanted)
            case Fresh(cuts=False, skip=skip) if self._lacks_beginning(wanted):
                commands = wanted.commands[skip:]
                is_taken = log.has_blocks_for(commands) and sum(map(len, commands)) <= spare_bytes
            case _:
                is_taken = False
        if is_taken:
            self._follow(peer, wanted, verdict)
        else:
            self.only_hear(peer, message.term)
        # Of entries that are left out nothing more is said: each refusal would have the leader send them again.
        is_left_out = not is_taken or wanted is not message
        if is_left_out and not isinstance(verdict, Rejected):
            self._given_up_term = max(self._given_up_term, message.term)

    def connected(self) -> None:
        """A leader may have lost an answer with the connection before."""
        self._given_up_term = 0

    def _lacks_beginning(self, message: m.Append) -> bool:
        """Whether this log is near that leader's, and lacks its first entry; or has it, and the leader may not know."""
        log, committed = self._log, message.commit_index
        if message.term <= self._given_up_term or committed - log.last_index > _NEAR_ENTRIES:
            return False
        known = max(min(committed, log.last_index), log.first_index)
        return log.term_at(known) < message.term

    def only_hear(self, peer: NodeId, term: int) -> None:
        """A leader's append that there is no room for: a sign of life, answered by one.

        No refusal: the leader would begin again and again. Its next append, once there is room, is refused for what is
        missing, and then it goes back. No silence either: a leader that a majority does not answer steps down, and
        with a majority of full disks it was elected again every two seconds.
        """
        if self._is_outdated(peer, term):
            return
        self._core.heartbeat_from(peer, term)
        self._candidacy.heard_leader()
        self._send(
            peer, m.AppendReply(term, self._core.commit_index() + 1, reset=False, success=False)
        )

    def _take(self, peer: NodeId, message: m.Append, fresh: Fresh) -> None:
        first = fresh.prev_index + 1
        if fresh.cuts:
            self._membership.cut_from(first)
        commands = message.commands[fresh.skip :]
        self._core.receive(peer, _core_append(message, fresh.prev_index, fresh.prev_term, commands))
        self._membership.note(first, commands)
        self._matches(message, fresh.last_index)

    def _matches(self, message: m.Append, last_index: int) -> None:
        """Our log equals the leader's up to ``last_index``; what it committed of that is committed."""
        term, index = self._verified
        if term != message.term:
            index = 0
        self._verified = (message.term, max(index, last_index))
        self.told_commit(min(message.commit_index, last_index))

    def on_need_snapshot(self, peer: NodeId, message: m.NeedSnapshot) -> bool:
        """A heartbeat of a leader whose log begins too late; True if it is right about us."""
        core = self._core
        if self._is_outdated(peer, message.term):
            return False
        core.heartbeat_from(peer, message.term)
        self._candidacy.heard_leader()
        next_index = max(2, core.commit_index() + 1)
        self.reply(peer, next_index, reset=True, success=False)
        return next_index <= message.first_index

    def on_barrier_answer(self, answer: m.BarrierAnswer) -> bool:
        """As good as a heartbeat, for what our log is known to share with the leader's; True: a turn is due."""
        term, verified = self._verified
        if term == answer.term == self._core.term():
            self.told_commit(min(answer.index, verified))
        return self._told_commit > self._core.commit_index()

    # --- commit -----------------------------------------------------------------------------------
    def told_commit(self, index: int) -> None:
        """Entries up to ``index`` are committed, and our log holds them."""
        self._told_commit = max(self._told_commit, index)

    def advance_commit(self) -> None:
        """Once a turn, after one sync for all that came."""
        if self._told_commit > self._core.commit_index():
            self._log.sync()
            self._core.advance_commit(self._told_commit)

    def installed(self, index: int) -> None:
        """A snapshot replaced the log."""
        self._verified = (0, 0)
        self._told_commit = index

    # --- acknowledgements -------------------------------------------------------------------------
    def reply_of_core(self, node: NodeId, next_index: int, *, reset: bool, success: bool) -> None:
        """The core's own answer to an append; a refusal goes back to what is certainly common, in one step."""
        if not success:
            next_index = max(2, min(next_index, self._core.commit_index() + 1))
        self.reply(node, next_index, reset=reset, success=success)

    def reply(self, peer: NodeId, next_index: int, *, reset: bool, success: bool) -> None:
        """Answer once everything that came before is durable."""
        self._replies.append((peer, m.AppendReply(self._core.term(), next_index, reset, success)))

    def flush_replies(self) -> bool:
        """Acknowledge what is durable now; of several successes to one leader only the last matters.

        Returns: whether there was anything to tell.
        """
        if not self._replies:
            return False
        self._log.sync()
        replies, self._replies = self._replies, []
        term = self._core.term()
        count = len(replies)
        for at, (peer, reply) in enumerate(replies):
            if reply.term != term:
                continue
            if reply.success and at + 1 < count and replies[at + 1][0] == peer:
                following = replies[at + 1][1]
                if following.success and following.next_index >= reply.next_index:
                    continue
            self._send(peer, reply)
        return True


def _up_to_beginning(message: m.Append) -> m.Append:
    """Without the entries that follow the first one of its leader's term; the same object if there are none."""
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


def _core_append(
    message: m.Append, prev_index: int, prev_term: int, commands: Collection[bytes]
) -> dict[str, object]:
    """The library's form of an append, without its commit index: that follows after the sync, once a turn."""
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
