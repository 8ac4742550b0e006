"""Decides which members count towards the failure tolerance. Pure.

Health, tolerance, doctor, `may-stop` and the retirement of a drive all use this module. A member
counts only if there is evidence that its disk works. Being reachable is not enough: a node answers
heartbeats, and serves reads from the page cache, long after its disk has stopped.
"""

from collections.abc import Collection, Sequence
from copy import replace

from sos.status.capacity_types import ReplicationStatus
from sos.status.drive_types import DriveState, DriveStatus
from sos.status.status_types import MemberStatus


def only_working(
    rows: Sequence[MemberStatus],
    replication: ReplicationStatus,
    drives: Sequence[DriveStatus] = (),
    *,
    unproven: Collection[str] = (),
    assumed_working: str = "",
) -> tuple[list[MemberStatus], ReplicationStatus]:
    """Return the rows and counts as if each member whose disk is in doubt were unreachable.

    The leader's counts include such a member until its disk is hung. They do not say which blobs
    it holds, so the result assumes the worst. ``unproven`` names the members that have not
    confirmed a test write. The member named ``assumed_working`` stays as it is.
    """
    by_name = {drive.name: drive for drive in drives}

    def is_in_doubt(row: MemberStatus) -> bool:
        has_failed = row.name in by_name and has_drive_failed(by_name[row.name], row)
        return has_failed or row.has_stalled_disk or row.name in unproven

    in_doubt = [
        row for row in rows if row.reachable and row.name != assumed_working and is_in_doubt(row)
    ]
    holders = [row for row in in_doubt if row.is_listed]
    replication = replace(
        replication,
        fewest_replicas=_reduced(replication.fewest_replicas, len(holders)),
        fewest_zones=_reduced(replication.fewest_zones, len({row.failure_zone for row in holders})),
    )
    return [_as_unreachable(row) if row in in_doubt else row for row in rows], replication


def has_drive_failed(drive: DriveStatus, row: MemberStatus) -> bool:
    """Return whether the supervisor reports a failure of the member's drive."""
    # A drive that is full or catching up fails its health checks too.
    is_full_or_catching_up = drive.state == DriveState.HUNG and (row.disk_full or row.catalog_copy)
    return drive.has_failed and not is_full_or_catching_up


def disks_blocking_writes(rows: Sequence[MemberStatus]) -> list[str]:
    """Return the names of the voters that cannot write, if no majority is left without them."""
    voters = [row for row in rows if row.voter]
    stalled = [
        row.name for row in voters if row.has_stalled_disk and not row.only_blob_disk_stalled
    ]
    working = sum(row.reachable and row.name not in stalled for row in voters)
    return stalled if 2 * working <= len(voters) else []


def _reduced(count: int | None, lost: int) -> int | None:
    return None if count is None else max(count - lost, 0)


def _as_unreachable(row: MemberStatus) -> MemberStatus:
    return replace(row, reachable=False, storage=None, free_bytes=None)
