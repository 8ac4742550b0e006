"""P27: the status is compared with the files that exist, and the comparison detects lies."""

import pytest

from tests.support.checkers.status_truth import Facts, overstatements, understatements
from tests.support.node_sim import status_checks
from tests.support.node_sim.faults import Fault
from tests.support.node_sim.schedule import run_plain
from tests.support.node_sim.status import status

QUICK = {"load": "light", "timers": "short"}


@pytest.mark.timeout(240)
def test_blobs_reach_both_zones_after_a_short_outage_of_one():
    """P27: n2 is alone in its zone, and returns before the others would restore its replicas."""
    outage = [Fault(0.1, "isolate", "n2", "", 5.0)]

    report = run_plain(
        1, faults=outage, seconds=6.0, replicas=2, zones=2, versioning=True, timers="short"
    )

    assert not report.violations, str(report.violations[0])


@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    ("lie", "reason"),
    [
        ({"tolerance": {"blobs": 0, "catalog": 1, "zones": 1}}, "1 for zones, but it is 0"),
        ({"survives_disk_loss": True}, "any disk may be lost"),
    ],
)
def test_checker_detects_an_overstated_tolerance(lie, reason, monkeypatch):
    monkeypatch.setattr(status_checks, "status", lambda machine: status(machine) | lie)

    report = run_plain(1, faults=(), seconds=0.1, replicas=1, zones=3, destroys="nothing", **QUICK)

    assert reason in str(report.violations[0])


@pytest.mark.timeout(240)
def test_checker_detects_health_in_spite_of_a_corrupt_replica(monkeypatch):
    scrub = status_checks._scrub

    def corrupt_after_the_scrub(cluster):
        scrub(cluster)
        cluster.world.run_for(10.0)  # A slow reader would repair the replica.
        machine = cluster.machines["n1"]
        (path,) = machine.durable_files(next(iter(cluster.watch.blobs)))
        machine.disk.flip_bit(path, 1000)

    monkeypatch.setattr(status_checks, "_scrub", corrupt_after_the_scrub)

    report = run_plain(1, faults=(), seconds=0.1, **QUICK)

    assert "says healthy, but" in str(report.violations[0])


@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("claim", [False, True])
def test_checker_expects_encoded_blobs_to_survive_a_disk_only_if_new_ones_do(replicas, claim):
    nodes = {"n1", "n2", "n3"}
    facts = Facts(
        files={"blob": nodes},
        schemes={"blob": (2, 1)},
        zones=dict.fromkeys(nodes, ""),
        voters=nodes,
        replicas=replicas,
    )
    stated = {
        "node": "n1",
        "health": "healthy",
        "tolerance": {"blobs": 1, "catalog": 1},
        "survives_disk_loss": claim,
    }

    assert any(overstatements(stated, facts)) == (claim and replicas == 1)
    assert any(understatements(stated, facts)) == (not claim and replicas == 2)
