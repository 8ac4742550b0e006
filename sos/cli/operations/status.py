"""`sos status`: shows the health, the space, what is at risk, and each member or drive."""

import json
import time
from collections.abc import Iterator
from copy import replace
from typing import Any, Final

import click

from sos.admin.client import RESPONSE_S_MAX, AdminUnreachable, for_terminal, request_json
from sos.admin.operations.public import STATUS_PATH
from sos.base.names.node_id import name_of
from sos.base.reporting.log_text import printable
from sos.base.text.durations import approximate_duration
from sos.base.text.times import format_time
from sos.base.text.units import format_bytes
from sos.cli.credentials import data_option
from sos.cli.layout import Part, Table, Text, output_width, print_parts
from sos.cli.live_display import live_view
from sos.cli.operations.drive_table import drive_table, last_check
from sos.cli.quantities import Timespan
from sos.cli.target.directories import is_admin_port
from sos.cli.target.flags import admin_option
from sos.cli.target.resolver import current_target
from sos.net.address import Address, parse_address, reachable_address
from sos.status.capacity_types import BlobDisk, ReplicationStatus
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Finding, Severity
from sos.status.doctor.runbooks import Runbook
from sos.status.drive_plan import growth_note
from sos.status.mirror_types import MIRRORS_SHOWN_MAX, MirrorStatus
from sos.status.status_types import (
    ClusterStatus,
    MemberStatus,
    ResyncProgress,
    UnformedStatus,
    parse_status,
)
from sos.status.summary import health_of
from sos.status.tolerance import describe_disk_loss

_HEALTH_COLORS: Final = {"healthy": "green", "degraded": "yellow", "unavailable": "red"}
_FINDINGS_SHOWN_MAX: Final = 5
_WATCH_TIMEOUT_S: Final = 3.0  # A live view shows a hung node's last status for at most this long.
_WIDE_COLUMNS: Final = 110  # The terminal width that the full table needs.


@click.command()
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
@click.option("--verbose", is_flag=True, help="Add Raft's state, incarnations and blob counters.")
@click.option("--watch", is_flag=True, help="Refresh the status until Ctrl-C.")
@click.option(
    "--every", metavar="SECONDS", type=Timespan(0.1), default=1.0, show_default=True,
    help="The refresh interval of --watch.",
)  # fmt: skip
def status(
    admin: Address, data: str | None, as_json: bool, verbose: bool, watch: bool, every: float
) -> None:
    """Show the cluster as one node sees it.

    The first word is healthy, degraded or unavailable. Usable space is how much more fits, given
    the replicas, the erasure scheme and the zones. The next lines are what `sos doctor` finds
    broken or at risk. Balance compares a member's replicas with its share by capacity.
    """
    if watch and as_json:
        raise click.UsageError("--watch and --json exclude each other: call --json in a loop")
    if watch:
        _watch(admin, every, verbose)
    body = fetch(admin)
    if as_json:
        click.echo(json.dumps(body, indent=2))
    else:
        show(body, is_verbose=verbose)
        _show_addresses(admin)


def _show_addresses(admin: Address) -> None:
    """Repeat the addresses in the banner of a local node, which its log soon scrolls away."""
    node = current_target().node
    if node is not None and is_admin_port(node, admin):
        click.echo(for_terminal(f"S3 at {node.s3_url}, console at {node.admin_url}/console/"))


def fetch(admin: Address, *, timeout_s: float = RESPONSE_S_MAX) -> dict[str, Any]:
    """Return the JSON of /status. Raises: AdminUnreachable, AdminRefused."""
    return request_json(admin, "GET", STATUS_PATH, has="cluster_id", timeout_s=timeout_s)


def show(body: dict[str, Any], *, is_verbose: bool = False) -> None:
    """Print the JSON of /status in readable form."""
    print_parts(*render(body, is_narrow=_is_narrow(), is_verbose=is_verbose))


def _watch(admin: Address, every_s: float, is_verbose: bool) -> None:
    """Refresh the status until Ctrl-C. If the node is unreachable, show the error and go on."""
    with live_view() as show_parts:
        while True:
            show_parts(*_poll(admin, is_verbose))
            time.sleep(every_s)


def _is_narrow() -> bool:
    return output_width() < _WIDE_COLUMNS


def _poll(admin: Address, is_verbose: bool) -> list[Part]:
    stamp = Text(format_time(time.time() * 1000))
    try:
        body = fetch(admin, timeout_s=_WATCH_TIMEOUT_S)
    except AdminUnreachable as error:
        return [stamp, Text(str(error))]
    return [stamp, *render(body, is_narrow=_is_narrow(), is_verbose=is_verbose)]


def render(
    body: dict[str, Any], *, is_narrow: bool = False, is_verbose: bool = False
) -> list[Part]:
    """Format the JSON of /status for a terminal. ``is_narrow`` leaves out some columns."""
    state = parse_status(body)
    findings = diagnose(body)
    problems = [finding for finding in findings if _is_problem(finding)]
    if isinstance(state, UnformedStatus):
        return [_health_word("unavailable"), *_unformed_parts(state, problems, is_verbose)]
    if not problems and state.warnings:  # A note explains why the health is degraded.
        problems = findings
    parts: list[Part] = [
        _summary_line(state, has_problems=bool(problems)),
        *_finding_lines(problems),
        *map(Text, tolerance_lines(state) if state.leader else ()),
        Text(),
        *([drive_table(state.drives)] if state.drives else _member_parts(state, is_narrow)),
        *map(Text, _redundancy_lines(state)),
        *map(Text, _comparison_lines(state)),
        *map(Text, _feature_lines(state)),
    ]
    if state.drives and not problems:
        parts.append(Text(state.advice or growth_note(state) or "no drive needs attention"))
    return [*parts, *(_internal_parts(state) if is_verbose else ())]


def _is_problem(finding: Finding) -> bool:
    """Whether to show a finding among the problems.

    A silent mirror of this cluster counts. It is rated as a note only because it makes no restart
    unsafe.
    """
    return finding.severity is not Severity.NOTE or finding.runbook is Runbook.MIRROR_SILENT


def _unformed_parts(state: UnformedStatus, problems: list[Finding], is_verbose: bool) -> list[Part]:
    if state.drives:
        return [*_finding_lines(problems), Text(), drive_table(state.drives)]
    node = state.node if is_verbose else name_of(state.node)
    what = "this node takes no part" if state.is_damaged else "the cluster is not formed yet"
    return [Text("\n  ".join([f"{node}: {what}", *state.waiting]))]


def _finding_lines(findings: list[Finding]) -> Iterator[Text]:
    """List the findings as `sos doctor` does, with the remedy for the most urgent one."""
    for finding in findings[:_FINDINGS_SHOWN_MAX]:
        color = "red" if finding.severity is Severity.BROKEN else "yellow"
        yield Text(for_terminal(f"{finding.severity.value}: {finding.what}"), color)
        if finding is findings[0]:
            yield Text(for_terminal(f"    {finding.do}"))
    if len(findings) > _FINDINGS_SHOWN_MAX:
        yield Text(f"`sos doctor` shows {len(findings) - _FINDINGS_SHOWN_MAX} more")


def tolerance_lines(state: ClusterStatus) -> Iterator[str]:
    """Say which further failures the data survives."""
    if state.tolerance is not None and state.drives:
        yield state.tolerance.describe_for_drives()
    elif state.tolerance is not None and state.is_member and len(state.members) > 1:
        yield state.tolerance.describe()
    if risk := describe_disk_loss(state):
        yield risk


def _member_parts(state: ClusterStatus, is_narrow: bool) -> Iterator[Part]:
    rows = state.members
    leader = name_of(state.leader) if state.leader else "none"
    identity = f"cluster {state.cluster_id}  node {name_of(state.node)}"
    yield Text(identity if len(rows) == 1 and state.leader else f"{identity}  leader {leader}")
    if rows:
        yield _member_table(rows, is_narrow=is_narrow)
        if is_narrow:
            yield Text(_version_line(rows))
    is_placed = state.replication is not None and state.replication.is_placed
    if is_placed or any(row.zone or row.role == "storage" for row in rows):
        yield _balance_table(rows)
    if any(_has_notable_disks(row) for row in rows):
        yield _disk_table(rows)
    for row in rows:
        if row.catalog_copy:
            yield Text(f"{row.name}: {row.catalog_copy.describe()}")
        if row.resync:
            yield Text(_resync_line(row, row.resync))
    if (tls := state.node_tls) is not None:
        if len(rows) > 1 or tls.key_rotation is not None:
            yield Text(tls.describe())
        if tls.outdated_key and tls.key_rotation is None:
            yield Text(f"started with a former cluster key: {', '.join(tls.outdated_key)}")


def _feature_lines(state: ClusterStatus) -> Iterator[str]:
    """Describe the optional features that are in use."""
    yield from filter(None, (_backup_line(state), state.describe_pauses(), state.describe_doubts()))
    if state.clock is not None and state.clock.may_be_downtime:  # Otherwise it is a warning.
        yield state.clock.describe()
    if level := state.describe_level():
        yield level
    yield from _history_lines(state)
    yield from _mirror_lines(state.mirrors)
    yield from (mirror.describe() for mirror in state.mirrored_by[:MIRRORS_SHOWN_MAX])
    if state.master_key is not None:
        yield state.master_key.describe()


def _health_word(health: str) -> Text:
    return Text(health, _HEALTH_COLORS[health], is_bold=True)


def _summary_line(state: ClusterStatus, *, has_problems: bool) -> Text:
    """The health and the space."""
    health = health_of(state)
    facts = [
        f"{state.objects:,} object{'' if state.objects == 1 else 's'}",
        f"{format_bytes(state.object_bytes)} used",
    ]
    if state.usable_bytes is not None:
        facts.append(f"{format_bytes(state.usable_bytes)} usable")
    if state.forecast is not None:
        facts.append(for_terminal(state.forecast.summary))
    advice = "" if health == "healthy" and not has_problems else "  (see `sos doctor`)"
    return replace(_health_word(health), plain_end=f"  {', '.join(facts)}{advice}")


def _backup_line(state: ClusterStatus) -> str:
    facts = []
    if (last := state.last_backup) is not None:
        size = format_bytes(last.size_bytes)
        facts.append(f"last backup {format_time(last.finished_ms)} ({last.describe_age()}): {size}")
    if count := state.backups_running:
        facts.append("a backup is running" if count == 1 else f"{count} backups are running")
    return "; ".join(facts)


def _history_lines(state: ClusterStatus) -> Iterator[str]:
    history = state.history
    if (count := history.snapshots) or history.retained_bytes or history.is_partial:
        yield (
            f"history: {'at least ' if history.is_partial else ''}{count:,} "
            f"snapshot{'' if count == 1 else 's'}, {format_bytes(history.retained_bytes)} retained"
            " (logical size)"
        )
    for task in history.tasks:
        yield f"{task.kind} of {task.bucket}: {task.state}, {task.done:,} of {task.total:,} keys"


def _mirror_lines(mirrors: list[MirrorStatus]) -> Iterator[str]:
    shown = sorted(mirrors, key=MirrorStatus.urgency, reverse=True)[:MIRRORS_SHOWN_MAX]
    yield from sorted(mirror.describe() for mirror in shown)
    if len(mirrors) > len(shown):
        yield f"`sos mirror list` shows all {len(mirrors):,} mirrors"


def _resync_line(row: MemberStatus, resync: ResyncProgress) -> str:
    left = "" if row.eta_s is None else f", about {approximate_duration(row.eta_s)} left"
    done, total, rate = map(format_bytes, (resync.bytes_done, resync.bytes_total, resync.bytes_s))
    return f"{row.name} is catching up: {done} of {total} at {rate}/s{left}"


def _version_line(rows: list[MemberStatus]) -> str:
    """List the members by release, for a table that is too narrow for that column."""
    by_version: dict[str, list[str]] = {}
    for row in rows:
        by_version.setdefault(row.version or "?", []).append(row.name)
    return "; ".join(
        f"version {version}: {', '.join(names)}" for version, names in by_version.items()
    )


def s3_address(row: MemberStatus) -> str:
    """Return the S3 address that clients dial: the node's host replaces a wildcard."""
    try:
        return str(reachable_address(parse_address(row.s3), parse_address(row.address).host))
    except ValueError:  # A member list need not contain an S3 address.
        return row.s3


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
    columns = ("member", "address", "reachable", "in sync", "free")
    table = Table(*columns) if is_narrow else Table(*columns, "s3", "version")
    for row in rows:
        cells = [
            row.name + _role_suffix(row),
            row.address,
            "yes" if row.reachable else "NO",
            "yes" if row.in_sync else "no",
            _free_space(row),
            s3_address(row),
            row.version or "?",
        ]
        table.add_row(*cells[: len(table.columns)])
    return table


def _redundancy_lines(state: ClusterStatus) -> Iterator[str]:
    """State the settings, and the work that an operator may have to wait for."""
    if (replication := state.replication) is None or len(state.members) < 2:
        return
    facts = [f"replicas {replication.replicas}", f"erasure {replication.erasure}"]
    counts = {"under-replicated": replication.under_replicated_blobs}
    if replication.may_have_fragments:
        counts["to convert"] = replication.blobs_to_convert
    facts += [f"{count:,} blob(s) {what}" for what, count in counts.items() if count]
    if None in counts.values():
        facts.append("the blobs are not counted yet")
    yield ", ".join(facts)
    if replication.progress is not None:
        yield replication.progress.describe()


def _comparison_lines(state: ClusterStatus) -> Iterator[str]:
    """Say how long ago the members' files were last compared with the catalog.

    A file that has vanished since then may still be counted as a replica.
    """
    if times_ms := [row.compared_at_ms for row in state.members if row.compared_at_ms]:
        age = approximate_duration(max(time.time() - min(times_ms) / 1000, 0))
        # A rebuilt member is listed twice for a while.
        others = dict.fromkeys(row.name for row in state.members if not row.compared_at_ms)
        exceptions = f", except on {', '.join(others)}" if others else ""
        yield for_terminal(f"files compared with the catalog {age} ago{exceptions}")


def _internal_parts(state: ClusterStatus) -> Iterator[Part]:
    """What --verbose adds. The findings leave out the warnings that repeat another finding."""
    yield Text(
        f"\nnode {state.node}  leader {state.leader or 'none'}  term {state.term}  "
        f"commit {state.commit_index}  applied {state.applied_index}"
    )
    table = Table("incarnation", "applied", "replicas", "missing replicas")
    for row in state.members:
        counts = (row.applied_index, row.replica_count, row.blobs_missing)
        table.add_row(row.node, *("?" if count is None else str(count) for count in counts))
    yield table
    if state.replication is not None:
        yield Text(_replication_line(state, state.replication))
        if state.replication.uses_erasure:
            yield Text(_erasure_line(state.replication))
    if (spare := state.tolerance) and None not in (spare.blobs, spare.catalog):
        yield Text(f"failures survived: {spare.blobs} by blobs, {spare.catalog} by the catalog")
    if state.last_backup is not None:
        yield Text(f"last backup at index {state.last_backup.index}")
    if (own := state.storage) is not None:
        yield Text(
            f"this node: catalog {format_bytes(own.catalog_bytes)}, retained journal "
            f"{format_bytes(own.journal_bytes)}, "
            f"preallocated reserves {format_bytes(own.preallocated_bytes)}"
        )
    yield from (Text(f"warning: {warning}") for warning in state.warnings)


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
    table = Table("member", "role", "zone", "stored", "capacity", "balance")
    for row in rows:
        table.add_row(
            row.name + (" (out)" if row.out else ""),
            row.role or "?",
            row.zone or "-",
            "?" if row.replica_bytes is None else format_bytes(row.replica_bytes),
            "?" if row.storage is None else format_bytes(row.storage.capacity_bytes),
            "" if row.balance is None else f"{round((row.balance - 1) * 100):+d}%",
        )
    return table


def _has_notable_disks(row: MemberStatus) -> bool:
    return len(row.disks) > 1 or any(
        disk.state != "active" or disk.is_nearly_full or last_check(disk) for disk in row.disks
    )


def _disk_table(rows: list[MemberStatus]) -> Table:
    table = Table("member", "disk", "state", "size", "free", "used")
    if any(last_check(disk) for row in rows for disk in row.disks):
        table.columns.append("")
    for row in rows:
        for disk in row.disks:
            table.add_row(row.name, printable(disk.path), *_disk_cells(disk))
    return table


def _disk_cells(disk: BlobDisk) -> tuple[str, ...]:
    if disk.is_broken:
        return (disk.state.upper(),)
    if not disk.is_in_service:
        return (disk.state,)
    used = f"{disk.used_bytes / (disk.total_bytes or 1):.0%}"
    if disk.is_nearly_full:
        used += " NEARLY FULL"
    cells = disk.state, format_bytes(disk.total_bytes), format_bytes(disk.free_bytes), used
    return (*cells, last_check(disk)) if last_check(disk) else cells
