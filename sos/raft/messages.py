"""The Raft messages between nodes and their encoding, validated before use. Pure.

A frame is the msgpack array ``[kind, fields...]``. An application frame is the byte 0xC1, which is
never valid msgpack, followed by raw bytes, so that large payloads are not packed twice. Kinds and
field positions are never reused.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final, TypeAlias

from sos.base.errors import SosError
from sos.base.features import check_version
from sos.base.limits import ENTRY_BYTES_MAX, FRAME_BYTES_MAX
from sos.base.node_id import name_of
from sos.base.packing import PackingError, pack, unpack
from sos.base.roles import Role
from sos.base.values import value
from sos.raft.member_list import NODE_ID, MemberList, RaftMember

APP_BYTE: Final = b"\xc1"
MEMBERS_BYTE: Final = b"\x02"
MEMBERS_TAG: Final = 1
MEMBERS_VERSION: Final = 1
MEMBERS_VERSION_EPOCH: Final = 2
MEMBERS_VERSION_ROLES: Final = 3
MEMBERS_MAX: Final = 64
ADDRESS_CHARS_MAX: Final = 300
COMMAND_BYTES_MAX: Final = ENTRY_BYTES_MAX + 1  # PySyncObj's type byte precedes the payload.
NUMBER_MAX: Final = 2**63


class MessageRefused(SosError):
    """A frame is invalid. None of it was used, and the caller must close the connection."""


@value(kw_only=False)
class Append:
    """The entries after (prev_index, prev_term), one term per command. Empty for a heartbeat."""

    term: int
    commit_index: int
    prev_index: int
    prev_term: int
    terms: Sequence[int]
    commands: Sequence[bytes]


@value(kw_only=False)
class AppendReply:
    """The reply to an append.

    With ``success``, all entries below ``next_index`` are durable. With ``reset``, the leader must
    continue from ``next_index``.
    """

    term: int
    next_index: int
    reset: bool
    success: bool


@value(kw_only=False)
class NeedSnapshot:
    """A heartbeat to a peer that needs entries from before the leader's ``first_index``."""

    term: int
    first_index: int


@value(kw_only=False)
class RequestVote:
    term: int
    last_index: int
    last_term: int


@value(kw_only=False)
class Vote:
    term: int


@value(kw_only=False)
class PreVote:
    """Asks whether the peer would vote for the sender in ``term`` (Raft dissertation 9.6)."""

    term: int
    last_index: int
    last_term: int


@value(kw_only=False)
class PreVoteOk:
    term: int


@value(kw_only=False)
class NewerTerm:
    """Reports the sender's term to a peer whose term is stale."""

    term: int


@value(kw_only=False)
class ConfirmTerm:
    """The leader's request that a voter confirm its term (Raft dissertation 6.4)."""

    seq: int
    term: int


@value(kw_only=False)
class ConfirmTermReply:
    seq: int
    term: int
    is_current: bool


@value(kw_only=False)
class ReadIndexRequest:
    """A request to the leader for a read index. ``term`` is the sender's current term."""

    seq: int
    term: int


@value(kw_only=False)
class ReadIndexReply:
    """The read index. An ``index`` of 0 means that the sender is not the leader."""

    seq: int
    term: int
    index: int


@value(kw_only=False)
class Transfer:
    """The leader's request that an up-to-date peer campaign now (TimeoutNow in the
    dissertation).
    """

    term: int


@value(kw_only=False)
class App:
    """An application message, which is opaque to Raft."""

    payload: bytes


Message: TypeAlias = (
    Append
    | AppendReply
    | NeedSnapshot
    | RequestVote
    | Vote
    | PreVote
    | PreVoteOk
    | NewerTerm
    | ConfirmTerm
    | ConfirmTermReply
    | ReadIndexRequest
    | ReadIndexReply
    | Transfer
    | App
)
# Sends a message to a peer, or drops it if the peer is not connected.
Send: TypeAlias = Callable[[str, Message], None]

_APPEND: Final = 1
# kind -> (class, number of integer fields, number of boolean fields after them)
_PLAIN: Final[dict[int, tuple[Callable[..., Message], int, int]]] = {
    2: (AppendReply, 2, 2),
    3: (NeedSnapshot, 2, 0),
    4: (RequestVote, 3, 0),
    5: (Vote, 1, 0),
    6: (PreVote, 3, 0),
    7: (PreVoteOk, 1, 0),
    8: (NewerTerm, 1, 0),
    9: (ConfirmTerm, 2, 0),
    10: (ConfirmTermReply, 2, 1),
    11: (ReadIndexRequest, 2, 0),
    12: (ReadIndexReply, 3, 0),
    13: (Transfer, 1, 0),
}
_KIND: Final[dict[object, tuple[int, tuple[str, ...]]]] = {
    cls: (kind, tuple(cls.__slots__))  # type: ignore[attr-defined]
    for kind, (cls, _, _) in _PLAIN.items()
}


def encode(message: Message) -> bytes:
    """Encode ``message`` as a frame."""
    if type(message) is Append:
        return encode_append(
            message.term,
            message.commit_index,
            message.prev_index,
            message.prev_term,
            message.terms,
            message.commands,
        )
    if type(message) is App:
        return APP_BYTE + message.payload
    kind, names = _KIND[type(message)]
    return pack([kind, *[getattr(message, name) for name in names]])


def encode_append(
    term: int,
    commit_index: int,
    prev_index: int,
    prev_term: int,
    terms: Sequence[int],
    commands: Sequence[bytes],
) -> bytes:
    """Encode an ``Append``. If all terms are equal, as is usual, they are sent as one number."""
    packed: object = list(terms)
    if terms and terms[0] == terms[-1]:  # Terms never decrease along a log.
        packed = terms[0]
    return pack([_APPEND, term, commit_index, prev_index, prev_term, packed, list(commands)])


def decode(frame: bytes) -> Message:
    """Decode a frame. Raises: MessageRefused if it does not match its schema."""
    if len(frame) > FRAME_BYTES_MAX:
        raise MessageRefused("frame too long")
    if frame[:1] == APP_BYTE:
        return App(frame[1:])
    fields = _unpack(frame)
    if not fields or type(fields[0]) is not int:
        raise MessageRefused("frame without a kind")
    if fields[0] == _APPEND:
        return _decode_append(fields)
    plain = _PLAIN.get(fields[0])
    if plain is None:
        raise MessageRefused(f"unknown kind {fields[0]}")
    cls, numbers, flags = plain
    if len(fields) != 1 + numbers + flags:
        raise MessageRefused("wrong number of fields")
    _check_numbers(fields[1 : 1 + numbers])
    if any(type(flag) is not bool for flag in fields[1 + numbers :]):
        raise MessageRefused("not a flag")
    return cls(*fields[1:])


def _decode_append(fields: list[Any]) -> Append:
    if len(fields) != 7:
        raise MessageRefused("wrong number of fields")
    _, term, commit_index, prev_index, prev_term, terms, commands = fields
    _check_numbers((term, commit_index, prev_index, prev_term))
    if type(commands) is not list:
        raise MessageRefused("commands are not a list")
    for command in commands:
        if type(command) is not bytes or not 0 < len(command) <= COMMAND_BYTES_MAX:
            raise MessageRefused("not a command")
    if type(terms) is int:
        if not prev_term <= terms <= term:
            raise MessageRefused("entry terms are out of order")
        return Append(term, commit_index, prev_index, prev_term, [terms] * len(commands), commands)
    if type(terms) is not list or len(terms) != len(commands):
        raise MessageRefused("terms do not match commands")
    last = prev_term
    for entry_term in terms:
        if type(entry_term) is not int or not last <= entry_term <= term:
            raise MessageRefused("entry terms are out of order")
        last = entry_term
    return Append(term, commit_index, prev_index, prev_term, terms, commands)


def _check_numbers(values: Sequence[object]) -> None:
    for number in values:
        if type(number) is not int or not 0 <= number < NUMBER_MAX:
            raise MessageRefused("not a number")


def _unpack(frame: bytes) -> list[Any]:
    try:
        value = unpack(frame)
    except PackingError as error:
        raise MessageRefused("not msgpack") from error
    if type(value) is not list:
        raise MessageRefused("not an array")
    return value


def encode_members(members: MemberList) -> bytes:
    """Encode the payload of a member list entry.

    The payload is 0x02 followed by ``[tag, 1, [[node, name, address, blob, s3, leaving]...]]``.
    After a `sos recover` it is ``[tag, 2, epoch, [...]]``; until then version 1 is written, which
    older releases can read. While the cluster has a storage node, the payload has version 3, and
    each row ends with the role. The catalog decodes the same bytes when it applies the entry.
    """
    rows = [
        [m.node, m.name, m.address, m.blob_address, m.s3_address, m.leaving]
        for m in members.members
    ]
    if any(m.role is not Role.VOTER for m in members.members):
        rows = [[*row, m.role.value] for row, m in zip(rows, members.members, strict=True)]
        return MEMBERS_BYTE + pack([MEMBERS_TAG, MEMBERS_VERSION_ROLES, members.epoch, rows])
    if members.epoch:
        return MEMBERS_BYTE + pack([MEMBERS_TAG, MEMBERS_VERSION_EPOCH, members.epoch, rows])
    return MEMBERS_BYTE + pack([MEMBERS_TAG, MEMBERS_VERSION, rows])


def decode_members(payload: bytes) -> MemberList:
    """Decode the payload of a member list entry.

    Raises: MessageRefused, or NewerFormat if the leader runs a release that this node cannot
    follow.
    """
    if payload[:1] != MEMBERS_BYTE:
        raise MessageRefused("not a member list")
    fields = _unpack(payload[1:])
    match fields:
        case [tag, version, rows] if (tag, version) == (MEMBERS_TAG, MEMBERS_VERSION):
            epoch = 0
        case [tag, version, epoch, rows] if (tag, version) == (MEMBERS_TAG, MEMBERS_VERSION_EPOCH):
            _check_numbers((epoch,))
        case [tag, version, epoch, rows] if (tag, version) == (MEMBERS_TAG, MEMBERS_VERSION_ROLES):
            _check_numbers((epoch,))
        case _:
            if len(fields) > 1 and fields[0] == MEMBERS_TAG:
                check_version("the member list", fields[1], MEMBERS_VERSION_ROLES)
            raise MessageRefused("unknown form of member list")
    if type(rows) is not list or len(rows) > MEMBERS_MAX:
        raise MessageRefused("not a list of members")
    decode_row = _decode_member_with_role if version == MEMBERS_VERSION_ROLES else _decode_member
    members = tuple(decode_row(row) for row in rows)
    names = [member.node for member in members]
    if names != sorted(names) or len({member.name for member in members}) != len(members):
        raise MessageRefused("members are unsorted or duplicated")
    return MemberList(members=members, epoch=epoch)


def _decode_member_with_role(row: object) -> RaftMember:
    if type(row) is not list or not row or row[-1] not in [role.value for role in Role]:
        raise MessageRefused("not a member")
    return replace(_decode_member(row[:-1]), role=Role(row[-1]))


def _decode_member(row: object) -> RaftMember:
    if type(row) is not list or len(row) != 6 or type(row[5]) is not bool:
        raise MessageRefused("not a member")
    if any(type(text) is not str or len(text) > ADDRESS_CHARS_MAX for text in row[:5]):
        raise MessageRefused("not a member")
    node, name, address, blob_address, s3_address, leaving = row
    if not NODE_ID.fullmatch(node) or name != name_of(node):
        raise MessageRefused("not a member")
    return RaftMember(
        node=node,
        address=address,
        blob_address=blob_address,
        s3_address=s3_address,
        leaving=leaving,
    )
