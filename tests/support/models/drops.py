"""Models the dropping of one blob's replicas, over every interleaving.

The product's rules decide each drop and each gain. A switch disables a rule by hiding from it the
fact that it checks.

The log is a single sequence here, because ``raft`` covers its safety. Every command is in flight
for any length of time before it is applied, so two batches stand for those of two leaders. The
index counts only drops, because the rules compare it with nothing else. See
docs/internals/blob-lifecycle.md, "Dropping a replica".
"""

from collections import deque
from collections.abc import Iterator
from copy import replace
from dataclasses import dataclass
from functools import cache
from types import SimpleNamespace
from typing import Final, NamedTuple

from sos.catalog.rules.replicas.drops import decide_drop_replicas, refused_gains
from sos.catalog.schema.commands import ReportHolders
from sos.catalog.schema.model import BlobRecord
from sos.catalog.schema.replicas.drop_tables import DROP_PROGRESS, DROPPED, Dropped, DropProgress
from sos.catalog.schema.replicas.drops import DropReplicas, Surplus
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.catalog.schema.tables import PLACEMENT
from tests.support.samples.catalog import NODES, blob_id, member

TOO_FEW: Final = "a drop left fewer than R replicas"
PHANTOM: Final = "a listed replica has no file, although its disk lost nothing"
READ_FAILED: Final = "a read failed, although no disk lost anything"
NOBODY: Final = frozenset()
_BLOB: Final = blob_id(1)


@dataclass(frozen=True, kw_only=True)
class Rules:
    """The bounds of a search, and a switch for each safety rule."""

    nodes: int = 3
    replicas: int = 2
    batches: int = 2
    gains: int = 0  # Pulls, late replicas and comparisons. Each ends in a report.
    losses: int = 0  # A file vanishes unreported, as in a wipe.
    removals: int = 0
    restarts: int = 0  # The collector forgets its work, or gives up waiting for its command.
    new_replicas: tuple[int, ...] = ()  # The values that R takes, in order.
    # A "pinning" reader's object is deleted meanwhile. A "stale" reader's pins do not arrive.
    reader: str = ""

    verifies: bool = True  # The holders that stay read their files first.
    counts_at_apply: bool = True  # Only holders that are still listed count.
    skips_leaving: bool = True
    uses_current_replicas: bool = True
    fences: bool = True  # Apply ignores a gain while the node's dropped row exists.
    skips_fenced: bool = True  # A node reports no gain for a file that it has to unlink.
    ignores_old_gains: bool = True  # Apply ignores a gain checked before a cleared drop.
    ends_round: bool = True  # The collector invalidates any unanswered command before it unlinks.
    locks: bool = True  # No gateway takes a replica back while the collector unlinks.
    obeys_pins: bool = True
    looks_up_again: bool = True


class Batch(NamedTuple):
    node: int
    replicas: int
    unasked: frozenset
    verified: frozenset = NOBODY
    failed_since: frozenset = NOBODY  # No protocol can know of these losses.


class Node(NamedTuple):
    has_file: bool = True
    has_failed: bool = False
    dropped_at: int = 0  # The index in the dropped row, or 0.
    cleared_through: int = 0
    round: int = 0
    collector: str = "idle"  # The lock's holder is "unlinking", "clearing" or "waiting".


class World(NamedTuple):
    nodes: tuple[Node, ...]
    holders: frozenset
    staying: frozenset
    replicas: int
    left: Left  # What remains of each bound.
    index: int = 0
    batches: frozenset = NOBODY
    gains: frozenset = NOBODY  # Of (node, index at the check).
    clears: frozenset = NOBODY  # Of (node, round).
    looked_up: frozenset | None = None
    untried: frozenset = NOBODY
    has_read_failed: bool = False
    is_short: bool = False

    def changed(self, at: int, **fields) -> World:
        nodes = (*self.nodes[:at], replace(self.nodes[at], **fields), *self.nodes[at + 1 :])
        return replace(self, nodes=nodes)

    def spent(self, bound: str) -> World:
        return replace(self, left=replace(self.left, **{bound: getattr(self.left, bound) - 1}))


class Left(NamedTuple):
    batches: int
    gains: int
    losses: int
    removals: int
    restarts: int
    changes: int


class Found(NamedTuple):
    """The first violation with its shortest path, or "" after a complete search."""

    wrong: str
    path: tuple[str, ...]
    states: int
    has_unlinked: bool


Steps = Iterator[tuple[str, World]]


def _leader_steps(rules: Rules, world: World) -> Steps:
    for at in world.holders if world.left.batches else ():
        batch = Batch(at, world.replicas, world.holders - {at})
        if not rules.verifies:
            batch = replace(batch, unasked=NOBODY, verified=batch.unasked)
        planned = replace(world.spent("batches"), batches=world.batches | {batch})
        yield f"a leader plans to drop n{at}", planned
    for batch in world.batches:
        rest = replace(world, batches=world.batches - {batch})
        if not batch.unasked:
            yield f"the drop of n{batch.node} is applied", _apply_drop(rules, rest, batch)
            continue
        at = min(batch.unasked)
        verified = batch.verified | {at} if world.nodes[at].has_file else batch.verified
        asked = replace(batch, unasked=batch.unasked - {at}, verified=verified)
        yield f"n{at} verifies its file", replace(rest, batches=rest.batches | {asked})


@cache
def _is_dropped(at, verified, holders, staying, replicas) -> bool:
    record = BlobRecord(
        blob=_BLOB,
        size_bytes=1,
        crc64=bytes(8),
        reference_count=1,
        inline=False,
        holders=tuple(NODES[one] for one in sorted(holders)),
    )
    members = [replace(member(node), leaving=one not in staying) for one, node in enumerate(NODES)]
    view = SimpleNamespace(
        get=lambda *_: PlacementPolicy(replicas=replicas),
        members=lambda: members,
        blob_file=lambda _: record,
    )
    surplus = Surplus(blob=_BLOB, node=NODES[at], keep=tuple(NODES[one] for one in verified))
    command = DropReplicas(replicas=(surplus,))
    return bool(decide_drop_replicas(view, command, SimpleNamespace(index=1)).writes)


@cache
def _is_gain_refused(checked_index, dropped_at, cleared_through) -> bool:
    rows = {
        PLACEMENT.prefix: PlacementPolicy(),
        DROPPED.prefix: Dropped(dropped_at) if dropped_at else None,
        DROP_PROGRESS.prefix: DropProgress(cleared_through=cleared_through),
    }
    report = ReportHolders(
        node=NODES[0], sequence=1, gained=(_BLOB,), lost=(), checked_index=checked_index
    )
    view = SimpleNamespace(
        get=lambda table, _: rows[table.prefix], has_rows=lambda _: bool(dropped_at)
    )
    return bool(refused_gains(view, report))


def _apply_drop(rules: Rules, world: World, batch: Batch) -> World:
    if not _is_dropped(
        batch.node,
        batch.verified,
        holders=world.holders if rules.counts_at_apply else world.holders | batch.verified,
        staying=world.staying if rules.skips_leaving else frozenset(range(rules.nodes)),
        replicas=world.replicas if rules.uses_current_replicas else batch.replicas,
    ):
        return world
    holders, index = world.holders - {batch.node}, world.index + 1
    real = {at for at in holders & world.staying if world.nodes[at].has_file}
    is_short = len(real | batch.failed_since) < world.replicas
    dropped = replace(world, holders=holders, index=index, is_short=is_short)
    return dropped.changed(batch.node, dropped_at=index)


def _report_steps(rules: Rules, world: World) -> Steps:
    for at, node in enumerate(world.nodes):
        if world.left.gains and not node.has_file:
            # A download that began before the drop can end at any time.
            yield f"n{at} pulls the blob", world.changed(at, has_file=True)
        if world.left.gains and node.has_file and not (node.dropped_at and rules.skips_fenced):
            sent = replace(world.spent("gains"), gains=world.gains | {(at, world.index)})
            yield f"n{at} finds its file and reports it", sent
        if node.has_failed and not node.has_file and at in world.holders:
            yield f"n{at} reports its loss", replace(world, holders=world.holders - {at})
    for at, checked_index in world.gains:
        node, after = world.nodes[at], replace(world, gains=world.gains - {(at, checked_index)})
        dropped_at = node.dropped_at if rules.fences else 0
        cleared_through = node.cleared_through if rules.ignores_old_gains else 0
        if not _is_gain_refused(checked_index, dropped_at, cleared_through):
            after = replace(after, holders=after.holders | {at})
        yield f"the gain of n{at} is applied", after


def _collector_steps(rules: Rules, world: World) -> Steps:
    for at, node in enumerate(world.nodes):
        match node.collector:
            case "idle" if node.dropped_at:
                ends = rules.ends_round and (at, node.round) in world.clears
                read = world.changed(at, collector="unlinking", round=node.round + ends)
                yield f"n{at} ends its round and reads its dropped row", read
                yield f"n{at} takes the replica back", world.changed(at, collector="clearing")
            case "unlinking":
                yield f"n{at} keeps its file", world.changed(at, collector="clearing")
                if not rules.locks:
                    sent = replace(world, clears=world.clears | {(at, node.round)})
                    yield f"another gateway of n{at} takes the replica back", sent
                is_pinned = rules.reader == "pinning" and at in (world.looked_up or ())
                if not (is_pinned and rules.obeys_pins):
                    yield f"n{at} unlinks", world.changed(at, collector="clearing", has_file=False)
            case "clearing":
                sent = replace(world, clears=world.clears | {(at, node.round)})
                yield f"n{at} proposes to clear its row", sent.changed(at, collector="waiting")
            case "waiting" if (at, node.round) not in world.clears:
                yield f"n{at} gets its answer", world.changed(at, collector="idle")
        if world.left.restarts and node.collector != "idle":
            yield f"n{at} restarts", world.spent("restarts").changed(at, collector="idle")
    for at, round_number in world.clears:
        node, after = world.nodes[at], replace(world, clears=world.clears - {(at, round_number)})
        if round_number == node.round:
            through = max(node.cleared_through, node.dropped_at)
            after = after.changed(at, dropped_at=0, cleared_through=through, round=node.round + 1)
        yield f"the clear of n{at} is applied", after


def _fault_steps(rules: Rules, world: World) -> Steps:
    for at, node in enumerate(world.nodes):
        if world.left.losses and node.has_file:
            batches = frozenset(
                replace(batch, failed_since=batch.failed_since | (batch.verified & {at}))
                for batch in world.batches
            )
            lost = world.spent("losses").changed(at, has_file=False, has_failed=True)
            yield f"n{at} loses its file", replace(lost, batches=batches)
        if world.left.removals and at in world.staying:
            yield f"n{at} leaves", replace(world.spent("removals"), staying=world.staying - {at})
    if world.left.changes:
        replicas = rules.new_replicas[-world.left.changes]
        yield f"R becomes {replicas}", replace(world.spent("changes"), replicas=replicas)


def _reader_steps(rules: Rules, world: World) -> Steps:
    looked_up = replace(world, looked_up=world.holders, untried=world.holders)
    if world.looked_up is None:
        yield "a reader looks up the holders", looked_up
    elif world.untried:
        at = min(world.untried)
        if not world.nodes[at].has_file:
            yield f"the reader finds nothing at n{at}", replace(world, untried=world.untried - {at})
    elif rules.reader == "stale" and rules.looks_up_again and world.holders != world.looked_up:
        yield "the reader looks up the holders again", looked_up
    else:
        yield "the reader gives up", replace(world, has_read_failed=True)


def _steps(rules: Rules, world: World) -> Steps:
    for steps in (_leader_steps, _report_steps, _collector_steps, _fault_steps):
        yield from steps(rules, world)
    if rules.reader:
        yield from _reader_steps(rules, world)


def _violation(world: World) -> str:
    if world.is_short:
        return TOO_FEW
    if any(not (world.nodes[at].has_file or world.nodes[at].has_failed) for at in world.holders):
        return PHANTOM
    return READ_FAILED if world.has_read_failed else ""


def search(rules: Rules) -> Found:
    """Search breadth first, from a state in which every node holds the blob."""
    everyone = frozenset(range(rules.nodes))
    bounds = (rules.batches, rules.gains, rules.losses, rules.removals, rules.restarts)
    left = Left(*bounds, len(rules.new_replicas))
    start = World((Node(),) * rules.nodes, everyone, everyone, rules.replicas, left)
    came: dict[World, tuple[World, str] | None] = {start: None}
    queue, has_unlinked = deque([start]), False
    while queue:
        world = queue.popleft()
        if wrong := _violation(world):
            path = []
            while (step := came[world]) is not None:
                world = step[0]
                path.append(step[1])
            return Found(wrong, tuple(reversed(path)), len(came), has_unlinked)
        for name, after in _steps(rules, world):
            has_unlinked |= name.endswith("unlinks")
            if after not in came:
                came[after] = (world, name)
                queue.append(after)
    return Found("", (), len(came), has_unlinked)
