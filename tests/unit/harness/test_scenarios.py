"""Every scenario in ``tests.support.chaos.scenarios`` is covered by a test that exists."""

from pathlib import Path

from tests.support.chaos.cluster import CRASH_POINTS, FaultRecord
from tests.support.chaos.driver import ChaosReport
from tests.support.chaos.nemeses import NEMESES
from tests.support.chaos.scenarios import BY_HAND, ELSEWHERE, SIMULATED
from tests.support.faults.plan import Fault

REPOSITORY = Path(__file__).parents[3]


def test_every_scenario_is_covered() -> None:
    """Each of the 99 scenarios has a nemesis, a dedicated test, a simulation or a manual run."""
    made = {number for nemesis in NEMESES.values() for number in nemesis.scenarios}
    assert made | set(ELSEWHERE) | SIMULATED | set(BY_HAND) == set(range(1, 100))


def test_the_named_tests_exist() -> None:
    """Otherwise, renaming or deleting a test would silently leave its scenario uncovered."""
    for number, place in ELSEWHERE.items():
        path, _, name = place.partition("::")
        assert f"def {name}(" in (REPOSITORY / path).read_text(), (number, place)
    for command in BY_HAND.values():
        assert (REPOSITORY / command.split()[0]).exists()


def _strike(kind: str, hits: int, scenarios: tuple[int, ...] = ()) -> FaultRecord:
    fault = Fault(kind=kind, target="any", start_s=0.0, stop_s=1.0, seed=1)
    return FaultRecord(fault=fault, hits=hits, scenarios=scenarios)


def test_run_reports_only_scenarios_whose_fault_fired() -> None:
    """A crash counts only for its own failpoint, and a fault without hits does not count."""
    injected_faults = [
        _strike("crash-point", 1, CRASH_POINTS["put.replicate.quorum"]),
        _strike("crash-point", 0, CRASH_POINTS["gc.before_unlink"]),
        _strike("kill-leader", 1),
        _strike("pause", 0),
    ]

    assert ChaosReport(seed=1, nodes=3, seconds=1.0, injected_faults=injected_faults).scenarios == {
        3,
        16,
    }
