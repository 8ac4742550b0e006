"""Random faults, member changes and changes of the number of replicas on five nodes.

``scripts/simulate.py --replicas 3`` runs further seeds.
"""

from copy import replace

import pytest

from sos.catalog.rules.replicas import drops
from tests.support.node_sim.faults import Fault
from tests.support.node_sim.schedule import run_plain

FIVE = {"nodes": 5, "replicas": 3, "changes": True, "load": "light", "timers": "short"}
CHANGES = (
    Fault(0.2, "lose_disk", "n2"),
    Fault(0.5, "join_storage", "n1"),
    Fault(3.0, "set_replicas", "n1", "", 4),
    Fault(6.0, "set_replicas", "n1", "", 2),
    Fault(11.0, "remove_member", "n3"),
)


@pytest.mark.timeout(600)
def test_replicas_follow_a_join_a_wipe_a_removal_and_changes_of_their_number():
    """P1 P12 P13 P14: the cluster ends with three replicas of each blob and no other files."""
    report = run_plain(2, seconds=12.0, faults=CHANGES, destroys="disks", **FIVE)

    assert not report.violations, str(report.violations[0])
    for event in ("done_add", "disk_lost", "replica_added", "replica_dropped", "surplus_unlinked"):
        assert report.counts[event], event


@pytest.mark.timeout(600)
def test_no_promise_is_broken_with_three_replicas():
    report = run_plain(2, seconds=10.0, zones=3, disks=2, destroys="disks", **FIVE)

    assert not report.violations, f"{report.violations[0]}\nreplay: {report.replay}"


@pytest.mark.timeout(600)
def test_checker_detects_a_drop_below_the_write_quorum(monkeypatch):
    def keep_one_holder(record, **changes):
        return replace(record, holders=changes["holders"][:1])

    monkeypatch.setattr(drops, "replace", keep_one_holder)
    lowering = [Fault(0.5, "set_replicas", "n1", "", 2)]

    report = run_plain(2, faults=lowering, **FIVE)

    assert report.violations
    assert report.violations[0].promise == "P12"
