"""Probes the blob ports of the members and, on the leader, of the learners.

A working Raft connection proves nothing about the blob port. A learner receives the log over a
connection that it opened itself, but blobs are sent to the address that it advertises. Likewise, a
member with a blocked blob port misses no log entries.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct

from sos.base.timing.clock import Clock
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.errors import PeerUnreachable
from sos.catalog.schema.model import Member, NodeId
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.cluster.schedulers.jobs import Jobs, JobSlot
from sos.link.jobs import Job, JobFailed
from sos.service.replicas.peers import MemberAddresses

_PROBE_PERIOD_S: Final = 10.0  # The delay after a successful probe of a member.
# Fewer consecutive failures are not reported, because the peer's gateway may just be restarting.
_FAILURES_MIN: Final = 4


class ProbeBlobPort(Job[None, str | None], frozen=True):
    """Returns why ``node`` does not answer at ``address``, or None if it does."""

    node: NodeId
    address: str
    is_learner: bool = False

    async def run(self, peers: PeerClient, members: MemberAddresses) -> str | None:
        probe = peers.try_out if self.is_learner else peers.ping
        try:
            await probe(members.at(self.node, self.address))
        except PeerUnreachable as error:
            return str(error)
        return None


class _Probe(Struct):
    slot: JobSlot[None, str | None]
    error: str | None = ""  # None after a success; empty before the first result.
    has_answered: bool = False  # At least one probe has succeeded.
    failures: int = 0
    due_at: float = 0.0


class BlobProbes:
    """Schedules the probes, which gateway 0 sends. Called twice a second."""

    def __init__(self, jobs: Jobs, clock: Clock) -> None:
        self._jobs = jobs
        self._clock = clock
        self._learner_probes: dict[JoinCandidate, _Probe] = {}
        self._member_probes: dict[Member, _Probe] = {}

    def update(self, learners: Mapping[NodeId, JoinCandidate]) -> None:
        """Probe each learner until it has answered once, and forget former learners."""
        self._learner_probes = {
            learner: self._learner_probes.get(learner) or _Probe(JobSlot(self._jobs))
            for learner in learners.values()
        }
        for learner, probe in self._learner_probes.items():
            if probe.error is not None:
                job = ProbeBlobPort(learner.node, learner.blob_address, is_learner=True)
                self._send_probe(job, probe)

    def probe_members(self, members: Iterable[Member]) -> None:
        """Probe these running members at once and then periodically, and forget all others."""
        now = self._clock.monotonic()
        self._member_probes = {
            member: self._member_probes.get(member) or _Probe(JobSlot(self._jobs))
            for member in members
        }
        for member, probe in self._member_probes.items():
            if now >= probe.due_at:
                self._send_probe(ProbeBlobPort(NodeId(member.node), member.blob_address), probe)

    def _send_probe(self, job: ProbeBlobPort, probe: _Probe) -> None:
        def ended(failure: str | JobFailed | None) -> None:
            if failure is None:
                probe.error = None
                probe.failures = 0
                probe.has_answered = True
                probe.due_at = self._clock.monotonic() + _PROBE_PERIOD_S
            else:
                probe.error = str(failure)
                probe.failures += 1

        probe.slot.start(job, ended)

    def unreached(self) -> dict[NodeId, str]:
        """Return the error of each learner that has not answered, or "" during its first probe."""
        return {
            learner.node: probe.error
            for learner, probe in self._learner_probes.items()
            if probe.error is not None
        }

    def confirmed_members(self) -> tuple[NodeId, ...]:
        """Return the members that have answered a probe since they were last connected."""
        probes = self._member_probes.items()
        return tuple(NodeId(member.node) for member, probe in probes if probe.has_answered)

    def failing_ports(self) -> dict[str, str]:
        """Return the error of each member's blob address that keeps failing."""
        return {
            member.blob_address: probe.error or ""
            for member, probe in self._member_probes.items()
            if probe.failures >= _FAILURES_MIN
        }
