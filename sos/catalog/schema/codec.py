"""Encodes and decodes commands, results, log entries, member lists and the formation record. Pure.

Values are msgpack arrays ``[tag, version, fields...]``. Tags and field positions are never reused,
a decoder accepts every released version, and equal values have equal bytes. Decoders raise only
``PackingError``, because their input can come from a damaged disk or an untrusted socket.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from sos.base.features import LEVEL_BASE, LEVEL_UNKNOWN, check_version
from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.base.packing import PackingError, check_request_rows, pack, unpack
from sos.catalog.schema.commands import (
    BYPASS_TAG,
    COMMAND_REGISTRY,
    DELETE_OBJECTS_TAG,
    ENCODED_TAG,
    IDEMPOTENT_TAG,
    IF_DELETED_TAG,
    REPORT_HOLDERS_TAG,
    TRANSACT_TAG,
    Command,
    Operation,
)
from sos.catalog.schema.fields import (
    ALGORITHM_NUMBERS,
    ALGORITHMS,
    ID_BYTES,
    NUMBER_MAX,
    access_key_id,
    exact_bytes,
    flag,
    items,
    node_id,
    number,
    refuse,
    text,
    version_or_none,
)
from sos.catalog.schema.layout import Layout, decode_versioned
from sos.catalog.schema.model import (
    Checksum,
    EncryptionMode,
    Expiry,
    FormationRecord,
    Member,
    RequestId,
    Stored,
    UploadId,
    VersionNumber,
)
from sos.catalog.schema.results import (
    Deleted,
    DeletedMany,
    Done,
    PartFault,
    PartRefused,
    Rejection,
    Result,
    TaskStarted,
    Transacted,
    TransactionRefused,
    UploadCreated,
)
from sos.catalog.schema.security.master_keys import wrapped_key_fields, wrapped_key_from

OPERATIONS: Final = 0x01  # The first byte of a log entry's payload gives its kind.
MEMBERS: Final = 0x02
OPERATIONS_MAX: Final = 1 << 16  # The limit per entry, because an ordinal has 16 bits.
_OPERATIONS_PREFIX: Final = bytes([OPERATIONS])
_MEMBERS_PREFIX: Final = bytes([MEMBERS])


# --- commands -------------------------------------------------------------------------------------
_LEVEL_OF_START: Final = {bytes(start): level for start, level in COMMAND_REGISTRY.levels.items()}
# A report of this size has about 32 blob ids, and takes as long to apply as a commit takes.
_LONG_REPORT_BYTES: Final = 600
_MANY_KEYS_TAGS: Final = tuple(
    bytes([tag]) for tag in (DELETE_OBJECTS_TAG, BYPASS_TAG, IF_DELETED_TAG, TRANSACT_TAG)
)
_WRAPPER_TAGS: Final = (bytes([IDEMPOTENT_TAG]), bytes([ENCODED_TAG]))  # The outer one is first.
_KEYS_WEIGHT: Final = 64  # Deleting 1,000 keys takes only 20 KB, but 20 ms.


def encode_command(command: Command) -> bytes:
    """Return the canonical bytes of ``command``."""
    return COMMAND_REGISTRY.encode(command)


def decode_command(data: bytes) -> Command:
    """Return the command in ``data``. Raises: PackingError."""
    return decode_versioned(COMMAND_REGISTRY.decoders, data, "command")


def _is_long_report(data: bytes) -> bool:
    """Return whether ``data`` is a ``ReportHolders`` with as many blobs as a resync batch."""
    return len(data) > _LONG_REPORT_BYTES and data[1] == REPORT_HOLDERS_TAG


def command_weight(data: bytes) -> int:
    """Estimate the cost of applying ``data``, in bytes of ordinary commands. Accepts any bytes."""
    for tag in _WRAPPER_TAGS:
        if data[1:2] == tag:
            with suppress(PackingError):
                match unpack(data):
                    case [_, _, _, _, bytes(write)] | [_, _, bytes(write), _]:
                        data = write
    return len(data) * (_KEYS_WEIGHT if data[1:2] in _MANY_KEYS_TAGS else 1)


def command_level(data: bytes) -> int:
    """Return the feature level needed to apply ``data``.

    Bytes that are not a command in any release have the first level. This runs for every proposed
    and applied command, so known commands are recognized by their first three bytes.
    """
    level = _LEVEL_OF_START.get(data[1:3])
    # 0x90 to 0x9F begin a msgpack array of at most 15 items.
    if level is not None and data[0] & 0xF0 == 0x90:
        return level
    try:
        fields = unpack(data)
    except PackingError:
        return LEVEL_BASE
    match fields:
        case [int(tag), int(version), *_]:
            return COMMAND_REGISTRY.levels.get((tag, version), LEVEL_UNKNOWN)
    return LEVEL_BASE


# --- results --------------------------------------------------------------------------------------
def encode_result(result: Result) -> bytes:
    """Return the bytes of ``result``, as stored under the request id and sent to the gateway."""
    if type(result) is Stored:
        checksum = result.checksum
        plain = (
            result.etag,
            result.modified_ms,
            ALGORITHM_NUMBERS[checksum.algorithm],
            checksum.digest,
            result.commit_index,
        )
        more = (result.version, result.composite, result.source_version)
        if result.encryption_mode is not None:
            return pack((1, 4, *plain, more, result.expiry, result.encryption_mode.value))
        if result.expiry is not None:
            return pack((1, 3, *plain, more, result.expiry))
        if more == _NOTHING_MORE_STORED:
            return pack((1, 1, *plain))
        return pack((1, 2, *plain, more))
    if type(result) is Done:
        return pack((2, 1, result.existed))
    if type(result) is DeletedMany:
        version = 2 if any(type(outcome) is Deleted for outcome in result.outcomes) else 1
        return pack((3, version, [_outcome_field(outcome) for outcome in result.outcomes]))
    if type(result) is Deleted:
        return pack((5, 1, result.version, result.is_marker))
    if type(result) is UploadCreated:
        if result.expiry is not None:
            return pack((6, 2, result.upload, result.expiry))
        return pack((6, 1, result.upload))
    if type(result) is PartRefused:
        return pack((7, 1, result.fault.value, result.number, result.size_bytes))
    if type(result) is Transacted:
        return pack(_TRANSACTED.encoder(1, 110, 1)(result))
    if type(result) is TransactionRefused:
        return pack(_TRANSACTION_REFUSED.encoder(1, 111, 1)(result))
    if type(result) is TaskStarted:
        return pack((105, 1, result.task_id))
    assert type(result) is Rejection
    return pack((4, 1, result.value))


_NOTHING_MORE_STORED: Final = (None, False, None)
_TASK_STARTED: Final = Layout(TaskStarted)
_TRANSACTED: Final = Layout(Transacted)
_TRANSACTION_REFUSED: Final = Layout(TransactionRefused)


def _outcome_field(outcome: Rejection | Deleted | None) -> object:
    if outcome is None:
        return None
    if isinstance(outcome, Rejection):
        return outcome.value
    return (outcome.version, outcome.is_marker)


def _stored(fields: list[Any], mode: EncryptionMode | None = None) -> Stored:
    etag, modified_ms, algorithm, digest, commit_index, *more = fields
    version, composite, source_version = items(more[0]) if more else _NOTHING_MORE_STORED
    if type(digest) is not bytes:
        raise refuse("digest")
    return Stored(
        etag=text(etag),
        modified_ms=number(modified_ms),
        checksum=Checksum(algorithm=ALGORITHMS[algorithm], digest=digest),
        commit_index=number(commit_index),
        version=version_or_none(version),
        composite=flag(composite),
        source_version=version_or_none(source_version),
        expiry=_expiry(items(more[1])) if len(more) > 1 else None,
        encryption_mode=mode,
    )


def _stored_encrypted(fields: list[Any]) -> Stored:
    *plain, expiry, mode = fields
    return _stored(plain if expiry is None else [*plain, expiry], EncryptionMode(number(mode)))


def _expiry(fields: list[Any]) -> Expiry:
    when_ms, rule = fields
    return Expiry(number(when_ms), text(rule))


def _deleted(fields: list[Any]) -> Deleted:
    version, is_marker = fields
    return Deleted(version=VersionNumber(number(version)), is_marker=flag(is_marker))


def _upload_created(fields: list[Any]) -> UploadCreated:
    upload, *more = fields
    return UploadCreated(
        upload=UploadId(exact_bytes(upload, ID_BYTES)),
        expiry=_expiry(items(more[0])) if more else None,
    )


def _part_refused(fields: list[Any]) -> PartRefused:
    fault, part, size_bytes = fields
    return PartRefused(
        fault=PartFault(number(fault)), number=number(part), size_bytes=number(size_bytes)
    )


def _outcome(value: object) -> Rejection | Deleted | None:
    if value is None:
        return None
    return Rejection(value) if type(value) is int else _deleted(items(value))


def _done(fields: list[Any]) -> Done:
    (existed,) = fields
    return Done(existed=flag(existed))


def _deleted_many(fields: list[Any]) -> DeletedMany:
    (outcomes,) = fields
    return DeletedMany(outcomes=tuple(_outcome(outcome) for outcome in items(outcomes)))


def _rejection(fields: list[Any]) -> Rejection:
    (value,) = fields
    return Rejection(number(value))


_RESULTS: Final[dict[tuple[int, int], Callable[[list[Any]], Result]]] = {
    (1, 1): _stored,
    (1, 2): _stored,
    (1, 3): _stored,
    (1, 4): _stored_encrypted,
    (2, 1): _done,
    (3, 1): _deleted_many,
    (3, 2): _deleted_many,
    (4, 1): _rejection,
    (5, 1): _deleted,
    (6, 1): _upload_created,
    (6, 2): _upload_created,
    (7, 1): _part_refused,
    (105, 1): lambda fields: TaskStarted(**_TASK_STARTED.decode(fields)),
    (110, 1): lambda fields: Transacted(**_TRANSACTED.decode(fields)),
    (111, 1): lambda fields: TransactionRefused(**_TRANSACTION_REFUSED.decode(fields)),
}


def decode_result(data: bytes) -> Result:
    """Return the result in ``data``. Raises: PackingError."""
    return decode_versioned(_RESULTS, data, "result")


# --- log entries ----------------------------------------------------------------------------------
def encode_entry(operations: Sequence[Operation]) -> bytes:
    """Return the payload of a log entry with at most ``OPERATIONS_MAX`` operations."""
    assert len(operations) <= OPERATIONS_MAX
    return _OPERATIONS_PREFIX + pack(
        [
            (operation.request_id, operation.first_index, operation.command)
            for operation in operations
        ]
    )


def decode_entry(payload: bytes) -> list[Operation]:
    """Return the operations in a log entry's payload. Raises: PackingError."""
    return [
        Operation(request_id=RequestId(request_id), first_index=first_index, command=command)
        for request_id, first_index, command in decode_entry_rows(payload)
    ]


def decode_entry_rows(payload: bytes) -> list[tuple[bytes, int, bytes]]:
    """Like ``decode_entry``, but return plain tuples, which apply builds faster."""
    if payload[:1] != _OPERATIONS_PREFIX:
        raise refuse("operations entry")
    rows = unpack(memoryview(payload)[1:])
    if type(rows) is not list or len(rows) > OPERATIONS_MAX:
        raise refuse("operations entry")
    return check_request_rows(rows, number_max=NUMBER_MAX)


def has_long_report(payload: bytes) -> bool:
    """Return whether a log entry reports many replicas, as in a resync. Accepts any bytes."""
    try:
        return any(_is_long_report(command) for _, _, command in decode_entry_rows(payload))
    except PackingError:
        return False


# --- members and formation ------------------------------------------------------------------------
def _member_fields(member: Member) -> tuple[str, ...]:
    return (member.node, member.name, member.address, member.blob_address, member.s3_address)


def _member(value: object) -> Member:
    node, name, address, blob_address, s3_address = items(value)
    if name != name_of(text(node)):
        raise refuse("name of a member")
    return Member(
        node=node_id(node),
        address=text(address),
        blob_address=text(blob_address),
        s3_address=text(s3_address),
    )


def _members(value: object) -> tuple[Member, ...]:
    return tuple(_member(member) for member in items(value))


def encode_members(members: Sequence[Member], *, epoch: int = 0) -> bytes:
    """Return the payload of a log entry that sets the whole member list.

    Version 2 adds the recovery epoch. A cluster that was never recovered writes version 1, which
    older releases can read. Version 3 adds the roles, and is written only while the cluster has a
    storage node.
    """
    rows = [(*_member_fields(member), member.leaving) for member in members]
    if any(member.role is not Role.VOTER for member in members):
        with_roles = [(*row, member.role.value) for row, member in zip(rows, members, strict=True)]
        return _MEMBERS_PREFIX + pack((1, 3, epoch, with_roles))
    return _MEMBERS_PREFIX + pack((1, 2, epoch, rows) if epoch else (1, 1, rows))


def decode_members(payload: bytes) -> tuple[Member, ...]:
    """Return the member list in a log entry's payload. Raises: PackingError."""
    return decode_member_list(payload)[1]


def decode_member_list(payload: bytes) -> tuple[int, tuple[Member, ...]]:
    """Return the epoch and the members in a log entry's payload. Raises: PackingError."""
    if payload[:1] != _MEMBERS_PREFIX:
        raise refuse("members entry")
    return decode_versioned(_MEMBER_LISTS, payload[1:], "member list")


def check_member_list_version(payload: bytes) -> None:
    """Raise NewerFormat if ``payload`` is a member list of a later release."""
    with suppress(PackingError):
        match unpack(payload[1:]):
            case [1, version, *_] if payload[:1] == _MEMBERS_PREFIX:
                check_version("the member list", version, max(_MEMBER_LISTS)[1])


def _members_fields(fields: list[Any]) -> tuple[int, tuple[Member, ...]]:
    return _members_of_epoch([0, *fields])


def _members_of_epoch(fields: list[Any]) -> tuple[int, tuple[Member, ...]]:
    epoch, members = fields
    return number(epoch), tuple(_listed_member(member) for member in items(members))


def _members_with_roles(fields: list[Any]) -> tuple[int, tuple[Member, ...]]:
    epoch, members = fields
    return number(epoch), tuple(_member_with_role(member) for member in items(members))


_MEMBER_LISTS: Final[
    dict[tuple[int, int], Callable[[list[Any]], tuple[int, tuple[Member, ...]]]]
] = {
    (1, 1): _members_fields,
    (1, 2): _members_of_epoch,
    (1, 3): _members_with_roles,
}


def _listed_member(value: object) -> Member:
    *plain, leaving = items(value)
    return replace(_member(plain), leaving=flag(leaving))


def _member_with_role(value: object) -> Member:
    *listed, name = items(value)
    role = next((role for role in Role if role.value == name), None)
    if role is None:
        raise refuse("role")
    return replace(_listed_member(listed), role=role)


def encode_formation(record: FormationRecord) -> bytes:
    """Return the bytes of the formation record, as nodes exchange and store them."""
    sealed = record.sealed_root_secret
    return pack(
        (
            1,
            1 if sealed is None else 2,
            record.cluster_id,
            [_member_fields(member) for member in record.members],
            record.root_access_key,
            record.root_secret_key if sealed is None else wrapped_key_fields(sealed),
            record.token_secret,
            record.owner_id,
            record.region,
            record.created_ms,
        )
    )


def _formation(fields: list[Any]) -> FormationRecord:
    cluster_id, members, access_key, secret_key, token_secret, owner_id, region, created_ms = fields
    return FormationRecord(
        cluster_id=exact_bytes(cluster_id, 16),
        members=_members(members),
        root_access_key=access_key_id(access_key),
        root_secret_key=text(secret_key),
        token_secret=exact_bytes(token_secret, 32),
        owner_id=text(owner_id),
        region=text(region),
        created_ms=number(created_ms),
    )


def _sealed_formation(fields: list[Any]) -> FormationRecord:
    record = _formation([*fields[:3], "", *fields[4:]])
    return replace(record, sealed_root_secret=wrapped_key_from(fields[3]))


def decode_formation(data: bytes) -> FormationRecord:
    """Return the formation record in ``data``. Raises: PackingError."""
    decoders = {(1, 1): _formation, (1, 2): _sealed_formation}
    return decode_versioned(decoders, data, "formation record")
