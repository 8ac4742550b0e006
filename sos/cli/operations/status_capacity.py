"""The part of `sos status` that shows replicas, capacity, balance and disks."""

from __future__ import annotations

from collections.abc import Iterator

from rich.console import RenderableType
from rich.filesize import decimal
from rich.table import Table
from rich.text import Text

from sos.base.log_text import printable
from sos.cluster.health.capacity_types import BlobDisk, ReplicationStatus
from sos.cluster.health.status_types import ClusterStatus, MemberStatus
from sos.cluster.health.tolerance import describe_disk_loss


def capacity_parts(state: ClusterStatus) -> Iterator[RenderableType]:
    """Yield the lines and tables. A node of a release before 0.5.0 reports none of them."""
    replication = state.replication
    if replication is None:
        return
    yield Text(_replication_line(state, replication))
    if replication.progress is not None:
        yield Text(replication.progress.describe())
    if state.tolerance is not None and state.leader is not None:
        yield Text(state.tolerance.describe())
    if risk := describe_disk_loss(state):
        yield Text(risk)
    rows = state.members
    if replication.number is not None or any(row.zone or row.role == "storage" for row in rows):
        yield _balance_table(rows)
    if any(_has_notable_disks(row) for row in rows):
        yield _disk_table(rows)
    if (own := state.storage) is not None:
        yield Text(
            f"this node: catalog {decimal(own.catalog_bytes)}, retained journal "
            f"{decimal(own.journal_bytes)}, preallocated reserves {decimal(own.preallocated_bytes)}"
        )


def _replication_line(state: ClusterStatus, replication: ReplicationStatus) -> str:
    facts = [f"replicas {replication.replicas}"]
    if state.raw_bytes is not None and state.raw_used_bytes is not None:
        facts.append(f"{decimal(state.raw_used_bytes)} of {decimal(state.raw_bytes)} raw in use")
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


def _balance_table(rows: list[MemberStatus]) -> Table:
    table = _table("member", "role", "zone", "replicas", "stored", "capacity", "balance")
    for row in rows:
        _add_row(
            table,
            row.name + (" (out)" if row.out else ""),
            row.role or "?",
            row.zone or "-",
            "?" if row.replica_count is None else f"{row.replica_count:,}",
            "?" if row.replica_bytes is None else decimal(row.replica_bytes),
            "?" if row.storage is None else decimal(row.storage.capacity_bytes),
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
    return disk.state, decimal(disk.total_bytes), decimal(disk.free_bytes), used


def _table(*columns: str) -> Table:
    table = Table(box=None, pad_edge=False)
    for column in columns:
        table.add_column(column, overflow="fold")
    return table


def _add_row(table: Table, *cells: str) -> None:
    table.add_row(*map(Text, cells))  # A plain string would be read as rich markup.
