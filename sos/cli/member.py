"""`sos member`: who belongs to the cluster, and changes of it.

A change is asked for again and again until the cluster says that it is done: what is done already is not done
again, so a kill of this command, of the node that is asked or of the leader loses nothing, and repeating goes on.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from functools import partial
from typing import Any, Final

import click
from rich.console import Console
from rich.markup import escape
from rich.table import Table

from sos.admin.client import AdminUnreachable, ask, ask_signed
from sos.admin.directory_proof import placed_secret
from sos.cli.credentials import data_option, root_secret
from sos.cli.options import TRIMMED, CommandFailed, admin_option, fail
from sos.cli.progress import LiveLine
from sos.cli.status import fetch, s3_address
from sos.config.loader import Address

_ASK_S: Final = 0.5
_ANSWER_S_MAX: Final = 10.0
_SILENT_S_MAX: Final = 20.0  # a node that restarts answers again within this
_LEADERLESS_S_MAX: Final = 60.0  # an election takes a second, a node's start a few
_WAIT_S: Final = 15  # a node that was started a moment before has connected by then
_WAITING: Final = ("add", "replace")  # take --wait
_INTERRUPTED: Final = (
    "interrupted: what was done stays, and a member that `sos member list` shows as leaving still leaves; "
    "the same command goes on from there"
)
_COLUMNS: Final = ("name", "address", "s3", "reachable", "in sync", "state")


lost_option = click.option(
    "--lost",
    type=click.IntRange(min=0),
    default=0,
    metavar="COUNT",
    help="its disk is lost for good: give up at most so many blobs that only it had",
)
wait_option = click.option(
    "--wait",
    "wait_s",
    type=click.IntRange(min=1),
    default=_WAIT_S,
    show_default=True,
    metavar="SECONDS",
    help="how long to wait for a new node that does not run, or cannot be let in as it is",
)


@click.group()
def member() -> None:
    """List, add, remove, replace or move members."""


@member.command("list")
@admin_option
@click.option("--json", "as_json", is_flag=True, help="one JSON list")
def list_members(admin: Address, as_json: bool) -> None:
    """Show the members, and nodes that wait to become one."""
    body = fetch(admin)
    if body["cluster_id"] is None:
        why = "; ".join(body["waiting"]) or "it is starting"
        fail(f"the node at {admin} takes part in no cluster ({why}): ask another with --admin")
    if not body["members"]:
        fail(
            f"the node at {admin} is no member yet, and cannot tell who is: ask another with --admin"
        )
    rows: list[dict[str, Any]] = [*body["members"], *body.get("waiting_nodes", ())]
    if as_json:
        click.echo(json.dumps(rows, indent=2))
        return
    table = Table(box=None, pad_edge=False)
    for column in _COLUMNS:
        table.add_column(column)
    leader = str(body["leader"]).partition("@")[0]
    for row in rows:
        table.add_row(
            row["name"],
            escape(row["address"]),
            escape(s3_address(row)),
            "yes" if row["reachable"] else "NO",
            "yes" if row["in_sync"] else "no",
            _state(row, leader),
        )
    Console(width=None if Console().is_terminal else 140).print(table)


def _state(row: dict[str, Any], leader: str) -> str:
    if row.get("leaving"):
        return "leaving"
    if not row["voter"]:
        return "waits to be admitted"
    return "leader" if row["name"] == leader else "member"


@member.command()
@admin_option
@data_option
@wait_option
@click.argument("node", metavar="NAME=HOST:PORT", type=TRIMMED)
def add(admin: Address, data: str | None, wait_s: int, node: str) -> None:
    """Let a node in that was started with --join, or take back that it leaves."""
    name, address = _named_address(node)
    _change(admin, data, {"action": "add", "name": name, "address": address}, wait_s)


@member.command()
@admin_option
@data_option
@lost_option
@click.argument("name", metavar="NAME", type=TRIMMED)
def remove(admin: Address, data: str | None, lost: int, name: str) -> None:
    """Remove a member, once what it holds lies on enough others."""
    _change(admin, data, {"action": "remove", "name": name, "lost": lost})


@member.command()
@admin_option
@data_option
@lost_option
@wait_option
@click.argument("old", metavar="OLD", type=TRIMMED)
@click.argument("node", metavar="NEW=HOST:PORT", type=TRIMMED)
def replace(admin: Address, data: str | None, lost: int, wait_s: int, old: str, node: str) -> None:
    """Add NEW, then remove OLD."""
    new, address = _named_address(node)
    document = {"action": "replace", "name": old, "new": new, "address": address, "lost": lost}
    _change(admin, data, document, wait_s)


@member.command()
@admin_option
@data_option
@click.argument("name", metavar="NAME", type=TRIMMED)
@click.argument("address", metavar="HOST:PORT", type=TRIMMED)
def move(admin: Address, data: str | None, name: str, address: str) -> None:
    """Tell the others that a member's node port is at another address now."""
    _change(admin, data, {"action": "move", "name": name, "address": address})


def _named_address(text: str) -> tuple[str, str]:
    name, equals, address = text.partition("=")
    if not equals:
        raise click.UsageError(f"{text!r} is not NAME=HOST:PORT")
    return name, address


def _change(
    admin: Address, data: str | None, document: dict[str, Any], wait_s: int = _WAIT_S
) -> None:
    """Ask until it is done, or has needed a person for ``wait_s``. Raises: CommandFailed."""
    secret = root_secret(data)
    more_time = ", or give it more time with --wait" if document["action"] in _WAITING else ""
    has_worked = False
    console = Console(stderr=True)
    try:
        with LiveLine(console) as line:
            answered_at = led_at = moved_at = time.monotonic()
            while True:
                try:
                    answer = _ask(admin, secret, data, document)
                    answered_at = time.monotonic()
                except AdminUnreachable as error:
                    if not has_worked or time.monotonic() - answered_at > _SILENT_S_MAX:
                        fail(
                            f"{error}; ask another node with --admin: the same command goes on from where it is"
                        )
                    answer = None
                now = time.monotonic()
                state = "unknown" if answer is None else answer["state"]
                if state != "unknown":
                    led_at = now
                elif answer is not None and now - led_at > _LEADERLESS_S_MAX:
                    fail(
                        f"{answer['reason']}; given up after {_LEADERLESS_S_MAX:.0f} s: the same command goes on "
                        "from where it is"
                    )
                if state in ("done", "already"):
                    break
                if answer is not None and state == "refused":
                    fail(answer["reason"])
                has_worked |= state == "working"
                text = "no answer; asking again" if answer is None else _text(answer)
                if answer is None or not answer.get("needs_person"):
                    moved_at = now
                elif now - moved_at > wait_s:
                    fail(
                        f"{text}; given up after {wait_s} s: see that this node runs as it should (its own log tells), "
                        f"then repeat the command{more_time}"
                    )
                line.show(text)
                time.sleep(_ASK_S)
    except KeyboardInterrupt:
        raise CommandFailed(_INTERRUPTED, 130) from None
    assert answer is not None
    what = "done" if has_worked or state == "done" else "already"
    click.echo(f"{what}: {answer['reason']}")


def _ask(admin: Address, secret: str, data: str | None, document: dict[str, Any]) -> dict[str, Any]:
    """What the node says now. Raises: CommandFailed, AdminRefused, AdminUnreachable."""
    answer = ask(
        admin, "POST", "/member", body=document, root_secret_key=secret, timeout_s=_ANSWER_S_MAX
    )
    if answer.status == 403 and data is not None:  # the root key may be revoked
        payload, source = json.dumps(document).encode(), partial(placed_secret, data)
        with suppress(OSError):  # the first refusal says more
            again = ask_signed(admin, "POST", "/member", payload, source, timeout_s=_ANSWER_S_MAX)
            answer = answer if again.status == 403 else again
    if not isinstance(answer.body, dict):
        fail(f"the node at {admin} answered {answer.status}: {answer.words}")
    if answer.status == 503:
        needs_person = answer.body.get("needs_person", False)
        state = "waiting" if needs_person else "unknown"
        return {
            "state": state,
            "reason": answer.words,
            "needs_person": needs_person,
        }
    if answer.status != 200:
        fail(answer.words, 2 if answer.status == 400 else 1)
    return answer.body


def _text(answer: dict[str, Any]) -> str:
    """One line of what a change is at."""
    text = str(answer.get("step") or answer.get("reason") or "waiting")
    progress = answer.get("progress") or {}
    if progress:
        text += " (" + ", ".join(f"{what} {count}" for what, count in progress.items()) + ")"
    eta = answer.get("eta_s")
    return text if eta is None else f"{text}, {eta:.0f} s to go"
