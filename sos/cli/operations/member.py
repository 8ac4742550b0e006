"""`sos member`: lists and changes the members of the cluster.

The command repeats its request until the cluster reports the change as done. The request is
idempotent, so killing this command, the contacted node or the leader loses no progress: running the
command again resumes the change.
"""

import json
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import click
from rich.console import Console
from rich.markup import escape
from rich.table import Table

from sos.admin.client import (
    RESPONSE_S_MAX,
    AdminUnreachable,
    attempt,
    decode,
    for_terminal,
    request_json,
    send_signed,
)
from sos.admin.directory_proof import placed_secret
from sos.admin.messages import JsonObject
from sos.admin.operations.members import CHANGE_MEMBERS, MemberProgress
from sos.admin.operations.public import MAY_STOP_PATH, NAME_SEGMENT
from sos.base.disk_health import write_check_s_max
from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.base.text.durations import approximate_duration
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import data_option, root_secret
from sos.cli.live_display import LiveLine
from sos.cli.operations.status import fetch, s3_address
from sos.cli.options import TRIMMED, CommandFailed, fail
from sos.cli.quantities import Count, Timespan
from sos.cli.repetition import one_value_option
from sos.cli.target.directories import default_directory
from sos.cli.target.flags import admin_option
from sos.cli.verbs import Verbs
from sos.net.address import Address
from sos.status.status_types import ClusterStatus, MemberStatus, UnformedStatus, parse_status
from sos.status.stop_check import reasons_not_to_stop

_POLL_INTERVAL_S: Final = 0.5
_UNREACHABLE_S_MAX: Final = 20.0  # enough for the contacted node to restart
_LEADERLESS_S_MAX: Final = 60.0  # an election takes about a second, and a node's start a few
_WAIT_S: Final = 15  # enough for a node that was just started to connect
_ACTIONS_WITH_WAIT: Final = ("add", "replace", "promote")
_RESUMES: Final = "the same command goes on from where it is"
_INTERRUPTED: Final = (
    "interrupted: completed steps stay in effect, and a member that `sos member list` shows as "
    f"leaving is still removed; {_RESUMES}"
)
_LABELS: Final = {"blobs owed": "blobs left"}  # A plainer label for the JSON key.
_COLUMNS: Final = ("name", "address", "s3", "reachable", "in sync", "state")


def _describe(change: MemberProgress) -> str:
    text = change.step or change.reason or "waiting"
    if change.progress:
        counts = (f"{_LABELS.get(what, what)} {count:,}" for what, count in change.progress.items())
        text += f" ({', '.join(counts)})"
    return text if change.eta_s is None else f"{text}, {approximate_duration(change.eta_s)} to go"


lost_option = one_value_option(
    "--lost",
    type=Count(0),
    default=0,
    metavar="COUNT",
    help="Accept the loss of up to COUNT blobs that only this member stored.",
)
wait_option = click.option(
    "--wait",
    "wait_s",
    type=Timespan(1),
    default=_WAIT_S,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for a new node that is not running or cannot be added yet.",
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")


@click.group(cls=Verbs)
def member() -> None:
    """List, add, remove, replace, move, promote or demote members."""


@member.command("list")
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print a JSON list.")
def list_members(admin: Address, data: str | None, as_json: bool) -> None:
    """Show the members, and the nodes that are waiting to join."""
    body = fetch(admin)
    status = parse_status(body)
    if isinstance(status, UnformedStatus):
        why = "; ".join(status.waiting) or "it is starting"
        fail(f"the node at {admin} takes part in no cluster ({why}): ask another with --admin")
    if not status.members:
        fail(
            f"the node at {admin} is not a member yet and does not know the members: ask another "
            "with --admin"
        )
    rows: list[JsonObject] = [*body["members"], *body.get("waiting_nodes", ())]
    if as_json:
        click.echo(json.dumps(rows, indent=2))
        return
    table = Table(box=None, pad_edge=False)
    for column in _COLUMNS:
        table.add_column(column)
    leader = name_of(str(status.leader))
    for row in decode(rows, list[MemberStatus]):
        table.add_row(
            row.name,
            escape(row.address),
            escape(s3_address(row)),
            "yes" if row.reachable else "NO",
            "yes" if row.in_sync else "no",
            _state(row, leader),
        )
    Console(width=None if Console().is_terminal else 140).print(table)


def _state(row: MemberStatus, leader: str) -> str:
    if row.leaving:
        return "leaving"
    if row.role == Role.STORAGE.value:
        return "storage"
    if row.role == Role.TEMPORARY_VOTER.value:
        return "temporary voter"
    if not row.voter:
        return "waits to be admitted"
    return "leader" if row.name == leader else "member"


@member.command("may-stop", short_help="Say whether a member may stop now.")
@admin_option
@data_option
@json_option
@click.argument("name", metavar="NAME", type=TRIMMED)
def may_stop(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Say whether all data stays readable and writable if the member NAME stops now.

    The exit code is 0 if it does, and 1 if it does not or that is unknown. The answer reserves
    nothing, so stop one member at a time. Each other member first makes a synced write on its
    disks, which wakes them. The command therefore needs a key or the admin token.
    """
    status = parse_status(fetch(admin))
    reasons = reasons_to_keep_running(admin, status, name)
    if not reasons and all(row.name != name for row in status.members):
        fail(f"no member is named {name!r}: `sos member list` shows the names", 2)
    if as_json:
        click.echo(json.dumps({"may_stop": not reasons, "reasons": reasons}, indent=2))
    else:
        click.echo(f"{name} must not stop: {'; '.join(reasons)}" if reasons else f"{name} may stop")
    if reasons:
        raise SystemExit(1)


def reasons_to_keep_running(
    admin: Address, status: ClusterStatus | UnformedStatus, name: str
) -> list[str]:
    """Return why ``name`` must not stop, by the node's ``status`` and else by test writes.

    Raises: AdminUnreachable, AdminRefused.
    """
    reasons = reasons_not_to_stop(status, name)
    if reasons or all(row.name != name for row in status.members):
        return reasons
    may_sleep = any(row.may_sleep for row in status.members)
    answer = _request_test_writes(admin, name, may_sleep=may_sleep)
    return [for_terminal(reason) for reason in decode(answer.get("reasons"), list[str])]


def _request_test_writes(admin: Address, name: str, *, may_sleep: bool) -> JsonObject:
    """Return the node's answer. If the connection ends, wait here in place of the node.

    The admin address moves away from a drive whose disk takes long to spin up, which ends that
    drive's connections. The next drive refuses at once until that disk responds.
    """
    path = MAY_STOP_PATH.replace(NAME_SEGMENT, name)
    timeout_s = write_check_s_max(may_sleep=True) + RESPONSE_S_MAX
    request = partial(request_json, admin, "GET", path, has="may_stop", timeout_s=timeout_s)
    deadline_s = time.monotonic() + write_check_s_max(may_sleep=may_sleep)
    try:
        return request()
    except AdminUnreachable:
        if time.monotonic() >= deadline_s:
            raise
    while not (answer := request())["may_stop"] and time.monotonic() < deadline_s:
        time.sleep(_POLL_INTERVAL_S)
    return answer


@member.command()
@admin_option
@data_option
@wait_option
@click.option(
    "--role",
    type=click.Choice([Role.VOTER.value, Role.STORAGE.value]),
    help="The role of the new member.  [default: the node's own --role]",
)
@json_option
@click.argument("node", metavar="NAME=HOST:PORT", type=TRIMMED)
def add(
    admin: Address, data: str | None, wait_s: float, role: str | None, as_json: bool, node: str
) -> None:
    """Add a node that was started with --join, or cancel its removal."""
    name, address = _named_address(node)
    change: JsonObject = {"action": "add", "name": name, "address": address}
    if role is not None:
        change["role"] = role
    _change(admin, data, change, wait_s, as_json=as_json)


@member.command()
@admin_option
@data_option
@lost_option
@click.argument("name", metavar="NAME", type=TRIMMED)
@yes_option
def remove(admin: Address, data: str | None, lost: int, name: str) -> None:
    """Remove a member, once enough other members have replicas of its data."""
    if lost:
        confirm(f"Remove {name}, and permanently lose up to {lost:,} blob(s)?")
    _change(admin, data, {"action": "remove", "name": name, "lost": lost})


@member.command()
@admin_option
@data_option
@lost_option
@wait_option
@click.argument("old", metavar="OLD", type=TRIMMED)
@click.argument("node", metavar="NEW=HOST:PORT", type=TRIMMED)
@yes_option
def replace(
    admin: Address, data: str | None, lost: int, wait_s: float, old: str, node: str
) -> None:
    """Add NEW with the role of OLD, then remove OLD."""
    new, address = _named_address(node)
    if lost:
        confirm(f"Replace {old}, and permanently lose up to {lost:,} blob(s)?")
    change = {"action": "replace", "name": old, "new": new, "address": address, "lost": lost}
    _change(admin, data, change, wait_s)


@member.command()
@admin_option
@data_option
@click.argument("name", metavar="NAME", type=TRIMMED)
@click.argument("address", metavar="HOST:PORT", type=TRIMMED)
def move(admin: Address, data: str | None, name: str, address: str) -> None:
    """Change the address at which the other members reach a member's node port."""
    _change(admin, data, {"action": "move", "name": name, "address": address})


@member.command()
@admin_option
@data_option
@wait_option
@json_option
@click.argument("name", metavar="NAME", type=TRIMMED)
def promote(admin: Address, data: str | None, wait_s: float, as_json: bool, name: str) -> None:
    """Make a storage node a voter, once it has caught up with the log."""
    _change(admin, data, {"action": "promote", "name": name}, wait_s, as_json=as_json)


@member.command()
@admin_option
@data_option
@json_option
@click.argument("name", metavar="NAME", type=TRIMMED)
def demote(admin: Address, data: str | None, as_json: bool, name: str) -> None:
    """Make a voter a storage node, which keeps its data and still serves S3."""
    _change(admin, data, {"action": "demote", "name": name}, as_json=as_json)


def _named_address(text: str) -> tuple[str, str]:
    name, equals, address = text.partition("=")
    if not equals:
        raise click.UsageError(f"{text!r} is not NAME=HOST:PORT")
    return name, address


def _change(
    admin: Address,
    data: str | None,
    change: JsonObject,
    wait_s: float = _WAIT_S,
    *,
    as_json: bool = False,
) -> None:
    """Request a change until it is done, and print the result. Raises: CommandFailed."""
    secret = root_secret(data)
    try:
        with LiveLine() as line:
            state, reason = poll_change(admin, secret, data, change, wait_s, line)
    except KeyboardInterrupt:
        raise CommandFailed(_INTERRUPTED, 130) from None
    click.echo(json.dumps({"state": state, "reason": reason}) if as_json else f"{state}: {reason}")


def poll_change(
    admin: Address,
    secret: str,
    data: str | None,
    change: JsonObject,
    wait_s: float,
    line: LiveLine,
    *,
    reword: Callable[[str], str] = str,
) -> tuple[str, str]:
    """Repeat the request until the change is done, and return its final state and the reason.

    Raises: CommandFailed, if the change is refused, the node stays unreachable or without a leader,
    or the change has needed an operator for ``wait_s``.
    """
    # Three timers can end the wait. They run since the node last answered, since it last had a
    # leader, and since the change last went on without needing an operator.
    has_started = False
    reached_at = had_leader_at = unblocked_at = time.monotonic()
    while True:
        try:
            progress = _request(admin, secret, data, change)
        except AdminUnreachable as error:
            unblocked_at = time.monotonic()
            if not has_started or unblocked_at - reached_at > _UNREACHABLE_S_MAX:
                fail(f"{error}; ask another node with --admin: {_RESUMES}")
            line.show("no answer; asking again")
            time.sleep(_POLL_INTERVAL_S)
            continue
        now = reached_at = time.monotonic()
        if progress.state in ("done", "already"):
            return "done" if has_started else progress.state, reword(progress.reason)
        if progress.state == "refused":
            fail(reword(progress.reason))
        if progress.state != "unknown":
            had_leader_at = now
        elif now - had_leader_at > _LEADERLESS_S_MAX:
            fail(f"{progress.reason}; given up after {_LEADERLESS_S_MAX:.0f} s: {_RESUMES}")
        has_started |= progress.state == "working"
        if not progress.needs_person:
            unblocked_at = now
        elif now - unblocked_at > wait_s:
            has_wait = change["action"] in _ACTIONS_WITH_WAIT
            fail(
                f"{reword(_describe(progress))}; given up after {wait_s:g} s: check that node's "
                "log and make sure that it runs, then repeat the command"
                + (", or give it more time with --wait" if has_wait else "")
            )
        line.show(reword(_describe(progress)))
        time.sleep(_POLL_INTERVAL_S)


def _request(admin: Address, secret: str, data: str | None, change: JsonObject) -> MemberProgress:
    """Send the request once. Raises: CommandFailed, AdminRefused, AdminUnreachable."""
    response = attempt(admin, secret, CHANGE_MEMBERS, change)
    # If the root key is revoked, the node accepts its data directory as the credential.
    if response.status == 403 and (data := data or default_directory()):
        payload = json.dumps(change).encode()
        source = partial(placed_secret, data)
        with suppress(OSError):  # the first refusal is the more useful error
            retry = send_signed(admin, "POST", CHANGE_MEMBERS.path, payload, source)
            response = response if retry.status == 403 else retry
    if not isinstance(response.body, dict):
        fail(response.describe(admin))
    if response.status == 503:
        needs_person = bool(response.field("needs_person"))
        state = "waiting" if needs_person else "unknown"
        return MemberProgress(state=state, reason=response.message, needs_person=needs_person)
    if response.status != 200:
        fail(response.message, 2 if response.status == 400 else 1)
    return decode(response.body, CHANGE_MEMBERS.reply)
