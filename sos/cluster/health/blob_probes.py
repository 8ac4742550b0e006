"""Whether this node's gateway reaches the blob ports of members and, if it leads, of nodes that are to become ones (docs/decisions/0092).

The log comes to a newcomer over a connection that it made itself; blobs are sent to the address that it tells. And a member whose
blob port is closed misses no entry of the log.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from sos.base.clock import Clock
from sos.catalog.schema.model import NodeId
from sos.cluster.health.under_replication import StartJob
from sos.cluster.membership.join_candidates import Newcomer
from sos.raft.members import Member

_PROBE_PERIOD_S: Final = 10.0  # after a member has answered
_FAILURES_MIN: Final = 4  # in a row: a gateway that starts again is no trouble


@dataclass(slots=True)
class _Probe:
    error: str | None = ""  # None: it has answered
    is_running: bool = False
    has_answered: bool = False  # ever
    failures: int = 0
    due_at: float = 0.0


class Reach:
    """Driven twice a second; one answer is enough for as long as a learner stays one."""

    def __init__(self, start_job: StartJob, clock: Clock) -> None:
        self._start_job = start_job
        self._clock = clock
        self._learner_probes: dict[Newcomer, _Probe] = {}
        self._member_probes: dict[Member, _Probe] = {}

    def update(self, learners: Mapping[NodeId, Newcomer]) -> None:
        """Ask those of ``learners`` that have not answered, and forget all others."""
        self._learner_probes = {
            one: self._learner_probes.get(one) or _Probe() for one in learners.values()
        }
        for learner, probe in self._learner_probes.items():
            if probe.error is not None and not probe.is_running:
                self._send_probe("try_out", learner, probe)

    def probe_members(self, members: Iterable[Member]) -> None:
        """Ask ``members``, which run, at once and then now and then; and forget all others."""
        now = self._clock.monotonic()
        self._member_probes = {one: self._member_probes.get(one) or _Probe() for one in members}
        for member, probe in self._member_probes.items():
            if now >= probe.due_at and not probe.is_running:
                self._send_probe("ping", member, probe)

    def _send_probe(self, job: str, target: Newcomer | Member, probe: _Probe) -> None:
        def ended(is_done: bool, values: dict[str, Any]) -> None:
            probe.is_running = False
            if is_done:
                probe.error, probe.failures, probe.has_answered = None, 0, True
                probe.due_at = self._clock.monotonic() + _PROBE_PERIOD_S
            else:
                probe.error = str(values["error"]).removeprefix("PeerUnreachable: ")
                probe.failures += 1

        arguments = {"node": target.node, "address": target.blob_address}
        probe.is_running = self._start_job(job, arguments, ended) is not None

    def unreached(self) -> dict[NodeId, str]:
        """Learners that have not answered, and why; empty while the first question is under way."""
        return {
            one.node: probe.error
            for one, probe in self._learner_probes.items()
            if probe.error is not None
        }

    def confirmed_members(self) -> tuple[NodeId, ...]:
        """Members that have answered at least once since this node hears them."""
        probes = self._member_probes.items()
        return tuple(NodeId(one.node) for one, probe in probes if probe.has_answered)

    def failing_ports(self) -> dict[str, str]:
        """The blob addresses of members that do not answer, and why."""
        return {
            one.blob_address: probe.error or ""
            for one, probe in self._member_probes.items()
            if probe.failures >= _FAILURES_MIN
        }
