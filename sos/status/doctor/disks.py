"""Findings about each blob directory of each member."""

from collections.abc import Iterator

from sos.base.reporting.log_text import printable
from sos.base.text.units import format_bytes
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.members import own_name
from sos.status.doctor.runbooks import Runbook
from sos.status.status_types import ClusterStatus, MemberStatus
from sos.status.terms import Terms


def check_disks(status: ClusterStatus) -> Iterator[Finding]:
    for row in status.members:
        yield from _check_broken(row, status)
        if not row.is_short_of_space:  # ``check_members`` reports a member that is short of space.
            yield from _check_filling(row, status)
        if row.name != own_name(status):  # The node that answered has a warning instead.
            yield from _check_flags(row, Terms(status.drives))
    if len(status.members) == 1:
        yield from _check_single_node(status.members[0], Terms(status.drives))


def _check_broken(row: MemberStatus, status: ClusterStatus) -> Iterator[Finding]:
    terms = Terms(status.drives)
    do = (
        f"the {terms.node} goes on without it, and restores the replicas that other "
        f"{terms.member}s have; check the mount and dmesg, then mount or replace the disk"
    )
    if len(status.members) == 1 or status.replica_number == 1:
        do = (
            "it has the only replicas of its blobs, so do not erase it: check the mount and dmesg; "
            "if it is lost for good, replace it and restore its objects from a backup"
        )
    for disk in row.broken_disks:
        state = "is missing" if disk.state == "missing" else "has failed"
        cause = f": {disk.error}" if disk.error else ""
        yield Finding(
            severity=Severity.AT_RISK,
            runbook=Runbook.BLOB_DISK_FAILED,
            what=printable(f"the disk {disk.path} of {terms.name(row.name)} {state}{cause}"),
            do=do,
        )


def _check_filling(row: MemberStatus, status: ClusterStatus) -> Iterator[Finding]:
    """Report each nearly full file system once."""
    terms = Terms(status.drives)
    nearly_full = {disk.device or disk.path: disk for disk in row.disks if disk.is_nearly_full}
    for disk in nearly_full.values():
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.DISK_FILLING,
            what=f"the disk {printable(disk.path)} of {terms.name(row.name)} has "
            f"{format_bytes(disk.free_bytes)} free of {format_bytes(disk.total_bytes)}",
            do="plan for more room before the reserve is reached; an upload that fits on none of a "
            f"{terms.node}'s disks is refused even before that",
        )


def _check_flags(row: MemberStatus, terms: Terms) -> Iterator[Finding]:
    for disk in row.disks:
        if disk.is_unflagged:
            yield Finding(
                severity=Severity.NOTE,
                runbook=Runbook.OTHER_WARNINGS,
                what=f"the disk {printable(disk.path)} of {terms.name(row.name)} is no longer in "
                "--blob-dir, but stays in use because it is not drained",
                do=f"restore the flag, or run `sos disk drain` on {terms.name(row.name)}",
            )


def _check_single_node(row: MemberStatus, terms: Terms) -> Iterator[Finding]:
    """Note that the disks of a single node give no redundancy, although they may seem to.

    This is only a note, because each disk may itself be a RAID.
    """
    if sum(disk.is_in_service for disk in row.disks) > 1:
        yield Finding(
            severity=Severity.NOTE,
            runbook=Runbook.NO_REDUNDANCY,
            what=f"the disks of {terms.name(row.name)} give no redundancy: a lost blob disk loses "
            "its objects, and a lost data directory loses all objects",
            do="move to a store on several drives (`sos help serve`), put the data "
            f"directory and the blobs on RAID or a redundant ZFS pool, or add {terms.node}s; keep "
            "a backup",
        )
