"""`sos compact`: returns the free pages of the members' catalogs to the file system."""

import json
import secrets
import time
from math import inf
from typing import Final

import click
from msgspec import Struct
from msgspec.structs import asdict

from sos.admin.client import RESPONSE_S_MAX, AdminRefused, AdminUnreachable, for_terminal
from sos.admin.operations.compaction import (
    COMPACTION_PROGRESS,
    START_COMPACTION,
    CompactionRow,
    StartCompaction,
)
from sos.base.limits import MIB
from sos.cli.credentials import data_option
from sos.cli.live_display import LiveLine
from sos.cli.options import TRIMMED, fail
from sos.cli.replies import ask
from sos.cli.target.flags import admin_option
from sos.net.address import Address

_POLL_S: Final = 0.2
_RESEND_S: Final = 2.0
_SILENT_S_MAX: Final = RESPONSE_S_MAX  # Enough for an election, a restart or a disk's spin-up.


class _Result(Struct, frozen=True, kw_only=True):
    """The size of a member's catalog before and after, or why it was not compacted."""

    name: str
    before_bytes: int | None = None
    after_bytes: int | None = None
    error: str | None = None


@click.command(short_help="Return the space of deleted small objects to the file system.")
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
@click.argument("names", metavar="[NAME]...", type=TRIMMED, nargs=-1)
def compact(admin: Address, data: str | None, as_json: bool, names: tuple[str, ...]) -> None:
    """Return the space of deleted small objects to the file system.

    Each member, or each member NAME, rewrites its catalog in turn. It needs room for the copy, and
    its requests may wait meanwhile. After Ctrl-C, the current member still finishes. The exit code
    is 1 if a member could not be compacted.
    """
    members = list(_fetch(admin, data))
    if unknown := [name for name in names if name not in members]:
        fail(for_terminal(f"no member is named {unknown[0]!r}: there are {', '.join(members)}"))
    results = []
    for name in dict.fromkeys(names or members):
        with LiveLine() as line:
            results.append(_compact_member(admin, data, name, line))
        if not as_json:
            click.echo(for_terminal(_describe_result(results[-1])))
    if as_json:
        click.echo(json.dumps({"nodes": [asdict(result) for result in results]}, indent=2))
    if any(result.error for result in results):
        raise SystemExit(1)


def _fetch(admin: Address, data: str | None) -> dict[str, CompactionRow]:
    rows = ask(admin, data, COMPACTION_PROGRESS, {}).reply.nodes
    return {row.name: row for row in rows}


def _compact_member(admin: Address, data: str | None, name: str, line: LiveLine) -> _Result:
    """Request a compaction and wait for its end. A member that restarts gets the request again."""
    request = secrets.token_hex(8)
    sent_at_s = -inf
    heard_at_s = time.monotonic()
    problem = "it does not answer"
    while time.monotonic() - heard_at_s < _SILENT_S_MAX:
        try:
            row = _fetch(admin, data).get(name)
            if row is None:
                return _Result(name=name, error="it is no longer a member")
            if row.obstacle and sent_at_s == -inf:
                return _Result(name=name, error=row.obstacle)
            if request in row.requests and row.phase == "idle":
                before = row.before_bytes
                after = row.after_bytes
                return _Result(name=name, error=row.error, before_bytes=before, after_bytes=after)
            problem = row.obstacle or "it does not answer"
            line.show(for_terminal(_describe_progress(row)))
            if request in row.requests:
                heard_at_s = time.monotonic()
            elif not row.obstacle and time.monotonic() - sent_at_s >= _RESEND_S:
                sent_at_s = time.monotonic()
                body = StartCompaction(name, request)
                ask(admin, data, START_COMPACTION, body)
        except (AdminRefused, AdminUnreachable) as error:
            problem = str(error)
            line.show(for_terminal(f"{problem}; asking again"))
        time.sleep(_POLL_S)
    return _Result(name=name, error=problem)


def _describe_progress(row: CompactionRow) -> str:
    if row.obstacle:
        return f"waiting for {row.name}: {row.obstacle}"
    if row.phase == "running":
        return f"{row.name} has copied {_mib(row.copied_bytes)}"
    return f"{row.name} waits for its turn"


def _describe_result(result: _Result) -> str:
    before = result.before_bytes or 0
    after = result.after_bytes or 0
    if result.error:
        return f"{result.name}: not compacted: {result.error}"
    if after >= before:
        return f"{result.name}: the catalog takes {_mib(after)}, and has little to free"
    return f"{result.name}: the catalog shrank from {_mib(before)} to {_mib(after)}"


def _mib(size_bytes: int) -> str:
    return f"{size_bytes / MIB:,.1f} MiB"
