"""The findings of a store on several drives.

Each drive with a problem gets one finding, which replaces the findings about its consequences.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.runbooks import Runbook
from sos.status.drive_types import DriveState, DriveStatus
from sos.status.drives import WAIT_REMEDY, urgency
from sos.status.status_types import ClusterStatus, UnformedStatus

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
_STORE_IS_STARTING: Final = Finding(
    severity=Severity.BROKEN,
    runbook=Runbook.DRIVE_NOT_READY,
    what="the store is starting, and does not serve requests yet",
    do=f"{WAIT_REMEDY}; if this lasts, look at the log",
)


def for_drives(status: ClusterStatus | UnformedStatus, general: Iterable[Finding]) -> list[Finding]:
    """Add a finding for each drive that is not in order, and drop those that it explains."""
    if not status.drives:
        return list(general)
    drives = sorted(status.drives, key=urgency, reverse=True)
    others = [finding for finding in general if not is_effect(finding, drives)]
    unsettled = [drive for drive in drives if not drive.is_settled]
    needs_only_time = bool(unsettled) and all(drive.should_wait for drive in unsettled)
    is_starting = not status.ready and needs_only_time
    if is_starting and status.quorum_impossible:  # That finding would advise a recovery.
        others = [finding for finding in others if finding.runbook is not Runbook.NO_LEADER]
    if is_starting and all(finding.severity is not Severity.BROKEN for finding in others):
        return [_STORE_IS_STARTING, *others]
    return [_finding(drive, status) for drive in drives if drive.state != DriveState.OK] + others


def _finding(drive: DriveStatus, status: ClusterStatus | UnformedStatus) -> Finding:
    severity = Severity.AT_RISK
    runbook = Runbook.DRIVE_NOT_READY
    if drive.is_needed:
        runbook = Runbook.DRIVE_NEEDED
    elif drive.has_failed:
        runbook = Runbook.DRIVE_FAILED
    may_stop_requests = not status.ready and not drive.should_wait
    if drive.is_settled:
        severity = Severity.NOTE
    elif may_stop_requests or (drive.is_needed and status.unreachable_blobs):
        severity = Severity.BROKEN
    return Finding(severity=severity, runbook=runbook, what=drive.describe(), do=drive.remedy)


def is_effect(finding: Finding, drives: Sequence[DriveStatus]) -> bool:
    """Return whether the state of a drive explains ``finding``."""
    unsettled = [drive for drive in drives if drive.name and not drive.is_settled]
    if finding.runbook is Runbook.LEAVING and finding.severity is Severity.BROKEN:
        return False  # Uploads fail, and waiting for the drive would not fix that.
    if finding.runbook in _EFFECTS_OF_ANY_DRIVE:
        return bool(unsettled)
    failed = {drive.name for drive in unsettled if drive.has_failed or drive.is_needed}
    return finding.member in failed or (bool(failed) and finding.runbook in _EFFECTS_OF_FAILURE)
