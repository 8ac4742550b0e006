"""Whole nodes whose wall clocks are wrong (decision 107). Times are virtual."""

from __future__ import annotations

from typing import Final

from tests.support.crash.calls import Run
from tests.support.node_sim.machine import Machine

_MONTH_MS: Final = 30 * 24 * 3_600_000


def _is_told_off(machine: Machine) -> bool:
    """What its first gateway goes by."""
    gateway = machine.gateways[0]
    assert gateway is not None
    assert gateway.parts is not None
    return gateway.parts.access.link.state.is_clock_off


def test_a_clock_stays_wrong_while_nobody_is_heard(run: Run) -> None:
    """Else a write that it dated meanwhile would be committed as soon as the others are back."""
    leader, other, late = run.roles()
    late.set_wall_clock(-_MONTH_MS)
    run.until(lambda: _is_told_off(late))
    assert not _is_told_off(leader)

    for loop in (*leader.loops(), *other.loops()):
        loop.pause()
    run.cluster.world.run_for(10.0)

    assert _is_told_off(late)


def test_a_clock_that_is_ahead_is_not_left_alone(run: Run) -> None:
    """Only the other clock keeps it from letting go of what lifecycle rules and locks still hold."""
    leader, other, early = run.roles()
    early.set_wall_clock(_MONTH_MS)
    run.until(lambda: _is_told_off(early))
    assert run.cluster.change({"action": "remove", "name": other.name})["state"] == "done"
    run.cluster.retire(other)
    removal = {"action": "remove", "name": leader.name}

    said = run.cluster.change(removal)

    assert said["state"] == "refused", said
    assert f"the clock of {early.name} is more than 15 minutes ahead" in said["reason"]
    early.set_wall_clock(0)
    run.until(lambda: not _is_told_off(leader))
    assert run.cluster.change(removal)["state"] == "done"
