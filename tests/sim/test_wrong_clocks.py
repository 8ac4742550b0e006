"""Simulated nodes whose wall clocks are wrong."""

from typing import Final

from tests.support.crash.calls import Run
from tests.support.node_sim.machine import Machine

_MONTH_MS: Final = 30 * 24 * 3_600_000


def _is_skewed(machine: Machine) -> bool:
    """Return whether the machine's first gateway regards its clock as skewed."""
    gateway = machine.gateways[0]
    assert gateway is not None
    assert gateway.parts is not None
    return gateway.parts.access.link.state.is_clock_off


def test_clock_stays_marked_as_skewed_while_peers_are_silent(run: Run) -> None:
    """Otherwise a write with a wrong timestamp would be committed when the peers return."""
    leader, other, late = run.roles()
    late.set_wall_clock(-_MONTH_MS)
    run.until(lambda: _is_skewed(late))
    assert not _is_skewed(leader)

    for loop in (*leader.loops(), *other.loops()):
        loop.pause()
    run.cluster.world.run_for(10.0)

    assert _is_skewed(late)


def test_member_with_a_fast_clock_is_not_left_as_the_only_one(run: Run) -> None:
    """Only the other member's clock keeps it from expiring objects and locks too early."""
    leader, other, early = run.roles()
    early.set_wall_clock(_MONTH_MS)
    run.until(lambda: _is_skewed(early))
    assert run.cluster.change({"action": "remove", "name": other.name})["state"] == "done"
    run.cluster.retire(other)
    removal = {"action": "remove", "name": leader.name}

    said = run.cluster.change(removal)

    assert said["state"] == "refused", said
    assert f"the clock of {early.name} is more than 15 minutes ahead" in said["reason"]
    early.set_wall_clock(0)
    run.until(lambda: not _is_skewed(leader))
    assert run.cluster.change(removal)["state"] == "done"
