"""Models the changes of one blob's form, over every interleaving.

The product's rules decide every command. The workers, the collectors and the reader are modelled.
A worker writes its files in one step, and its command is then in flight for any length of time.
``drops`` covers pins and the rounds of ``ClearDropped``, so a node here unlinks a replica and
clears its row in one step. The index counts only the commands that write dropped rows.
"""

from collections import deque
from collections.abc import Iterator
from copy import replace
from dataclasses import dataclass
from typing import Final, NamedTuple

from sos.base.features import LEVEL
from sos.base.names.node_id import name_of
from sos.catalog.rules import decide
from sos.catalog.rules.replicas.blob import References, decide_new_blob
from sos.catalog.rules.replicas.drops import drop_progress
from sos.catalog.rules.view import AddBlob, AddHolder, DeleteRow, ForgetBlob, PutRow, ReplaceBlob
from sos.catalog.schema.commands import Position, ReportHolders
from sos.catalog.schema.model import BlobBody, BlobRecord
from sos.catalog.schema.replicas.drop_tables import DROPPED
from sos.catalog.schema.replicas.drops import ClearDropped
from sos.catalog.schema.replicas.erasure import DecodeBlob, SetErasure
from sos.catalog.schema.replicas.erasure_tables import EXEMPT_BUCKETS, Exemption
from sos.catalog.schema.replicas.holder_sets import HOLDER_INDEX, HolderIndexState
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.tables import PLACEMENT
from sos.shared.redundancy import Scheme
from tests.support.samples.catalog import NODES, blob_id, member
from tests.support.samples.erasure import SCHEME, SIZE_BYTES, encoded_body, encoding, replacement

PHANTOM: Final = "a listed file is missing, although no fault removed it"
TOGETHER: Final = "one node is listed for two fragments"
WRONG_BYTES: Final = "a listed fragment has other bytes than its position needs"
TOO_FEW: Final = "a change of form counted on too few members"
OLD_SCHEME: Final = "the blob got a scheme that is no longer set"
EXEMPT: Final = "a body was committed as fragments to an exempt bucket"
STRAY_ROW: Final = "the fragments' rows differ from their parent's list"
READ_FAILED: Final = "a read of a live blob failed after at most one fault"
_BLOB: Final = blob_id(1)
_NONE: Final = frozenset()


@dataclass(frozen=True)
class Instance:
    """The events that each happen at most once and in any order, and the rules outside apply."""

    events: str
    schemes: tuple[Scheme | None, ...] = ()  # The values that the setting takes, in order.
    starts_encoded: bool = False
    starts_in_flight: bool = False  # An upload has written fragments, and proposed its body.
    checks_fences: bool = True  # A decoder writes no replica to a node with a dropped row.
    looks_up_again: bool = True


class World(NamedTuple):
    """The state, which is also the ``CatalogView`` of the rules."""

    rows: frozenset  # Of ((table, key), record). The table of blobs is None.
    nodes: tuple
    files: frozenset  # Of (node name, blob id).
    events: frozenset  # Of (number, name). The number makes the event's blob ids unique.
    schemes: tuple
    index: int = 1
    watermark: int = 0
    forgotten: frozenset = _NONE
    in_flight: frozenset = _NONE
    failed: frozenset = _NONE  # The files that faults removed.
    reading: BlobRecord | None = None
    wrong: str = ""

    def get(self, table, key):
        return next((record for place, record in self.rows if place == (table, key)), None)

    def blob_file(self, blob):
        return self.get(None, blob)

    blob = blob_file

    def is_taken(self, blob):
        return self.blob(blob) is not None

    def was_forgotten(self, blob):
        return blob in self.forgotten

    def level(self):
        return LEVEL

    def gc_watermark(self):
        return self.watermark

    def members(self):
        return [member(node) for node in self.nodes]

    def removals(self):
        return [member(node) for node in NODES if node not in self.nodes]

    def report_sequence(self, _node):
        return 0

    def has_rows(self, _prefix):
        return True


def _files(record: BlobRecord) -> set:
    parts = (record, *record.fragment_records())
    return {(name_of(node), one.blob) for one in parts for node in one.holders}


def _write(world: World, writes) -> World:
    rows, index, forgotten = dict(world.rows), world.index, world.forgotten
    for write in writes:
        match write:
            case AddBlob(record) | ReplaceBlob(record):
                rows[None, record.blob] = record
            case ForgetBlob(record):
                del rows[None, record.blob]
                forgotten |= {record.blob}
            case AddHolder(node, [blob]) if record := rows.get((None, blob)):
                rows[None, blob] = replace(record, holders=tuple(sorted({*record.holders, node})))
            case PutRow(table, key, record):
                rows[table, key] = record
                index = record.index if table is DROPPED else index
            case DeleteRow(table, key):
                del rows[table, key]
    # The earliest possible unlinking is the worst case.
    files = frozenset(file for file in world.files if file[1] not in forgotten)
    return replace(
        world, rows=frozenset(rows.items()), index=index, forgotten=forgotten, files=files
    )


def _decide(world: World, command) -> list:
    if isinstance(command, BlobBody):  # It stands for any write that carries it.
        writes = decide_new_blob(world, command, "bucket")
        return [] if isinstance(writes, Rejection) else writes
    return decide(world, command, Position(index=world.index + 1, ordinal=0)).writes


def _apply(world: World, command) -> World:
    after = _write(world, _decide(world, command))
    old, new = world.blob(_BLOB), after.blob(_BLOB)
    if new is not None and old is None and world.get(EXEMPT_BUCKETS, "bucket"):
        return replace(after, wrong=EXEMPT)
    if new is not None and (old is None or new.scheme != old.scheme):
        if len(set(new.nodes) & set(world.nodes)) < (new.scheme.total if new.scheme else 2):
            return replace(after, wrong=TOO_FEW)
        if new.scheme not in (None, world.get(PLACEMENT, None).erasure):
            return replace(after, wrong=OLD_SCHEME)
    return after


def _send(world: World, command, files=()) -> World:
    written = {(name_of(node), blob) for node, blob in files}
    return replace(world, in_flight=world.in_flight | {command}, files=world.files | written)


def _report(world: World, node, gained=(), lost=()) -> ReportHolders:
    return ReportHolders(node=node, sequence=1, gained=gained, lost=lost, checked_index=world.index)


def _work(instance: Instance, world: World, number: int, event: str) -> Iterator[World]:
    record, scheme = world.blob(_BLOB), world.get(PLACEMENT, None).erasure
    unfenced = [node for node in world.nodes if not world.get(DROPPED, (node, _BLOB))]
    match event:
        case "encode" if scheme not in (None, record.scheme):
            command = encoding(world.nodes[: scheme.total], scheme=scheme, first=10 * number)
            yield _send(world, command, [(one.holder, one.blob) for one in command.fragments])
        case "repair" | "miscompute":
            changes = {"crc64": b"mistaken"} if event == "miscompute" else {}
            for old in record.fragments[:2]:
                for node in sorted(set(world.nodes) - set(record.nodes)):
                    command = replacement(old, node, 10 * number, **changes)
                    yield _send(world, command, [(node, blob_id(10 * number))])
        case "decode" if record.scheme:
            holders = tuple(unfenced if instance.checks_fences else world.nodes)[:2]
            command = DecodeBlob(blob=_BLOB, holders=holders, checked_index=world.index)
            yield _send(world, command, [(node, _BLOB) for node in holders])
        case "pull":  # A download that began before the encoding can end at any time.
            for node in unfenced[:1]:
                yield _send(world, _report(world, node, gained=(_BLOB,)), [(node, _BLOB)])
        case "compare":
            node = world.nodes[0]
            for name, blob in sorted(world.files):
                if name == name_of(node) and blob != _BLOB:
                    yield _send(world, _report(world, node, gained=(blob,)))


def _disturb(world: World, event: str) -> Iterator[World]:
    """Faults hit the first node, which holds a replica and the first fragment."""
    node = world.nodes[0]
    own = frozenset(file for file in world.files if file[0] == name_of(node))
    renewed = replace(world, nodes=(f"{name_of(node)}@{'f' * 16}", *world.nodes[1:]))
    match event:
        case "read":
            yield replace(world, reading=world.blob(_BLOB))
        case "resend":
            yield _send(world, encoded_body())
        case "exempt":
            yield _write(world, [PutRow(EXEMPT_BUCKETS, "bucket", Exemption(world.index))])
        case "abandon" if not world.is_taken(fragment := encoded_body().fragments[0].blob):
            yield _write(replace(world, forgotten=world.forgotten | {fragment}), [])
        case "delete" if world.blob(_BLOB):
            references = References(world)
            references.release(_BLOB)
            yield _write(world, references.writes())
        case "sweep":
            named = frozenset(file for file in world.files if world.is_taken(file[1]))
            yield replace(world, watermark=1 << 60, files=named)
        case "rejoin":
            yield renewed
        case "wipe":
            yield replace(renewed, files=world.files - own, failed=world.failed | own)
        case "lose":
            for file in sorted(own):
                lost = replace(world, files=world.files - {file}, failed=world.failed | {file})
                yield _send(lost, _report(world, node, lost=(file[1],)))


def _steps(instance: Instance, world: World) -> Iterator[tuple[str, World]]:
    record = world.blob(_BLOB)
    for number, event in sorted(world.events) if record or instance.starts_in_flight else ():
        rest = replace(world, events=world.events - {(number, event)})
        work = _work(instance, rest, number, event) if record else ()
        for after in (*work, *_disturb(rest, event)):
            yield event, after
    for command in sorted(world.in_flight, key=repr):
        rest = replace(world, in_flight=world.in_flight - {command})
        yield f"{type(command).__name__} is applied", _apply(rest, command)
    if world.schemes:
        rest = replace(world, schemes=world.schemes[1:])
        yield (
            f"the scheme becomes {world.schemes[0]}",
            _apply(rest, SetErasure(scheme=world.schemes[0])),
        )
    for node in world.nodes:
        if world.get(DROPPED, (node, _BLOB)):
            clear = ClearDropped(node=node, round=drop_progress(world, node).round, blobs=(_BLOB,))
            unlinked = replace(world, files=world.files - {(name_of(node), _BLOB)})
            yield f"{name_of(node)} unlinks its replica", _apply(unlinked, clear)
    seen = world.reading
    if (
        record
        and seen
        and len(_files(seen) & world.files) < (seen.scheme.data if seen.scheme else 1)
    ):
        if instance.looks_up_again and seen != record:
            yield "the reader looks the blob up again", replace(world, reading=record)
        else:
            yield "the reader gives up", replace(world, wrong=READ_FAILED)


def _violation(world: World) -> str:
    record = world.blob(_BLOB)
    stored = {one for (table, blob), one in world.rows if table is None and blob != _BLOB}
    if stored != set(record.fragment_records() if record else ()):
        return STRAY_ROW
    if record is None:
        return ""
    if not _files(record) <= world.files | world.failed:
        return PHANTOM
    if len(set(record.nodes)) < len(record.nodes):
        return TOGETHER
    if any(one.crc64[0] != at for at, one in enumerate(record.fragments)):
        return WRONG_BYTES
    return world.wrong


def _start(instance: Instance) -> World:
    record = BlobRecord(
        blob=_BLOB,
        size_bytes=SIZE_BYTES,
        crc64=bytes(8),
        reference_count=1,
        inline=False,
        holders=NODES[:2],
    )
    if instance.starts_encoded or instance.starts_in_flight:
        record = replace(record, holders=(), scheme=SCHEME, fragments=encoding().fragments)
    events = frozenset(enumerate(instance.events.split(), 2))
    world = World(_NONE, NODES, frozenset(_files(record)), events, instance.schemes)
    policy = PlacementPolicy(replicas=2, erasure=SCHEME, may_have_fragments=True)
    index = HolderIndexState(is_partial=True, since_index=0, position=None)
    blobs = map(AddBlob, (record, *record.fragment_records()))
    if instance.starts_in_flight:
        world, blobs = _send(world, encoded_body()), ()
    return _write(
        world, [PutRow(PLACEMENT, None, policy), PutRow(HOLDER_INDEX, None, index), *blobs]
    )


class Found(NamedTuple):
    """The first violation with its shortest path, or "" after a complete search."""

    wrong: str
    path: tuple[str, ...]
    states: int
    effective: set[str]  # The steps that changed the blob's row in some schedule.


def search(instance: Instance) -> Found:
    """Search breadth first, on four members with two replicas and the scheme 2+1."""
    start = _start(instance)
    seen, queue, effective = {start}, deque([(start, ())]), set()
    while queue:
        world, path = queue.popleft()
        if wrong := _violation(world):
            return Found(wrong, path, len(seen), effective)
        for name, after in _steps(instance, world):
            if after.blob(_BLOB) != world.blob(_BLOB):
                effective.add(name)
            if after not in seen:
                seen.add(after)
                queue.append((after, (*path, name)))
    return Found("", (), len(seen), effective)
