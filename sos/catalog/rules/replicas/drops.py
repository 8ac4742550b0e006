"""The rules for dropping surplus replicas. Pure.

A drop removes a node from a blob's holders, and writes a *dropped row* for that node and blob. The
node unlinks the file later, and then deletes the row with ``ClearDropped``. Until then the row is a
*fence*: apply ignores reports that the node has gained the blob. Without the fence, the catalog
could list a file that is about to be unlinked.

``tests/support/models/drops.py`` shows what goes wrong without each rule.
"""

from collections.abc import Iterable
from copy import replace

from msgspec import Struct

from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.replicas.placement import placement_policy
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


class Fences(Struct, frozen=True):
    """The blobs that a node must not report as gained, as of log ``index``."""

    index: int = 0
    blobs: frozenset[BlobId] = frozenset()


def drop_progress(view: CatalogView, node: NodeId) -> DropProgress:
    return view.get(DROP_PROGRESS, node) or DropProgress()


def may_have_drops(view: CatalogView) -> bool:
    """Return whether a replica can have been dropped, which needs a stored placement policy."""
    return view.get(PLACEMENT, None) is not None


def fenced(view: CatalogView, node: NodeId, blobs: Iterable[BlobId]) -> frozenset[BlobId]:
    """Return the blobs for which ``node`` has a dropped row."""
    if not view.has_rows(dropped_prefix(node)):  # Most nodes have none, so one search suffices.
        return frozenset()
    return frozenset(blob for blob in blobs if view.get(DROPPED, (node, blob)) is not None)


def refused_gains(view: CatalogView, report: ReportHolders) -> frozenset[BlobId]:
    """Return the reported gains whose files the node may have unlinked, or is about to unlink.

    A report can commit long after the node checked its files. Meanwhile a replica may have been
    dropped and unlinked, and its fence cleared. The catalog then no longer knows which blob that
    was. So if the node has cleared any drop that is newer than its check, all gains are refused.
    """
    if not may_have_drops(view):
        return frozenset()
    if report.checked_index < drop_progress(view, report.node).cleared_through:
        return frozenset(report.gained)
    return fenced(view, report.node, report.gained)


@rule_for(DropReplicas)
def decide_drop_replicas(view: CatalogView, command: DropReplicas, position: Position) -> Decision:
    """Drop each listed replica if enough verified replicas remain, and skip it otherwise.

    ``keep`` names the holders that verified their files before the command was proposed. Only those
    that are still holders count, because a concurrent command may have dropped their replicas.
    """
    redundancy = Redundancy(placement_policy(view), view.members())
    changed: dict[BlobId, BlobRecord] = {}  # A command may name a blob several times.
    writes: list[Write] = []
    for surplus in command.replicas:
        record = changed.get(surplus.blob) or view.blob_file(surplus.blob)
        if record is None or surplus.node not in record.holders:
            continue
        remaining_holders = tuple(holder for holder in record.holders if holder != surplus.node)
        if not redundancy.allows_drop(set(remaining_holders).intersection(surplus.keep)):
            continue
        changed[surplus.blob] = replace(record, holders=remaining_holders)
        # Only the named node clears a dropped row, so the row of a non-member would stay forever.
        if surplus.node in redundancy.members:
            writes.append(PutRow(DROPPED, (surplus.node, surplus.blob), Dropped(position.index)))
    writes.extend(map(ReplaceBlob, changed.values()))
    return Decision(Done(existed=bool(changed)), writes)


@rule_for(ClearDropped)
def decide_clear_dropped(view: CatalogView, command: ClearDropped, position: Position) -> Decision:
    """Delete dropped rows that a member has processed, and end the member's current round.

    A command from an earlier round changes nothing. A delayed command could otherwise remove a
    fence while the node is about to unlink the file.
    """
    node = command.node
    progress = drop_progress(view, command.node)
    is_current_round = command.round == progress.round
    if not is_current_round or all(member.node != node for member in view.members()):
        return Decision(Done(existed=False))
    writes: list[Write] = []
    cleared_through = progress.cleared_through
    for blob in dict.fromkeys(command.blobs):
        if (row := view.get(DROPPED, (node, blob))) is not None:
            cleared_through = max(cleared_through, row.index)
            writes.append(DeleteRow(DROPPED, (node, blob)))
    progress = DropProgress(round=progress.round + 1, cleared_through=cleared_through)
    return Decision(Done(), [*writes, PutRow(DROP_PROGRESS, node, progress)])
