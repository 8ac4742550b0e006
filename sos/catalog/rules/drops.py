"""The rules for dropping surplus replicas. Pure.

``tests/support/models/drops.py`` shows what goes wrong without each of them.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from sos.base.values import value
from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.placement import placement_policy
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, DeleteRow, PutRow, ReplaceBlob, Write
from sos.catalog.schema.commands import Position, ReportHolders
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.replicas.drop_tables import (
    DROP_PROGRESS,
    DROPPED,
    Dropped,
    DropProgress,
    dropped_prefix,
)
from sos.catalog.schema.replicas.drops import ClearDropped, DropReplicas
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import PLACEMENT


@value(kw_only=False)
class Fences:
    """The blobs that a node must not report as gained, as of log ``index``."""

    index: int = 0
    blobs: frozenset[BlobId] = frozenset()


def drop_progress(view: CatalogView, node: NodeId) -> DropProgress:
    return view.get(DROP_PROGRESS, node) or DropProgress()


def may_have_drops(view: CatalogView) -> bool:
    """Return whether the cluster has ever had a placement policy."""
    return view.get(PLACEMENT, None) is not None


def fenced(view: CatalogView, node: NodeId, blobs: Iterable[BlobId]) -> frozenset[BlobId]:
    """Return the blobs for which ``node`` has a dropped row."""
    if not view.has_rows(dropped_prefix(node)):  # One search usually proves all of them absent.
        return frozenset()
    return frozenset(blob for blob in blobs if view.get(DROPPED, (node, blob)) is not None)


def refused_gains(view: CatalogView, report: ReportHolders) -> frozenset[BlobId]:
    """Return the gains whose files the node may have unlinked since it checked them, or soon will.

    Cleared rows are gone, so a report that is older than one of them is refused as a whole.
    """
    if not may_have_drops(view):
        return frozenset()
    if report.checked_index < drop_progress(view, report.node).cleared_through:
        return frozenset(report.gained)
    return fenced(view, report.node, report.gained)


@rule_for(DropReplicas)
def decide_drop_replicas(view: CatalogView, command: DropReplicas, position: Position) -> Decision:
    """Drop each replica without which R verified holders remain, and skip the others."""
    redundancy = Redundancy(placement_policy(view), view.members())
    changed: dict[BlobId, BlobRecord] = {}  # A command may name a blob several times.
    writes: list[Write] = []
    for surplus in command.replicas:
        record = changed.get(surplus.blob) or view.blob_file(surplus.blob)
        if record is None or surplus.node not in record.holders:
            continue
        others = tuple(holder for holder in record.holders if holder != surplus.node)
        if not redundancy.allows_drop(set(others).intersection(surplus.keep)):
            continue
        changed[surplus.blob] = replace(record, holders=others)
        if surplus.node in redundancy.members:  # No other node would clear the row.
            writes.append(PutRow(DROPPED, (surplus.node, surplus.blob), Dropped(position.index)))
    writes.extend(map(ReplaceBlob, changed.values()))
    return Decision(Done(existed=bool(changed)), writes)


@rule_for(ClearDropped)
def decide_clear_dropped(view: CatalogView, command: ClearDropped, position: Position) -> Decision:
    """Delete the dropped rows that a member has finished with. A late command changes nothing."""
    node = command.node
    progress = drop_progress(view, command.node)
    if command.round != progress.round or all(member.node != node for member in view.members()):
        return Decision(Done(existed=False))
    writes: list[Write] = []
    through = progress.cleared_through
    for blob in dict.fromkeys(command.blobs):
        if (row := view.get(DROPPED, (node, blob))) is not None:
            through = max(through, row.index)
            writes.append(DeleteRow(DROPPED, (node, blob)))
    progress = DropProgress(round=progress.round + 1, cleared_through=through)
    return Decision(Done(), [*writes, PutRow(DROP_PROGRESS, node, progress)])
