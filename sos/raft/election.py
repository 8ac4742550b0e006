"""Adds pre-vote, leader stickiness, vote deduplication and leadership transfer to elections.

Without pre-vote and stickiness, any higher term deposes a healthy leader, and a node with one
broken connection disrupts the cluster indefinitely (Raft dissertation 9.6 and 4.2.3).
"""

from __future__ import annotations

from collections.abc import Callable

from sos.base.clock import Clock
from sos.raft import messages as m
from sos.raft.api import Log, NodeId, RaftSettings
from sos.raft.engine import SosRaft
from sos.raft.membership import Membership
from sos.raft.pre_vote import PreVoteRound, grants_pre_vote


class Candidacy:
    """Decides when this node campaigns, and answers other candidates."""

    def __init__(
        self,
        *,
        core: SosRaft,
        log: Log,
        membership: Membership,
        send: m.Send,
        clock: Clock,
        settings: RaftSettings,
        may_elect: Callable[[int, int], bool],
    ) -> None:
        self._core = core
        self._log = log
        self._membership = membership
        self._send = send
        self._clock = clock
        self._settings = settings
        self._may_elect = may_elect
        self._leader_heard_s = clock.monotonic()
        self._round = PreVoteRound(round_s=settings.election_s_min, resend_s=settings.heartbeat_s)
        self._votes: set[NodeId] = set()
        self._votes_term = 0
        # The term of the leader that asked this node to campaign at once, if any.
        self._now_term: int | None = None

    def log_end(self) -> tuple[int, int]:
        """(term, index) of the last entry. A more up-to-date log compares greater."""
        last = self._log.last_index
        return self._log.term_at(last), last

    def may_campaign(self) -> bool:
        """Run the pre-vote after an election timeout. Returns True once a quorum has granted it."""
        membership = self._membership
        if not membership.self_votes:
            return False  # Only a voter campaigns, so an empty node waits.
        if self._now_term is not None:
            self._now_term = None
            return True
        log_term, log_index = self.log_end()
        if not self._may_elect(log_index, log_term):
            return False
        now, term = self._clock.monotonic(), self._core.term() + 1
        if self._round.due(
            now_s=now,
            term=term,
            voters=membership.voters,
            self_node=membership.self_id,
            # After `sos recover`, an acknowledged entry may exist on only one survivor, and a
            # quorum could exclude that survivor.
            needs_all=membership.unrecorded is not None,
        ):
            return True
        if self._round.ask(now_s=now):
            for peer in membership.connected_voters():
                self._send(peer, m.PreVote(term, log_index, log_term))
        return False

    def turn(self) -> None:
        """Expire the election timeout if the leader has requested a transfer to this node."""
        if self._now_term is None:
            return
        if self._core.is_leader() or self._core.term() != self._now_term:
            # The request is from an earlier term, and other nodes may have led since.
            self._now_term = None
        else:
            self._core.campaign_within(-1.0)

    def heard_leader(self) -> None:
        self._leader_heard_s = self._clock.monotonic()

    @property
    def leader_silent_s(self) -> float:
        """Seconds since the last message from a leader. The engine still names a silent leader."""
        return self._clock.monotonic() - self._leader_heard_s

    def leader_is_gone(self) -> None:
        """Shorten the election timeout, because the leader's connection closed.

        If the leader is still alive, the pre-vote fails and no harm is done.
        """
        self._leader_heard_s = float("-inf")
        spread_s = self._settings.election_s_min / 2
        self._core.campaign_within(self._core.random_s(spread_s / 20, spread_s))

    def on_pre_vote(self, peer: NodeId, message: m.PreVote) -> None:
        core, settings = self._core, self._settings
        if message.term < core.term():
            self._send(peer, m.NewerTerm(core.term()))
            return
        granted = grants_pre_vote(
            candidate_log=(message.last_term, message.last_index),
            own_log=self.log_end(),
            leader_heard_s_ago=self._clock.monotonic() - self._leader_heard_s,
            election_s_min=settings.election_s_min,
            leads_with_quorum=self._membership.leads_with_quorum(settings.election_s_min),
        )
        if granted and self._may_elect(message.last_index, message.last_term):
            self._send(peer, m.PreVoteOk(message.term))

    def on_pre_vote_ok(self, peer: NodeId, message: m.PreVoteOk) -> None:
        if peer in self._membership.voters:
            self._round.granted_by(peer, message.term)

    def on_request(self, peer: NodeId, message: m.RequestVote) -> None:
        """Handle a vote request. The candidate's log decides, even if it is not a known member."""
        self._core.take_vote_request(peer, message.term, (message.last_term, message.last_index))

    def on_vote(self, peer: NodeId, message: m.Vote) -> None:
        """Count each voter once per term. PySyncObj would count every vote message."""
        if message.term != self._core.term() or peer not in self._membership.voters:
            return
        if self._votes_term != message.term:
            self._votes_term = message.term
            self._votes.clear()
        if peer in self._votes:
            return
        self._votes.add(peer)
        self._core.receive(peer, {"type": "response_vote", "term": message.term})

    def on_transfer(self, peer: NodeId, message: m.Transfer) -> None:
        """Campaign at the leader's request, without a pre-vote."""
        if message.term == self._core.term() and peer == self._core.leader():
            self._now_term = message.term
