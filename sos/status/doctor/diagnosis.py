"""Diagnoses a cluster from one node's status, and recommends what to do."""

import re
from collections.abc import Iterator
from typing import Any, Final

from sos import __version__
from sos.base.reporting.status_warnings import WarningCode
from sos.status.doctor.capacity import check_capacity, lost_blobs, repair_advice
from sos.status.doctor.disks import check_disks
from sos.status.doctor.drives import for_drives, is_effect
from sos.status.doctor.encryption import check_master_keys, check_node_tls
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.members import check_cluster_size, check_members, own_name
from sos.status.doctor.memory import check_memory
from sos.status.doctor.mirrors import check_mirrors, check_remote_mirrors
from sos.status.doctor.runbooks import Runbook
from sos.status.doctor.upgrade import check_level
from sos.status.doctor.uploads import check_uploads
from sos.status.doctor.webhooks import check_queue_libraries, check_webhooks
from sos.status.migration import MigrationStatus
from sos.status.spares import disks_blocking_writes
from sos.status.status_types import (
    ClusterStatus,
    UnformedStatus,
    parse_status,
)
from sos.status.terms import Terms

_BY_WARNING_CODE: Final[dict[str, tuple[Severity, Runbook, str]]] = {
    WarningCode.ROOT_KEY_REVOKED: (
        Severity.AT_RISK,
        Runbook.ROOT_KEY_REVOKED,
        "run `sos key rotate-root --data DIR` on a node, or give it the cluster key",
    ),
    WarningCode.DATA_IN_QUARANTINE: (
        Severity.NOTE,
        Runbook.QUARANTINE,
        "keep it if it may hold the only copy of some writes; otherwise delete it once all members "
        "are in sync",
    ),
    WarningCode.DRIVES_SHARE_DISK: (
        Severity.AT_RISK,
        Runbook.NO_REDUNDANCY,
        "check that every drive is mounted, and give each a disk of its own "
        "(`sos help shared-disks`); for a test set-up, set SOS_ALLOW_SHARED_DISKS=1",
    ),
    WarningCode.WRITES_STALLED: (
        Severity.BROKEN,
        Runbook.WRITES_STALL,
        "unless another finding names a cause, restart it and report it with its log",
    ),
    WarningCode.BLOBS_DAMAGED: (
        Severity.AT_RISK,
        Runbook.DAMAGED_BLOBS,
        "try these steps in their order; SOS cannot repair the blobs by itself",
    ),
}
_OTHER_WARNING: Final = (
    Severity.AT_RISK,
    Runbook.OTHER_WARNINGS,
    "correct what the warning names; if it describes work in progress, wait",
)

_BACKUP_AGE_S_MAX: Final = 2 * 86_400  # The threshold of the alert SosBackupTooOld.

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


def diagnose(document: dict[str, Any]) -> list[Finding]:
    """Return the findings for the JSON of /status, the most severe first."""
    status = parse_status(document)
    if isinstance(status, ClusterStatus) and status.migration is not None:
        return for_drives(status, _check_migration(status, status.migration))
    if isinstance(status, ClusterStatus) and not status.is_member:
        return for_drives(status, [_not_a_member(status)])
    removed = [
        warning.text
        for warning in status.coded_warnings
        if warning.code == WarningCode.NODE_REMOVED
    ]
    # A removed node is about to exit, and its view of the others is outdated.
    if removed and not status.drives:
        rejoin = "if the node is to come back, run the command in the warning when it has ended"
        do = _SPLIT_CLUSTER_ADVICE if status.ready else rejoin
        return [Finding(severity=Severity.BROKEN, runbook=Runbook.REMOVED, what=removed[0], do=do)]
    if isinstance(status, UnformedStatus):
        return [*for_drives(status, [_unformed(status)]), *_check_versions(status)]
    about_members = [
        *_check_availability(status),
        *_check_warnings(status),
        *check_members(status),
        *check_cluster_size(status),
        *_check_replicas(status),
        *check_disks(status),
        *check_memory(status),
        *check_capacity(status),
    ]
    about_members += check_uploads(status, about_members)
    findings = [
        *for_drives(status, about_members),
        *_check_versions(status),
        *check_level(status),
        *_check_settings(status),
        *check_master_keys(status.master_key),
        *_check_backups(status),
        *_check_clock(status),
        *_check_lifecycle(status),
        *check_node_tls(status),
        *check_mirrors(status.mirrors),
        *check_remote_mirrors(status.mirrored_by),
        *check_queue_libraries(status),
        *check_webhooks(status.webhooks),
    ]
    if all(finding.severity is Severity.NOTE for finding in findings):
        pending = _pending_checks(status)
        findings += [finding for finding in pending if not is_effect(finding, status.drives)]
    order = list(Severity)
    return sorted(findings, key=lambda finding: order.index(finding.severity))


def _check_migration(status: ClusterStatus, migration: MigrationStatus) -> Iterator[Finding]:
    """Describe a node that does not serve yet. Replicas are not counted before it does."""
    do = "wait: the store serves once this ends, and a restart loses no progress"
    if migration.older:
        do = "follow that advice, or start this node on its former release again"
    elif not migration.is_advancing:
        do = "the migration continues by itself once that wait is over"
    yield Finding(severity=Severity.BROKEN, runbook=Runbook.MIGRATION, what=migration.text, do=do)
    if not migration.is_advancing and not migration.older:
        yield from _check_availability(status)
        yield from _check_warnings(status)


def _not_a_member(status: ClusterStatus) -> Finding:
    """Describe a node that waits to be added. It receives no reports, so it knows nothing else."""
    terms = Terms(status.drives)
    name = own_name(status)
    return Finding(
        severity=Severity.AT_RISK,
        runbook=Runbook.NOT_A_MEMBER,
        what=f"{terms.name(name)} is not a {terms.member} yet: it waits to be admitted, and does "
        "not know the state of the cluster",
        do=f"ask a {terms.member} (`sos doctor --admin HOST:PORT`); if {name} is not admitted "
        f"automatically, run `sos member add {name}=HOST:PORT` there",
    )


def _unformed(status: UnformedStatus) -> Finding:
    terms = Terms(status.drives)
    waiting = "; ".join(status.waiting) or "no reason is known yet"
    if status.is_damaged:
        what = f"{terms.name(own_name(status))}: {waiting}"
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
        do=f"start the {terms.node}s named above; all {terms.node}s of a seed list need the same "
        "list and the same cluster key",
    )


def _check_availability(status: ClusterStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    full = terms.names(row.name for row in status.members if row.disk_full)
    make_room = (
        f"first make room on {full}, as a full disk can cause this; otherwise: " if full else ""
    )
    if stalled := disks_blocking_writes(status.members):
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.WRITES_STALL,
            what=f"no write can complete while the disks of {terms.names(stalled)} are stalled",
            do="check `dmesg`, the cables and the power of those disks; writes continue by "
            f"themselves once a majority responds, so {terms.stop} no other {terms.node}",
        )
    elif status.quorum_impossible:
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.NO_LEADER,
            what=f"no majority is possible without: {terms.names(status.quorum_impossible)}",
            do=_lost_quorum_advice(status.quorum_impossible, status),
        )
    elif status.leader is None:
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.NO_LEADER,
            what="there is no leader",
            do=f"{make_room}an election takes about a second; if this lasts, the {terms.node}s "
            "cannot reach each other's node ports: look at their logs for transport.dial.failed",
        )
    elif not status.ready:
        meanwhile = "" if status.drives else "; clients can use another node"
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.NOT_READY,
            what=f"{terms.name(own_name(status))} does not serve requests, although the cluster "
            "has a leader",
            do=f"{make_room}it is starting, catching up, or its gateway died: look at its log"
            f"{meanwhile}",
        )


def _lost_quorum_advice(missing: list[str], status: ClusterStatus) -> str:
    """Explain how to regain a quorum.

    Starting nodes helps only if they are down, because one that runs empty or damaged waits for
    the others. An empty node may merely have an unmounted disk. That must be checked first,
    because its old directory is worthless after a forced recovery.
    """
    terms = Terms(status.drives)
    running = {name: state for name, state in status.without_data.items() if name in missing}
    down = [name for name in missing if name not in running]
    if not running:
        return (
            f"if they run, this {terms.node} is cut off and they may well be serving: see "
            "`sos doctor` there, and restore the connections between the node ports. Otherwise "
            f"start these {terms.node}s again, with their data directories; only if their disks "
            "are lost for good: stop the survivors (a damaged directory counts as one), run "
            "`sos recover DIR --only NAME,...` with all of them on one, and the command that it "
            "prints on each of the others"
        )
    lacking = ", ".join(
        f"{terms.name(name)} (its directory is {state})" for name, state in running.items()
    )
    empty = [name for name, state in running.items() if state == "empty"]
    steps = [f"start {terms.names(down)} with their data directories"] if down else []
    if empty:
        steps.append(
            f"look for what {terms.names(empty)} had: is the disk mounted, and the path right? "
            "Stop it, and start it with its old directory"
        )
    first_try = "; ".join([*steps, "only if that is impossible: "]) if steps else ""
    damaged = [name for name, state in running.items() if state == "damaged"]
    survivors = sorted([*(row.name for row in status.members if row.name not in missing), *damaged])
    first = (damaged or survivors)[0]
    rest = ", and the command that it prints on each of the others" if len(survivors) > 1 else ""
    return (
        f"no majority is left to rebuild the {terms.node}s that run without their data, {lacking}: "
        f"{first_try}stop all, then `sos recover DIR --only {','.join(survivors)}` on "
        f"{terms.name(first)}{rest}; it reports what is left of a damaged directory, and what may "
        "be lost"
    )


def _check_warnings(status: ClusterStatus) -> Iterator[Finding]:
    # ``check_members`` reports these problems, with better advice.
    covered = {(WarningCode.PEER_DOWN, row.name) for row in status.members if not row.reachable}
    covered |= {(WarningCode.PEER_WITHOUT_DATA, name) for name in status.without_data}
    covered.add((WarningCode.CLOCK_JUMPED, ""))  # ``_check_clock`` reports it.
    covered.add((WarningCode.MIGRATION, ""))  # ``_check_migration`` reports it.
    unsettled = [drive.name for drive in status.drives if drive.name and not drive.is_settled]
    covered |= {(code, name) for code in WarningCode for name in unsettled}
    for warning in status.coded_warnings:
        if warning.code == WarningCode.UPLOADS_REFUSED:
            continue  # ``check_uploads`` reports it.
        if (warning.code, warning.peer) not in covered:
            severity, runbook, do = _BY_WARNING_CODE.get(warning.code, _OTHER_WARNING)
            if runbook is Runbook.OTHER_WARNINGS:
                do += Terms(status.drives).legend()
            yield Finding(severity=severity, runbook=runbook, what=warning.text, do=do)


def _check_replicas(status: ClusterStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    unreachable = status.unreachable_blobs or 0
    lost = lost_blobs(status)
    at_risk = (status.blobs_at_risk or 0) - lost
    has_fragments = status.replication is not None and status.replication.uses_erasure
    if lost and not status.damaged_blobs:  # The leader has counted them before this node's scrub.
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.DAMAGED_BLOBS,
            what=f"{lost} blobs have no good copy on any {terms.member}, by the leader's last "
            "count",
            do="ask again in a few seconds; `sos scrub` lists them",
        )
    if on_absent_members := unreachable - lost:
        fragments = ", or too few fragments" if has_fragments else ""
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.UNREACHABLE_BLOBS,
            what=f"{on_absent_members} blobs have no reachable copy{fragments}: their objects "
            "answer 503",
            do=f"start the {terms.node}s that hold them",
        )
    if at_risk > 0:
        behind = [row for row in status.members if not row.in_sync and not row.has_no_blob_disk]
        full = [row.name for row in behind if row.is_short_of_space]
        first = f"make room on {terms.names(full)}, then wait" if full else "wait"
        is_partial = status.replica_number is not None or has_fragments
        fragments = ", or no spare fragment" if has_fragments else ""
        do = f"{first} for the {'repair' if is_partial else 'resync'}"
        if status.replication is not None and has_fragments:  # A repair needs a spare member.
            do = repair_advice(status, status.replication)
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.UNDER_REPLICATED if is_partial else Runbook.NOT_IN_SYNC,
            what=f"{at_risk} blobs have fewer copies than a write quorum{fragments}",
            do=f"{do}; {terms.stop} no {terms.node} meanwhile",
        )


def _pending_checks(status: ClusterStatus) -> Iterator[Finding]:
    """Report checks that have not finished.

    Members count as in sync before they have probed each other's ports, and before the leader has
    counted the blobs that no member holds.
    """
    terms = Terms(status.drives)
    untested = [
        f"{terms.name(row.name)} reaches {terms.names(row.untried)}"
        for row in status.members
        if row.untried
    ]
    if untested:
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.CHECKS_PENDING,
            what=f"it is not known yet whether {'; '.join(untested)}",
            do="ask again in a few seconds",
        )
    if status.unreachable_blobs is None and all(row.blobs_missing for row in status.members):
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.CHECKS_PENDING,
            what=f"every {terms.member} lacks some blobs, and it is not counted yet whether any "
            "has no good copy at all",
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
            do="finish the rolling upgrade: one node at a time, waiting until nothing is at risk",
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


def _check_backups(status: ClusterStatus) -> Iterator[Finding]:
    """Report an old backup, and a running one while a disk is short of space.

    These are only notes, because neither one makes it unsafe to restart a node.
    """
    last = status.last_backup
    if last is not None and (last.age_s > _BACKUP_AGE_S_MAX or last.is_dated_in_future):
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.BACKUP_TOO_OLD,
            what=f"the last successful backup ended {last.describe_age()}",
            do="read the log of the backup job, and run `sos backup create` again",
        )
    if status.backups_running and any(row.is_short_of_space for row in status.members):
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.DISK_LOW,
            what="a backup is running, so deleting objects frees no disk space until it ends",
            do="if you need the space now, interrupt the backup; its next run resumes",
        )


def _check_clock(status: ClusterStatus) -> Iterator[Finding]:
    if (clock := status.clock) is not None:
        yield Finding(
            severity=Severity.NOTE if clock.may_be_downtime else Severity.AT_RISK,
            runbook=Runbook.CLOCK_JUMPED,
            what=clock.describe(),
            do=clock.advice(),
        )
    if doubts := status.describe_doubts():
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.CLOCK_JUMPED,
            what=doubts,
            do="if the store was really off or paused, run `sos cluster accept-clock`, and answer "
            "yes to its question about downtime. If the clock had been behind, nothing is needed",
        )


def _check_lifecycle(status: ClusterStatus) -> Iterator[Finding]:
    if pauses := status.describe_pauses():
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.LIFECYCLE_PAUSED,
            what=pauses,
            do="see `sos lifecycle show`; `sos lifecycle resume` ends the pause",
        )


def _version_key(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in re.findall(r"\d+", version))
