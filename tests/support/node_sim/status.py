"""The status JSON of a simulated node."""

from __future__ import annotations

from typing import Any

from sos.cluster.reporting.status import formed_status
from tests.support.node_sim.machine import Machine


def status(machine: Machine) -> dict[str, Any]:
    """Return a serving node's status, without the warnings of its process."""
    assert machine.member is not None
    return formed_status(machine.member, is_ready=True, warnings=[], now_ms=0)


def warnings(machine: Machine) -> list[str]:
    """Return the node's warnings, without those of its process."""
    return list(status(machine)["warnings"])
