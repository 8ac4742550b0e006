"""Adds pre-vote, leader stickiness, vote deduplication and leadership transfer to elections.

Without pre-vote and stickiness, any higher term deposes a healthy leader, and a node with one
broken connection disrupts the cluster indefinitely (Raft dissertation 9.6 and 4.2.3).

When its election timeout expires, a voter first asks whether the others would vote for it, without
raising its term. A peer agrees only if the candidate's log is up to date and the peer has not heard
from a leader within the minimum election timeout. A closed connection to the leader shortens both
waits. A leadership transfer skips the pre-vote.
"""

from collections.abc import Callable, Set

from msgspec import Struct

from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.raft import messages as m
from sos.raft.api import Log, NodeId, RaftSettings
from sos.raft.engine import RaftEngine
from sos.raft.membership import Membership


class PreVoteRound(Struct):
    """The grants that a candidate has collected in one pre-vote round of ``round_s`` seconds."""

    round_s: float
    resend_s: float
    slowdown: Slowdown
    term: int = 0
    _started_s: float = float("-inf")
    _sent_s: float = float("-inf")
    _granted: set[str] = set()

    def due(
        self, *, now_s: float, term: int, voters: Set[str], self_node: str, needs_all: bool = False
    ) -> bool:
        """Whether a quorum would vote for this node in ``term``. A True result ends the round.

        With ``needs_all``, every voter must grant, which shows that none has a more up-to-date log.
        """
        if self.term != term or now_s - self._started_s >= self.slowdown.stretched(self.round_s):
            self.term = term
            self._started_s = now_s
            self._sent_s = float("-inf")
            self._granted = {self_node}
        granted = len(self._granted & voters)
        if granted * 2 <= len(voters) or (needs_all and granted < len(voters)):
            return False
        self.term = 0
        return True

    def ask(self, *, now_s: float) -> bool:
        """Whether to send or resend the request. Peers ignore a request that arrives too early."""
        if now_s - self._sent_s < self.resend_s:
            return False
        self._sent_s = now_s
        return True

    def granted_by(self, node: str, term: int) -> None:
        if term == self.term:
            self._granted.add(node)


def grants_pre_vote(
    *,
    candidate_log: tuple[int, int],
    own_log: tuple[int, int],
    leader_heard_s_ago: float,
    election_s_min: float,
    leads_with_quorum: bool,
) -> bool:
    """Whether to grant a pre-vote. Each log is given as (last term, last index).

    As with votes, it does not matter whether the candidate is in this node's member list.
    """
    if candidate_log < own_log:
        return False
    return leader_heard_s_ago >= election_s_min and not leads_with_quorum


class Election:
    """Decides when this node campaigns, and answers other candidates."""

    def __init__(
        self,
        *,
        engine: RaftEngine,
        log: Log,
        membership: Membership,
        send: m.Send,
        clock: Clock,
        slowdown: Slowdown,
        settings: RaftSettings,
        may_elect: Callable[[int, int], bool],
    ) -> None:
        self._engine = engine
        self._log = log
        self._membership = membership
        self._send = send
        self._clock = clock
        self._slowdown = slowdown
        self._settings = settings
        self._may_elect = may_elect
        self._leader_heard_s = clock.monotonic()
        self._round = PreVoteRound(
            round_s=settings.election_s_min, resend_s=settings.heartbeat_s, slowdown=slowdown
        )
        self._votes: set[NodeId] = set()
        self._votes_term = 0
        # The term of the leader that asked this node to campaign at once, if any.
        self._transfer_term: int | None = None

    def log_end(self) -> tuple[int, int]:
        """(term, index) of the last entry. A more up-to-date log compares greater."""
        last = self._log.last_index
        return self._log.term_at(last), last

    def may_campaign(self) -> bool:
        """Run the pre-vote after an election timeout. Returns True once a quorum has granted it."""
        membership = self._membership
        if not membership.is_voter:
            return False  # Only a voter campaigns, so an empty node waits.
        if self._log.synced_index < self._log.last_index:
            return False  # The disk may hang, and this node could then commit nothing.
        if self._transfer_term is not None:
            self._transfer_term = None
            return True
        log_term, log_index = self.log_end()
        if not self._may_elect(log_index, log_term):
            return False
        now = self._clock.monotonic()
        term = self._engine.term + 1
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

    def tick(self) -> None:
        """Expire the election timeout if the leader has requested a transfer to this node."""
        if self._transfer_term is None:
            return
        if self._engine.is_leader or self._engine.term != self._transfer_term:
            # The request is from an earlier term, and other nodes may have led since.
            self._transfer_term = None
        else:
            self._engine.campaign_within(-1.0)

    def heard_leader(self) -> None:
        self._leader_heard_s = self._clock.monotonic()

    @property
    def leader_silent_s(self) -> float:
        """Seconds since the last message from a leader. The engine still names a silent leader."""
        return self._clock.monotonic() - self._leader_heard_s

    def begin_first(self) -> None:
        """Hold a new cluster's first election early. A sole voter campaigns at once."""
        self.leader_is_gone()
        if len(self._membership.voters) == 1:
            self._engine.campaign_within(0.0)

    def leader_is_gone(self) -> None:
        """Shorten the election timeout, because the leader's connection closed.

        If the leader is still alive, the pre-vote fails and no harm is done.
        """
        self._leader_heard_s = float("-inf")
        spread_s = self._slowdown.stretched(self._settings.election_s_min) / 2
        self._engine.campaign_within(self._engine.random_s(spread_s / 20, spread_s))

    def connected(self, peer: NodeId) -> None:
        """Repeat an open election's request or vote. Saving a vote can outlast a connection."""
        engine = self._engine
        if engine.is_candidate() and peer in self._membership.voters:
            log_term, log_index = self.log_end()
            self._send(peer, m.RequestVote(engine.term, log_index, log_term))
        elif engine.leader() is None and engine.has_voted_for(peer):
            self._send(peer, m.Vote(engine.term))

    def on_pre_vote(self, peer: NodeId, message: m.PreVote) -> None:
        engine = self._engine
        settings = self._settings
        if message.term < engine.term:
            self._send(peer, m.NewerTerm(engine.term))
            return
        granted = grants_pre_vote(
            candidate_log=(message.last_term, message.last_index),
            own_log=self.log_end(),
            leader_heard_s_ago=self._clock.monotonic() - self._leader_heard_s,
            election_s_min=self._slowdown.stretched(settings.election_s_min),
            leads_with_quorum=self._membership.leads_with_quorum(
                self._slowdown.stretched(settings.election_s_min)
            ),
        )
        if granted and self._may_elect(message.last_index, message.last_term):
            self._send(peer, m.PreVoteOk(message.term))

    def on_pre_vote_ok(self, peer: NodeId, message: m.PreVoteOk) -> None:
        if peer in self._membership.voters:
            self._round.granted_by(peer, message.term)

    def on_request(self, peer: NodeId, message: m.RequestVote) -> None:
        """Handle a vote request. The candidate's log decides, even if it is not a known member."""
        self._engine.take_vote_request(peer, message.term, (message.last_term, message.last_index))

    def on_vote(self, peer: NodeId, message: m.Vote) -> None:
        """Count each voter once per term. PySyncObj would count every vote message."""
        if message.term != self._engine.term or peer not in self._membership.voters:
            return
        if self._votes_term != message.term:
            self._votes_term = message.term
            self._votes.clear()
        if peer in self._votes:
            return
        self._votes.add(peer)
        self._engine.receive(peer, {"type": "response_vote", "term": message.term})

    def on_transfer(self, peer: NodeId, message: m.Transfer) -> None:
        """Campaign at the leader's request, without a pre-vote."""
        if message.term == self._engine.term and peer == self._engine.leader():
            self._transfer_term = message.term
