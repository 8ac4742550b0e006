"""Detects partial partitions: pairs of running members that cannot reach each other. Pure.

Each member reports its connectivity to the leader, whose warnings all nodes show. The leader's own
connections say nothing about those between followers, which are needed to elect its successor.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from sos.base.timing.clock import Clock
from sos.catalog.schema.model import Member, NodeId
from sos.cluster.peers.messages import ConnectivityReport

# A shorter partition is not reported, because a restarted member connects to the leader slightly
# before the others, and reports can be seconds old.
_PARTITION_S_MIN: Final = 10.0
_ELECTION_RISK: Final = ", and an election may need it (with three members, the next one does)"


class PartitionDetector:
    """Turns the members' connectivity reports into warnings. Runs on the leader."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # Keyed by the names of the two members.
        self._partitioned_since: dict[tuple[str, str], float] = {}
        self.warnings: list[str] = []
        # For each member, the names of the members whose blob ports it has not reached yet.
        self.untried: dict[str, list[str]] = {}

    def reset(self) -> None:
        """Discard all state when this node gains or loses leadership."""
        self._partitioned_since = {}
        self.warnings = []
        self.untried = {}

    def update(
        self, running: Sequence[Member], reports: Mapping[NodeId, ConnectivityReport]
    ) -> None:
        """Recompute the warnings.

        ``running`` lists the members that report to the leader, including the leader. ``reports``
        holds their fresh connectivity reports.
        """
        now = self._clock.monotonic()
        reported = [
            (member, reports[NodeId(member.node)]) for member in running if member.node in reports
        ]
        self.untried = {
            member.node: [
                other.name
                for other in running
                if other.node != member.node and other.node not in report.tried
            ]
            for member, report in reported
        }
        partitioned = {
            (min(member.name, other.name), max(member.name, other.name))
            for member, report in reported
            for other in running
            if other.node in report.cores
        }
        self._partitioned_since = {
            pair: self._partitioned_since.get(pair, now) for pair in sorted(partitioned)
        }
        voters = {member.name for member in running if member.is_voter}
        self.warnings = [
            f"{first} and {second} have had no connection for {now - since:.0f} s, though both run"
            f"{_ELECTION_RISK if {first, second} <= voters else ''}: restore the "
            "connection between their node ports; `sos status` on either shows the error"
            for (first, second), since in self._partitioned_since.items()
            if now - since >= _PARTITION_S_MIN
        ]
        for target in running:
            port = target.blob_address
            errors = {
                member.name: report.blob_ports[port]
                for member, report in reported
                if port in report.blob_ports
            }
            if errors:
                self.warnings.append(_closed_port(target, errors))


def _closed_port(target: Member, errors: Mapping[str, str]) -> str:
    """Describe a failing blob port. ``errors`` is keyed by the name of the probing member."""
    names = ", ".join(sorted(errors))
    return (
        f"{names} cannot reach the blob port of {target.name}, {target.blob_address} "
        f"({errors[min(errors)]}): open that port, or restart {target.name} if its machine has a "
        f"new address, unless descriptors or memory are short on {names}; until then no body "
        "above 16 KiB can be sent on that path"
    )
