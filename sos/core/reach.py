"""Whether the leader's gateway reaches the blob ports of nodes that are to become members (docs/decisions/0092).

The log comes to a newcomer over a connection that it made itself; blobs are sent to the address that it tells.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from sos.catalog.model import NodeId
from sos.core.newcomers import Newcomer
from sos.core.risk import StartJob


@dataclass(slots=True)
class _Probe:
    trouble: str | None = ""  # None: it has answered
    is_running: bool = False


class Reach:
    """Driven twice a second while this node leads; one answer is enough for as long as a learner stays one."""

    def __init__(self, start_job: StartJob) -> None:
        self._start_job = start_job
        self._probes: dict[Newcomer, _Probe] = {}

    def update(self, learners: Mapping[NodeId, Newcomer]) -> None:
        """Ask those of ``learners`` that have not answered, and forget all others."""
        self._probes = {one: self._probes.get(one) or _Probe() for one in learners.values()}
        for learner, probe in self._probes.items():
            if probe.trouble is not None and not probe.is_running:
                self._ask(learner, probe)

    def _ask(self, learner: Newcomer, probe: _Probe) -> None:
        def ended(is_done: bool, values: dict[str, Any]) -> None:
            probe.is_running = False
            probe.trouble = (
                None if is_done else str(values["error"]).removeprefix("PeerUnreachable: ")
            )

        arguments = {"node": learner.node, "address": learner.blob_address}
        probe.is_running = self._start_job("ping", arguments, ended) is not None

    def unreached(self) -> dict[NodeId, str]:
        """Learners that have not answered, and why; empty while the first question is under way."""
        return {
            one.node: probe.trouble
            for one, probe in self._probes.items()
            if probe.trouble is not None
        }
