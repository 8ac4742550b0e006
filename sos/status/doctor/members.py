"""Findings about single members, their disks and their number."""

from collections.abc import Iterator

from sos.base.limits import DISK_RESERVE_BYTES
from sos.base.names.node_id import name_of
from sos.base.reporting.log_text import printable
from sos.base.reporting.status_warnings import WarningCode
from sos.base.text.units import format_bytes
from sos.shared.redundancy import write_quorum
from sos.status.capacity_types import ReplicationStatus
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.runbooks import Runbook
from sos.status.spares import only_working
from sos.status.status_types import (
    ClusterStatus,
    MemberStatus,
    UnformedStatus,
)
from sos.status.terms import Terms


def own_name(status: ClusterStatus | UnformedStatus) -> str:
    return name_of(status.node)


def check_members(status: ClusterStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    warned = {
        warning.peer for warning in status.coded_warnings if warning.code == WarningCode.DISK_HUNG
    }
    for row in status.members:
        if row.name in warned:
            pass  # The warning has its own finding, which explains why the member is not in sync.
        elif row.has_stalled_disk:
            paths = "".join(f", {printable(disk.path)}" for disk in row.disks if disk.is_stalled)
            yield Finding(
                severity=Severity.AT_RISK,
                runbook=Runbook.MEMBER_UNREACHABLE,
                what=f"{terms.name(row.name)} at {row.address} has a stalled disk{paths} "
                f"({_margin(status)})",
                do="check `dmesg` and the disk's cable on that machine; it catches up by itself "
                "once the disk responds",
            )
        elif not row.reachable:
            state = "runs without its data" if _directory_state(row, status) else "is not reachable"
            yield Finding(
                severity=Severity.AT_RISK,
                runbook=Runbook.MEMBER_UNREACHABLE,
                what=f"{terms.name(row.name)} at {row.address} {state} ({_margin(status)})",
                do=_unreachable_advice(row, status),
            )
        elif row.leaving and status.ready and writable_members(status) < _write_quorum(status):
            yield Finding(
                severity=Severity.BROKEN,
                runbook=Runbook.LEAVING,
                what=f"{terms.name(row.name)} is leaving, and too few of the others accept blobs: "
                "new objects above 16 KiB get 503",
                do="repair the others, or cancel the removal and repeat it later: "
                f"`sos member add {row.name}={row.address}`",
            )
        elif row.leaving:
            yield Finding(
                severity=Severity.AT_RISK,
                runbook=Runbook.LEAVING,
                what=f"{terms.name(row.name)} is leaving",
                do=f"`sos member remove {row.name}` shows what the removal waits for; "
                f"{terms.stop} no {terms.node} meanwhile",
            )
        elif not row.in_sync and status.leader is not None:  # Only a leader knows who is in sync.
            yield Finding(
                severity=Severity.AT_RISK,
                runbook=Runbook.NOT_IN_SYNC,
                what=f"{terms.name(row.name)} is not in sync: {_describe_lag(row)}",
                do=f"{_out_of_sync_advice(row, terms)}; {terms.stop} no other {terms.node} "
                "meanwhile",
            )
        yield from _check_disk_health(row, status)
        yield from _check_disk_space(row, status)


def _margin(status: ClusterStatus) -> str:
    """Describe how many more nodes may fail, whichever they are, before requests fail."""
    terms = Terms(status.drives)
    voters = [row for row in _working_rows(status) if row.voter]
    spare = (len(voters) - 1) // 2 - sum(not r.reachable or r.is_short_of_space for r in voters)
    blobs = None if status.tolerance is None else status.tolerance.blobs
    if blobs is not None:
        spare = min(spare, blobs, writable_members(status) - _write_quorum(status))
    elif status.replication is not None and status.replication.is_placed:
        spare = 0  # The other members may hold the last replicas of some blobs.
    return f"no further {terms.node} may fail" if spare <= 0 else f"{spare} more may fail"


def check_cluster_size(status: ClusterStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    rows = status.members
    voters = sum(row.voter for row in rows)
    absent = terms.names(status.may_come_back)
    restart = (
        f"start {absent} again, if it went down during a rebuild: it is admitted automatically; "
        "if it is gone for good, or `sos recover` left it out, "
    )
    is_settled = all(row.is_listed and row.reachable for row in rows)
    if is_settled and voters <= 2 and voters < len(rows):
        storage_node = next(row.name for row in rows if not row.voter)
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.TOO_FEW_MEMBERS,
            what=f"{voters} of the {len(rows)} {terms.member}s can vote: if a voter fails, all "
            "reads and writes stop",
            do=f"have three voters, by `sos member promote {storage_node}` or by adding a "
            f"{terms.node}",
        )
    elif is_settled and voters == 2:
        add = "add a third one: `sos member add NAME=HOST:PORT`"
        if status.drives:
            add = "restart SOS with a third drive"
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.TOO_FEW_MEMBERS,
            what=f"there are two {terms.member}s: if either fails, all reads and writes stop",
            do=f"{restart if absent else ''}{add}",
        )
    elif absent:
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.TOO_FEW_MEMBERS,
            what=f"{absent} is in no list, and there are {voters} {terms.member}s",
            do=f"{restart}add another one: `sos member add NAME=HOST:PORT`",
        )


def writable_members(status: ClusterStatus) -> int:
    """Return how many members accept new blobs. A leaving member does not."""
    staying = [row for row in _working_rows(status) if row.is_listed and not row.leaving]
    return sum(row.reachable and not row.is_short_of_space for row in staying)


def _working_rows(status: ClusterStatus) -> list[MemberStatus]:
    return only_working(status.members, status.replication or ReplicationStatus())[0]


def _write_quorum(status: ClusterStatus) -> int:
    return write_quorum([row for row in status.members if row.is_listed], status.replica_number)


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
    if status.unreachable_blobs == 0 and row.out and _can_others_take_over(status):
        return (
            f"{start}; its replicas are restored on the other members meanwhile; if the machine "
            f"is gone for good: `sos member remove {name}`, or {replace}"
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


def _can_others_take_over(status: ClusterStatus) -> bool:
    """Return whether enough members are writable to hold each replica or fragment of a blob."""
    scheme = None if status.replication is None else status.replication.scheme
    return writable_members(status) >= max(
        status.replica_number or 0, scheme.total if scheme else 0
    )


def _out_of_sync_advice(row: MemberStatus, terms: Terms) -> str:
    if row.has_no_blob_disk:
        return "it receives no replicas before one of its blob disks is back"
    if row.is_short_of_space:
        return "it receives no replicas before its disk has room"
    if row.catalog_copy is not None and row.catalog_copy.last_error:
        return (
            "it tries again; if the download still makes no progress, fix the error shown above "
            f"or in the log of {terms.name(row.name)}"
        )
    # A download that reaches the reserve is deleted, so a disk that is too small may never be low.
    missing = row.bytes_missing
    free = row.blob_free_bytes
    if not missing or free is None:
        return "wait"
    room = free - DISK_RESERVE_BYTES if row.storage is None else row.storage.room_bytes
    if row.blobs_missing and row.storage is not None and row.storage.file_systems:
        roomiest = max(disk.room_bytes for disk in row.storage.file_systems)
        if roomiest < missing // row.blobs_missing:  # A replica must fit on one disk.
            room = roomiest
    if missing <= room:
        return "wait"
    return (
        f"it has {format_bytes(missing)} to get and {format_bytes(free)} free, including its "
        "reserve: if the resync makes no progress, free space on its disk, or enlarge the disk"
    )


def _describe_lag(row: MemberStatus) -> str:
    if row.catalog_copy is not None:
        return row.catalog_copy.describe()
    eta = "" if row.eta_s is None else f", about {row.eta_s:.0f} s"
    if row.awaits_fragments:
        return f"its fragments are not all there yet{eta}"
    if row.resync is not None:
        return f"it has got {row.resync.blobs_done} of about {row.resync.blobs_total} replicas{eta}"
    if row.blobs_missing is None:
        return "its replicas are not compared yet"
    return f"{row.blobs_missing} replicas to get{eta}"


def _check_disk_health(row: MemberStatus, status: ClusterStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    if row.disk_old:
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.DISK_ROLLED_BACK,
            what=f"{terms.name(row.name)} runs on an older state of its disk, and a {terms.member} "
            "that detected this rejects its connections",
            do=f"it rebuilds as an empty {terms.member} automatically once the others have a "
            "quorum without it: stop none of them until then",
        )
    if row.has_slow_disk and row.reachable and not row.has_stalled_disk:
        has_other_nodes = len(status.members) > 1 and not status.drives
        effect = "delays its own clients" if has_other_nodes else "can delay requests"
        meanwhile = "; send clients to other nodes meanwhile" if has_other_nodes else ""
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.DISK_SLOW,
            member=row.name,
            what=f"{terms.name(row.name)} has a slow disk: {row.sync_ms:.0f} ms a sync, which "
            f"{effect}",
            do=f"find out what else uses that disk, or replace it{meanwhile}",
        )


def _do_others_take_writes(status: ClusterStatus) -> bool:
    replicas = status.replica_number
    return replicas is not None and writable_members(status) >= replicas


def _check_disk_space(row: MemberStatus, status: ClusterStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    if row.has_no_blob_disk and not row.disk_full:
        yield _no_blob_disk(row, status)
    elif not row.is_listed and row.is_short_of_space:
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.DISK_LOW,
            what=f"{terms.name(row.name)} is not a {terms.member} yet, and its disk is nearly full",
            do="free space on that file system, or enlarge it. If its own files from before a "
            "`sos recover` use the space, deleting objects does not help: "
            "`sos help lost-majority` says when it may be emptied",
        )
    elif row.disk_full:
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.DISK_FULL,
            what=f"{terms.name(row.name)} has no room left: it accepts no log entries until there "
            "is space",
            do=f"free space on that file system by hand, or enlarge it; the {terms.node} then "
            "continues by itself. Deletes do not reach it. If all files there are its own, see "
            "the runbook",
        )
    elif row.disk_low and _do_others_take_writes(status):
        add_disk = "" if status.drives else "add a disk to it, "
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.DISK_LOW,
            what=f"{terms.name(row.name)} is below its disk reserve: other {terms.member}s take "
            "the new replicas",
            do=f"delete objects, {add_disk}or add a {terms.node}",
        )
    elif row.disk_low:
        grow = "add a drive" if status.drives else "enlarge the disk"
        yield Finding(
            severity=Severity.BROKEN,
            runbook=Runbook.DISK_LOW,
            what=f"{terms.name(row.name)} is below its disk reserve: it refuses new writes, and so "
            f"does every {terms.node} unless a majority has room; deletes and reads go on",
            do=f"delete objects or {grow}; writes resume automatically (while many "
            "objects up to 16 KiB remain, deleting some of them frees space only for objects of "
            "that size); with the root key, `sos doctor` also lists what holds the space",
        )


def _no_blob_disk(row: MemberStatus, status: ClusterStatus) -> Finding:
    """Return the finding for a member whose blob disks have all failed.

    Such a member reports that it is low on space, but deleting objects would not help.
    """
    terms = Terms(status.drives)
    paths = ", ".join(printable(disk.path) for disk in row.broken_disks)
    severity = Severity.BROKEN
    effect = "it refuses new objects above 16 KiB"
    if _do_others_take_writes(status):
        severity = Severity.AT_RISK
        effect = f"other {terms.member}s take the new replicas"
    return Finding(
        severity=severity,
        runbook=Runbook.BLOB_DISK_FAILED,
        what=f"every blob disk of {terms.name(row.name)} is missing or has failed ({paths}): "
        f"{effect}",
        do="mount the disks, or correct the cause that the finding about each disk gives",
    )
