"""`sos doctor`: diagnoses a cluster from one node's status, and recommends what to do."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final

import click
from rich.console import Console

from sos import __version__
from sos.admin.authentication import ROOT_REVOKED_WORDS
from sos.admin.client import AdminUnreachable, WaitingForDiskSpace
from sos.base.advice import DAMAGED_BLOBS_TEXT, STALLED_LEADER_TEXT
from sos.base.limits import DISK_RESERVE_BYTES
from sos.cli.options import admin_option
from sos.cli.runbooks import Runbook
from sos.cli.status import fetch
from sos.cluster.health.status_types import (
    ClusterStatus,
    MemberStatus,
    UnformedStatus,
    parse_status,
)
from sos.cluster.recovery.quarantine import KEPT_WORDS
from sos.net.address import Address

# At this sync latency a leader transfers leadership, if another member is clearly faster.
_SLOW_SYNC_MS: Final = 100.0
# Below this share of free space the doctor advises more capacity, long before writes are rejected.
_FREE_SHARE_MIN: Final = 0.1

# The next two constants match warnings of this release and of earlier ones, so they must stay.
# These prefixes of a connection failure (see ``sos.raft.transport``) only say that a peer is down.
_PEER_DOWN_WORDS: Final = (
    "not reachable",
    "it does not answer",
    "silent for",
    "connection lost",
    "the other side",
)
_REMOVED_WORDS: Final = "this node was removed"

_SPLIT_CLUSTER_ADVICE: Final = (
    "it is serving nevertheless. If that lasts, there are two clusters, and each accepts writes "
    "that the other never sees: removed nodes were started from backups, or after a `sos recover`. "
    "Do not run the command in the warning: stop the side whose data you will give up, move its "
    "directories away, and start its nodes empty, with `--join` to the other side"
)
_DAMAGED_NODE_ADVICE: Final = (
    "start the other members: nothing else is needed once they serve. If all of them serve and are "
    "in sync, and this node still waits after a minute, they went on without it: run "
    "`sos rejoin DIR --force` here. Only if the members that can run are not a majority (one of "
    "two never is): stop all, and run `sos recover DIR --only NAME,...` here, then the command "
    "that it prints on each of the other survivors"
)


class Severity(Enum):
    """How urgent a finding is, the most urgent first."""

    BROKEN = "broken"  # Requests are failing now.
    AT_RISK = "at risk"  # The next failure may cause an outage or data loss.
    NOTE = "note"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One problem (``what``), the recommended action (``do``), and the runbook for it."""

    severity: Severity
    what: str
    do: str
    runbook: Runbook

    def as_json(self) -> dict[str, str]:
        """Return the object that `sos doctor --json` prints."""
        return {
            "severity": self.severity.value,
            "what": self.what,
            "do": self.do,
            "runbook": self.runbook.location,
        }


@click.command(short_help="Say what is wrong, and what to do about it.")
@admin_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON list.")
def doctor(admin: Address, as_json: bool) -> None:
    """Say what is wrong and what to do. The exit code is 1 if anything is broken or at risk."""
    try:
        findings = diagnose(fetch(admin))
    except WaitingForDiskSpace as error:
        do = (
            "free space on that file system, or enlarge it (and mount it, if it is not mounted): "
            "the node then starts by itself, and nothing is lost; give --admin HOST:PORT of "
            "another node to see the rest of the cluster"
        )
        findings = [
            Finding(severity=Severity.BROKEN, runbook=Runbook.DISK_FULL, what=str(error), do=do)
        ]
    except AdminUnreachable as error:
        do = (
            "is the node running there? Look at its log; give --admin HOST:PORT of another node "
            "to see the rest of the cluster"
        )
        findings = [
            Finding(severity=Severity.BROKEN, runbook=Runbook.NODE_DOWN, what=str(error), do=do)
        ]
    if as_json:
        click.echo(json.dumps([finding.as_json() for finding in findings], indent=2))
    else:
        _show(findings)
    if any(finding.severity is not Severity.NOTE for finding in findings):
        raise SystemExit(1)


def _show(findings: list[Finding]) -> None:
    console = Console(width=None if Console().is_terminal else 140)
    if not findings:
        console.print("nothing is wrong: every member is reachable and in sync", markup=False)
    for finding in findings:
        console.print(f"{finding.severity.value}: {finding.what}", markup=False, soft_wrap=True)
        console.print(f"    {finding.do}", markup=False, soft_wrap=True)
        console.print(f"    runbook: {finding.runbook.location}", markup=False, soft_wrap=True)


def diagnose(document: dict[str, Any]) -> list[Finding]:
    """Return the findings for the JSON of /status, the most severe first."""
    status = parse_status(document)
    if isinstance(status, ClusterStatus) and not status.is_member:
        return [_not_a_member(status)]
    removed = [warning for warning in status.warnings if _REMOVED_WORDS in warning]
    if removed:  # A removed node is about to exit, and its view of the others is outdated.
        rejoin = "if the node is to come back, run the command in the warning when it has ended"
        do = _SPLIT_CLUSTER_ADVICE if status.ready else rejoin
        return [Finding(severity=Severity.BROKEN, runbook=Runbook.REMOVED, what=removed[0], do=do)]
    if isinstance(status, UnformedStatus):
        return [_unformed(status), *_check_versions(status)]
    findings = [
        *_check_availability(status),
        *_check_warnings(status),
        *_check_members(status),
        *_check_cluster_size(status),
        *_check_replicas(status),
        *_check_versions(status),
        *_check_settings(status),
    ]
    if all(finding.severity is Severity.NOTE for finding in findings):
        findings += _pending_checks(status)
    order = list(Severity)
    return sorted(findings, key=lambda finding: order.index(finding.severity))


def _own_name(status: ClusterStatus | UnformedStatus) -> str:
    return status.node.partition("@")[0]


def _not_a_member(status: ClusterStatus) -> Finding:
    """Describe a node that waits to be added. It receives no reports, so it knows nothing else."""
    name = _own_name(status)
    return Finding(
        severity=Severity.AT_RISK,
        runbook=Runbook.NOT_A_MEMBER,
        what=f"{name} is not a member yet: it waits to be admitted, and does not know the state "
        "of the cluster",
        do=f"ask a member (`sos doctor --admin HOST:PORT`); if {name} is not admitted "
        f"automatically, run `sos member add {name}=HOST:PORT` there",
    )


def _unformed(status: UnformedStatus) -> Finding:
    waiting = "; ".join(status.waiting) or "no reason is known yet"
    if status.is_damaged:
        what = f"{_own_name(status)}: {waiting}"
        return Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.DAMAGED_DIRECTORY,
            what=what,
            do=_DAMAGED_NODE_ADVICE,
        )
    return Finding(
        severity=Severity.BROKEN,
        runbook=Runbook.NOT_FORMED,
        what=f"the cluster is not formed: {waiting}",
        do="start the nodes named above; all nodes of a seed list need the same list and the "
        "same cluster key",
    )


def _check_availability(status: ClusterStatus) -> Iterator[Finding]:
    full = ", ".join(row.name for row in status.members if row.disk_full)
    make_room = (
        f"first make room on {full}, as a full disk can cause this; otherwise: " if full else ""
    )
    if status.quorum_impossible:
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.NO_LEADER,
            what=f"no majority is possible without: {', '.join(status.quorum_impossible)}",
            do=_lost_quorum_advice(status.quorum_impossible, status),
        )
    elif status.leader is None:
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.NO_LEADER,
            what="there is no leader",
            do=f"{make_room}an election takes about a second; if this lasts, the nodes cannot "
            "reach each other's node ports: look at their logs for transport.dial.failed",
        )
    elif not status.ready:
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.NOT_READY,
            what=f"{status.node} does not serve requests, although the cluster has a leader",
            do=f"{make_room}it is starting, catching up, or its gateway died: look at its log; "
            "clients can use another node",
        )


def _lost_quorum_advice(missing: list[str], status: ClusterStatus) -> str:
    """Explain how to regain a quorum.

    Starting nodes helps only if they are down, because one that runs empty or damaged waits for
    the others. An empty node may merely have an unmounted disk. That must be checked first,
    because its old directory is worthless after a forced recovery.
    """
    running = {name: state for name, state in status.without_data.items() if name in missing}
    down = [name for name in missing if name not in running]
    if not running:
        return (
            "if they run, this node is cut off and they may well be serving: see `sos doctor` "
            "there, and restore the connections between the node ports. Otherwise start these "
            "nodes again, with their data directories; only if their disks are lost for good: "
            "stop the survivors (a damaged directory counts as one), run "
            "`sos recover DIR --only NAME,...` with all of them on one, and the command that it "
            "prints on each of the others"
        )
    lacking = ", ".join(f"{name} (its directory is {state})" for name, state in running.items())
    empty = [name for name, state in running.items() if state == "empty"]
    steps = [f"start {', '.join(down)} with their data directories"] if down else []
    if empty:
        steps.append(
            f"look for what {', '.join(empty)} had: is the disk mounted, and the path right? "
            "Stop it, and start it with its old directory"
        )
    first_try = "; ".join([*steps, "only if that is impossible: "]) if steps else ""
    damaged = [name for name, state in running.items() if state == "damaged"]
    survivors = sorted([*(row.name for row in status.members if row.name not in missing), *damaged])
    first = (damaged or survivors)[0]
    rest = ", and the command that it prints on each of the others" if len(survivors) > 1 else ""
    return (
        f"no majority is left to rebuild the nodes that run without their data, {lacking}: "
        f"{first_try}stop all, then `sos recover DIR --only {','.join(survivors)}` on "
        f"{first}{rest}; it reports what is left of a damaged directory, and what may be lost"
    )


def _check_warnings(status: ClusterStatus) -> Iterator[Finding]:
    for warning in status.warnings:
        if not _is_covered_by_member_finding(warning, status):
            yield _finding_for_warning(warning)


def _finding_for_warning(warning: str) -> Finding:
    if ROOT_REVOKED_WORDS in warning:
        do = "run `sos key rotate-root --data DIR` on a node, or give it the cluster key"
        return Finding(
            severity=Severity.AT_RISK, runbook=Runbook.ROOT_KEY_REVOKED, what=warning, do=do
        )
    if KEPT_WORDS in warning:
        do = "delete it when nobody needs it any more"
        return Finding(severity=Severity.NOTE, runbook=Runbook.QUARANTINE, what=warning, do=do)
    if STALLED_LEADER_TEXT in warning:
        do = "unless another finding names a cause, restart that node and report it with its log"
        return Finding(severity=Severity.BROKEN, runbook=Runbook.WRITES_STALL, what=warning, do=do)
    do = "correct what the warning names; if it describes work in progress, wait"
    runbook = Runbook.DAMAGED_BLOBS if DAMAGED_BLOBS_TEXT in warning else Runbook.OTHER_WARNINGS
    return Finding(severity=Severity.AT_RISK, runbook=runbook, what=warning, do=do)


def _is_covered_by_member_finding(warning: str, status: ClusterStatus) -> bool:
    """Return whether ``_check_members`` reports the same problem, with better advice.

    The address is not compared, because a member that is down is also dialed at its seed address.
    """
    where, _, why = warning.partition(": ")
    down = tuple(f"{row.name} at " for row in status.members if not row.reachable)
    empty = tuple(f"{name} runs, but its directory is" for name in status.without_data)
    is_down = where.startswith(down) and why.startswith(_PEER_DOWN_WORDS)
    return is_down or warning.startswith(empty)


def _check_members(status: ClusterStatus) -> Iterator[Finding]:
    rows = status.members
    voters = sum(row.voter for row in rows)
    failed = sum(not row.reachable or row.is_short_of_space for row in rows)
    spare = (voters - 1) // 2 - failed
    for row in rows:
        if not row.reachable:
            margin = "no further node may fail" if spare <= 0 else f"{spare} more may fail"
            state = "runs without its data" if _directory_state(row, status) else "is not reachable"
            yield Finding(
                severity=Severity.AT_RISK,
                runbook=Runbook.MEMBER_UNREACHABLE,
                what=f"{row.name} at {row.address} {state} ({margin})",
                do=_unreachable_advice(row, status),
            )
        elif row.leaving and status.ready and _is_needed_for_blobs(row, rows):
            yield Finding(
                severity=Severity.BROKEN,
                runbook=Runbook.LEAVING,
                what=f"{row.name} is leaving, and too few of the others accept blobs: new objects "
                "above 16 KiB get 503",
                do="repair the others, or cancel the removal and repeat it later: "
                f"`sos member add {row.name}={row.address}`",
            )
        elif row.leaving:
            yield Finding(
                severity=Severity.AT_RISK,
                runbook=Runbook.LEAVING,
                what=f"{row.name} is leaving",
                do=f"`sos member remove {row.name}` shows what the removal waits for; stop no "
                "node meanwhile",
            )
        elif not row.in_sync and status.leader is not None:  # Only a leader knows who is in sync.
            yield Finding(
                severity=Severity.AT_RISK,
                runbook=Runbook.NOT_IN_SYNC,
                what=f"{row.name} is not in sync: {_describe_lag(row)}",
                do=f"{_out_of_sync_advice(row)}; stop no other node meanwhile",
            )
        yield from _check_disk_health(row)
        yield from _check_disk_space(row, status)


def _check_cluster_size(status: ClusterStatus) -> Iterator[Finding]:
    rows = status.members
    voters = sum(row.voter for row in rows)
    absent = ", ".join(status.may_come_back)
    restart = (
        f"start {absent} again, if it went down during a rebuild: it is admitted automatically; "
        "if it is gone for good, or `sos recover` left it out, "
    )
    if voters == len(rows) == 2 and all(row.reachable for row in rows):
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.TOO_FEW_MEMBERS,
            what="there are two members: if either fails, all reads and writes stop",
            do=f"{restart if absent else ''}add a third one: `sos member add NAME=HOST:PORT`",
        )
    elif absent:
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.TOO_FEW_MEMBERS,
            what=f"{absent} is in no list, and there are {voters} members",
            do=f"{restart}add another one: `sos member add NAME=HOST:PORT`",
        )


def _is_needed_for_blobs(leaving: MemberStatus, rows: list[MemberStatus]) -> bool:
    """Return whether the other members cannot form a write quorum for blobs.

    A leaving member counts towards the size of the quorum, but receives no new blobs (see
    ``MemberList.blob_quorum``).
    """
    staying = [row for row in rows if row.voter and row is not leaving]
    able = sum(row.reachable and not row.is_short_of_space for row in staying)
    majority = (len(staying) + 1) // 2 + 1
    return able < min(majority, len(staying))


def _directory_state(row: MemberStatus, status: ClusterStatus) -> str | None:
    """Return "empty" or "damaged" if the member runs without its data.

    A node with the same name at another address does not count as the member.
    """
    addresses = {other.address for other in status.members if other.name == row.name}
    return status.without_data.get(row.name) if addresses == {row.address} else None


def _unreachable_advice(row: MemberStatus, status: ClusterStatus) -> str:
    name = row.name
    state = _directory_state(row, status)
    if state is not None and row.leaving:
        return (
            f"it is leaving, so it is not rebuilt: `sos member remove {name}` shows what the "
            "removal waits for"
        )
    if state is not None and status.ready:
        return (
            f"it runs, and its directory is {state}: unless a warning about {name} asks for "
            "something, wait while the others rebuild it; stop none of them meanwhile"
        )
    if state is not None:
        return f"it runs, and waits for a majority of the others, because its directory is {state}"
    start = (
        "if it exited by itself, the last `error` in its log says why, and the runbook says what "
        "to do for its exit code; otherwise start it again with its data directory"
    )
    if status.quorum_impossible:
        return f"{start}, never with an empty one: no majority is left to rebuild it"
    replace = f"`sos member replace {name} NEW=HOST:PORT`"
    voters = [other for other in status.members if other.voter]
    if sum(voter.reachable and not voter.disk_full for voter in voters) <= len(voters) // 2:
        return (
            f"{start}, never with an empty one: too many of the others are full to rebuild or "
            "replace it"
        )
    if status.unreachable_blobs == 0:
        # The other members' replicas count as intact until they are read, but may be corrupt.
        return (
            f"{start}; if it does not start, `sos rejoin DIR` there keeps its blobs; only if its "
            "disk is lost: an empty directory is rebuilt automatically; if the machine is gone "
            f"for good: {replace}"
        )
    return (
        f"{start}, never with an empty one: it may have the only copies of some blobs; if it does "
        "not start, `sos rejoin DIR` there keeps them; if its disk is lost for good: "
        f"{replace}, which reports what is lost with it"
    )


def _out_of_sync_advice(row: MemberStatus) -> str:
    if row.is_short_of_space:
        return "it receives no replicas before its disk has room"
    if row.catalog_copy is not None and row.catalog_copy.last_error:
        return (
            "it tries again; if the download still makes no progress, fix the error shown above "
            f"or in the log of {row.name}"
        )
    # A download that reaches the reserve is deleted, so a disk that is too small may never be low.
    missing, free = row.bytes_owed, row.free_bytes
    if not missing or free is None or missing + DISK_RESERVE_BYTES <= free:
        return "wait"
    return (
        f"it has {missing / 1e6:.0f} MB to get and {free / 1e6:.0f} MB free, including its "
        "reserve: if the resync makes no progress, free space on its disk, or enlarge the disk"
    )


def _describe_lag(row: MemberStatus) -> str:
    if row.catalog_copy is not None:
        return row.catalog_copy.describe()
    eta = "" if row.eta_s is None else f", about {row.eta_s:.0f} s"
    if row.resync is not None:
        return f"it has got {row.resync.blobs_done} of about {row.resync.blobs_total} replicas{eta}"
    if row.blobs_owed is None:
        return "its replicas are not compared yet"
    return f"{row.blobs_owed} replicas to get{eta}"


def _check_disk_health(row: MemberStatus) -> Iterator[Finding]:
    if row.disk_old:
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.DISK_ROLLED_BACK,
            what=f"{row.name} runs on an older state of its disk, and a member that detected "
            "this rejects its connections",
            do="it rebuilds as an empty member automatically once the others have a quorum "
            "without it: stop none of them until then",
        )
    if row.sync_ms is not None and row.sync_ms >= _SLOW_SYNC_MS:
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.DISK_SLOW,
            what=f"{row.name} has a slow disk: {row.sync_ms:.0f} ms a sync, which delays its own "
            "clients",
            do="find out what else uses that disk, or replace it; send clients to other nodes "
            "meanwhile",
        )


def _check_disk_space(row: MemberStatus, status: ClusterStatus) -> Iterator[Finding]:
    own_disk = status.disk if row.name == _own_name(status) else None
    if not row.voter and row.is_short_of_space:
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.DISK_LOW,
            what=f"{row.name} is not a member yet, and its disk is nearly full",
            do="free space on that file system, or enlarge it. If its own files from before a "
            "`sos recover` use the space, deleting objects does not help: "
            "docs/operating/recovery.md#lost-majority says when it may be emptied",
        )
    elif row.disk_full:
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.DISK_FULL,
            what=f"{row.name} has no room left: it accepts no log entries until there is space",
            do="free space on that file system by hand, or enlarge it; the node then continues by "
            "itself. Deletes do not reach it. If all files there are its own, see the runbook",
        )
    elif row.disk_low:
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.DISK_LOW,
            what=f"{row.name} is below its disk reserve: it refuses new writes, and so does every "
            "node unless a majority has room; deletes and reads go on",
            do="delete objects or enlarge the disk; writes resume automatically (while many "
            "objects up to 16 KiB remain, deleting some of them frees space only for objects of "
            "that size)",
        )
    elif own_disk is not None and own_disk.free_bytes < _FREE_SHARE_MIN * own_disk.total_bytes:
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.DISK_FILLING,
            what=f"{row.name} has {own_disk.free_bytes / 1e9:.1f} GB free of "
            f"{own_disk.total_bytes / 1e9:.1f} GB",
            do="plan for more room before the reserve is reached",
        )


def _check_replicas(status: ClusterStatus) -> Iterator[Finding]:
    unreachable, at_risk = status.unreachable_blobs or 0, status.blobs_at_risk or 0
    # Both counts include blobs that are damaged on every member. Those have a warning of their
    # own, and neither a restart nor a resync repairs them.
    are_all_reachable = all(row.reachable for row in status.members)
    lost = unreachable if are_all_reachable else min(unreachable, status.damaged_blobs or 0)
    at_risk -= lost
    if lost and not status.damaged_blobs:  # The leader has counted them before this node's scrub.
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.DAMAGED_BLOBS,
            what=f"{lost} blobs have no good copy on any member, by the leader's last count",
            do="ask again in a few seconds; `sos scrub` lists them",
        )
    if on_absent_members := unreachable - lost:
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.UNREACHABLE_BLOBS,
            what=f"{on_absent_members} blobs have no reachable copy: their objects answer 503",
            do="start the nodes that hold them",
        )
    if at_risk > 0:
        full = [row.name for row in status.members if not row.in_sync and row.is_short_of_space]
        first = f"make room on {', '.join(full)}, then wait" if full else "wait"
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.NOT_IN_SYNC,
            what=f"{at_risk} blobs have fewer copies than a write quorum",
            do=f"{first} for the resync; stop no node meanwhile",
        )


def _pending_checks(status: ClusterStatus) -> Iterator[Finding]:
    """Report checks that have not finished.

    Members count as in sync before they have probed each other's ports, and before the leader has
    counted the blobs that no member holds.
    """
    untested = [
        f"{row.name} reaches {', '.join(row.untried)}" for row in status.members if row.untried
    ]
    if untested:
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.CHECKS_PENDING,
            what=f"it is not known yet whether {'; '.join(untested)}",
            do="ask again in a few seconds",
        )
    if status.unreachable_blobs is None and all(row.blobs_owed for row in status.members):
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.CHECKS_PENDING,
            what="every member lacks some blobs, and it is not counted yet whether any has no "
            "good copy at all",
            do="ask again in a few seconds",
        )


def _list_if_different(by_member: dict[str, str]) -> str:
    """List each member's value, or return an empty string if all values are equal."""
    if len(set(by_member.values())) < 2:
        return ""
    return ", ".join(f"{name} {text or 'none'}" for name, text in sorted(by_member.items()))


def _check_versions(status: ClusterStatus | UnformedStatus) -> Iterator[Finding]:
    versions = {row.name: row.version for row in status.members if row.version}
    if listed := _list_if_different(versions):
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.MEMBERS_DIFFER,
            what=f"the members run different versions: {listed}",
            do="finish the rolling upgrade: one node at a time, waiting for in_sync",
        )
    if _version_key(status.version) > _version_key(__version__):
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.MEMBERS_DIFFER,
            what=f"this command is version {__version__}, but the node runs {status.version}",
            do="use the node's version of the command",
        )


def _check_settings(status: ClusterStatus) -> Iterator[Finding]:
    """Report settings that differ between members.

    These are only notes, because a rolling change waits for exit code 0 after each node.
    """
    by_flag: dict[str, dict[str, str]] = {}
    for row in status.members:
        for flag, text in (row.settings or {}).items():
            by_flag.setdefault(flag, {})[row.name] = text
    for flag, texts in by_flag.items():
        if listed := _list_if_different(texts):
            yield Finding(
                severity=Severity.NOTE,
                runbook=Runbook.MEMBERS_DIFFER,
                what=f"the members differ in {flag}: {listed}",
                do="restart all with the same value, one node at a time; until then, nodes answer "
                "the same request differently",
            )


def _version_key(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in re.findall(r"\d+", version))
