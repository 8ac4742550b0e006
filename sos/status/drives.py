"""Combines what the supervisor sees at each path with what the members know. Pure."""

import shlex
from collections.abc import Collection, Sequence
from copy import replace
from typing import Final

from sos.base.reporting.log_text import printable
from sos.base.text.durations import approximate_duration
from sos.base.text.units import format_bytes
from sos.status.drive_types import DriveState, DriveStatus
from sos.status.spares import has_drive_failed
from sos.status.status_types import ClusterStatus, MemberStatus, UnformedStatus

WAIT_REMEDY: Final = "wait, and take out no drive meanwhile"
_UNHIDE: Final = (
    "stop SOS, unmount the new file system over {path}, and start again; erase nothing "
    "(`sos help shared-disks` moves a drive to another disk)"
)
# How to get a failed drive back with its data.
_REVIVALS: Final[dict[str, str]] = {
    DriveState.ABSENT: "mount the drive at {path} again",
    DriveState.NOT_MOUNTED: "mount the drive at {path} again",
    DriveState.FOREIGN: "mount this store's drive at {path} again",
    DriveState.READ_ONLY: "check `dmesg`, and mount {path} writable again",
    DriveState.IO_ERRORS: "check `dmesg` and the cable of {path}",
    DriveState.HUNG: "check `dmesg` and the cable of {path}",
    DriveState.OMITTED: "restart SOS with {path} among its paths",
    DriveState.FAILED: "correct the error that the log gives for {path}",
}


def with_drives[Status: (ClusterStatus, UnformedStatus)](
    status: Status, seen: Sequence[DriveStatus], retired: Collection[str] = ()
) -> Status:
    """Add the drives that the supervisor has ``seen``. An operator removed the ``retired`` ones."""
    if not seen:
        return status
    # A rebuilt member is listed twice for a while. The reachable incarnation counts.
    rows = {row.name: row for row in sorted(status.members, key=lambda row: row.reachable)}
    drives = []
    for drive in seen:
        if row := rows.get(drive.name):
            assert isinstance(status, ClusterStatus)
            drives.append(_as_member(drive, row, status))
        elif drive.state != DriveState.OMITTED or not rows:
            drives.append(
                _as_outsider(drive, is_retired=drive.name in retired, is_known=bool(rows))
            )
    drives = [_with_remedy(drive, drives, status) for drive in drives]
    urgent = max((drive for drive in drives if drive.remedy), key=urgency, default=None)
    advice = f"{urgent.describe()}: {urgent.remedy}" if urgent else next(iter(status.warnings), "")
    return replace(status, drives=drives, advice=advice)


def urgency(drive: DriveStatus) -> tuple[bool, bool, bool]:
    return drive.is_needed, drive.has_failed and bool(drive.name), not drive.is_settled


def _as_outsider(drive: DriveStatus, *, is_retired: bool, is_known: bool) -> DriveStatus:
    """Describe a drive that has no member row.

    ``is_known`` means that this node is a member, and so knows the member list.
    """
    if is_retired and drive.state == DriveState.OK:  # Its node still has files open.
        return replace(drive, state=DriveState.RETIRING, reason="is stopping")
    if is_retired and drive.state != DriveState.WAITING:
        return replace(drive, state=DriveState.RETIRED, reason="is retired")
    if is_known and drive.state in (DriveState.OK, DriveState.STARTING):
        return replace(drive, state=DriveState.WAITING, reason="waits to join")
    return drive


def _as_member(drive: DriveStatus, row: MemberStatus, status: ClusterStatus) -> DriveStatus:
    is_emptied = drive.state == DriveState.HUNG and row.name in status.without_data
    if has_drive_failed(drive, row) and not is_emptied:
        return drive
    if not row.reachable or row.has_stalled_disk:
        if row.name in status.without_data:
            return replace(drive, state=DriveState.WAITING, reason="waits to join")
        if drive.state == DriveState.OK:
            return replace(drive, state=DriveState.HUNG, reason="does not respond")
        return drive
    # A grown node may have further blob disks, which get findings of their own.
    own = next((disk for disk in row.disks if f"{disk.path}/".startswith(f"{drive.path}/")), None)
    state, reason, percent = _activity(row, status)
    if own and own.is_broken:
        state = DriveState.IO_ERRORS
        reason = f"cannot store blobs ({own.error})"
        percent = None
    return replace(
        drive,
        state=state,
        reason=reason,
        rebuilt_percent=percent,
        is_catching_up=state is DriveState.STARTING,
        total_bytes=own.total_bytes if own else None,
        free_bytes=row.free_bytes,
        checked_at_ms=own.checked_at_ms if own else None,
        is_unchecked=own is not None and own.is_unchecked,
    )


def _activity(row: MemberStatus, status: ClusterStatus) -> tuple[DriveState, str, int | None]:
    """Return the state, the reason and the rebuild progress of a reachable member."""
    if row.leaving:
        return DriveState.RETIRING, "is moving its data to the other drives", None
    if row.catalog_copy is not None:
        return DriveState.REBUILDING, f"is being rebuilt ({row.catalog_copy.describe()})", 0
    is_repairing = status.replication is not None and status.replication.needs_repair
    # Only a leader knows what a member lacks.
    if status.leader is None or (row.in_sync and not (is_repairing and row.rebuild_bytes)):
        return DriveState.OK, "", None
    done = row.replica_bytes  # Unknown while the leader counts the replicas, as after a start.
    left = row.rebuild_bytes + (row.bytes_missing or 0)
    if not left and row.resync is not None:
        done = row.resync.bytes_done
        left = row.resync.bytes_total - row.resync.bytes_done
    if left <= 0 and row.has_slow_disk:
        return DriveState.STARTING, "is slow, and has not caught up", None
    if left <= 0:
        return DriveState.STARTING, "is being compared with the other drives", None
    if done is None:
        return DriveState.REBUILDING, f"is being rebuilt ({format_bytes(left)} left)", None
    percent = 100 * done // (done + left)
    return DriveState.REBUILDING, f"is being rebuilt ({percent}% done{_rate(row, left)})", percent


def _rate(row: MemberStatus, left_bytes: int) -> str:
    """Describe the rate of a rebuild and its remaining time, while data arrives."""
    if row.resync is None or not (bytes_s := row.resync.bytes_s):
        return ""
    return f", {format_bytes(bytes_s)}/s, about {approximate_duration(left_bytes / bytes_s)} left"


def _with_remedy(
    drive: DriveStatus, drives: Sequence[DriveStatus], status: ClusterStatus | UnformedStatus
) -> DriveStatus:
    is_needed = False
    should_wait = False
    path = drive.path
    if drive.state == DriveState.OK:
        remedy = ""
    elif drive.state == DriveState.RETIRED:
        remedy = f"leave {path} out at the next start"
    elif drive.has_failed and not drive.name:
        remedy = drive.remedy or f"mount an empty drive at {path}, or restart SOS without that path"
    elif drive.state == DriveState.HIDDEN:
        is_needed = not _do_others_have_all(drives, status)
        remedy = _UNHIDE.format(path=path) if is_needed else drive.remedy
    elif drive.has_failed:
        is_needed = not _do_others_have_all(drives, status)
        revival = _REVIVALS[drive.state].format(path=path)
        remedy = _keep(revival, drives, status) if is_needed else _renew(revival, drive)
    elif drive.state == DriveState.WAITING and _is_predecessor_needed(drive, status):
        is_needed = True
        remedy = _keep(f"put back the drive that was at {path}", drives, status)
    elif any(row.name == drive.name and row.is_short_of_space for row in status.members):
        should_wait = drive.state == DriveState.RETIRING
        remedy = WAIT_REMEDY if should_wait else f"make room on {path}; {WAIT_REMEDY}"
    else:
        should_wait = not drive.remedy
        remedy = drive.remedy or WAIT_REMEDY
    return replace(drive, is_needed=is_needed, should_wait=should_wait, remedy=printable(remedy))


def _do_others_have_all(
    drives: Sequence[DriveStatus], status: ClusterStatus | UnformedStatus
) -> bool:
    """Whether the working drives are known to have a majority and every blob."""
    if isinstance(status, UnformedStatus) or status.unreachable_blobs != 0:
        return False
    if _lacks_majority(drives, status):
        return False
    # The leader's count includes a failed drive for as long as its node is connected.
    failed = {drive.name for drive in drives if drive.has_failed}
    counted = sum(row.reachable and row.name in failed for row in status.members)
    fewest = status.replication.fewest_replicas if status.replication else None
    return not counted or counted < (fewest or 0)


def _lacks_majority(drives: Sequence[DriveStatus], status: ClusterStatus | UnformedStatus) -> bool:
    """Whether a majority is missing even once the drives that are starting have started."""
    able = {
        other.name for other in drives if not other.has_failed and other.state != DriveState.WAITING
    }
    voters = {row.name for row in status.members if row.voter}
    voters = voters or {drive.name for drive in drives if drive.name}
    return 2 * len(voters & able) <= len(voters)


def _is_predecessor_needed(drive: DriveStatus, status: ClusterStatus | UnformedStatus) -> bool:
    """Whether an empty drive has taken the place of one that the store cannot do without."""
    is_replacement = any(row.name == drive.name and not row.reachable for row in status.members)
    lacks_quorum = bool(status.quorum_impossible) and not _is_first_start(status)
    return is_replacement and (lacks_quorum or bool(status.unreachable_blobs))


def _is_first_start(status: ClusterStatus | UnformedStatus) -> bool:
    """Whether only the first member list is applied, and no drive is known to be empty since."""
    has_emptied_drive = isinstance(status, ClusterStatus) and bool(status.without_data)
    return status.applied_index <= 1 and not has_emptied_drive


def _renew(revival: str, drive: DriveStatus) -> str:
    if drive.state == DriveState.OMITTED:
        return f"{revival}, or run `sos disk retire {shlex.quote(drive.path)}`"
    # A process cannot exit while it waits for a hung device, so no new node could start there.
    first = "unplug it and " if drive.state == DriveState.HUNG else ""
    return f"{revival}, or {first}mount an empty drive there, which SOS rebuilds from the others"


def _keep(
    revival: str, drives: Sequence[DriveStatus], status: ClusterStatus | UnformedStatus
) -> str:
    if _lacks_majority(drives, status):
        paths = shlex.join(other.path for other in drives if other.state != DriveState.OMITTED)
        return (
            f"{revival}, and erase nothing, because too few drives are left to serve; only if no "
            f"drive can return, stop SOS and run `sos recover {paths}`"
        )
    if status.unreachable_blobs:
        return (
            f"{revival}, and put back any other drive that was taken out, because "
            f"{status.unreachable_blobs:,} blobs cannot be read without them; erase nothing"
        )
    return f"{revival}, and keep its data: it is not known yet whether the others have all of it"
