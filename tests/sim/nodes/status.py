"""What `sos status` says at a simulated node."""

from __future__ import annotations

from sos.core.status import formed_status
from tests.sim.nodes.machine import Machine


def warnings(machine: Machine) -> list[str]:
    """But for those about its directory."""
    assert machine.member is not None
    return list(formed_status(machine.member, is_ready=True, warnings=[])["warnings"])
