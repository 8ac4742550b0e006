"""P27: the reports are compared with the facts and acted on, and the checks detect lies."""

from unittest.mock import AsyncMock

import pytest

from tests.support.checkers.status_truth import Facts, overstatements, understatements
from tests.support.node_sim import report_actions, status_checks
from tests.support.node_sim.faults import Fault
from tests.support.node_sim.outages import ACTIONS, MINUTE_S, STOP_OF_HUNG, YEAR_S
from tests.support.node_sim.processes import SimCore
from tests.support.node_sim.schedule import run_plain, run_seed
from tests.support.node_sim.status import ask_statuses, status
from tests.support.raft_sim.reports import check_runs
from tests.support.seeds import seed_of

QUICK = {"load": "light", "timers": "short"}
STOP, TOLERANCE, HEALTH = (Fault(0.0, kind, "n1") for kind in ACTIONS)
STOP_HUNG = Fault(0.0, STOP_OF_HUNG, "n1")
WRITING = Fault(0.0, "keep_writing", "n1", amount=2.0)
ENCODED = {"erasure": "2+1"}
# The counts that show what the operator was told, and did.
STOPPED, REFUSED = "stopped_as_permitted", "stop_refused"
FAILED, NO_SPARE = "failed_as_tolerated", "no_tolerance_stated"
SERVED, UNHEALTHY = "served_as_healthy", "health_denied"


def hang(*targets, devices="all", kind="disk_hangs"):
    return [Fault(0.0, kind, target, devices) for target in targets]


def empty(*targets, devices="all"):
    return [Fault(0.0, "files_emptied", target, devices) for target in targets]


def wrong_start(error_s, *targets):
    return [Fault(0.0, "wrong_start", target, amount=error_s) for target in targets]


def sleep(spin_up_s):
    return Fault(0.0, "disks_sleep", "n1", amount=spin_up_s)


def run_outage(outage, steps, **choices):
    return run_plain(1, faults=steps, outage=outage, seconds=0.1, threads=True, **QUICK | choices)


def check_outage(outage, case, record_property):
    """Each case has its choices, its steps, and the counts that show which actions were taken."""
    choices, steps, expected = case
    report = run_outage(outage, steps, **choices)
    check_runs([report], record_property, [*expected, SERVED, "known_object_read", "outage_ended"])


ALL = ("n1", "n2", "n3")
FOLLOWERS = ("follower", "follower")
HUNG = {
    "follower": ({}, [*hang("follower"), STOP, TOLERANCE, HEALTH], [REFUSED, FAILED, UNHEALTHY]),
    "idle leader": ({}, [*hang("leader"), TOLERANCE, STOP], [FAILED, REFUSED]),
    "both followers": ({}, [*hang(*FOLLOWERS), STOP, TOLERANCE], [REFUSED, NO_SPARE]),
    "both followers under load": (
        {},
        [*hang(*FOLLOWERS), WRITING, TOLERANCE, HEALTH, STOP],
        [NO_SPARE, UNHEALTHY, REFUSED],
    ),
    "both idle followers": ({}, [*hang(*FOLLOWERS), HEALTH, TOLERANCE], [UNHEALTHY, NO_SPARE]),
    "stop of the hung one": (ENCODED, [*hang("follower"), STOP_HUNG], ["hung_member_stopped"]),
    "stop of one of two hung": ({}, [*hang(*FOLLOWERS), STOP_HUNG], ["hung_member_kept"]),
    "all": ({}, [WRITING, *hang(*ALL), HEALTH, TOLERANCE], [UNHEALTHY, NO_SPARE]),
    "only node": ({"nodes": 1}, [*hang("n1"), WRITING, HEALTH], [UNHEALTHY]),
    "only idle node": ({"nodes": 1}, [*hang("n1"), HEALTH], [UNHEALTHY]),
    "idle disk returns errors": (
        {},
        [*hang("leader", kind="disk_fails"), TOLERANCE, HEALTH],
        ["stopped_by_dead_disk", FAILED, UNHEALTHY],
    ),
    "journal": ({"disks": 2}, [*hang("follower", devices="data"), STOP], [REFUSED]),
    "blob disks": (
        {"disks": 2, **ENCODED},
        [*hang("n1", "n2", devices="blob"), STOP, TOLERANCE, HEALTH],
        ["dead_disk_used", UNHEALTHY],
    ),
    "one of five": ({"nodes": 5}, [*hang("follower"), STOP, TOLERANCE], [STOPPED, FAILED]),
    "three of five": (
        {"nodes": 5, "erasure": "3+2"},
        [*hang(*FOLLOWERS, "follower"), WRITING, TOLERANCE, STOP],
        [NO_SPARE, REFUSED],
    ),
}
EMPTIED = {
    "fragments": (ENCODED, [*empty("n2"), STOP, TOLERANCE], [STOPPED]),
    "replicas": ({"replicas": 2}, [*empty("n2"), TOLERANCE, STOP], [FAILED, STOPPED]),
    "one blob disk": ({"disks": 2, **ENCODED}, [*empty("n2", devices="blob"), STOP], [STOPPED]),
    "two of five": ({"nodes": 5, "erasure": "3+2"}, [*empty("n1", "n4"), TOLERANCE], [FAILED]),
    "too many": (ENCODED, [*empty("n1", "n2"), STOP, HEALTH], [REFUSED, "outage_lost_data"]),
    "only node": ({"nodes": 1}, [*empty("n1"), HEALTH], [UNHEALTHY, "outage_lost_data"]),
}
ASLEEP = {
    "slow spin-up": ({}, [sleep(25.0), STOP, TOLERANCE, HEALTH], ["disk_spun_up", STOPPED, FAILED]),
    "one hangs": (ENCODED, [sleep(14.0), *hang("follower"), STOP, HEALTH], [REFUSED, UNHEALTHY]),
    "one fails": ({}, [sleep(14.0), *hang("follower", kind="disk_fails"), STOP], [REFUSED]),
    "blob disks hang": (
        {"disks": 2, **ENCODED},
        [sleep(5.0), *hang("n1", "n2", devices="blob"), STOP],
        ["dead_disk_used"],
    ),
    "all hang": ({}, [sleep(5.0), *hang(*ALL), TOLERANCE, HEALTH], [NO_SPARE, UNHEALTHY]),
    "only node": ({"nodes": 1}, [sleep(25.0), HEALTH], ["disk_spun_up"]),
}
CLOCKS = {
    "one ahead": ({}, [*wrong_start(YEAR_S, "leader"), STOP, TOLERANCE], []),
    "one behind": ({}, [*wrong_start(-20 * MINUTE_S, "n2"), STOP, TOLERANCE], []),
    "majority ahead": ({}, [*wrong_start(10 * YEAR_S, "n1", "n2"), WRITING, STOP], []),
    "majority behind": ({"nodes": 5}, [*wrong_start(-YEAR_S, *ALL), WRITING, STOP], []),
    "all ahead": (ENCODED, [*wrong_start(YEAR_S, *ALL), WRITING, TOLERANCE], []),
    "all behind": ({}, [*wrong_start(-YEAR_S, *ALL), WRITING, STOP], []),
    "only node ahead": ({"nodes": 1}, [*wrong_start(120 * MINUTE_S, "n1"), WRITING], []),
    "only node behind": ({"nodes": 1}, [*wrong_start(-YEAR_S, "n1"), WRITING], []),
}


@pytest.mark.timeout(240)
@pytest.mark.parametrize("case", HUNG)
def test_reports_can_be_relied_on_while_disks_hang(case, record_property):
    """P27."""
    check_outage("hung", HUNG[case], record_property)


@pytest.mark.timeout(240)
@pytest.mark.parametrize("case", EMPTIED)
def test_reports_can_be_relied_on_after_a_crash_has_emptied_files(case, record_property):
    """P27."""
    check_outage("emptied", EMPTIED[case], record_property)


@pytest.mark.timeout(240)
@pytest.mark.parametrize("case", ASLEEP)
def test_reports_can_be_relied_on_while_disks_sleep(case, record_property):
    """P27."""
    check_outage("asleep", ASLEEP[case], record_property)


@pytest.mark.timeout(240)
@pytest.mark.parametrize("case", CLOCKS)
def test_store_serves_and_doctor_names_a_wrong_clock(case, record_property):
    choices, steps, expected = CLOCKS[case]
    expected = [*expected, "wrong_clock_named", "served_with_wrong_clock"]

    check_outage("clocks", (choices, steps, expected), record_property)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("outage", ["hung", "emptied", "asleep", "clocks", "mixed"])
def test_reports_can_be_relied_on_in_a_random_outage(outage, record_property):
    """P27: seeds run in order until the operator has taken each action."""
    reports = (run_seed(seed_of(case), outage=outage) for case in range(400, 420))

    check_runs(reports, record_property, ["stopped_after_outage", FAILED, SERVED], seeds_min=2)


@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    ("reasons", "steps", "violation"),
    [
        ([], [*hang("follower"), STOP], "may stop, but then a PUT"),
        (["never"], [], "no member may stop"),
    ],
    ids=["always", "never"],
)
def test_checker_detects_a_fixed_answer_of_may_stop(reasons, steps, violation, monkeypatch):
    monkeypatch.setattr(SimCore, "may_stop", AsyncMock(return_value=reasons))

    assert violation in str(run_outage("hung", steps).violations[0])


@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    ("lie", "steps", "violation"),
    [
        ({"tolerance": {"blobs": 1, "catalog": 1}}, [*hang("follower"), TOLERANCE], "but without"),
        ({"health": "healthy"}, [*hang(*ALL), HEALTH], "says healthy, but then a PUT"),
    ],
    ids=["tolerance", "health"],
)
def test_acting_on_a_false_status_fails(lie, steps, violation, monkeypatch):
    """Only the operator gets the false status, so no comparison with the facts can reveal it."""

    def lying(cluster):
        return {name: stated | lie for name, stated in ask_statuses(cluster).items()}

    monkeypatch.setattr(report_actions, "ask_statuses", lying)

    assert violation in str(run_outage("hung", steps, **ENCODED).violations[0])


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
