"""The link's frames: a u32 length and the msgpack array ``[kind, ...]``. Pure.

One frame can carry many operations. Both ends run the same release, and a malformed frame closes
the connection.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from dataclasses import field
from enum import IntEnum
from typing import Any, Final

from sos.base.features import LEVEL
from sos.base.limits import COMMAND_BYTES_MAX, LINK_FRAME_BYTES_MAX
from sos.base.packing import PackingError, check_request_rows, pack, unpack
from sos.base.values import value
from sos.catalog.schema.layout import Layout
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.placement import FULL_REPLICATION, PlacementPolicy
from sos.net.tls_state import Certificates, TlsState

_LENGTH: Final = struct.Struct(">I")
VERSION: Final = 1
_ANSWERS_MAX: Final = 1000
_ANSWERS_BYTES: Final = LINK_FRAME_BYTES_MAX // 4
_NO_NODE: Final = NodeId("")


class ProtocolError(ValueError):
    """The other end of the link sent an invalid frame."""


class Kind(IntEnum):
    """The first field of every frame. Values below 32 go from the gateway to the core."""

    HELLO = 1
    PROPOSE = 2
    BARRIER = 3
    HOLDERS = 4
    JOB_PROGRESS = 5
    JOB_DONE = 6
    DAMAGE = 7
    METRICS = 8
    TAKES_JOBS = 9
    SERVING = 10  # The gateway now serves S3 requests.
    RESTORE = 11  # The key of a corrupt row and its original value.
    ALIVE = 12  # The gateway's heartbeat, which also says whether its blob I/O is hung.
    WATCH_FEED = 13  # A bucket id and a ``Watch``.
    STATE = 32
    RESULTS = 33
    BARRIER_PASSED = 34
    BARRIER_FAILED = 35
    JOB = 36
    METRICS_REQUEST = 37
    HOLDERS_ANSWER = 38
    FEEDS_CHANGED = 39  # The ids of watched buckets that may have new events.


class Watch(IntEnum):
    """How soon a gateway needs the change feed events of a bucket."""

    OFF = 0
    BATCHED = 1  # With the next regular commit of the catalog.
    URGENT = 2  # At once, at the cost of a catalog transaction.


class Answer(IntEnum):
    """The outcome of one attempt to propose."""

    RESULT = 0  # The payload is the stored result.
    NO_LEADER = 1  # Not applied. The gateway may retry at once.
    QUEUE_FULL = 2  # Not applied. The client gets SlowDown.
    UNKNOWN = 3  # Possibly applied. A retry must use the same request id.
    NOT_YET = 4  # Not applied, because some member's release does not know the command.


# The payload of QUEUE_FULL when the leader accepts nothing because too many disks are full.
DISKS_FULL: Final = b"disks full"


def answer_of(number: int) -> Answer:
    """Decode a peer's answer. A value from a later release counts as UNKNOWN."""
    try:
        return Answer(number)
    except ValueError:
        return Answer.UNKNOWN


# --- values ---------------------------------------------------------------------------------------
@value()
class Barrier:
    """A catalog view is current if it has ``generation`` and has applied ``index``, or is newer."""

    generation: int
    index: int


@value()
class MemberState:
    """The core's view of one member of the effective list."""

    node: NodeId
    name: str
    address: str
    blob_address: str
    s3_address: str
    is_reachable: bool
    is_voter: bool  # False for a storage node, and for a node outside the list.
    is_leaving: bool = False


@value()
class NodeState:
    """The node's state, which the core sends to its gateways on every change."""

    node: NodeId = _NO_NODE
    cluster_id: bytes = b""
    is_formed: bool = False
    generation: int = 0
    applied_index: int = 0
    leader: NodeId | None = None
    is_leader: bool = False
    members: tuple[MemberState, ...] = ()
    write_quorum: int = 1
    is_disk_low: bool = False
    # Non-members that blobs may be fetched from or sent to.
    others: tuple[MemberState, ...] = ()
    is_removed: bool = False  # The node was removed from the cluster and is about to exit.
    is_disk_full: bool = False  # The node accepts no log entries, and so passes no barriers.
    # The catalog accepts new rows. With low disk space, they must fit into its free pages.
    takes_rows: bool = False
    # The clocks of half of the reachable members differ from this node's.
    is_clock_off: bool = False
    # The members' `--s3-domain` values other than this node's. None means that too few members have
    # reported, and the previous value remains valid.
    other_domains: tuple[str, ...] | None = None
    # The lowest feature level among the members that have reported theirs.
    reported_level: int = LEVEL
    tls: TlsState = field(default_factory=lambda: TlsState(keys=()))
    # The policy can trail the catalog's by half a second. Apply checks the quorum again.
    policy: PlacementPolicy = field(default_factory=lambda: FULL_REPLICATION)
    without_room: tuple[NodeId, ...] = ()  # The members that have no space for new blobs.


@value()
class Job:
    """Work that the core delegates to gateway 0, because the core does no blob I/O."""

    job_id: int
    kind: str  # For example "resync", "fetch_snapshot" or "cancel".
    arguments: dict[str, Any] = field(default_factory=dict)  # Plain values only.


# --- frames ---------------------------------------------------------------------------------------
def encode_frame(kind: Kind, *fields: object) -> bytes:
    """Encode a frame. Raises: ProtocolError if it exceeds the size limit."""
    body = pack([int(kind), *fields])
    if len(body) > LINK_FRAME_BYTES_MAX:
        raise ProtocolError(f"frame of {len(body)} bytes")
    return _LENGTH.pack(len(body)) + body


def decode_body(body: bytes | memoryview) -> list[Any]:
    """Decode the fields of a frame, starting with the kind. Raises: ProtocolError."""
    try:
        fields = unpack(body)
    except PackingError as error:
        raise ProtocolError(str(error)) from error
    if type(fields) is not list or not fields or type(fields[0]) is not int:
        raise ProtocolError("invalid frame: expected a list that starts with its kind")
    return fields


class FrameBuffer:
    """Splits a byte stream into frames, without copying the frames that arrive whole."""

    __slots__ = ("_kept",)

    def __init__(self) -> None:
        self._kept = bytearray()

    def feed(self, data: bytes) -> list[list[Any]]:
        """Return the frames that ``data`` completes, in order. Raises: ProtocolError."""
        kept = self._kept
        if kept:
            kept += data
            if len(kept) < 4 or len(kept) < 4 + _checked_length(kept, 0):
                return []
            data = bytes(kept)
            kept.clear()
        frames = []
        position, end = 0, len(data)
        view = memoryview(data)
        while end - position >= 4:
            length = _checked_length(data, position)
            if end - position - 4 < length:
                break
            frames.append(decode_body(view[position + 4 : position + 4 + length]))
            position += 4 + length
        if position < end:
            kept += view[position:]
        return frames


def _checked_length(data: bytes | bytearray, position: int) -> int:
    length: int = _LENGTH.unpack_from(data, position)[0]
    if length > LINK_FRAME_BYTES_MAX:
        raise ProtocolError(f"a frame announces {length} bytes")
    return length


def answers_by_frame(
    answers: list[tuple[bytes, int, bytes]],
) -> Iterator[list[tuple[bytes, int, bytes]]]:
    """Split (request id, answer, result) rows into frames. One DeleteObjects result can be 11
    KB.
    """
    least_bytes = _ANSWERS_BYTES // _ANSWERS_MAX + 1
    start = size_bytes = 0
    for stop, (_, _, result) in enumerate(answers, 1):
        size_bytes += max(len(result), least_bytes)
        if size_bytes >= _ANSWERS_BYTES or stop == len(answers):
            yield answers[start:stop]
            start, size_bytes = stop, 0


def check_operations(rows: object) -> list[tuple[bytes, int, bytes]]:
    """Validate a PROPOSE frame's (request id, first index, command) rows. Raises: ProtocolError."""
    try:
        return check_request_rows(
            rows, number_max=(1 << 64) - 1, size_min_bytes=1, size_max_bytes=COMMAND_BYTES_MAX
        )
    except PackingError as error:
        raise ProtocolError(str(error)) from error


def check_blob_ids(rows: object) -> tuple[BlobId, ...]:
    """Validate the blob ids of a HOLDERS frame. Raises: ProtocolError."""
    if type(rows) is not list or not all(type(row) is bytes and len(row) == 16 for row in rows):
        raise ProtocolError("invalid blob ids: expected 16 bytes each")
    return tuple(BlobId(row) for row in rows)


def check_watch(bucket_id: object, watch: object) -> tuple[int, Watch]:
    """Validate the fields of a WATCH_FEED frame. Raises: ProtocolError."""
    if type(bucket_id) is not int or type(watch) is not int or watch not in list(Watch):
        raise ProtocolError("invalid watch: expected a bucket id and a kind of watch")
    return bucket_id, Watch(watch)


_POLICY: Final = Layout(PlacementPolicy)
_encode_policy: Final = _POLICY.encoder(1)


def encode_state(state: NodeState) -> bytes:
    """Encode a STATE frame."""
    certificates = state.tls.certificates and list(state.tls.certificates)
    return encode_frame(
        Kind.STATE,
        state.node,
        state.cluster_id,
        state.is_formed,
        state.generation,
        state.applied_index,
        state.leader,
        state.is_leader,
        [_member_fields(member) for member in state.members],
        state.write_quorum,
        state.is_disk_low,
        [_member_fields(member) for member in state.others],
        state.is_removed,
        state.is_disk_full,
        state.takes_rows,
        state.is_clock_off,
        state.other_domains,
        state.reported_level,
        _encode_policy(state.policy),
        state.without_room,
        [state.tls.keys, state.tls.is_enabled, state.tls.is_required, certificates],
    )


def decode_state(fields: Sequence[Any]) -> NodeState:
    """Decode the fields after the kind of a STATE frame. Raises: ProtocolError."""
    try:
        node, cluster, formed, generation, applied, leader, leads, *rest, policy, no_room, tls = (
            fields
        )
        members, quorum, low, others, removed, full, takes_rows, is_clock_off, domains, level = rest
        return NodeState(
            node=NodeId(node),
            cluster_id=cluster,
            is_formed=formed,
            generation=generation,
            applied_index=applied,
            leader=None if leader is None else NodeId(leader),
            is_leader=leads,
            members=tuple(_member_from(row) for row in members),
            write_quorum=quorum,
            is_disk_low=low,
            others=tuple(_member_from(row) for row in others),
            is_removed=removed,
            is_disk_full=full,
            takes_rows=takes_rows,
            is_clock_off=is_clock_off,
            other_domains=None if domains is None else tuple(domains),
            reported_level=level,
            tls=_tls_from(tls),
            policy=PlacementPolicy(**_POLICY.decode(policy)),
            without_room=tuple(no_room),
        )
    except (TypeError, ValueError) as error:
        raise ProtocolError("invalid state frame: expected 20 fields") from error


def _tls_from(fields: Sequence[Any]) -> TlsState:
    keys, is_enabled, is_required, certificates = fields
    return TlsState(
        keys=tuple(keys),
        is_enabled=is_enabled,
        is_required=is_required,
        certificates=None if certificates is None else Certificates(*certificates),
    )


def _member_fields(member: MemberState) -> list[object]:
    return [
        member.node,
        member.name,
        member.address,
        member.blob_address,
        member.s3_address,
        member.is_reachable,
        member.is_voter,
        member.is_leaving,
    ]


def _member_from(row: Sequence[Any]) -> MemberState:
    node, name, address, blob_address, s3_address, reachable, voter, leaving = row
    return MemberState(
        node=NodeId(node),
        name=name,
        address=address,
        blob_address=blob_address,
        s3_address=s3_address,
        is_reachable=reachable,
        is_voter=voter,
        is_leaving=leaving,
    )
