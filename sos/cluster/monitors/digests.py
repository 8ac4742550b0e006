"""Detects diverged catalogs by comparing the members' digests at equal log indexes."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from sos.base.errors import EXIT_DAMAGE, FatalStop
from sos.base.reporting.telemetry import log
from sos.catalog.schema.model import NodeId
from sos.cluster.bootstrap.quarantine import ONLY_COPY
from sos.cluster.peers.messages import NodeReport
from sos.cluster.peers.state import PeerState
from sos.raft.member_list import MemberList

_REPORTED_DIGESTS: Final = 4


class DigestMonitor:
    """Holds this node's recent catalog digests and compares them with its peers' reports."""

    def __init__(self, node: NodeId, peers: PeerState) -> None:
        self._node = node
        self._peers = peers
        self._own: dict[int, bytes] = {}
        # The members whose digest differs, each with the log index of the difference.
        self.diverged: dict[NodeId, int] = {}

    def recent(self) -> tuple[tuple[int, bytes], ...]:
        """Return the (index, digest) pairs for this node's next report."""
        return tuple(self._own.items())[-_REPORTED_DIGESTS:]

    def compare(self, own: dict[int, bytes], members: MemberList) -> None:
        """Record ``own`` and compare it. Raises: FatalStop, if a majority has another digest."""
        self._own = own
        others = [NodeId(row.node) for row in members.members if row.node != self._node]
        reports = {node: self._peers.report(node) for node in others}
        voters = members.voters
        voter_reports = [
            report for node, report in reports.items() if report is not None and node in voters
        ]
        check_digests(own, voter_reports, majority=members.majority)
        before = self.diverged
        self.diverged = diverged_members(own, reports, self.diverged)
        for node, index in self.diverged.items():
            if node not in before:
                log.error("core.digests.differ", member=node, index=index)


def check_digests(own: Mapping[int, bytes], others: Sequence[NodeReport], *, majority: int) -> None:
    """Raise FatalStop if a majority of the voters agrees on a digest that differs from ``own``.

    The leader's digest counts no more than any other, or a corrupt leader would stop all healthy
    members. Without a majority, no node stops until a further report settles the matter.
    """
    theirs = [dict(report.digests) for report in others]
    for index, mine in own.items():
        votes = Counter([mine, *(digests[index] for digests in theirs if index in digests)])
        digest, count = votes.most_common(1)[0]
        if digest != mine and count >= majority:
            raise FatalStop(
                f"{ONLY_COPY} of some writes may be here: the catalog of this node differs from "
                f"that of {count} others at log index {index}",
                exit_code=EXIT_DAMAGE,
            )


def diverged_members(
    own: Mapping[int, bytes],
    others: Mapping[NodeId, NodeReport | None],
    before: Mapping[NodeId, int],
) -> dict[NodeId, int]:
    """Return the members whose digest differs, each with the log index of the difference.

    A member in ``before`` stays in the result until it agrees at that index or a later one,
    because under load two nodes rarely report the same index.
    """
    found: dict[NodeId, int] = {}
    for node, report in others.items():
        theirs = {} if report is None else dict(report.digests)
        shared = max(own.keys() & theirs.keys(), default=-1)
        if own.get(shared) != theirs.get(shared):
            found[node] = shared
        elif node in before and shared < before[node]:
            found[node] = before[node]
    return found
