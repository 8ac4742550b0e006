"""`sos status`: who leads, who is in sync."""

from __future__ import annotations

import json
import time
from typing import Any, Final

import click
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.markup import escape
from rich.table import Table
from rich.text import Text

from sos.admin.client import ANSWER_S_MAX, AdminUnreachable, ask_document
from sos.cli.options import admin_option
from sos.cli.progress import keep_cursor
from sos.config.loader import Address
from sos.config.model import parse_address, reached_at
from sos.link.snapshot_progress import CatalogCopy

_MIB: Final = 1 << 20
_WATCHED_S_MAX: Final = 3.0  # so long a live view may show the table of a node that stands still
_PIPE_WIDTH: Final = 140  # where the output is no terminal
_WIDE_COLUMNS: Final = 110  # of a terminal that has room for the whole table


@click.command()
@admin_option
@click.option("--json", "as_json", is_flag=True, help="one JSON object")
@click.option("--watch", is_flag=True, help="keep showing it until Ctrl-C")
@click.option(
    "--every", metavar="SECONDS", type=click.FloatRange(min=0.1), default=1.0, show_default=True,
    help="with --watch: how often to ask",
)  # fmt: skip
def status(admin: Address, as_json: bool, watch: bool, every: float) -> None:
    """Show the cluster as one node sees it."""
    if watch and as_json:
        raise click.UsageError("--watch and --json exclude each other: call --json in a loop")
    if watch:
        _watch(admin, every)
    body = fetch(admin)
    if as_json:
        click.echo(json.dumps(body, indent=2))
    else:
        show(body)


def fetch(admin: Address, *, timeout_s: float = ANSWER_S_MAX) -> dict[str, Any]:
    """The JSON of /status. Raises: AdminUnreachable, AdminRefused."""
    return ask_document(admin, "GET", "/status", has="cluster_id", timeout_s=timeout_s)


def show(body: dict[str, Any]) -> None:
    """Print the JSON of /status for a person."""
    console = _console()
    console.print(render(body, is_narrow=_is_narrow(console)), soft_wrap=True)


def _console() -> Console:
    console = Console()
    return console if console.is_terminal else Console(width=_PIPE_WIDTH)


def _watch(admin: Address, every_s: float) -> None:
    """Until Ctrl-C. A node that does not answer is said so, and asked again."""
    console = _console()
    if not console.is_terminal:
        while True:
            console.print(_now(admin, console), soft_wrap=True)
            time.sleep(every_s)
    with Live(console=console, auto_refresh=False, transient=True) as live:
        keep_cursor(console)
        while True:
            live.update(_now(admin, console), refresh=True)
            time.sleep(every_s)


def _is_narrow(console: Console) -> bool:
    return console.width < _WIDE_COLUMNS


def _now(admin: Address, console: Console) -> RenderableType:
    stamp = Text(time.strftime("%H:%M:%S"))
    try:
        return Group(
            stamp, render(fetch(admin, timeout_s=_WATCHED_S_MAX), is_narrow=_is_narrow(console))
        )
    except AdminUnreachable as error:
        return Group(stamp, Text(str(error)))


def render(body: dict[str, Any], *, is_narrow: bool = False) -> RenderableType:
    """The JSON of /status for a person; ``is_narrow``: in few columns."""
    if body["cluster_id"] is None:
        is_damaged = body.get("is_damaged")
        what = "this node takes no part" if is_damaged else "the cluster is not formed yet"
        lines = [f"{body['node']}: {what}"]
        return Text("\n  ".join([*lines, *body.get("waiting", [])]))
    ready = "ready" if body["ready"] else "NOT ready"
    parts: list[RenderableType] = [
        Text(
            f"cluster {body['cluster_id']}  node {body['node']} ({ready})  leader {body['leader'] or 'none'}  "
            f"term {body['term']}  commit {body['commit_index']}  applied {body['applied_index']}"
        ),
    ]
    if body.get("quorum_impossible"):  # first: a small terminal shows no more
        names = ", ".join(body["quorum_impossible"])
        parts.append(
            Text(f"no majority is possible without: {names}: `sos doctor` says what to do")
        )
    if body["members"]:
        parts.append(_members(body["members"], is_narrow=is_narrow))
        if is_narrow:
            parts.append(Text(_versions(body["members"])))
    parts += [Text(f"{row['name']}: {text}") for row in body["members"] if (text := copy_of(row))]
    parts += [Text(_resync(row)) for row in body["members"] if row.get("resync")]
    parts += [
        Text(f"{name} is in no list: it went down while it healed, or `sos recover` left it out")
        for name in body.get("may_come_back", [])
    ]
    parts += [Text(f"warning: {warning}") for warning in body.get("warnings", [])]
    return Group(*parts)


def copy_of(row: dict[str, Any]) -> str:
    """How far the member's copy of the catalog is; empty if it gets none."""
    if not (told := row.get("catalog_copy")):
        return ""
    # A later release may tell more.
    copy = CatalogCopy(*(told[name] for name in CatalogCopy._fields))
    return str(copy) if copy.eta_s is None else f"{copy}, about {copy.eta_s:.0f} s left"


def _resync(row: dict[str, Any]) -> str:
    """What a member gets now, how far that is and how fast."""
    now, eta = row["resync"], row["eta_s"]
    left = "" if eta is None else f", about {eta:.0f} s left"
    return (
        f"{row['name']} gets blobs: {now['blobs_done']} of {now['blobs_total']}, "
        f"{now['bytes_done'] / _MIB:.1f} of {now['bytes_total'] / _MIB:.1f} MiB, "
        f"{now['bytes_s'] / _MIB:.1f} MiB/s{left}"
    )


def _versions(rows: list[dict[str, Any]]) -> str:
    """Who runs which release, where the table has no room for it."""
    names: dict[str, list[str]] = {}
    for row in rows:
        names.setdefault(row.get("version") or "?", []).append(row["name"])
    return "; ".join(f"version {version}: {', '.join(its)}" for version, its in names.items())


def s3_address(row: dict[str, Any]) -> str:
    """As clients dial it: of a listener on every address, with the member's host."""
    try:
        return str(reached_at(parse_address(row["s3"]), parse_address(row["address"]).host))
    except ValueError:  # a list need not have one
        return str(row["s3"])


def _mark(row: dict[str, Any]) -> str:
    if row.get("leaving"):
        return " (leaving)"
    return "" if row["voter"] else " (no vote)"


def _members(rows: list[dict[str, Any]], *, is_narrow: bool) -> Table:
    table = Table(box=None, pad_edge=False)
    columns = ("member", "address", "reachable", "in sync", "blobs owed", "eta", "free")
    for column in columns if is_narrow else (*columns, "applied", "s3", "version"):
        table.add_column(column, overflow="fold")  # an address is of no use without its end
    for row in rows:
        owed, eta, free = row["blobs_owed"], row["eta_s"], row.get("free_bytes")
        low = " FULL" if row.get("disk_full") else " LOW" if row.get("disk_low") else ""
        cells = [
            row["name"] + _mark(row),
            row["address"],
            "yes" if row["reachable"] else "NO",
            "yes" if row["in_sync"] else "no",
            "?" if owed is None else str(owed),
            "" if eta is None else f"{eta:.0f} s",
            "?" if free is None else f"{free / 1e9:.1f} GB{low}",
            "?" if row["applied_index"] is None else str(row["applied_index"]),
            s3_address(row),
            row.get("version") or "?",
        ]
        # An IPv6 address looks like markup.
        table.add_row(*map(escape, cells[: len(table.columns)]))
    return table
