"""Plans what must change before a drive can leave its store. Pure.

The plan follows from the status alone, so an interrupted retirement continues with a new plan.
"""

from collections.abc import Sequence

from msgspec import Struct

from sos.base.errors import Conflict
from sos.base.text.units import format_bytes
from sos.shared.redundancy import Scheme, parse_scheme
from sos.status.drive_plan import REPLICAS, default_scheme, promotions
from sos.status.shared_disks import room_by_member
from sos.status.spares import only_working
from sos.status.status_types import ClusterStatus, MemberStatus


class Retirement(Struct, frozen=True, kw_only=True):
    drives_left: int
    roles: list[tuple[str, str]]  # "promote" or "demote" with a name, in the order of execution.
    settings: dict[str, int | str]  # The new "replicas" and "erasure", if they change.


def plan_retirement(status: ClusterStatus, drive: MemberStatus, erasure: str | None) -> Retirement:
    """Plan the retirement of ``drive``. ``erasure`` is the operator's choice of scheme, if any.

    Raises: Conflict, if the drive cannot be retired now.
    """
    assert status.replication is not None
    rows, _ = only_working(status.members, status.replication, status.drives)
    drive = rows[status.members.index(drive)]
    rest = [row for row in rows if row.is_listed and row.name != drive.name]
    working = [row for row in rest if row.reachable]
    _check_others(status, drive, rest)
    if len(working) < 2:
        raise Conflict("a store keeps at least two working drives: add a drive first")
    current_scheme = status.replication.scheme
    if (
        status.unreachable_blobs
        and current_scheme
        and len(working) < min(current_scheme.total, len(rest))
    ):
        raise Conflict(
            f"unreadable blobs cannot be converted from erasure {current_scheme}, which needs "
            f"{current_scheme.total} working drives: put another failed drive back first, or "
            "mount an empty one at its path if it is lost for good"
        )
    scheme = parse_scheme(erasure or status.replication.erasure)
    if scheme is not None and scheme.total > len(working):
        if erasure:
            raise Conflict(f"erasure {scheme} needs {scheme.total} drives, and {len(working)} stay")
        scheme = default_scheme(len(working)) if len(working) >= REPLICAS else None
    replicas = min(status.replica_number or len(working), len(working))
    if lacking := _lacking_bytes(status, working, scheme, replicas):
        raise Conflict(
            f"the other drives lack {format_bytes(lacking)} to hold the data with erasure "
            f"{scheme or 'off'}: add a drive, or delete objects"
        )
    settings: dict[str, int | str] = {}
    if status.replica_number not in (None, replicas):
        settings["replicas"] = replicas
    if scheme != status.replication.scheme:
        settings["erasure"] = str(scheme or "off")
    return Retirement(drives_left=len(rest), roles=_roles(drive, rest), settings=settings)


def _check_others(status: ClusterStatus, drive: MemberStatus, rest: Sequence[MemberStatus]) -> None:
    """Raise Conflict if another drive must be dealt with first.

    Another drive that has failed blocks only the retirement of a reachable drive. Another drive
    that is unreachable or leaving without having failed blocks every retirement.
    """
    staying = {row.name for row in rest if row.reachable and not row.leaving}
    expected = {*(row.name for row in rest), *status.may_come_back}
    for other in status.drives:
        if other.name in expected - staying and (drive.reachable or not other.has_failed):
            raise Conflict(f"{other.describe()}, which comes first: {other.remedy}")


def _roles(drive: MemberStatus, rest: Sequence[MemberStatus]) -> list[tuple[str, str]]:
    """Return the role changes that keep the number of voters odd, and as high as possible.

    Promotions come before demotions, so that the number of voters does not dip in between.
    """
    # Both remaining drives must vote. The retiring drive is not demoted, because its vote lets the
    # store survive a failure until it is removed.
    if len(rest) == 2:
        return [("promote", name) for name in promotions(rest, 2)]
    voters = sorted((row for row in rest if row.voter), key=lambda row: not row.reachable)
    possible = min(len(voters) + drive.voter, len(rest))
    wanted = max(possible if possible % 2 else possible - 1, 3)
    return [
        *(("promote", name) for name in promotions(rest, wanted)),
        *(("demote", row.name) for row in (drive, *voters[wanted:]) if row.voter),
    ]


def _lacking_bytes(
    status: ClusterStatus, working: Sequence[MemberStatus], scheme: Scheme | None, replicas: int
) -> int:
    """Estimate how many bytes do not fit on ``working``.

    A drive holds at most one file per blob.
    """
    assert status.replication is not None
    stored = sum(row.replica_bytes or 0 for row in status.members)
    replicated = max(stored - (status.replication.fragment_bytes or 0), 0)
    replica_bytes_per_drive = replicated // (status.replica_number or len(status.members))
    file_count, data_file_count = (scheme.total, scheme.data) if scheme else (replicas, 1)
    encoded_bytes_per_drive = (status.replication.encoded_bytes or 0) // data_file_count
    free_bytes = room_by_member(working)
    spaces = ((row.replica_bytes or 0) + free_bytes.get(row.name, 0) for row in working)
    fitting = sum(min(space, replica_bytes_per_drive + encoded_bytes_per_drive) for space in spaces)
    return max(
        replica_bytes_per_drive * replicas + encoded_bytes_per_drive * file_count - fitting, 0
    )
