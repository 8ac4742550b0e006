"""Tests of the findings that `sos doctor` derives from the JSON of /status."""

from typing import Any

import pytest

from sos.peer.refusals import Refusal, RefusalCode
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Severity
from tests.support.samples.cluster_status import cluster_status as _status
from tests.support.samples.cluster_status import member_row as _row
from tests.support.samples.cluster_status import warned

FILLING_DISK = {"path": "/data", "free_bytes": 10**10, "total_bytes": 10**12}
REMOVED = Refusal(code=RefusalCode.REMOVED).text_for_refused


def test_advises_cancelling_a_removal_that_blocks_blob_writes() -> None:
    leaving = _row("n3", leaving=True, in_sync=False, blobs_owed=None)
    worst = diagnose(_status(_row("n1"), _row("n2", reachable=False), leaving))[0]
    assert worst.severity is Severity.BROKEN
    assert "`sos member add n3=10.0.0.3:7000`" in worst.do


def test_joining_and_leaving_members_get_specific_findings() -> None:
    """A learner makes a third member unnecessary, and a leaving member is never compared again."""
    rebuilding = _row("n3", voter=False, in_sync=False, blobs_owed=None)
    assert "third" not in str(diagnose(_status(_row("n1"), _row("n2"), rebuilding)))
    leaving = _row("n4", leaving=True, in_sync=False, blobs_owed=None)
    (finding,) = diagnose(_status(_row("n1"), _row("n2"), _row("n3"), leaving))
    assert "`sos member remove n4`" in finding.do


def test_warns_if_a_disk_is_too_small_for_the_resync() -> None:
    """A download that reaches the reserve is deleted, so such a disk is never reported as low."""
    small = _row("n3", in_sync=False, blobs_owed=2, bytes_owed=800 * 10**6, free_bytes=900 * 10**6)

    (finding,) = diagnose(_status(_row("n1"), _row("n2"), small))

    assert "762.9 MiB to get and 858.3 MiB free" in finding.do


def test_full_node_without_a_leader_is_advised_to_free_space() -> None:
    """The finding blames neither the network nor the other members, whose state is unknown."""
    rows = [_row(name, in_sync=False, disk_full=name == "n1") for name in ("n1", "n2", "n3")]

    no_leader, full = diagnose(_status(*rows, leader=None, ready=False))

    assert no_leader.do.startswith("first make room on n1")
    assert "n1 has no room left" in full.what


@pytest.mark.parametrize(
    ("code", "warning", "anchor"),
    [
        ("blobs_damaged", "2 blobs are damaged or missing on all members", "blobs-are-damaged"),
        ("writes_stalled", "n1 takes writes, and has completed none", "writes-stall"),
        ("later", "a warning of a newer release", "other-warnings"),
    ],
)
def test_warning_names_its_runbook(code, warning, anchor):
    (finding,) = diagnose(_status(**warned(code, warning)))

    assert finding.as_json()["runbook"] == f"docs/operating/runbooks.md#{anchor}"


def test_healthy_cluster_has_no_findings() -> None:
    """False alarms teach operators to ignore the command."""
    assert diagnose(_status()) == []


@pytest.mark.parametrize(
    ("status", "severity", "what", "do"),
    [
        (
            _status(cluster_id=None, members=[], waiting=["waiting for n2"]),
            Severity.BROKEN,
            "waiting for n2",
            "start",
        ),
        (_status(leader=None), Severity.BROKEN, "no leader", "node ports"),
        (
            _status(leader=None, quorum_impossible=["n2", "n3"]),
            Severity.BROKEN,
            "n2, n3",
            "this node is cut off",
        ),
        (_status(ready=False), Severity.BROKEN, "does not serve", "log"),
        (
            _status(leader=None, quorum_impossible=["n2", "n3"]),
            Severity.BROKEN,
            "n2, n3",
            "sos recover",
        ),
        (
            _status(leader=None, quorum_impossible=["n2", "n3"]),
            Severity.BROKEN,
            "n2, n3",
            "a damaged directory counts",
        ),
        (
            _status(_row("n1"), _row("n2"), _row("n3", reachable=False)),
            Severity.AT_RISK,
            "no further node may fail",
            "member replace",
        ),
        (
            _status(*(_row(f"n{i}") for i in range(1, 5)), _row("n5", reachable=False)),
            Severity.AT_RISK,
            "1 more may fail",
            "start it",
        ),
        (
            _status(_row("n1"), _row("n2", in_sync=False, blobs_owed=7, eta_s=12.0), _row("n3")),
            Severity.AT_RISK,
            "7 replicas to get, about 12 s",
            "wait",
        ),
        (
            _status(_row("n1"), _row("n2", in_sync=False, blobs_owed=None), _row("n3")),
            Severity.AT_RISK,
            "not compared yet",
            "wait",
        ),
        (
            _status(
                _row("n1"),
                _row(
                    "n2",
                    in_sync=False,
                    blobs_owed=None,
                    eta_s=9.0,
                    resync={"blobs_done": 4, "blobs_total": 60},
                ),
                _row("n3"),
            ),
            Severity.AT_RISK,
            "4 of about 60 replicas, about 9 s",
            "wait",
        ),
        (
            _status(_row("n1"), _row("n2", disk_low=True), _row("n3")),
            Severity.BROKEN,
            "n2 is below its disk reserve",
            "enlarge",
        ),
        (
            _status(_row("n1"), _row("n2", disk_low=True, disk_full=True), _row("n3")),
            Severity.BROKEN,
            "n2 has no room left",
            "by hand",
        ),
        (
            _status(_row("n1"), _row("n2", disk_old=True), _row("n3")),
            Severity.AT_RISK,
            "n2 runs on an older state",
            "stop none",
        ),
        (
            _status(_row("n1"), _row("n2", sync_ms=212.4), _row("n3")),
            Severity.AT_RISK,
            "n2 has a slow disk: 212 ms",
            "replace",
        ),
        (
            _status(_row("n1", storage={"disks": [FILLING_DISK]}), _row("n2"), _row("n3")),
            Severity.NOTE,
            "9.3 GiB free",
            "plan",
        ),
        (_status(_row("n1"), _row("n2")), Severity.AT_RISK, "two members", "add a third"),
        (
            _status(is_member=False, leader=None, ready=False, quorum_impossible=["n2"]),
            Severity.AT_RISK,
            "n1 is not a member yet",
            "member add n1=",
        ),
        (_status(blobs_at_risk=3), Severity.AT_RISK, "3 blobs have fewer copies", "wait"),
        (
            _status(
                leader=None,
                quorum_impossible=["n2"],
                **warned("node_removed", f"n2 at 1.2.3.4:1: {REMOVED}"),
            ),
            Severity.BROKEN,
            "was removed",
            "command",
        ),
        (
            _status(**warned("other", "n2 at 1.2.3.4:1: its clock")),
            Severity.AT_RISK,
            "its clock",
            "correct what the warning names",
        ),
        (
            _status(_row("n1"), _row("n2", version="0.2.0"), _row("n3")),
            Severity.NOTE,
            "n2 0.2.0",
            "rolling upgrade",
        ),
        (_status(version="99.0.0"), Severity.NOTE, "99.0.0", "version of the command"),
    ],
)
def test_each_problem_is_reported_with_advice(
    status: dict[str, Any], severity: Severity, what: str, do: str
) -> None:
    (finding,) = diagnose(status)
    assert finding.severity is severity
    assert what in finding.what
    assert do in finding.do


def test_unreachable_member_is_reported_once() -> None:
    """The warning about a failed connection is covered by the finding about that member."""
    away = _status(
        _row("n1"), _row("n2"), _row("n3", reachable=False),
        **warned("peer_down", "n3 at 10.0.0.3:7000: silent for 2 s", "n3"),
    )  # fmt: skip

    assert [finding.what for finding in diagnose(away)] == [
        "n3 at 10.0.0.3:7000 is not reachable (no further node may fail)"
    ]


def test_no_advice_to_empty_a_directory_without_a_majority() -> None:
    """Only a majority can rebuild an empty node."""
    away = {"leader": None, "ready": False, "quorum_impossible": ["n2", "n3"]}
    gone = [_row(name, reachable=False) for name in ("n2", "n3")]
    found = diagnose(_status(_row("n1"), *gone, **away))
    assert not any("is rebuilt automatically" in one.do or "replace" in one.do for one in found)


@pytest.mark.parametrize("unreachable", [24, None])
def test_no_advice_to_empty_a_directory_that_may_have_the_only_copies(
    unreachable: int | None,
) -> None:
    """Blobs that only this node holds would be lost. An unknown count is not the same as zero."""
    away = _status(
        _row("n1"), _row("n2"), _row("n3", reachable=False), unreachable_blobs=unreachable
    )
    do = next(one.do for one in diagnose(away) if "n3" in one.what)
    assert "is rebuilt automatically" not in do
    assert "`sos rejoin DIR` there keeps them" in do


def test_never_advises_wiping_a_readable_directory() -> None:
    """The other members' replicas count as intact until they are read, but may be corrupt."""
    (found,) = diagnose(_status(_row("n1"), _row("n2"), _row("n3", reachable=False)))
    assert "`sos rejoin DIR` there keeps" in found.do
    assert "only if its disk is lost: an empty directory is rebuilt automatically" in found.do


def test_never_advises_starting_a_node_that_runs_without_its_data() -> None:
    """With one empty and one damaged member, the way forward is `sos recover` on what is left."""
    gone = [_row(name, reachable=False) for name in ("n2", "n3")]
    status = _status(
        _row("n1"),
        *gone,
        leader=None,
        ready=False,
        quorum_impossible=["n2", "n3"],
        without_data={"n2": "damaged", "n3": "empty"},
        **warned(
            "peer_without_data",
            "n3 runs, but its directory is empty, and rebuilding it requires a leader",
            "n3",
        ),
    )
    first, *rows = diagnose(status)
    assert [one.what.partition(" (")[0] for one in rows] == [
        "n2 at 10.0.0.2:7000 runs without its data",
        "n3 at 10.0.0.3:7000 runs without its data",
    ]
    assert "n2 (its directory is damaged), n3 (its directory is empty)" in first.do
    assert "stop all, then `sos recover DIR --only n1,n2` on n2, and the command" in first.do
    assert not any("start it again" in one.do for one in (first, *rows))
    del status["without_data"]["n2"]
    (do, *_) = (one.do for one in diagnose(status))
    assert "start n2 with their data directories; look for what n3 had: is the disk mounted" in do
    assert "only if that is impossible: stop all" in do


def test_never_advises_waiting_for_the_rebuild_of_a_leaving_member() -> None:
    """A leaving member is not promoted again."""
    rows = _row("n1"), _row("n2"), _row("n3", reachable=False, leaving=True)
    (found,) = diagnose(_status(*rows, without_data={"n3": "empty"}))
    assert "`sos member remove n3`" in found.do


def test_empty_node_with_the_same_name_is_not_taken_for_the_member() -> None:
    """The real member is only down, and must be started instead of rebuilt."""
    namesake = _row("n3", voter=False, address="10.0.9.3:7000")
    rows = _row("n1"), _row("n2"), _row("n3", reachable=False), namesake
    (found,) = diagnose(_status(*rows, without_data={"n3": "empty"}))
    assert found.what.startswith("n3 at 10.0.0.3:7000 is not reachable")
    assert "start it again with its data directory" in found.do


def test_failure_at_an_outdated_address_is_not_reported() -> None:
    """A member's seed address is dialed too, and may belong to an earlier node of the same name."""
    rows = _row("n1"), _row("n2"), _row("n3", reachable=False)
    old = "n3 at 10.0.9.3:7000: not reachable: Connection refused"
    (found,) = diagnose(_status(*rows, **warned("peer_down", old, "n3")))
    assert found.what.startswith("n3 at 10.0.0.3:7000 is not reachable")


def test_quarantine_is_only_a_note() -> None:
    """A rebuilt node keeps its quarantine for inspection, which is no reason to page anyone."""
    (aside,) = diagnose(
        _status(
            **warned(
                "data_in_quarantine",
                "/data/quarantine/x has what this node had before (rot): keep it",
            )
        )
    )
    assert (aside.severity, "delete it" in aside.do) == (Severity.NOTE, True)


def test_a_damaged_node_says_what_it_waits_for() -> None:
    """A damaged node needs the other members, not a different seed list."""
    waiting = ["its data directory is damaged (rot)", "n2 at 10.0.0.2:7000: not reachable"]
    (found,) = diagnose(
        _status(cluster_id=None, leader=None, members=[], waiting=waiting, is_damaged=True)
    )
    assert found.what == f"n1: {'; '.join(waiting)}"
    assert "start the other members" in found.do
    assert "seed list" not in found.do


def test_blobs_are_called_unreachable_only_if_a_member_is_down() -> None:
    """If all members are reachable, there is no node to start, and only the damage warning is
    shown.
    """
    away = _status(_row("n1"), _row("n2"), _row("n3", reachable=False), unreachable_blobs=3)
    assert diagnose(away)[0].what == "3 blobs have no reachable copy: their objects answer 503"
    warning = "3 blobs are damaged on all members"
    (found,) = diagnose(
        _status(
            unreachable_blobs=3,
            blobs_at_risk=3,
            damaged_blobs=3,
            **warned("blobs_damaged", warning),
        )
    )
    assert found.what == warning


def test_lost_blobs_are_reported_before_the_local_scrub_finds_them() -> None:
    """Whether or not the lost blobs are counted yet, the doctor must not report a healthy
    cluster.
    """
    rows = [_row(name, blobs_owed=3) for name in ("n1", "n2", "n3")]
    (uncounted,) = diagnose(_status(*rows, unreachable_blobs=None, damaged_blobs=0))
    (counted,) = diagnose(_status(*rows, unreachable_blobs=3, blobs_at_risk=3, damaged_blobs=0))
    assert (uncounted.severity, counted.severity) == (Severity.AT_RISK, Severity.AT_RISK)
    assert counted.what.startswith("3 blobs have no good copy")


def test_notes_do_not_hide_pending_checks() -> None:
    """There is a note throughout every rolling upgrade."""
    rows = [_row("n1", blobs_owed=3), _row("n2", blobs_owed=3, version="0.2.0")]
    rows.append(_row("n3", blobs_owed=3, untried=["n1"]))
    *unknown, note = diagnose(_status(*rows, unreachable_blobs=None, damaged_blobs=0))
    assert [one.severity for one in unknown] == [Severity.AT_RISK] * 2
    assert note.severity is Severity.NOTE


def test_damaged_blob_is_not_attributed_to_an_unreachable_member() -> None:
    rows = [_row("n1"), _row("n2"), _row("n3", reachable=False)]
    found = diagnose(_status(*rows, unreachable_blobs=1, damaged_blobs=1, blobs_at_risk=1))
    assert "1 blobs" not in str(found)


def test_full_member_counts_as_failed() -> None:
    """Advice that ignores a full disk could stop all writes, or wipe the second replica of some
    blobs.
    """
    full, away = _row("n1", disk_low=True, disk_full=True), _row("n2", reachable=False)

    of_five = str(diagnose(_status(full, away, _row("n3"), _row("n4"), _row("n5"))))
    of_three = str(diagnose(_status(full, away, _row("n3"))))

    assert "no further node may fail" in of_five
    assert "is rebuilt automatically" in of_five
    assert "never with an empty one" in of_three


def test_findings_are_sorted_by_severity() -> None:
    rows = [_row("n1"), _row("n2", version="0.2.0", in_sync=False), _row("n3", disk_low=True)]
    found = [finding.severity for finding in diagnose(_status(*rows))]
    assert found == [Severity.BROKEN, Severity.AT_RISK, Severity.NOTE]


def test_unknown_counts_are_no_finding() -> None:
    """``null`` means that a count is not known yet."""
    assert diagnose(_status(blobs_at_risk=None, unreachable_blobs=None)) == []


def test_never_advises_waiting_for_a_resync_to_a_low_disk() -> None:
    """A resync to a disk below its reserve never finishes without intervention."""
    behind = _row("n2", in_sync=False, blobs_owed=7, disk_low=True)

    advice_texts = [
        one.do for one in diagnose(_status(_row("n1"), behind, _row("n3"), blobs_at_risk=7))
    ]

    assert not [do for do in advice_texts if do.startswith("wait")]
    assert "make room on n2, then wait for the resync; stop no node meanwhile" in advice_texts


def test_learner_with_a_low_disk_is_only_at_risk() -> None:
    (finding,) = diagnose(_status(_row("n1"), _row("n2", voter=False, disk_low=True)))
    assert finding.severity is Severity.AT_RISK
    assert "delete objects" not in finding.do


@pytest.mark.parametrize(
    ("code", "finding"),
    [("writes_stalled", "writes-stall"), ("other", "other-warnings"), ("later", "other-warnings")],
)
def test_code_of_a_warning_decides_whatever_its_text_says(code, finding):
    text = "/mnt/this node was removed is slow"
    (found,) = diagnose(_status(**warned(code, text)))
    assert (found.what, found.as_json()["code"]) == (text, finding)
