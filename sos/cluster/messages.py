"""What cores say to each other beside Raft, over the same authenticated connections. Pure.

Each message is msgpack ``[kind, ...]``. The peer holds the cluster key, but may be broken: what does not fit the
schema is refused as a whole. It may also be of another release, next to this one during an upgrade: a kind that is
unknown is ignored; a field is only ever added at the end, where an older reader ignores it and a newer one takes a
default for one that is not there.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Final, NamedTuple

import msgspec

from sos.base.features import FIRST
from sos.base.limits import COMMAND_BYTES_MAX
from sos.base.packing import PackingError, check_request_rows, pack, unpack
from sos.catalog.schema.model import NodeId
from sos.cluster.health.partitions import Unreached
from sos.cluster.health.status_types import LeaderTable, to_document
from sos.cluster.leader_transfer import DiskReport
from sos.cluster.membership.join_candidates import Newcomer
from sos.link.snapshot_progress import CatalogCopy
from sos.raft.members import NODE_ID, Member
from sos.raft.messages import MEMBERS_MAX

_ADDRESS_CHARS_MAX: Final = 300
_WHY_CHARS_MAX: Final = 500  # it goes into the table, which all members get twice a second


class AppKind(IntEnum):
    """First field of every message."""

    PROPOSALS = 1
    ANSWERS = 2
    REPORT = 3
    TABLE = 4
    POINT_QUESTION = 5
    POINT = 6
    HOLD_LOG = 7
    SCRUB_REQUEST = 20
    SCRUB_STATE = 21
    JOIN = 8
    MEMBERS = 9
    MEMBER_REQUEST = 10
    MEMBER_ANSWER = 11
    DISK = 16  # beside the report: a node that does not know it refuses it alone
    CLOCK = 17
    LOG_END = 18
    UNREACHED = 22
    CATALOG_COPY = 23


class AppRefused(ValueError):
    """The message does not fit its schema."""


class UnknownKind(AppRefused):
    """The message is of a release that knows more kinds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeReport:
    """What every core tells its peers twice a second."""

    applied_index: int
    digests: tuple[tuple[int, bytes], ...]  # (index, digest) of the last common points
    is_disk_low: bool
    is_fit: bool  # gateway 0 is there, and has no rotten bodies of the start left to put back
    version: str
    free_bytes: int
    # Rises whenever a copy may have gone without a word to the catalog: the leader then compares again.
    doubt: int
    level: int = FIRST  # what its build applies (``sos.base.features``)
    settings: Mapping[str, str] = field(default_factory=dict)  # ``settings.common_settings``


def encode_proposals(rows: Sequence[tuple[bytes, int, bytes]]) -> bytes:
    return pack([int(AppKind.PROPOSALS), rows])


def encode_answers(rows: Sequence[tuple[bytes, int, bytes]]) -> bytes:
    return pack([int(AppKind.ANSWERS), rows])


def encode_report(report: NodeReport) -> bytes:
    return pack(
        [
            int(AppKind.REPORT),
            report.applied_index,
            [list(row) for row in report.digests],
            report.is_disk_low,
            report.is_fit,
            report.version,
            report.free_bytes,
            report.doubt,
            *_encode_level(report.level),
            *_encode_settings(report),
        ]
    )


def encode_disk(disk: DiskReport) -> bytes:
    """How a node's disk does, twice a second."""
    sync_us = -1 if disk.sync_s is None else round(disk.sync_s * 1e6)
    flags = (disk.is_full, disk.is_old, disk.takes_rows, disk.is_hung)
    return pack([int(AppKind.DISK), sync_us, *flags])


def check_disk(fields: Sequence[Any]) -> DiskReport:
    """Raises: AppRefused."""
    sync_us, is_full = known_fields(fields, (int, bool), "a word on a disk")
    # Early releases do not tell these.
    is_old, takes_rows, is_hung = (len(fields) > at and fields[at] is True for at in (2, 3, 4))
    return DiskReport(
        sync_s=None if sync_us < 0 else sync_us / 1e6,
        is_full=is_full,
        is_old=is_old,
        takes_rows=takes_rows,
        is_hung=is_hung,
    )


def encode_clock(wall_ms: int) -> bytes:
    """What a node's clock shows, twice a second."""
    return pack([int(AppKind.CLOCK), wall_ms])


class LogEnd(NamedTuple):
    """The last durable entry of a node's log, and the last that it applied; an older release tells nothing of the latter."""

    last_index: int
    last_term: int
    applied_index: int = 0
    applied_term: int = 0


def encode_log_end(last: tuple[int, int], applied: tuple[int, int]) -> bytes:
    """Each as (index, term). First of all on a new connection, then twice a second."""
    return pack([int(AppKind.LOG_END), *last, *applied])


def check_log_end(fields: Sequence[Any]) -> LogEnd:
    """Raises: AppRefused."""
    kinds = (int,) * (4 if len(fields) >= 4 else 2)
    return LogEnd(*known_fields(fields, kinds, "the end of a log"))


def encode_unreached(unreached: Unreached) -> bytes:
    """To the leader, twice a second."""
    ports = dict(unreached.blob_ports)
    return pack([int(AppKind.UNREACHED), unreached.cores, ports, unreached.tried])


def check_unreached(fields: Sequence[Any]) -> Unreached:
    """Raises: AppRefused."""
    cores, ports = known_fields(fields, (list, dict), "a word on who is not reached")
    tried = fields[2] if len(fields) > 2 else None
    if tried is not None and type(tried) is not list:
        raise AppRefused("those who were tried are a list")
    if not all(type(text) is str for text in (*cores, *ports, *ports.values(), *(tried or ()))):
        raise AppRefused("node ids, addresses and reasons are texts")
    whys = {address: why[:_WHY_CHARS_MAX] for address, why in ports.items()}
    return Unreached(
        cores=tuple(cores), blob_ports=whys, tried=None if tried is None else tuple(tried)
    )


def encode_catalog_copy(copy: CatalogCopy) -> bytes:
    """To the leader, twice a second while a copy is fetched."""
    return pack([int(AppKind.CATALOG_COPY), *copy])


def check_catalog_copy(fields: Sequence[Any]) -> CatalogCopy:
    """Raises: AppRefused."""
    kinds = (str, int, int, int, str)
    source, done, total, bytes_s, error = known_fields(fields, kinds, "a word on a copy")
    return CatalogCopy(source[:_ADDRESS_CHARS_MAX], done, total, bytes_s, error[:_WHY_CHARS_MAX])


def encode_table(table: LeaderTable) -> bytes:
    """Encode the leader's status table, which goes to every connected peer twice a second."""
    return pack([int(AppKind.TABLE), to_document(table)])


def decode_table(fields: Sequence[Any]) -> LeaderTable:
    """Decode a TABLE message for display. Raises: AppRefused."""
    try:
        return msgspec.convert(fields[0], LeaderTable)
    except msgspec.ValidationError as error:
        raise AppRefused(f"invalid LeaderTable: {error}") from error


class MemberProgress(msgspec.Struct, frozen=True, kw_only=True):
    """How much of the log one member has applied, according to the leader."""

    name: str
    node: str
    reachable: bool
    voter: bool
    applied_index: int | None


class CommitProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The facts in a TABLE message on which a damaged node decides whether it may rebuild.

    This schema is separate from ``LeaderTable``, so that no field that exists only for display can
    affect recovery. A message that lacks one of these facts is rejected.
    """

    members: list[MemberProgress]
    # None means that a new leader does not know the index yet. Early releases omit the field.
    acknowledged_index: int | msgspec.UnsetType | None = msgspec.UNSET

    def acknowledged_by(self, leader: str) -> int | None:
        """Return a log index that covers every acknowledged write, or None if it is not known."""
        if self.acknowledged_index is not msgspec.UNSET:
            return self.acknowledged_index
        return next((row.applied_index for row in self.members if row.node == leader), None)


def decode_commit_progress(fields: Sequence[Any]) -> CommitProgress:
    """Decode the replication facts of a TABLE message. Raises: AppRefused."""
    try:
        return msgspec.convert(fields[0], CommitProgress)
    except msgspec.ValidationError as error:
        raise AppRefused(f"invalid CommitProgress: {error}") from error


def encode_point_question(index: int) -> bytes:
    """Asks a core for the two log entries at the boundary of a copy of its catalog."""
    return pack([int(AppKind.POINT_QUESTION), index])


def encode_point_answer(point: bytes) -> bytes:
    """``point`` as ``snapshots.encode_point`` made it; empty: the log no longer has it."""
    return pack([int(AppKind.POINT), point])


def encode_hold_log(fetch: int) -> bytes:
    """Asks a core to keep its log behind a copy of its catalog that is being fetched; renewed while it is.

    ``fetch``: a number of the fetch; 0: nothing is fetched any more.
    """
    return pack([int(AppKind.HOLD_LOG), fetch])


def encode_join(newcomer: Newcomer) -> bytes:
    """What a node that the member list does not hold says of itself, twice a second."""
    return pack(
        [
            int(AppKind.JOIN),
            newcomer.address,
            newcomer.blob_address,
            newcomer.s3_address,
            newcomer.asks,
            newcomer.version,
            *_encode_level(newcomer.level),
        ]
    )


def encode_members(members: Sequence[Member]) -> bytes:
    """A member's answer to that: where the members are, for a node whose catalog is older than they are."""
    rows = [[m.node, m.address, m.blob_address, m.s3_address, m.leaving] for m in members]
    return pack([int(AppKind.MEMBERS), rows])


def encode_scrub_request(request: str) -> bytes:
    """Asks a core to have all its replicas read now."""
    return pack([int(AppKind.SCRUB_REQUEST), request])


def encode_scrub_state(state: dict[str, Any]) -> bytes:
    """How this node's scrub goes: plain values, shown as they are."""
    return pack([int(AppKind.SCRUB_STATE), state])


def decode_app(payload: bytes) -> tuple[AppKind, list[Any]]:
    """The kind and the fields after it, at least one. Raises: AppRefused; UnknownKind, which is no fault."""
    try:
        fields = unpack(payload)
    except PackingError as error:
        raise AppRefused(str(error)) from error
    if type(fields) is not list or len(fields) < 2 or type(fields[0]) is not int:
        raise AppRefused("a message is a list that starts with its kind")
    try:
        kind = AppKind(fields[0])
    except ValueError as error:
        raise UnknownKind(f"unknown kind {fields[0]}") from error
    return kind, fields[1:]


def known_fields(fields: Sequence[Any], kinds: Sequence[type], what: str) -> Sequence[Any]:
    """The fields that this release knows, each of its type; what a later one added is cut off. Raises: AppRefused."""
    known = fields[: len(kinds)]
    if [type(one) for one in known] != [*kinds]:
        raise AppRefused(f"{what} has {len(kinds)} fields")
    return known


def _encode_level(level: int) -> Sequence[int]:
    """The first level is left out: the first release refuses a message that is longer than it knows."""
    return () if level == FIRST else (level,)


def _decode_level(fields: Sequence[Any], at: int) -> int:
    """The feature level in a field that the first release did not have. Raises: AppRefused."""
    level = fields[at] if len(fields) > at else FIRST
    if type(level) is not int or level < FIRST:
        raise AppRefused("a level is a number")
    return level


def _encode_settings(report: NodeReport) -> Sequence[Mapping[str, str]]:
    """They stand behind the level, so only where that is told."""
    return (report.settings,) if report.settings and _encode_level(report.level) else ()


def _decode_settings(fields: Sequence[Any], at: int) -> dict[str, str]:
    """Early releases tell none. What is no text, or longer than any host name, is left out."""
    told = fields[at] if len(fields) > at and type(fields[at]) is dict else {}
    return {
        flag: text
        for flag, text in told.items()
        if type(flag) is str and type(text) is str and len(text) <= _ADDRESS_CHARS_MAX
    }


def check_rows(rows: object, *, middle_max: int) -> list[tuple[bytes, int, bytes]]:
    """Rows of (request id, small number, bytes) as PROPOSALS and ANSWERS carry them. Raises: AppRefused."""
    try:
        return check_request_rows(rows, number_max=middle_max, size_max_bytes=COMMAND_BYTES_MAX)
    except PackingError as error:
        raise AppRefused(str(error)) from error


def check_report(fields: Sequence[Any]) -> NodeReport:
    """Raises: AppRefused."""
    kinds = (int, list, bool, bool, str, int, int)
    known = known_fields(fields, kinds, "a report")
    applied, digests, disk_low, is_fit, version, free, doubt = known
    if not all(
        type(row) is list and len(row) == 2 and type(row[0]) is int and type(row[1]) is bytes
        for row in digests
    ):
        raise AppRefused("digests are pairs")
    return NodeReport(
        applied_index=applied,
        digests=tuple((row[0], row[1]) for row in digests),
        is_disk_low=disk_low,
        is_fit=is_fit,
        version=version,
        free_bytes=free,
        doubt=doubt,
        level=_decode_level(fields, len(kinds)),
        settings=_decode_settings(fields, len(kinds) + 1),
    )


def check_join(peer: NodeId, fields: Sequence[Any]) -> Newcomer:
    """Raises: AppRefused."""
    kinds = (str, str, str, bool, str)
    known = known_fields(fields, kinds, "an announcement")
    address, blob_address, s3_address, asks, version = known
    if max(map(len, (address, blob_address, s3_address, version))) > _ADDRESS_CHARS_MAX:
        raise AppRefused("an address is too long")
    return Newcomer(
        node=peer,
        address=address,
        blob_address=blob_address,
        s3_address=s3_address,
        asks=asks,
        version=version,
        level=_decode_level(fields, len(kinds)),
    )


def check_members(fields: Sequence[Any]) -> tuple[Member, ...]:
    """Members in order of node id. Raises: AppRefused."""
    if not fields or type(fields[0]) is not list or len(fields[0]) > MEMBERS_MAX:
        raise AppRefused("not a list of members")
    members = []
    for row in fields[0]:
        if type(row) is not list:
            raise AppRefused("not a member")
        known = known_fields(row, (str, str, str, str, bool), "a member")
        node, address, blob_address, s3_address, leaving = known
        if NODE_ID.fullmatch(node) is None:
            raise AppRefused("not a node id")
        members.append(
            Member(
                node=node,
                address=address,
                blob_address=blob_address,
                s3_address=s3_address,
                leaving=leaving,
            )
        )
    return tuple(sorted(members, key=lambda member: member.node))
