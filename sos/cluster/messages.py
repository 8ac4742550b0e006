"""Encodes and decodes the messages that cores exchange over Raft's connections. Pure.

Each message is the msgpack array ``[kind, ...]``. A peer is authenticated but may be faulty, so a
message that does not fit its schema is rejected whole.

During an upgrade, a peer may run another release. Unknown kinds are therefore ignored, and fields
are only ever appended: an older reader ignores them, and a newer reader uses a default if they are
absent.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import field
from enum import IntEnum
from typing import Any, Final, NamedTuple

import msgspec

from sos.base.features import LEVEL_BASE
from sos.base.limits import COMMAND_BYTES_MAX
from sos.base.node_id import NODE_ID
from sos.base.packing import PackingError, check_request_rows, pack, unpack
from sos.base.roles import Role
from sos.base.values import value
from sos.catalog.schema.model import NodeId
from sos.cluster.health.capacity_types import StorageReport
from sos.cluster.health.partitions import ConnectivityReport
from sos.cluster.health.status_types import LeaderTable, to_document, to_released_document
from sos.cluster.leader_transfer import DiskReport
from sos.cluster.membership.join_candidates import JoinCandidate
from sos.link.snapshot_progress import SnapshotProgress
from sos.raft.member_list import RaftMember
from sos.raft.messages import MEMBERS_MAX

_ADDRESS_CHARS_MAX: Final = 300
# An error text goes into the table, which every member receives twice a second.
_ERROR_CHARS_MAX: Final = 500


class AppKind(IntEnum):
    """The first field of every message."""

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
    # This is separate from REPORT, so that a release that does not know it still accepts the
    # report.
    DISK = 16
    CLOCK = 17
    LOG_END = 18
    UNREACHED = 22
    CATALOG_COPY = 23
    TLS_REPORT = 30
    CLUSTER_KEY = 31
    WATCHED_FEEDS = 40
    APPLY_NOW = 41
    COMPACTION_STATE = 70
    COMPACTION_REQUEST = 71
    STORAGE = 50


class InvalidMessage(ValueError):
    """The message does not fit its schema."""


class UnknownKind(InvalidMessage):
    """The message kind belongs to a later release."""


@value()
class NodeReport:
    """The report that every core sends to its peers twice a second."""

    applied_index: int
    digests: tuple[tuple[int, bytes], ...]  # The most recent (index, digest) pairs.
    is_disk_low: bool
    is_fit: bool  # Gateway 0 runs, no master key is missing, and no inline bodies await repair.
    version: str
    free_bytes: int
    # The inventory generation. It rises whenever a replica may have been lost unreported, and the
    # leader then compares the node's blobs with the catalog again.
    inventory_generation: int
    level: int = LEVEL_BASE  # The highest level that the release supports (``sos.base.features``).
    # The settings that should be equal on all members, by flag.
    settings: Mapping[str, str] = field(default_factory=dict)
    # The ids of the master keys that the node is configured with, and that its catalog needs.
    master_keys: tuple[str, ...] = ()
    master_keys_needed: tuple[str, ...] = ()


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
            report.inventory_generation,
            *_encode_level(report.level),
            *_encode_settings(report),
        ]
    )


def encode_disk(disk: DiskReport) -> bytes:
    """Encode the disk report, which is sent twice a second."""
    sync_us = -1 if disk.sync_s is None else round(disk.sync_s * 1e6)
    flags = (disk.is_full, disk.is_rolled_back, disk.takes_rows, disk.is_hung)
    return pack([int(AppKind.DISK), sync_us, *flags])


def decode_disk(fields: Sequence[Any]) -> DiskReport:
    """Decode a DISK message. Raises: InvalidMessage."""
    sync_us, is_full = known_fields(fields, (int, bool), "DiskReport")
    # Early releases omit these fields.
    is_rolled_back, takes_rows, is_hung = (
        len(fields) > at and fields[at] is True for at in (2, 3, 4)
    )
    return DiskReport(
        sync_s=None if sync_us < 0 else sync_us / 1e6,
        is_full=is_full,
        is_rolled_back=is_rolled_back,
        takes_rows=takes_rows,
        is_hung=is_hung,
    )


def encode_storage(storage: StorageReport) -> bytes:
    """Encode the node's zone and space, which go to the leader twice a second."""
    return pack([int(AppKind.STORAGE), msgspec.to_builtins(storage)])


def decode_storage(fields: Sequence[Any]) -> StorageReport:
    """Decode a STORAGE message. Raises: InvalidMessage."""
    try:
        return msgspec.convert(fields[0], StorageReport)
    except msgspec.ValidationError as error:
        raise InvalidMessage(f"invalid StorageReport: {error}") from error


def encode_clock(wall_ms: int) -> bytes:
    """Encode the node's wall clock, which is sent twice a second."""
    return pack([int(AppKind.CLOCK), wall_ms])


class LogEnd(NamedTuple):
    """A node's last durable and last applied log entry. Older releases omit the applied one."""

    last_index: int
    last_term: int
    applied_index: int = 0
    applied_term: int = 0


def encode_log_end(last: tuple[int, int], applied: tuple[int, int]) -> bytes:
    """Encode two (index, term) pairs. Sent first on a new connection, and then twice a second."""
    return pack([int(AppKind.LOG_END), *last, *applied])


def decode_log_end(fields: Sequence[Any]) -> LogEnd:
    """Decode a LOG_END message. Raises: InvalidMessage."""
    kinds = (int,) * (4 if len(fields) >= 4 else 2)
    return LogEnd(*known_fields(fields, kinds, "LogEnd"))


def encode_connectivity(unreached: ConnectivityReport) -> bytes:
    """Encode the connectivity report, which goes to the leader twice a second."""
    ports = dict(unreached.blob_ports)
    return pack([int(AppKind.UNREACHED), unreached.cores, ports, unreached.tried])


def decode_connectivity(fields: Sequence[Any]) -> ConnectivityReport:
    """Decode an UNREACHED message. Raises: InvalidMessage."""
    cores, ports = known_fields(fields, (list, dict), "connectivity report")
    tried = fields[2] if len(fields) > 2 else None
    if tried is not None and type(tried) is not list:
        raise InvalidMessage("invalid connectivity report: the probed members must be a list")
    if not all(type(text) is str for text in (*cores, *ports, *ports.values(), *(tried or ()))):
        raise InvalidMessage(
            "invalid connectivity report: ids, addresses and errors must be strings"
        )
    errors = {address: why[:_ERROR_CHARS_MAX] for address, why in ports.items()}
    return ConnectivityReport(
        cores=tuple(cores), blob_ports=errors, tried=None if tried is None else tuple(tried)
    )


def encode_snapshot_progress(copy: SnapshotProgress) -> bytes:
    """Encode the progress of a snapshot download, which goes to the leader twice a second."""
    return pack([int(AppKind.CATALOG_COPY), *copy])


def decode_snapshot_progress(fields: Sequence[Any]) -> SnapshotProgress:
    """Decode a CATALOG_COPY message. Raises: InvalidMessage."""
    kinds = (str, int, int, int, str)
    source, done, total, bytes_s, error = known_fields(fields, kinds, "snapshot progress")
    return SnapshotProgress(
        source[:_ADDRESS_CHARS_MAX], done, total, bytes_s, error[:_ERROR_CHARS_MAX]
    )


def encode_table(table: LeaderTable, *, is_for_released: bool = False) -> bytes:
    """Encode the leader's status table, which goes to every connected peer twice a second."""
    document = to_released_document(table) if is_for_released else to_document(table)
    return pack([int(AppKind.TABLE), document])


def decode_table(fields: Sequence[Any]) -> LeaderTable:
    """Decode a TABLE message for display. Raises: InvalidMessage."""
    try:
        return msgspec.convert(fields[0], LeaderTable)
    except msgspec.ValidationError as error:
        raise InvalidMessage(f"invalid LeaderTable: {error}") from error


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
    """Decode the replication facts of a TABLE message. Raises: InvalidMessage."""
    try:
        return msgspec.convert(fields[0], CommitProgress)
    except msgspec.ValidationError as error:
        raise InvalidMessage(f"invalid CommitProgress: {error}") from error


def encode_point_question(index: int) -> bytes:
    """Encode a request for the two log entries at the boundary of a catalog snapshot."""
    return pack([int(AppKind.POINT_QUESTION), index])


def encode_point_answer(point: bytes) -> bytes:
    """Encode the result of ``snapshot_install.encode_point``. Empty means that the log was
    compacted.
    """
    return pack([int(AppKind.POINT), point])


def encode_watched_feeds(bucket_ids: list[int]) -> bytes:
    """Encode the buckets for whose change feed events this node has urgent waiters."""
    return pack([int(AppKind.WATCHED_FEEDS), bucket_ids])


def decode_watched_feeds(fields: Sequence[Any]) -> frozenset[int]:
    """Return the bucket ids of a WATCHED_FEEDS message. Raises: InvalidMessage."""
    bucket_ids = fields[0]
    if type(bucket_ids) is not list or not all(type(each) is int for each in bucket_ids):
        raise InvalidMessage("invalid watched feeds: expected a list of bucket ids")
    return frozenset(bucket_ids)


def encode_apply_now(index: int) -> bytes:
    """Encode the leader's notice that the entries up to ``index`` change a watched feed."""
    return pack([int(AppKind.APPLY_NOW), index])


def encode_hold_log(fetch: int) -> bytes:
    """Encode a request to keep the log after a snapshot. It is renewed during the download.

    ``fetch`` identifies the download, and 0 releases the hold.
    """
    return pack([int(AppKind.HOLD_LOG), fetch])


def encode_join(candidate: JoinCandidate) -> bytes:
    """Encode the announcement that a node outside the member list sends twice a second.

    A storage node appends its role and its request for automatic promotion. It leaves the older
    field for that request False, because an older leader would add it as a voter.
    """
    is_voter = candidate.role is Role.VOTER
    with_role = (candidate.level, candidate.role.value, candidate.asks)
    return pack(
        [
            int(AppKind.JOIN),
            candidate.address,
            candidate.blob_address,
            candidate.s3_address,
            candidate.asks and is_voter,
            candidate.version,
            *(_encode_level(candidate.level) if is_voter else with_role),
        ]
    )


def encode_members(members: Sequence[RaftMember]) -> bytes:
    """Encode the reply to an announcement: the member addresses, for a node with an outdated
    catalog.
    """
    rows = [[m.node, m.address, m.blob_address, m.s3_address, m.leaving] for m in members]
    return pack([int(AppKind.MEMBERS), rows])


def encode_scrub_request(request: str) -> bytes:
    """Encode a request to scrub all of a node's replicas now."""
    return pack([int(AppKind.SCRUB_REQUEST), request])


def encode_scrub_state(state: dict[str, Any]) -> bytes:
    """Encode the progress of this node's scrub, which peers display unchanged."""
    return pack([int(AppKind.SCRUB_STATE), state])


def decode_app(payload: bytes) -> tuple[AppKind, list[Any]]:
    """Return a message's kind and its fields, of which there is at least one.

    Raises: InvalidMessage, or its subclass UnknownKind, which is expected during an upgrade.
    """
    try:
        fields = unpack(payload)
    except PackingError as error:
        raise InvalidMessage(str(error)) from error
    if type(fields) is not list or len(fields) < 2 or type(fields[0]) is not int:
        raise InvalidMessage("invalid message: expected a list that starts with the kind")
    try:
        kind = AppKind(fields[0])
    except ValueError as error:
        raise UnknownKind(f"unknown kind {fields[0]}") from error
    return kind, fields[1:]


def known_fields(fields: Sequence[Any], kinds: Sequence[type], what: str) -> Sequence[Any]:
    """Check the types of the fields that this release knows, and drop any later ones.

    Raises: InvalidMessage.
    """
    known = fields[: len(kinds)]
    if [type(one) for one in known] != [*kinds]:
        expected = ", ".join(kind.__name__ for kind in kinds)
        raise InvalidMessage(f"invalid {what}: expected ({expected})")
    return known


def _encode_level(level: int) -> Sequence[int]:
    """Omit the first level, because the first release rejects a message with extra fields."""
    return () if level == LEVEL_BASE else (level,)


def _decode_level(fields: Sequence[Any], at: int) -> int:
    """Read the feature level, which the first release does not send. Raises: InvalidMessage."""
    level = fields[at] if len(fields) > at else LEVEL_BASE
    if type(level) is not int or level < LEVEL_BASE:
        raise InvalidMessage("invalid feature level: expected a positive integer")
    return level


def _encode_settings(report: NodeReport) -> Sequence[object]:
    """Return the fields after the level. They are omitted whenever the level is."""
    if report.master_keys and _encode_level(report.level):
        return (report.settings, report.master_keys, report.master_keys_needed)
    return (report.settings,) if report.settings and _encode_level(report.level) else ()


def _decode_settings(fields: Sequence[Any], at: int) -> dict[str, str]:
    """Read the settings, which early releases omit. Skip values that are too long or not
    strings.
    """
    sent = fields[at] if len(fields) > at and type(fields[at]) is dict else {}
    return {
        flag: text
        for flag, text in sent.items()
        if type(flag) is str and type(text) is str and len(text) <= _ADDRESS_CHARS_MAX
    }


def _decode_key_ids(fields: Sequence[Any], at: int) -> tuple[str, ...]:
    """Read master key ids, which a node without a master key omits."""
    sent = fields[at] if len(fields) > at and type(fields[at]) is list else ()
    return tuple(one for one in sent if type(one) is str and len(one) <= _ADDRESS_CHARS_MAX)


def check_rows(rows: object, *, middle_max: int) -> list[tuple[bytes, int, bytes]]:
    """Validate the (request id, number, bytes) rows of PROPOSALS and ANSWERS. Raises:
    InvalidMessage.
    """
    try:
        return check_request_rows(rows, number_max=middle_max, size_max_bytes=COMMAND_BYTES_MAX)
    except PackingError as error:
        raise InvalidMessage(str(error)) from error


def decode_report(fields: Sequence[Any]) -> NodeReport:
    """Decode a REPORT message. Raises: InvalidMessage."""
    kinds = (int, list, bool, bool, str, int, int)
    known = known_fields(fields, kinds, "NodeReport")
    applied, digests, disk_low, is_fit, version, free, inventory_generation = known
    if not all(
        type(row) is list and len(row) == 2 and type(row[0]) is int and type(row[1]) is bytes
        for row in digests
    ):
        raise InvalidMessage("invalid NodeReport: digests must be (int, bytes) pairs")
    return NodeReport(
        applied_index=applied,
        digests=tuple((row[0], row[1]) for row in digests),
        is_disk_low=disk_low,
        is_fit=is_fit,
        version=version,
        free_bytes=free,
        inventory_generation=inventory_generation,
        level=_decode_level(fields, len(kinds)),
        settings=_decode_settings(fields, len(kinds) + 1),
        master_keys=_decode_key_ids(fields, len(kinds) + 2),
        master_keys_needed=_decode_key_ids(fields, len(kinds) + 3),
    )


def decode_join(peer: NodeId, fields: Sequence[Any]) -> JoinCandidate:
    """Decode a JOIN message. Raises: InvalidMessage."""
    kinds = (str, str, str, bool, str)
    known = known_fields(fields, kinds, "join announcement")
    address, blob_address, s3_address, asks, version = known
    if max(map(len, (address, blob_address, s3_address, version))) > _ADDRESS_CHARS_MAX:
        raise InvalidMessage("invalid join announcement: an address is too long")
    role = Role.VOTER
    if (added := fields[len(kinds) + 1 :]) and added[0] == Role.STORAGE.value:
        role, asks = Role.STORAGE, known_fields(added, (str, bool), "join announcement")[1]
    return JoinCandidate(
        node=peer,
        address=address,
        blob_address=blob_address,
        s3_address=s3_address,
        asks=asks,
        version=version,
        level=_decode_level(fields, len(kinds)),
        role=role,
    )


def check_members(fields: Sequence[Any]) -> tuple[RaftMember, ...]:
    """Decode a MEMBERS message, sorted by node id. Raises: InvalidMessage."""
    if not fields or type(fields[0]) is not list or len(fields[0]) > MEMBERS_MAX:
        raise InvalidMessage("invalid member list: expected a list within the size limit")
    members = []
    for row in fields[0]:
        if type(row) is not list:
            raise InvalidMessage("invalid member: expected a list")
        known = known_fields(row, (str, str, str, str, bool), "member")
        node, address, blob_address, s3_address, leaving = known
        if NODE_ID.fullmatch(node) is None:
            raise InvalidMessage("invalid member: malformed node id")
        members.append(
            RaftMember(
                node=node,
                address=address,
                blob_address=blob_address,
                s3_address=s3_address,
                leaving=leaving,
            )
        )
    return tuple(sorted(members, key=lambda member: member.node))
