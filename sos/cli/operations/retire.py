"""`sos disk retire`: takes one of a machine's drives out of its store."""

import os
import re
import time
from collections.abc import Callable
from functools import partial
from typing import Final

import click

from sos.admin.client import AdminUnavailable, AdminUnreachable, for_terminal
from sos.admin.messages import JsonObject
from sos.admin.operations.disks import SET_RETIRING, Retiring
from sos.admin.operations.members import SET_ERASURE, SET_REPLICAS, NewErasure, NewReplicas
from sos.base.errors import Conflict
from sos.base.timing.progress_deadline import ProgressDeadline
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import data_option, root_secret
from sos.cli.live_display import LiveLine
from sos.cli.operations.cluster_settings import parse_erasure
from sos.cli.operations.member import lost_option, poll_change
from sos.cli.operations.status import fetch
from sos.cli.options import TRIMMED, CommandFailed, fail
from sos.cli.replies import ask
from sos.cli.target.flags import admin_option
from sos.net.address import Address
from sos.status.drive_types import DriveState, DriveStatus
from sos.status.retirement import Retirement, plan_retirement
from sos.status.status_types import ClusterStatus, MemberStatus, parse_status
from sos.status.terms import Terms

_POLL_S: Final = 0.5
_PATIENCE_S: Final = 60
_RESUMES: Final = "keep the drive in place, and repeat this command to go on"


@click.command(short_help="Take one of several drives out of the store.")
@admin_option
@data_option
@click.option(
    "--erasure",
    metavar="K+M|off",
    help="The scheme for the remaining drives.  [default: the present one, if it fits]",
)
@lost_option
@click.option("--cancel", is_flag=True, help="Keep a drive whose retirement was interrupted.")
@click.argument("which", metavar="PATH|NAME", type=TRIMMED)
@yes_option
def retire(
    admin: Address, data: str | None, erasure: str | None, lost: int, cancel: bool, which: str
) -> None:
    """Move the data and the vote of a drive, also a dead one, to the store's other drives.

    The command checks the space first, and asks if the scheme or the replicas must shrink. It can
    be interrupted and repeated. The exit code is 0 once the drive can be pulled.
    """
    if cancel and (erasure or lost):
        raise click.UsageError("--cancel contradicts --erasure and --lost")
    erasure = None if erasure is None else parse_erasure(erasure)
    drive = _find(parse_status(fetch(admin)).drives, which)
    try:
        status = _wait(admin, _pending_count)
        row = next((member for member in status.members if member.name == drive.name), None)
        if cancel:
            _cancel(admin, data, row, status.drives)
            return
        if lost:
            confirm(f"Retire {drive.path}, and permanently lose up to {lost:,} blob(s)?")
        if row is not None and not row.leaving:
            if (unreadable := status.unreachable_blobs or 0) > lost:
                fail(
                    f"{unreadable:,} blob(s) cannot be read now: put back the missing drives, or "
                    f"give up those blobs with `--lost {unreadable}`"
                )
            plan = plan_retirement(status, row, erasure)
            _confirm(plan, drive, is_scheme_chosen=erasure is not None)
            _prepare(admin, data, row, plan, status.drives)
            _wait(admin, lambda now: _pending_conversion(now, lost))
        _change(admin, data, {"action": "remove", "name": drive.name, "lost": lost}, status.drives)
        _wait(admin, lambda now: _pending_stop(now, drive))
    except Conflict as error:
        fail(str(error))
    except KeyboardInterrupt:
        raise CommandFailed(f"interrupted: {_RESUMES}", 130) from None
    path = for_terminal(drive.path)
    click.echo(f"{path} is retired and can be pulled: leave its path out at the next start")


def _find(drives: list[DriveStatus], which: str) -> DriveStatus:
    if not drives:
        fail("this node reports no drives: see `sos disk drain` and `sos member remove`")
    path = os.path.abspath(os.path.expanduser(which))
    named = [drive for drive in drives if drive.name]
    found = [
        drive
        for drive in named
        if which and (drive.name == which or path in (drive.path, drive.inner_store))
    ]
    if len(found) != 1:
        listed = ", ".join(f"{drive.path} ({drive.name})" for drive in named)
        fail(f"{which!r} names {'two drives' if found else 'no drive'}: give one of {listed}", 2)
    return found[0]


def _confirm(plan: Retirement, drive: DriveStatus, *, is_scheme_chosen: bool) -> None:
    effects = [
        f"{name} becomes {new}"
        for name, new in plan.settings.items()
        if not (name == "erasure" and is_scheme_chosen)
    ]
    if plan.drives_left == 2:
        effects.append("reads and writes stop if either of the last two drives fails")
    elif plan.drives_left == 4 and effects:
        effects.append("only one drive may fail")
    if effects:
        confirm(f"Without {drive.path}, {', and '.join(effects)}. Retire it?", is_required=True)


def _set_retiring(
    admin: Address, data: str | None, row: MemberStatus, *, is_retiring: bool
) -> None:
    body = Retiring(row.name, is_retiring)
    ask(admin, data, SET_RETIRING, body)


def _cancel(
    admin: Address, data: str | None, row: MemberStatus | None, drives: list[DriveStatus]
) -> None:
    if row is None:
        fail("that drive is not part of the store, so there is nothing to cancel")
    if row.leaving:
        _change(admin, data, {"action": "add", "name": row.name, "address": row.address}, drives)
    _set_retiring(admin, data, row, is_retiring=False)
    click.echo("the drive stays: `sos status` says how to restore the votes and the scheme")


def _prepare(
    admin: Address, data: str | None, row: MemberStatus, plan: Retirement, drives: list[DriveStatus]
) -> None:
    """Mark the drive as retiring, and adapt the settings and votes to the remaining drives."""
    _set_retiring(admin, data, row, is_retiring=True)
    for name, new in plan.settings.items():
        if name == "erasure":
            ask(admin, data, SET_ERASURE, NewErasure(str(new), confirm=True))
        else:
            ask(admin, data, SET_REPLICAS, NewReplicas(int(new), confirm=True))
        click.echo(f"{name} is now {new}")
    for action, name in plan.roles:
        click.echo(_change(admin, data, {"action": action, "name": name}, drives))


def _change(admin: Address, data: str | None, change: JsonObject, drives: list[DriveStatus]) -> str:
    secret = root_secret(data)
    by_path = partial(_by_path, Terms(drives))
    with LiveLine() as line:
        _, outcome = poll_change(admin, secret, data, change, _PATIENCE_S, line, reword=by_path)
    return outcome


def _by_path(terms: Terms, reason: str) -> str:
    """Replace the member names in ``reason`` by the paths of their drives.

    A quoted command stays as it is, because it needs the member's name.
    """
    return re.sub(r"`[^`]*`|[\w/.-]+", lambda word: terms.name(word[0]), reason)


def _wait(admin: Address, pending: Callable[[ClusterStatus], str]) -> ClusterStatus:
    """Poll the status until ``pending`` returns "", and show its text meanwhile.

    Fail if no data has moved for ``_PATIENCE_S``.
    """
    deadline = ProgressDeadline(time.monotonic(), _PATIENCE_S)
    polls_with_progress = 0
    with LiveLine() as line:
        while True:
            try:
                status = parse_status(fetch(admin))
            except (AdminUnreachable, AdminUnavailable) as error:
                text = str(error)  # The admin address may be moving to another drive.
            else:
                text = status.advice or "the drives have no leader"
                if isinstance(status, ClusterStatus) and status.leader and status.replication:
                    if not (text := pending(status)):
                        return status
                    if (moving := status.replication.progress) and not moving.last_error:
                        polls_with_progress += 1
            if deadline.has_expired(time.monotonic(), polls_with_progress):
                fail(f"{text}; see `sos doctor`, {_RESUMES}")
            line.show(text)
            time.sleep(_POLL_S)


def _pending_count(status: ClusterStatus) -> str:
    """Return "" once the unreadable blobs and the free space of each drive are known."""
    rows = [member for member in status.members if member.reachable and member.is_listed]
    is_known = status.unreachable_blobs is not None and all(row.storage for row in rows)
    return "" if is_known else "the data and the free space are being counted"


def _pending_conversion(status: ClusterStatus, lost: int) -> str:
    """Return "" once the blobs have the new scheme, and otherwise the progress.

    An unreadable blob cannot be converted, so up to ``lost`` of those may remain.
    """
    assert status.replication is not None
    left = status.replication.blobs_to_convert
    progress = status.replication.progress
    given_up = min(lost, status.unreachable_blobs or 0)
    if not status.replication.may_have_fragments or (left is not None and left <= given_up):
        return ""
    return progress.describe() if progress else "the blobs wait for their conversion"


def _pending_stop(status: ClusterStatus, drive: DriveStatus) -> str:
    """Return "" once the drive's node has stopped for good, and otherwise its state.

    The status omits a retired drive whose path was not given at the last start.
    """
    current = next((listed for listed in status.drives if listed.path == drive.path), None)
    return "" if current is None or current.state == DriveState.RETIRED else current.describe()
