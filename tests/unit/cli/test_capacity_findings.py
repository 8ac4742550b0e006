"""What `sos doctor` and `sos status` say about replicas, disks and balance."""

import click
import pytest
from msgspec.structs import replace

from sos.base.reporting.status_warnings import StatusWarning, WarningCode
from sos.cli.layout import lay_out
from sos.cli.operations.status import render
from sos.shared.redundancy import Scheme
from sos.status.capacity import usable_bytes
from sos.status.capacity_types import (
    BlobDisk,
    MoveProgress,
    ReplicationStatus,
    StorageReport,
)
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Severity
from sos.status.doctor.runbooks import Runbook
from sos.status.status_types import ClusterStatus, MemberStatus, to_document
from sos.status.stop_check import reasons_not_to_stop
from sos.status.summary import health_of
from sos.status.tolerance import failure_tolerance, survives_disk_loss

DISK = BlobDisk(path="/a", total_bytes=1000, used_bytes=100, free_bytes=900)
STORAGE = StorageReport(disks=[DISK], capacity_bytes=1000)
FAILED = replace(STORAGE, disks=[DISK, BlobDisk(path="/[b]\x1b", state="failed", error="EIO")])
SHORT = {"under_replicated_blobs": 7, "needs_repair": True, "fewest_replicas": 2}
REPAIR = MoveProgress(phase="repair", blobs_done=3, blobs_total=10, eta_s=180)


def status(last=None, *, voters=5, zones="", **counts):
    """Return the status of five members with three replicas. ``last`` changes the last row."""
    rows = [
        MemberStatus(
            name=f"n{number + 1}",
            reachable=True,
            voter=number < voters,
            role="voter" if number < voters else "storage",
            zone=zones[number : number + 1],
            in_sync=True,
            blobs_missing=0,
            replica_bytes=100,
            storage=STORAGE,
        )
        for number in range(5)
    ]
    rows[-1] = replace(rows[-1], **(last or {}))
    settled = ReplicationStatus(
        replicas=3, repair_after_s=600, under_replicated_blobs=0, fewest_replicas=3, fewest_zones=3
    )
    replication = replace(settled, **counts)
    return ClusterStatus(
        cluster_id="00",
        node="n1@0",
        leader="n1@0",
        ready=True,
        members=rows,
        blobs_at_risk=0,
        unreachable_blobs=0,
        replication=replication,
        tolerance=failure_tolerance(rows, replication),
    )


def findings(state):
    return diagnose(to_document(state))


@pytest.mark.parametrize(
    "state", [status(), status(voters=3, zones="abcab"), status(under_replicated_blobs=2)]
)
def test_settled_cluster_and_its_newest_writes_are_healthy(state):
    assert (findings(state), health_of(state)) == ([], "healthy")


@pytest.mark.parametrize(
    ("state", "runbook", "words"),
    [
        (status(**SHORT, progress=REPAIR), Runbook.UNDER_REPLICATED, "about 3 min left"),
        (status(**SHORT, replicas="all"), Runbook.UNDER_REPLICATED, "on every member"),
        (status(under_replicated_blobs=None, is_indexing=True), Runbook.CHECKS_PENDING, "indexed"),
        (status(blobs_short_of_zones=4, needs_repair=True), Runbook.ZONES, "4 blobs have replicas"),
        (status({"storage": FAILED}), Runbook.BLOB_DISK_FAILED, "of n5 has failed: EIO"),
        (status({"disk_low": True}), Runbook.DISK_LOW, "other members take the new replicas"),
    ],
)
def test_no_restart_is_advised_although_all_members_are_in_sync(state, runbook, words):
    (finding,) = findings(state)
    assert (finding.severity, finding.runbook) == (Severity.AT_RISK, runbook)
    assert words in finding.what
    assert health_of(state) == "degraded"


@pytest.mark.parametrize(
    ("state", "severity", "runbook"),
    [
        (status(replicas=1, fewest_replicas=1), Severity.AT_RISK, Runbook.TOO_FEW_REPLICAS),
        (status(voters=1), Severity.AT_RISK, Runbook.TOO_FEW_MEMBERS),
        (status(progress=replace(REPAIR, stalled_s=400)), Severity.AT_RISK, Runbook.REPAIR_STALLED),
        (status({"replica_bytes": 600}), Severity.NOTE, Runbook.IMBALANCE),
        (status(zones="aaabc"), Severity.NOTE, Runbook.ZONES),
    ],
)
def test_layout_and_progress_findings(state, severity, runbook):
    (finding,) = findings(state)
    assert (finding.severity, finding.runbook) == (severity, runbook)


@pytest.mark.parametrize(
    ("voters", "fewest", "margin"),
    [(5, 2, "1 more may"), (3, 2, "1 more may"), (5, 1, "no further"), (5, None, "no further")],
)
def test_margin_after_a_failure_follows_the_blobs_and_the_voters(voters, fewest, margin):
    state = status({"reachable": False}, voters=voters, **SHORT | {"fewest_replicas": fewest})
    down, short = findings(state)
    assert margin in down.what
    assert short.do.startswith("start n5, or wait: repair begins after an absence of 10 min")


@pytest.mark.parametrize(
    ("state", "survives"),
    [
        (status(), True),
        (status(**SHORT), True),
        (status(replicas=1, fewest_replicas=1), False),
        (status(**SHORT | {"fewest_replicas": 1}), False),
        (status(fewest_replicas=None), None),
        (status(fewest_replicas=0, under_replicated_blobs=None), None),
    ],
)
def test_disk_loss_is_survived_only_with_a_second_replica(state, survives):
    assert survives_disk_loss(state.members, state.replication) is survives


def test_resync_advice_counts_the_blob_disks_and_not_the_data_disk():
    behind = {"in_sync": False, "blobs_missing": 1, "bytes_missing": 1000, "free_bytes": 10**12}
    storage = replace(STORAGE, disks=[DISK, replace(DISK, path="/b")])
    (finding,) = findings(status(behind | {"storage": storage}))
    assert "enlarge the disk" in finding.do


def test_drained_disk_does_not_count_as_full():
    drained = BlobDisk(path="/b", state="drained", total_bytes=1000)
    assert findings(status({"storage": replace(STORAGE, disks=[DISK, drained])})) == []


def test_status_shows_progress_balance_and_disks_as_text():
    state = status({"storage": FAILED, "balance": 1.05}, voters=3, **SHORT, progress=REPAIR)
    text = " ".join(click.unstyle(lay_out(render(to_document(state)), 140)).split())
    assert "replicas 3, erasure off, 7 blob(s) under-replicated repair: 3 of 10 blobs" in text
    assert "n5 storage - 100 B 1000 B +5%" in text
    assert "n5 /a active 1000 B 900 B 10% n5 /[b]\\x1b FAILED" in text


def test_full_replication_is_not_healthy_without_a_census():
    counted = status(replicas="all")
    assert health_of(counted) == "healthy"
    assert health_of(replace(counted, blobs_at_risk=None)) == "degraded"


ENCODED = {"replicas": "all", "erasure": "3+2", "may_have_fragments": True, "encoded_blobs": 9}


def test_missing_fragments_are_reported_although_all_members_are_in_sync():
    state = status(**ENCODED, **SHORT | {"fewest_replicas": 1})
    assert health_of(state) == "degraded"
    assert "7 blobs do not have all replicas or fragments" in findings(state)[0].what
    assert "no spare fragment" in reasons_not_to_stop(state, "n1")[0]


def test_doctor_promises_no_repair_without_a_spare_member():
    state = replace(status({"reachable": False}, **ENCODED), blobs_at_risk=9)
    (finding,) = [one for one in findings(state) if one.runbook is Runbook.UNDER_REPLICATED]
    assert "start the others" in finding.do


@pytest.mark.parametrize(("lost", "repairable"), [(7, []), (4, ["3"])])
def test_doctor_promises_no_repair_of_blobs_that_every_member_has_lost(lost, repairable):
    warning = f"{lost} blobs are damaged or missing on all members"
    state = replace(
        status(**ENCODED, **SHORT),
        unreachable_blobs=lost,
        blobs_at_risk=lost,
        damaged_blobs=lost,
        warnings=[warning],
        coded_warnings=[StatusWarning(code=WarningCode.BLOBS_DAMAGED, text=warning)],
    )
    found = findings(state)
    assert (found[0].what, found[0].severity) == (warning, Severity.AT_RISK)
    waiting = [finding for finding in found if "wait" in finding.do]
    assert [finding.what.split()[0] for finding in waiting] == repairable


def test_doctor_says_why_nothing_is_encoded():
    assert findings(status(**ENCODED)) == []
    note = findings(status({"reachable": False}, **ENCODED))[-1]
    assert note.runbook is Runbook.ENCODING_STALLED
    assert "needs 5 reachable members with room, and the cluster has 4" in note.what


@pytest.mark.parametrize(("scheme", "usable"), [((3, 2), 2700), ((2, 1), 3000), ((4, 2), 900)])
def test_usable_space_follows_a_scheme_that_has_enough_members(scheme, usable):
    assert usable_bytes(status().members, reserve_bytes=0, scheme=Scheme(*scheme)) == usable


def test_status_of_a_single_node_says_nothing_about_peers():
    def shown(state):
        return click.unstyle(lay_out(render(to_document(state)), 140))

    cluster = status()
    single = replace(cluster, members=cluster.members[:1])
    for words in ("further node failure", "leader"):
        assert words in shown(cluster)
        assert words not in shown(single)
