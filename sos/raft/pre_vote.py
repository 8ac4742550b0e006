"""Pre-vote and stickiness: who may start an election, and who would help. Pure.

Without them any higher term deposes a healthy leader, and a node with one broken link disturbs all for
ever (pysyncobj.md 1.6; Raft dissertation 9.6 and 4.2.3).
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field


@dataclass(slots=True)
class PreVoteRound:
    """The grants that a candidate has collected in one pre-vote round of ``round_s`` seconds."""

    round_s: float
    resend_s: float
    term: int = 0
    _started_s: float = float("-inf")
    _sent_s: float = float("-inf")
    _granted: set[str] = field(default_factory=set)

    def due(
        self, *, now_s: float, term: int, voters: Set[str], self_node: str, needs_all: bool = False
    ) -> bool:
        """Whether a quorum would vote for this node in ``term``. A True result ends the round.

        With ``needs_all``, every voter must grant, which shows that none has a more up-to-date log.
        """
        if self.term != term or now_s - self._started_s >= self.round_s:
            self.term, self._started_s, self._sent_s = term, now_s, float("-inf")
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
