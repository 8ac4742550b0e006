"""The status JSON of a simulated node, and other questions to its core."""

from typing import Any, Final

from sos.cluster.reporting.status import formed_status
from tests.support.node_sim.machine import Machine

_ANSWER_S: Final = 3.0
ONE_SPARE = {"blobs": 1, "catalog": 1, "zones": None}


def status(machine: Machine) -> dict[str, Any]:
    """Return a serving node's status, without the warnings of its process."""
    assert machine.member is not None
    return formed_status(machine.member, is_ready=True, warnings=[], now_ms=0)


def ask_core(machine: Machine, ask) -> list[Any]:
    """Run the coroutine ``ask(core)`` in a core. The returned list receives the answer."""
    core, answers = machine.core, []

    async def run() -> None:
        answers.append(await ask(core))

    core.loop.call_soon(lambda: core.loop.create_task(run()))
    return answers


def ask_statuses(cluster) -> dict[str, dict[str, Any]]:
    """Return what `sos status` gets from each member that answers in time, by name."""
    asked = {
        name: ask_core(machine, lambda core: core.status())
        for name, machine in cluster.machines.items()
        if machine.member is not None and machine.core.loop.runs
    }
    cluster.world.wait_for(lambda: all(asked.values()), _ANSWER_S)
    return {name: answers[0] for name, answers in asked.items() if answers}


def warnings(machine: Machine) -> list[str]:
    """Return the node's warnings, without those of its process."""
    return list(status(machine)["warnings"])
