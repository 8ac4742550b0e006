"""Switches that each disable one hook from the list in ``sos.raft.engine``.

A switch shows that its hook is needed and that the checks detect its absence: ``test_switches.py``
runs the same schedule with and without it. The switches patch the code from outside, so ``sos/``
has no test flags.
"""

from collections.abc import Callable
from copy import replace
from dataclasses import dataclass
from typing import Any, Final

import pytest

from sos.raft import follower, membership, snapshot
from sos.raft import node as node_module
from sos.raft.api import LogView, Refused, RefusedReason
from sos.raft.election import Election
from sos.raft.engine import RaftEngine
from sos.raft.follower import Follower, Fresh, Rejected, Verdict, check_append
from sos.raft.log.format import StoredVote
from sos.raft.log.journal import FileJournal
from sos.raft.log.vote import VoteFile
from sos.raft.messages import Append, AppendReply, decode, encode
from sos.raft.node import RaftNode
from sos.raft.proposals import Proposals
from sos.raft.read_index import ReadRounds
from sos.raft.replication import Replicator
from tests.support.faults.simdisk import SimDisk
from tests.support.raft_sim.cluster import Bed


@dataclass(frozen=True, slots=True, kw_only=True)
class Switch:
    """``point`` groups related hooks, and ``promise`` is what breaks without this one."""

    point: int
    promise: str
    turn_off: Callable[[pytest.MonkeyPatch], None]


def _vote_in_memory(patch: pytest.MonkeyPatch) -> None:
    """Save the term durably but keep the vote only in memory."""
    plain = VoteFile.save

    def save(self: Any, vote: StoredVote) -> None:
        plain(self, StoredVote(term=vote.term, voted_for=None))
        self.vote = vote

    patch.setattr(VoteFile, "save", save)


def _no_fsync(patch: pytest.MonkeyPatch) -> None:
    """Make every disk ignore all syncs."""
    plain = SimDisk.mkdir

    def mkdir(self: SimDisk, path: str) -> None:
        plain(self, path)
        self.pending.clear()
        self.durable_names = dict(self.names)
        self.ignore_syncs = True

    patch.setattr(SimDisk, "mkdir", mkdir)


def _ack_before_sync(patch: pytest.MonkeyPatch) -> None:
    def reply(self: Any, peer: str, next_index: int, *, reset: bool, success: bool) -> None:
        self._send(peer, AppendReply(self._engine.term, next_index, reset, success))

    patch.setattr(Follower, "reply", reply)


def _leader_never_syncs(patch: pytest.MonkeyPatch) -> None:
    """Let the leader count itself although its log is not durable."""
    plain_tick, plain_sync = RaftNode.tick, FileJournal.start_sync

    def tick(self: Any) -> None:
        self._log.sync_off = self.is_leader
        plain_tick(self)

    def start_sync(self: Any) -> None:
        if not getattr(self, "sync_off", False):
            plain_sync(self)

    patch.setattr(RaftNode, "tick", tick)
    patch.setattr(FileJournal, "start_sync", start_sync)
    patch.setattr(RaftEngine, "_cap_commit", lambda _: None)


def _cut_always(patch: pytest.MonkeyPatch) -> None:
    """Truncate everything after the preceding entry on every append, as PySyncObj does."""

    def check(log: LogView, commit_index: int, message: Append) -> Verdict:
        verdict = check_append(log, commit_index, message)
        if isinstance(verdict, Rejected) or not message.terms:
            return verdict
        prev, count = message.prev_index, len(message.terms)
        return Fresh(0, prev, message.prev_term, prev < log.last_index, prev + count)

    patch.setattr(follower, "check_append", check)


def _commit_unmatched(patch: pytest.MonkeyPatch) -> None:
    """Let a heartbeat commit entries that are not known to match the leader's log."""
    plain = Follower.on_append

    def on_append(self: Any, peer: str, message: Append) -> None:
        plain(self, peer, message)
        self.note_leader_commit(min(message.commit_index, self._log.last_index))

    patch.setattr(Follower, "on_append", on_append)


def _replies_of_any_term(patch: pytest.MonkeyPatch) -> None:
    """Count an append reply from any term as one from the current term."""
    plain = RaftNode.on_frame

    def on_frame(self: Any, peer: str, frame: bytes) -> None:
        reply = decode(frame)
        if isinstance(reply, AppendReply):
            frame = encode(AppendReply(self.term, reply.next_index, reply.reset, reply.success))
        plain(self, peer, frame)

    patch.setattr(RaftNode, "on_frame", on_frame)


def _votes_counted_twice(patch: pytest.MonkeyPatch) -> None:
    plain = Election.on_vote

    def on_vote(self: Any, peer: str, message: Any) -> None:
        plain(self, peer, message)
        self._votes.clear()

    patch.setattr(Election, "on_vote", on_vote)


def _newer_term_unheard(patch: pytest.MonkeyPatch) -> None:
    def adopt(self: RaftEngine, node: str, term: int) -> None:
        """Ignore the higher term. PySyncObj never reports one to a stale leader."""

    patch.setattr(RaftEngine, "adopt_term", adopt)


def _no_pre_vote(patch: pytest.MonkeyPatch) -> None:
    """Campaign whenever any peer is connected, as PySyncObj does."""

    def may_campaign(self: Any) -> bool:
        return bool(self._membership.connected_voters())

    patch.setattr(Election, "may_campaign", may_campaign)


def _apply_again(patch: pytest.MonkeyPatch) -> None:
    """Replay the whole log after a restart, as PySyncObj does."""
    plain = RaftEngine.start_at

    def start_at(self: RaftEngine, applied_index: int, commit_index: int) -> None:
        plain(self, 1 if applied_index == commit_index else applied_index, commit_index)

    patch.setattr(RaftEngine, "start_at", start_at)


def _install_over_log(patch: pytest.MonkeyPatch) -> None:
    def decide(log: LogView, commit_index: int, point: Any) -> snapshot.InstallDecision:
        if point.index <= commit_index:
            return snapshot.InstallDecision.IGNORE
        return snapshot.InstallDecision.INSTALL

    patch.setattr(node_module, "decide_install", decide)


def _install_before_term(patch: pytest.MonkeyPatch) -> None:
    """Install a snapshot from a newer term without updating the vote file."""
    plain = RaftEngine.adopt_term

    def adopt(self: Any, peer: str, term: int) -> None:
        if peer != self.selfNode.id:
            plain(self, peer, term)

    patch.setattr(RaftEngine, "adopt_term", adopt)


def _lost_leadership_is_definite(patch: pytest.MonkeyPatch) -> None:
    """Refuse pending proposals when leadership is lost, although they may still be applied."""
    plain = Proposals.refuse_queued

    def refuse(self: Any) -> None:
        plain(self)
        for index in list(self._waiting):
            self._waiting.pop(index).done(Refused(reason=RefusedReason.NOT_LEADER))

    patch.setattr(Proposals, "refuse_queued", refuse)


def _no_prompt_send(patch: pytest.MonkeyPatch) -> None:
    """Hold new entries until the next heartbeat."""
    plain = Proposals.take

    def take(self: Any) -> bool:
        plain(self)
        return False

    patch.setattr(Proposals, "take", take)


def _barrier_without_majority(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ReadRounds, "is_confirmed", staticmethod(lambda *_: True))


def _barrier_before_own_term(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RaftEngine, "own_term_committed", lambda self: self.is_leader)


def _lists_unguarded(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(membership, "check_change", lambda *_, **__: None)


def _no_window(patch: pytest.MonkeyPatch) -> None:
    """Send the whole log regardless of what the peer has acknowledged."""
    plain = Replicator.__init__

    def init(self: Any, **parts: Any) -> None:
        plain(self, **{**parts, "settings": replace(parts["settings"], unacked_bytes_max=2**40)})

    patch.setattr(Replicator, "__init__", init)


def _counted_by_name(patch: pytest.MonkeyPatch) -> None:
    """Let a wiped node restart under its old node id."""
    patch.setattr(Bed, "next_incarnation", lambda self, name: name)


SWITCHES: Final[dict[str, Switch]] = {
    "vote_in_memory": Switch(point=3, promise="P9", turn_off=_vote_in_memory),
    "no_fsync": Switch(point=4, promise="P1", turn_off=_no_fsync),
    "ack_before_sync": Switch(point=4, promise="P12", turn_off=_ack_before_sync),
    "leader_never_syncs": Switch(point=4, promise="P12", turn_off=_leader_never_syncs),
    "counted_by_name": Switch(point=5, promise="P9", turn_off=_counted_by_name),
    "cut_always": Switch(point=6, promise="P1", turn_off=_cut_always),
    "commit_unmatched": Switch(point=6, promise="P10", turn_off=_commit_unmatched),
    "replies_of_any_term": Switch(point=6, promise="P12", turn_off=_replies_of_any_term),
    "votes_counted_twice": Switch(point=6, promise="P9", turn_off=_votes_counted_twice),
    "newer_term_unheard": Switch(point=6, promise="P17", turn_off=_newer_term_unheard),
    "no_pre_vote": Switch(point=7, promise="P17", turn_off=_no_pre_vote),
    "apply_again": Switch(point=8, promise="P22", turn_off=_apply_again),
    "install_over_log": Switch(point=9, promise="P1", turn_off=_install_over_log),
    "install_before_term": Switch(point=9, promise="P1", turn_off=_install_before_term),
    "lost_leadership_is_definite": Switch(
        point=10, promise="P3", turn_off=_lost_leadership_is_definite
    ),
    "no_prompt_send": Switch(point=11, promise="P17", turn_off=_no_prompt_send),
    "barrier_without_majority": Switch(point=12, promise="P8", turn_off=_barrier_without_majority),
    "barrier_before_own_term": Switch(point=12, promise="P8", turn_off=_barrier_before_own_term),
    "lists_unguarded": Switch(point=13, promise="P10", turn_off=_lists_unguarded),
    "no_window": Switch(point=16, promise="P18", turn_off=_no_window),
}
