"""Plans what must change before a drive can leave its store. Pure.

The plan follows from the status alone, so an interrupted retirement continues with a new plan.
"""

from __future__ import annotations

from collections.abc import Sequence

from sos.base.errors import Conflict
from sos.base.text.units import format_bytes
from sos.base.values import value
from sos.catalog.schema.model import Scheme
from sos.catalog.schema.replicas.erasure import parse_scheme
from sos.cluster.health.drive_plan import REPLICAS, default_scheme, promotions
from sos.cluster.health.shared_disks import room_by_member
from sos.cluster.health.spares import only_working
from sos.cluster.health.status_types import ClusterStatus, MemberStatus


@value()
class Retirement:
    drives_left: int
    roles: list[tuple[str, str]]  # "promote" or "demote" with a name, in the order of execution.
    settings: dict[str, int | str]  # The new "replicas" and "erasure", if they change.


def plan_retirement(status: ClusterStatus, drive: MemberStatus, erasure: str | None) -> Retirement:
    """``erasure`` is the operator's choice, if any. Raises: Conflict."""
    assert status.replication is not None
    rows, _ = only_working(status.members, status.replication, status.drives)
    drive = rows[status.members.index(drive)]
    rest = [one for one in rows if one.is_listed and one.name != drive.name]
    working = [one for one in rest if one.reachable]
    _check_others(status, drive, rest)
    if len(working) < 2:
        raise Conflict("a store keeps at least two working drives: add a drive first")
    present = status.replication.scheme
    if status.unreachable_blobs and present and len(working) < min(present.total, len(rest)):
        raise Conflict(
            f"unreadable blobs cannot be converted from erasure {present}, which needs "
            f"{present.total} working drives: put another failed drive back first, or mount an "
            "empty one at its path if it is lost for good"
        )
    scheme = parse_scheme(erasure or status.replication.erasure)
    if scheme is not None and scheme.total > len(working):
        if erasure:
            raise Conflict(f"erasure {scheme} needs {scheme.total} drives, and {len(working)} stay")
        scheme = default_scheme(len(working)) if len(working) >= REPLICAS else None
    copies = min(status.replica_number or len(working), len(working))
    if lacking := _lacking_bytes(status, working, scheme, copies):
        raise Conflict(
            f"the other drives lack {format_bytes(lacking)} to hold the data with erasure "
            f"{scheme or 'off'}: add a drive, or delete objects"
        )
    settings: dict[str, int | str] = {}
    if status.replica_number not in (None, copies):
        settings["replicas"] = copies
    if scheme != status.replication.scheme:
        settings["erasure"] = str(scheme or "off")
    return Retirement(drives_left=len(rest), roles=_roles(drive, rest), settings=settings)


def _check_others(status: ClusterStatus, drive: MemberStatus, rest: Sequence[MemberStatus]) -> None:
    """Only a dead drive may go while another has failed, and none while another is in transit."""
    staying = {one.name for one in rest if one.reachable and not one.leaving}
    expected = {*(one.name for one in rest), *status.may_come_back}
    for other in status.drives:
        if other.name in expected - staying and (drive.reachable or not other.has_failed):
            raise Conflict(f"{other.describe()}, which comes first: {other.remedy}")


def _roles(drive: MemberStatus, rest: Sequence[MemberStatus]) -> list[tuple[str, str]]:
    """Keep as many voters as the rest allows, in an odd number. A successor votes first."""
    if len(rest) == 2:  # A third vote helps for as long as it lasts.
        return [("promote", name) for name in promotions(rest, 2)]
    voters = sorted((one for one in rest if one.voter), key=lambda one: not one.reachable)
    possible = min(len(voters) + drive.voter, len(rest))
    wanted = max(possible if possible % 2 else possible - 1, 3)
    return [
        *(("promote", name) for name in promotions(rest, wanted)),
        *(("demote", one.name) for one in (drive, *voters[wanted:]) if one.voter),
    ]


def _lacking_bytes(
    status: ClusterStatus, working: Sequence[MemberStatus], scheme: Scheme | None, copies: int
) -> int:
    """Estimate what does not fit, given that a drive holds at most one file of each blob."""
    assert status.replication is not None
    stored = sum(one.replica_bytes or 0 for one in status.members)
    replicated = max(stored - (status.replication.fragment_bytes or 0), 0)
    whole = replicated // (status.replica_number or len(status.members))
    files, data_files = (scheme.total, scheme.data) if scheme else (copies, 1)
    share = (status.replication.encoded_bytes or 0) // data_files
    rooms = room_by_member(working)
    spaces = ((one.replica_bytes or 0) + rooms.get(one.name, 0) for one in working)
    fitting = sum(min(space, whole + share) for space in spaces)
    return max(whole * copies + share * files - fitting, 0)
