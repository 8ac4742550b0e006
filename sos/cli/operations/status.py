"""`sos status`: shows the health, the space, the leader and the state of each member."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from typing import Any, Final

import click
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.markup import escape
from rich.table import Table
from rich.text import Text

from sos.admin.client import RESPONSE_S_MAX, AdminUnreachable, for_terminal, request_json
from sos.base.durations import approximate_duration
from sos.base.log_text import printable
from sos.base.units import format_bytes
from sos.cli.credentials import data_option
from sos.cli.operations.drive_table import drive_table
from sos.cli.progress import keep_cursor
from sos.cli.target.directories import is_admin_port
from sos.cli.target.flags import admin_option
from sos.cli.target.resolver import current_target
from sos.cluster.doctor.diagnosis import diagnose
from sos.cluster.doctor.findings import Severity
from sos.cluster.health.capacity_types import BlobDisk, ReplicationStatus
from sos.cluster.health.drive_plan import growth_note
from sos.cluster.health.mirror_types import FAILING_STATES, MIRRORS_SHOWN_MAX, MirrorStatus
from sos.cluster.health.status_types import (
    ClusterStatus,
    MemberStatus,
    ResyncProgress,
    UnformedStatus,
    parse_status,
)
from sos.cluster.health.summary import health_of
from sos.cluster.health.tolerance import describe_disk_loss
from sos.net.address import Address, parse_address, reachable_address

_HEALTH_STYLES: Final = {"healthy": "green", "degraded": "yellow", "unavailable": "red"}
_MIB: Final = 1 << 20
_WATCH_TIMEOUT_S: Final = 3.0  # A live view shows a hung node's last status for at most this long.
_PIPE_WIDTH: Final = 140  # The width of output that does not go to a terminal.
_WIDE_COLUMNS: Final = 110  # The terminal width that the full table needs.


@click.command()
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@click.option("--watch", is_flag=True, help="Refresh the status until Ctrl-C.")
@click.option(
    "--every", metavar="SECONDS", type=click.FloatRange(min=0.1), default=1.0, show_default=True,
    help="The refresh interval of --watch.",
)  # fmt: skip
def status(admin: Address, data: str | None, as_json: bool, watch: bool, every: float) -> None:
    """Show the cluster as one node sees it.

    The first word is healthy, degraded (`sos doctor` says why) or unavailable. Usable space is how
    much more fits, given the replicas, the erasure scheme and the zones. Balance compares a
    member's replicas with its share by capacity.
    """
    if watch and as_json:
        raise click.UsageError("--watch and --json exclude each other: call --json in a loop")
    if watch:
        _watch(admin, every)
    body = fetch(admin)
    if as_json:
        click.echo(json.dumps(body, indent=2))
    else:
        show(body)
        _show_addresses(admin)


def _show_addresses(admin: Address) -> None:
    """Repeat the addresses in the banner of a local node, which its log soon scrolls away."""
    node = current_target().node
    if node is not None and is_admin_port(node, admin):
        click.echo(for_terminal(f"S3 at {node.s3_url}, console at {node.admin_url}/console/"))


def fetch(admin: Address, *, timeout_s: float = RESPONSE_S_MAX) -> dict[str, Any]:
    """Return the JSON of /status. Raises: AdminUnreachable, AdminRefused."""
    return request_json(admin, "GET", "/status", has="cluster_id", timeout_s=timeout_s)


def show(body: dict[str, Any]) -> None:
    """Print the JSON of /status in readable form."""
    console = wide_console()
    console.print(render(body, is_narrow=_is_narrow(console)), soft_wrap=True)


def wide_console() -> Console:
    console = Console()
    return console if console.is_terminal else Console(width=_PIPE_WIDTH)


def _watch(admin: Address, every_s: float) -> None:
    """Refresh the status until Ctrl-C. If the node is unreachable, show the error and keep
    polling.
    """
    console = wide_console()
    if not console.is_terminal:
        while True:
            console.print(_poll(admin, console), soft_wrap=True)
            time.sleep(every_s)
    with Live(console=console, auto_refresh=False, transient=True) as live:
        keep_cursor(console)
        while True:
            live.update(_poll(admin, console), refresh=True)
            time.sleep(every_s)


def _is_narrow(console: Console) -> bool:
    return console.width < _WIDE_COLUMNS


def _poll(admin: Address, console: Console) -> RenderableType:
    stamp = Text(time.strftime("%H:%M:%S"))
    try:
        return Group(
            stamp, render(fetch(admin, timeout_s=_WATCH_TIMEOUT_S), is_narrow=_is_narrow(console))
        )
    except AdminUnreachable as error:
        return Group(stamp, Text(str(error)))


def render(body: dict[str, Any], *, is_narrow: bool = False) -> RenderableType:
    """Format the JSON of /status for a terminal. ``is_narrow`` leaves out some columns."""
    state = parse_status(body)
    if state.drives:
        return Group(*_drive_parts(state), Text(_next_step(state, body)))
    if isinstance(state, UnformedStatus):
        what = "this node takes no part" if state.is_damaged else "the cluster is not formed yet"
        reasons = Text("\n  ".join([f"{state.node}: {what}", *state.waiting]))
        return Group(_health_word("unavailable"), reasons)
    ready = "ready" if state.ready else "NOT ready"
    gap = "\n" if is_narrow else "  "
    parts: list[RenderableType] = [
        _summary_line(state),
        *(Text(line, style="yellow") for line in _failing_mirror_lines(state)),
        Text(
            f"cluster {state.cluster_id}  node {state.node} ({ready}){gap}"
            f"leader {state.leader or 'none'}  term {state.term}  "
            f"commit {state.commit_index}  applied {state.applied_index}"
        ),
    ]
    if state.quorum_impossible:  # This comes first, because a small terminal may show no more.
        names = ", ".join(state.quorum_impossible)
        parts.append(
            Text(f"no majority is possible without: {names}: `sos doctor` says what to do")
        )
    rows = state.members
    if rows:
        parts.append(_member_table(rows, is_narrow=is_narrow))
        if is_narrow:
            parts.append(Text(_version_line(rows)))
    parts += capacity_parts(state)
    parts += [
        Text(f"{row.name}: {row.catalog_copy.describe()}") for row in rows if row.catalog_copy
    ]
    parts += [Text(_resync_line(row, row.resync)) for row in rows if row.resync]
    parts += [
        Text(f"{name} is in no list: it went down during a rebuild, or `sos recover` left it out")
        for name in state.may_come_back
    ]
    if (tls := state.node_tls) is not None:
        if len(state.members) > 1 or tls.key_rotation is not None:
            parts.append(Text(tls.describe()))
        if tls.outdated_key and tls.key_rotation is None:
            parts.append(Text(f"started with a former cluster key: {', '.join(tls.outdated_key)}"))
    parts += map(Text, _feature_lines(state))
    parts += [Text(f"warning: {warning}") for warning in state.warnings]
    return Group(*parts)


def _feature_lines(state: ClusterStatus) -> Iterator[str]:
    """Describe the optional features that are in use."""
    yield from filter(None, (_backup_line(state), state.describe_pauses()))
    yield from _history_lines(state)
    yield from _mirror_lines(state.mirrors)
    yield from (one.describe() for one in state.mirrored_by[:MIRRORS_SHOWN_MAX])
    if state.master_key is not None:
        yield state.master_key.describe()


def _drive_parts(state: ClusterStatus | UnformedStatus) -> Iterator[RenderableType]:
    if isinstance(state, UnformedStatus):
        yield from (_health_word("unavailable"), drive_table(state.drives))
        return
    yield _summary_line(state)
    yield from (Text(line, style="yellow") for line in _failing_mirror_lines(state))
    yield drive_table(state.drives)
    if (replication := state.replication) and state.tolerance and state.leader:
        yield Text(f"{_erasure_line(replication)}; {state.tolerance.describe_for_drives()}")
        if replication.progress is not None:
            yield Text(replication.progress.describe())
    yield from map(Text, _feature_lines(state))


def _next_step(state: ClusterStatus | UnformedStatus, body: dict[str, Any]) -> str:
    """Return the one sentence on what to do: the most urgent finding of `sos doctor`."""
    for finding in diagnose(body):
        if finding.severity is not Severity.NOTE or state.warnings:
            return printable(f"{finding.what}: {finding.do}")
    note = growth_note(state) if isinstance(state, ClusterStatus) else ""
    return state.advice or note or "no drive needs attention"


def _health_word(health: str) -> Text:
    return Text.assemble((health, f"bold {_HEALTH_STYLES[health]}"))


def _summary_line(state: ClusterStatus) -> Text:
    """The health and the space. A node of an earlier release reports no usable space."""
    health = health_of(state)
    facts = [
        f"{state.objects:,} object{'' if state.objects == 1 else 's'}",
        f"{format_bytes(state.object_bytes)} used",
    ]
    if state.usable_bytes is not None:
        facts.append(f"{format_bytes(state.usable_bytes)} usable")
    advice = "" if health == "healthy" else "  (see `sos doctor`)"
    return _health_word(health).append(f"  {', '.join(facts)}{advice}")


def _backup_line(state: ClusterStatus) -> str:
    facts = []
    if (last := state.last_backup) is not None:
        size = format_bytes(last.size_bytes)
        facts.append(f"last backup {last.describe_age()}: {size} at index {last.index}")
    if count := state.backups_running:
        facts.append("a backup is running" if count == 1 else f"{count} backups are running")
    return "; ".join(facts)


def _history_lines(state: ClusterStatus) -> Iterator[str]:
    history = state.history
    if (count := history.snapshots) or history.retained_bytes or history.is_partial:
        yield (
            f"history: {'at least ' if history.is_partial else ''}{count:,} "
            f"snapshot{'' if count == 1 else 's'}, {format_bytes(history.retained_bytes)} retained"
        )
    for task in history.tasks:
        yield f"{task.kind} of {task.bucket}: {task.state}, {task.done:,} of {task.total:,} keys"


def _failing_mirror_lines(state: ClusterStatus) -> Iterator[str]:
    """The health summary is about serving requests, so it does not cover mirrors."""
    if failing := [one for one in state.mirrors if one.state in FAILING_STATES]:
        count = "a mirror is" if len(failing) == 1 else f"{len(failing):,} mirrors are"
        worst = max(failing, key=MirrorStatus.urgency)
        yield f"{count} failing (see `sos doctor`): {worst.describe()}"
    if remote := [one for one in state.mirrored_by if one.state in FAILING_STATES]:
        yield f"a mirror of this cluster is failing (see `sos doctor`): {remote[0].describe()}"


def _mirror_lines(mirrors: list[MirrorStatus]) -> Iterator[str]:
    shown = sorted(mirrors, key=MirrorStatus.urgency, reverse=True)[:MIRRORS_SHOWN_MAX]
    yield from sorted(mirror.describe() for mirror in shown)
    if len(mirrors) > len(shown):
        yield f"`sos mirror list` shows all {len(mirrors):,} mirrors"


def _resync_line(row: MemberStatus, resync: ResyncProgress) -> str:
    left = "" if row.eta_s is None else f", about {row.eta_s:.0f} s left"
    return (
        f"{row.name} gets blobs: {resync.blobs_done} of {resync.blobs_total}, "
        f"{resync.bytes_done / _MIB:.1f} of {resync.bytes_total / _MIB:.1f} MiB, "
        f"{resync.bytes_s / _MIB:.1f} MiB/s{left}"
    )


def _version_line(rows: list[MemberStatus]) -> str:
    """List the members by release, for a table that is too narrow for that column."""
    by_version: dict[str, list[str]] = {}
    for row in rows:
        by_version.setdefault(row.version or "?", []).append(row.name)
    return "; ".join(
        f"version {version}: {', '.join(names)}" for version, names in by_version.items()
    )


def s3_address(row: dict[str, Any]) -> str:
    """Return the S3 address that clients dial, for a member row of the status JSON."""
    return _dialable(row["s3"], row["address"])


def _dialable(s3_listener: str, node_address: str) -> str:
    """Replace a wildcard host in ``s3_listener`` with the host of ``node_address``."""
    try:
        return str(reachable_address(parse_address(s3_listener), parse_address(node_address).host))
    except ValueError:  # A member list need not contain an S3 address.
        return s3_listener


def _role_suffix(row: MemberStatus) -> str:
    if row.leaving:
        return " (leaving)"
    if row.role == "storage":
        return " (storage)"
    return "" if row.voter else " (no vote)"


def _free_space(row: MemberStatus) -> str:
    if row.has_no_blob_disk:
        return "NO DISK"
    low = " FULL" if row.disk_full else " LOW" if row.disk_low else ""
    return "?" if row.blob_free_bytes is None else f"{format_bytes(row.blob_free_bytes)}{low}"


def _member_table(rows: list[MemberStatus], *, is_narrow: bool) -> Table:
    table = Table(box=None, pad_edge=False)
    columns = ("member", "address", "reachable", "in sync", "blobs owed", "eta", "free")
    for column in columns if is_narrow else (*columns, "applied", "s3", "version"):
        table.add_column(column, overflow="fold")  # A truncated address would be useless.
    for row in rows:
        cells = [
            row.name + _role_suffix(row),
            row.address,
            "yes" if row.reachable else "NO",
            "yes" if row.in_sync else "no",
            "?" if row.blobs_missing is None else str(row.blobs_missing),
            "" if row.eta_s is None else f"{row.eta_s:.0f} s",
            _free_space(row),
            "?" if row.applied_index is None else str(row.applied_index),
            _dialable(row.s3, row.address),
            row.version or "?",
        ]
        # The brackets of an IPv6 address would be read as rich markup.
        table.add_row(*map(escape, cells[: len(table.columns)]))
    return table


def capacity_parts(state: ClusterStatus) -> Iterator[RenderableType]:
    """Yield the lines and tables. A node of a release before 0.5.0 reports none of them."""
    replication = state.replication
    if replication is None:
        return
    yield Text(_replication_line(state, replication))
    if replication.uses_erasure:
        yield Text(_erasure_line(replication))
    if replication.progress is not None:
        yield Text(replication.progress.describe())
    if state.tolerance is not None and state.leader is not None:
        yield Text(state.tolerance.describe())
    if risk := describe_disk_loss(state):
        yield Text(risk)
    rows = state.members
    if replication.is_placed or any(row.zone or row.role == "storage" for row in rows):
        yield _balance_table(rows)
    if any(_has_notable_disks(row) for row in rows):
        yield _disk_table(rows)
    if (own := state.storage) is not None:
        yield Text(
            f"this node: catalog {format_bytes(own.catalog_bytes)}, retained journal "
            f"{format_bytes(own.journal_bytes)}, "
            f"preallocated reserves {format_bytes(own.preallocated_bytes)}"
        )


def _replication_line(state: ClusterStatus, replication: ReplicationStatus) -> str:
    facts = [f"replicas {replication.replicas}"]
    if state.raw_bytes is not None and state.raw_used_bytes is not None:
        facts.append(
            f"{format_bytes(state.raw_used_bytes)} of {format_bytes(state.raw_bytes)} raw in use"
        )
    if (blobs := replication.under_replicated_blobs) is not None:
        facts.append(f"{blobs:,} under-replicated blob{'' if blobs == 1 else 's'}")
    else:
        why = " (indexing)" if replication.is_indexing else ""
        facts.append(f"under-replicated blobs not counted yet{why}")
    if replication.blobs_short_of_zones:
        facts.append(f"{replication.blobs_short_of_zones:,} in too few zones")
    if replication.surplus_blobs:
        facts.append(f"{replication.surplus_blobs:,} with surplus replicas")
    return ", ".join(facts)


def _erasure_line(replication: ReplicationStatus) -> str:
    facts = [f"erasure {replication.erasure}"]
    if (blobs := replication.encoded_blobs) is None:
        facts.append("encoded blobs not counted yet")
    else:
        facts.append(f"{blobs:,} encoded blob{'' if blobs == 1 else 's'}")
    if size_bytes := replication.encoded_bytes:
        raw = format_bytes(replication.fragment_bytes or 0)
        facts.append(f"{format_bytes(size_bytes)} in {raw} of fragments")
    if replication.blobs_to_encode:
        age = approximate_duration(replication.erasure_after_s)
        facts.append(f"{replication.blobs_to_encode:,} to encode once they are {age} old")
    if replication.blobs_to_convert:
        facts.append(f"{replication.blobs_to_convert:,} to convert")
    if replication.encodes_on_arrival:
        facts.append("encodes on arrival")
    return ", ".join(facts)


def _balance_table(rows: list[MemberStatus]) -> Table:
    table = _table("member", "role", "zone", "replicas", "stored", "capacity", "balance")
    for row in rows:
        _add_row(
            table,
            row.name + (" (out)" if row.out else ""),
            row.role or "?",
            row.zone or "-",
            "?" if row.replica_count is None else f"{row.replica_count:,}",
            "?" if row.replica_bytes is None else format_bytes(row.replica_bytes),
            "?" if row.storage is None else format_bytes(row.storage.capacity_bytes),
            "" if row.balance is None else f"{round((row.balance - 1) * 100):+d}%",
        )
    return table


def _has_notable_disks(row: MemberStatus) -> bool:
    return len(row.disks) > 1 or any(d.state != "active" or d.is_nearly_full for d in row.disks)


def _disk_table(rows: list[MemberStatus]) -> Table:
    table = _table("member", "disk", "state", "size", "free", "used")
    for row in rows:
        for disk in row.disks:
            _add_row(table, row.name, printable(disk.path), *_disk_cells(disk))
    return table


def _disk_cells(disk: BlobDisk) -> tuple[str, ...]:
    if disk.is_broken:
        return (disk.state.upper(),)
    if not disk.is_in_service:
        return (disk.state,)
    used = f"{disk.used_bytes / (disk.total_bytes or 1):.0%}"
    if disk.is_nearly_full:
        used += " NEARLY FULL"
    return disk.state, format_bytes(disk.total_bytes), format_bytes(disk.free_bytes), used


def _table(*columns: str) -> Table:
    table = Table(box=None, pad_edge=False)
    for column in columns:
        table.add_column(column, overflow="fold")
    return table


def _add_row(table: Table, *cells: str) -> None:
    table.add_row(*map(Text, cells))  # A plain string would be read as rich markup.
