"""The Raft messages between nodes and their encoding, validated before use. Pure.

A frame is the msgpack array ``[kind, fields...]``. An application frame is the byte 0xC1, which is
never valid msgpack, followed by raw bytes, so that large payloads are not packed twice.
"""

from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import astuple

from sos.base import wire
from sos.base.errors import SosError
from sos.base.limits import ENTRY_BYTES_MAX, FRAME_BYTES_MAX
from sos.base.packing import PackingError
from sos.base.wire import Fixed, Number
from sos.catalog.schema import codec
from sos.raft.member_list import MemberList

APP_BYTE: Final = b"\xc1"
MEMBERS_BYTE: Final = b"\x02"
MEMBERS_MAX: Final = 64
ADDRESS_CHARS_MAX: Final = 300
COMMAND_BYTES_MAX: Final = ENTRY_BYTES_MAX + 1  # PySyncObj's type byte precedes the payload.


class MessageRefused(SosError):
    """A frame is invalid. None of it was used, and the caller must close the connection."""


class Append(Struct, frozen=True):
    """The entries after (prev_index, prev_term), one term per command. Empty for a heartbeat."""

    term: int
    commit_index: int
    prev_index: int
    prev_term: int
    terms: Sequence[int]
    commands: Sequence[bytes]


class _PackedAppend(Fixed, frozen=True, tag=1):
    """An ``Append`` as it is sent. If all terms are equal, as is usual, they are one number."""

    term: Number
    commit_index: Number
    prev_index: Number
    prev_term: Number
    terms: int | Sequence[int]
    commands: Sequence[Annotated[bytes, Meta(min_length=1, max_length=COMMAND_BYTES_MAX)]]


class AppendReply(Fixed, frozen=True, tag=2):
    """The reply to an append.

    With ``success``, all entries below ``next_index`` are durable. With ``reset``, the leader must
    continue from ``next_index``.
    """

    term: Number
    next_index: Number
    reset: bool
    success: bool


class NeedSnapshot(Fixed, frozen=True, tag=3):
    """A heartbeat to a peer that needs entries from before the leader's ``first_index``."""

    term: Number
    first_index: Number


class RequestVote(Fixed, frozen=True, tag=4):
    term: Number
    last_index: Number
    last_term: Number


class Vote(Fixed, frozen=True, tag=5):
    term: Number


class PreVote(Fixed, frozen=True, tag=6):
    """Asks whether the peer would vote for the sender in ``term`` (Raft dissertation 9.6)."""

    term: Number
    last_index: Number
    last_term: Number


class PreVoteOk(Fixed, frozen=True, tag=7):
    term: Number


class NewerTerm(Fixed, frozen=True, tag=8):
    """Reports the sender's term to a peer whose term is stale."""

    term: Number


class ConfirmTerm(Fixed, frozen=True, tag=9):
    """The leader's request that a voter confirm its term (Raft dissertation 6.4)."""

    seq: Number
    term: Number


class ConfirmTermReply(Fixed, frozen=True, tag=10):
    seq: Number
    term: Number
    is_current: bool


class ReadIndexRequest(Fixed, frozen=True, tag=11):
    """A request to the leader for a read index. ``term`` is the sender's current term."""

    seq: Number
    term: Number


class ReadIndexReply(Fixed, frozen=True, tag=12):
    """The read index. An ``index`` of 0 means that the sender is not the leader."""

    seq: Number
    term: Number
    index: Number


class Transfer(Fixed, frozen=True, tag=13):
    """The leader's request that an up-to-date peer campaign now (Raft's TimeoutNow)."""

    term: Number


class App(Struct, frozen=True):
    """An application message, which is opaque to Raft."""

    payload: bytes


_Control = (
    AppendReply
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
)
Message = Append | App | _Control
# Sends a message to a peer, or drops it if the peer is not connected.
type Send = Callable[[str, Message], None]

_decode: Final[Callable[[bytes], _PackedAppend | _Control]] = wire.decoder(
    _PackedAppend | _Control, MessageRefused
)


def encode(message: Message) -> bytes:
    """Encode ``message`` as a frame."""
    if type(message) is App:
        return APP_BYTE + message.payload
    if type(message) is not Append:
        return wire.encode(message)
    term, commit_index, prev_index, prev_term, terms, commands = astuple(message)
    if terms and terms[0] == terms[-1]:  # Terms never decrease along a log.
        terms = terms[0]
    return wire.encode(_PackedAppend(term, commit_index, prev_index, prev_term, terms, commands))


def decode(frame: bytes) -> Message:
    """Decode a frame. Raises: MessageRefused if it does not match its schema."""
    if len(frame) > FRAME_BYTES_MAX:
        raise MessageRefused("frame too long")
    if frame[:1] == APP_BYTE:
        return App(frame[1:])
    message = _decode(frame)
    return _unpack_append(message) if isinstance(message, _PackedAppend) else message


def _unpack_append(packed: _PackedAppend) -> Append:
    term, commit_index, prev_index, prev_term, terms, commands = astuple(packed)
    if isinstance(terms, int):
        is_ordered = prev_term <= terms <= term
        terms = [terms] * len(commands)
    else:
        is_ordered = not terms or all(a <= b for a, b in pairwise([prev_term, *terms, term]))
    if not is_ordered:
        raise MessageRefused("entry terms are out of order")
    if len(terms) != len(commands):
        raise MessageRefused("terms do not match commands")
    return Append(term, commit_index, prev_index, prev_term, terms, commands)


def encode_members(members: MemberList) -> bytes:
    """Encode the payload of a member list entry."""
    return codec.encode_members(members.members, epoch=members.epoch)


def decode_members(payload: bytes) -> MemberList:
    """Decode a member list entry, and check the limits and the order that Raft relies on.

    Raises: MessageRefused, or NewerFormat if the leader runs a release that this node cannot
    follow.
    """
    try:
        epoch, members = codec.decode_member_list(payload)
    except PackingError as error:
        codec.check_member_list_version(payload)
        raise MessageRefused(str(error)) from error
    addresses = [text for m in members for text in (m.address, m.blob_address, m.s3_address)]
    if len(members) > MEMBERS_MAX or any(len(text) > ADDRESS_CHARS_MAX for text in addresses):
        raise MessageRefused("the member list or an address is too long")
    nodes = [member.node for member in members]
    if nodes != sorted(nodes) or len({member.name for member in members}) != len(members):
        raise MessageRefused("members are unsorted or duplicated")
    return MemberList(members=members, epoch=epoch)
