"""What `sos status` says at a simulated node."""

from __future__ import annotations

from typing import Any

from sos.cluster.health.status import formed_status
from tests.support.node_sim.machine import Machine


def status(machine: Machine) -> dict[str, Any]:
    """Of a node that serves; without the warnings about its directory."""
    assert machine.member is not None
    return formed_status(machine.member, is_ready=True, warnings=[])


def warnings(machine: Machine) -> list[str]:
    """But for those about its directory."""
    return list(status(machine)["warnings"])
