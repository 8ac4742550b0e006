"""The findings of a store on several drives: one for each drive, in place of its consequences."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from sos.base.advice import OTHER_REPLICAS_ADVICE
from sos.base.log_text import printable
from sos.cluster.doctor.findings import Finding, Severity
from sos.cluster.doctor.runbooks import Runbook
from sos.cluster.health.drive_types import DriveState, DriveStatus
from sos.cluster.health.drives import WAIT_REMEDY, urgency
from sos.cluster.health.status_types import ClusterStatus, UnformedStatus

_EFFECTS_OF_ANY_DRIVE: Final = {
    Runbook.MEMBER_UNREACHABLE,
    Runbook.NOT_IN_SYNC,
    Runbook.LEAVING,
    Runbook.TOO_FEW_MEMBERS,
    Runbook.UNDER_REPLICATED,
    Runbook.ENCODING_STALLED,
    Runbook.CHECKS_PENDING,
    Runbook.IMBALANCE,
    Runbook.NOT_A_MEMBER,
    Runbook.NOT_FORMED,
}
_EFFECTS_OF_FAILURE: Final = {
    Runbook.NO_LEADER,
    Runbook.NOT_READY,
    Runbook.UNREACHABLE_BLOBS,
    Runbook.REPAIR_STALLED,
    Runbook.BLOB_DISK_FAILED,
}
# The advice for machines, and its equivalent for drives.
_WORDING: Final = {
    OTHER_REPLICAS_ADVICE: "first put back any drive that was taken out or replaced, because it "
    "may still have them; `sos restore SRC --missing` restores them from a backup",
    "delete objects or enlarge the disk": "delete objects or add a drive",
    "add a third one: `sos member add NAME=HOST:PORT`": "restart SOS with a third drive",
    "add a disk to it, or add a node": "or add a drive",
    "add a node": "add a drive",
    "adding a node": "adding a drive",
    "stop no node": "take out no drive",
    "; clients can use another node": "",
}
# A quoted command is one word, so that it stays as it is.
_WORD: Final = re.compile(r"`[^`]*`|[\w/.-]+")
_NOUNS: Final = {"node": "drive", "nodes": "drives", "member": "drive", "members": "drives"}
_STORE_IS_STARTING: Final = Finding(
    severity=Severity.BROKEN,
    runbook=Runbook.DRIVE_NOT_READY,
    what="the store is starting, and does not serve requests yet",
    do=f"{WAIT_REMEDY}; if this lasts, look at the log",
)


def for_drives(status: ClusterStatus | UnformedStatus, general: Iterable[Finding]) -> list[Finding]:
    """Turn the findings about members and replicas into findings about drives, if there are any."""
    if not status.drives:
        return list(general)
    drives = sorted(status.drives, key=urgency, reverse=True)
    others = [_reworded(finding, drives) for finding in general if not _is_effect(finding, drives)]
    unsettled = [drive for drive in drives if not drive.is_settled]
    is_starting = not status.ready and bool(unsettled) and all(map(_needs_only_time, unsettled))
    if is_starting and status.quorum_impossible:  # That finding would advise a recovery.
        others = [finding for finding in others if finding.runbook is not Runbook.NO_LEADER]
    if is_starting and all(finding.severity is not Severity.BROKEN for finding in others):
        return [_STORE_IS_STARTING, *others]
    return [_finding(drive, status) for drive in drives if drive.state != DriveState.OK] + others


def _needs_only_time(drive: DriveStatus) -> bool:
    return drive.remedy == WAIT_REMEDY


def _finding(drive: DriveStatus, status: ClusterStatus | UnformedStatus) -> Finding:
    severity, runbook = Severity.AT_RISK, Runbook.DRIVE_NOT_READY
    if drive.is_needed:
        runbook = Runbook.DRIVE_NEEDED
    elif drive.has_failed:
        runbook = Runbook.DRIVE_FAILED
    may_stop_requests = not status.ready and not _needs_only_time(drive)
    if drive.is_settled:
        severity = Severity.NOTE
    elif may_stop_requests or (drive.is_needed and status.unreachable_blobs):
        severity = Severity.BROKEN
    return Finding(severity=severity, runbook=runbook, what=drive.describe(), do=drive.remedy)


def _is_effect(finding: Finding, drives: Sequence[DriveStatus]) -> bool:
    unsettled = [drive for drive in drives if drive.name and not drive.is_settled]
    if finding.runbook is Runbook.LEAVING and finding.severity is Severity.BROKEN:
        return False  # Uploads fail, which waiting does not end.
    if finding.runbook in _EFFECTS_OF_ANY_DRIVE:
        return bool(unsettled)
    failed = {drive.name for drive in unsettled if drive.has_failed or drive.is_needed}
    if finding.runbook is Runbook.DISK_SLOW:
        return not failed.isdisjoint(_WORD.findall(finding.what))
    return bool(failed) and finding.runbook in _EFFECTS_OF_FAILURE


def _reworded(finding: Finding, drives: Sequence[DriveStatus]) -> Finding:
    return replace(finding, what=reword(drives, finding.what), do=reword(drives, finding.do))


def reword(drives: Sequence[DriveStatus], text: str) -> str:
    """Name drives by path, because after a swap the member d2 may be mounted at /mnt/d1."""
    words = _NOUNS | {drive.name: printable(drive.path) for drive in drives}
    for old, new in _WORDING.items():
        text = text.replace(old, new)
    return _WORD.sub(lambda word: words.get(word[0], word[0]), text)
