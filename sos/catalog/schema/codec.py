"""Encodes and decodes commands, results, log entries, member lists and the formation record. Pure.

Values are msgpack arrays ``[tag, version, fields...]``. Tags and field positions are never reused,
a decoder accepts every released version, and equal values have equal bytes. Decoders raise only
``PackingError``, because their input can come from a damaged disk or an untrusted socket.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import replace
from functools import lru_cache, partial
from typing import Annotated, Any, Final, get_args

from msgspec import Meta

from sos.base import wire
from sos.base.features import LEVEL_BASE, LEVEL_UNKNOWN, check_version
from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema.command_registry import COMMAND_REGISTRY
from sos.catalog.schema.commands import Command, Operation
from sos.catalog.schema.fields import (
    access_key_id,
    exact_bytes,
    flag,
    items,
    node_id,
    number,
    refuse,
    text,
)
from sos.catalog.schema.later_fields import (
    EXTENDED_TAG,
    extended_levels,
    extension_of,
    forbid_later_fields,
)
from sos.catalog.schema.layout import Layout, base_codec, decode_versioned
from sos.catalog.schema.model import FormationRecord, Member, RequestId
from sos.catalog.schema.released.commands import (
    BYPASS_TAG,
    DELETE_OBJECTS_TAG,
    ENCODED_TAG,
    IDEMPOTENT_TAG,
    IF_DELETED_TAG,
    TRANSACT_TAG,
)
from sos.catalog.schema.released.results import COMPACT_RESULT_DECODERS, encode_compact_result
from sos.catalog.schema.results import Result, TaskStarted, Transacted, TransactionRefused
from sos.catalog.schema.security.master_keys import wrapped_key_fields, wrapped_key_from

OPERATIONS: Final = 0x01  # The first byte of a log entry's payload gives its kind.
MEMBERS: Final = 0x02
OPERATIONS_MAX: Final = 1 << 16  # The limit per entry, because an ordinal has 16 bits.
_OPERATIONS_PREFIX: Final = bytes([OPERATIONS])
_MEMBERS_PREFIX: Final = bytes([MEMBERS])


# --- commands -------------------------------------------------------------------------------------
_LEVEL_OF_START: Final = {bytes(start): level for start, level in COMMAND_REGISTRY.levels.items()}
_MANY_KEYS_TAGS: Final = tuple(
    bytes([tag]) for tag in (DELETE_OBJECTS_TAG, BYPASS_TAG, IF_DELETED_TAG, TRANSACT_TAG)
)
# The forms that can enclose a command with many keys, the outermost first.
_WRAPPER_TAGS: Final = tuple(bytes([tag]) for tag in (EXTENDED_TAG, IDEMPOTENT_TAG, ENCODED_TAG))
_KEYS_WEIGHT: Final = 64  # Deleting 1,000 keys takes only 20 KB, but 20 ms.


def encode_command(command: Command) -> bytes:
    """Return the canonical bytes of ``command``."""
    return COMMAND_REGISTRY.encode(command)


def decode_command(data: bytes) -> Command:
    """Return the command in ``data``. Raises: PackingError."""
    return decode_versioned(COMMAND_REGISTRY.decoders, data, "command")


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
# The tags of the results whose base form is derived from their class. Add a new result here.
_RESULT_TAGS: Final[dict[type, int]] = {TaskStarted: 105, Transacted: 110, TransactionRefused: 111}
_RESULT_ENCODERS: Final = {cls: Layout(cls).encoder(1, tag, 1) for cls, tag in _RESULT_TAGS.items()}
_RESULT_EXTENSIONS: Final = {cls: extension_of(cls) for cls in get_args(Result)}


def encode_result(result: Result) -> bytes:
    """Return the bytes of ``result``, as stored under the request id and sent to the gateway."""
    to_array = _RESULT_ENCODERS.get(type(result))
    base = encode_compact_result(result) if to_array is None else pack(to_array(result))
    extension = _RESULT_EXTENSIONS[type(result)]
    extended = extension and extension.extend(result, base)
    return pack(extended) if extended else base


def _extended_result(level: int, fields: list[Any]) -> Result:
    base, later = fields
    result = decode_versioned(_BASE_RESULTS, base, "result")
    if extension := _RESULT_EXTENSIONS[type(result)]:
        result = extension.restore(result, level, later)
    elif later != {}:
        raise refuse("map of later fields")
    return result


_ResultDecoders = dict[tuple[int, int], Callable[[list[Any]], Result]]
_BASE_RESULTS: Final[_ResultDecoders] = COMPACT_RESULT_DECODERS | {
    (tag, 1): base_codec(cls).decode for cls, tag in _RESULT_TAGS.items()
}
_RESULTS: Final[_ResultDecoders] = _BASE_RESULTS | {
    (EXTENDED_TAG, level): partial(_extended_result, level) for level in extended_levels()
}


def decode_result(data: bytes) -> Result:
    """Return the result in ``data``. Raises: PackingError."""
    return decode_versioned(_RESULTS, data, "result")


# --- log entries ----------------------------------------------------------------------------------
_decode_rows: Final[Callable[[memoryview], list[tuple[bytes, int, bytes]]]] = wire.decoder(
    Annotated[list[tuple[wire.Id, wire.Number, bytes]], Meta(max_length=OPERATIONS_MAX)],
    PackingError,
)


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
    return _decode_rows(memoryview(payload)[1:])


# --- members and formation ------------------------------------------------------------------------
# Nodes exchange these values before they share a catalog, so the formats have their own versions.
forbid_later_fields(Member, FormationRecord)
_FORMATION_WITH_LEVEL: Final = b"\x94\x01\x03"  # An array of four, with tag 1 and version 3.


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


@lru_cache(maxsize=1)  # Every round of reports reads the same list many times.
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
    """Return the bytes of the formation record, as nodes exchange and store them.

    Version 2 has a sealed root secret. Version 3 puts the feature level before either form.
    """
    sealed = record.sealed_root_secret
    fields = (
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
    return pack(fields if record.level == LEVEL_BASE else (1, 3, record.level, fields))


def has_formation_level(data: bytes) -> bool:
    """Return whether the encoded formation record names a feature level."""
    return data.startswith(_FORMATION_WITH_LEVEL)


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


def _formation_with_level(fields: list[Any]) -> FormationRecord:
    level, (tag, version, *rest) = fields
    if number(level) <= LEVEL_BASE:
        raise refuse("level of a formation record")
    return replace(_FORMATIONS_WITHOUT_LEVEL[number(tag), number(version)](rest), level=level)


_FORMATIONS_WITHOUT_LEVEL: Final = {(1, 1): _formation, (1, 2): _sealed_formation}


def decode_formation(data: bytes) -> FormationRecord:
    """Return the formation record in ``data``. Raises: PackingError."""
    decoders = _FORMATIONS_WITHOUT_LEVEL | {(1, 3): _formation_with_level}
    return decode_versioned(decoders, data, "formation record")
