"""The link's frames: a u32 length and a typed message. Pure.

One frame can carry many operations. Both ends run the same release, and a malformed frame closes
the connection.
"""

import struct
from collections.abc import Iterator
from enum import IntEnum
from functools import reduce
from operator import or_
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, field

from sos.base import wire
from sos.base.free_space import EncodingRoom, UploadRoom
from sos.base.limits import COMMAND_BYTES_MAX, LINK_FRAME_BYTES_MAX
from sos.base.reporting.refused_uploads import RefusedUploads
from sos.base.reporting.trace import Batch, Poll
from sos.base.reporting.traffic import Traffic
from sos.catalog.schema.model import BlobId, Member, NodeId
from sos.catalog.schema.replicas.placement import FULL_REPLICATION, PlacementPolicy
from sos.link.key_filter import NO_KEYS
from sos.net.tls_state import TlsState

_LENGTH: Final = struct.Struct(">I")
VERSION: Final = 2
_ANSWERS_MAX: Final = 1000
_ANSWERS_BYTES: Final = LINK_FRAME_BYTES_MAX // 4
_NO_NODE: Final = NodeId("")
_Command = Annotated[bytes, Meta(min_length=1, max_length=COMMAND_BYTES_MAX)]
_BlobId = Annotated[BlobId, Meta(min_length=16, max_length=16)]


class ProtocolError(ValueError):
    """The other end of the link sent an invalid frame."""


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
    NOT_YET = 4  # Not applied, because the command needs a higher feature level.


# The payload of QUEUE_FULL when the leader accepts nothing because too many disks are full.
DISKS_FULL: Final = b"disks full"


def answer_of(number: int) -> Answer:
    """Decode a peer's answer. A value from a later release counts as UNKNOWN."""
    try:
        return Answer(number)
    except ValueError:
        return Answer.UNKNOWN


# --- values ---------------------------------------------------------------------------------------
class Barrier(Struct, frozen=True, kw_only=True):
    """A catalog view is current if it has ``generation`` and has applied ``index``, or is newer.

    A key barrier may have skipped the entries above ``index``, up to ``read_index``. The view is
    then current only for the keys that the filter ``skipped_keys`` lacks.
    """

    generation: int
    index: int
    read_index: int = 0  # It is 0 if no entry was skipped.
    skipped_keys: int = NO_KEYS


class MemberState(Member, frozen=True, kw_only=True):
    """A member with the core's view of it. A node outside the list has the storage role."""

    is_reachable: bool

    @classmethod
    def of(cls, member: Member, is_reachable: bool) -> MemberState:
        values = {name: getattr(member, name) for name in Member.__struct_fields__}
        return cls(**values, is_reachable=is_reachable)


class NodeState(Struct, frozen=True, kw_only=True):
    """The node's state, which the core sends to its gateways on every change."""

    node: NodeId = _NO_NODE
    cluster_id: bytes = b""
    is_formed: bool = False  # The node knows its cluster, and its gateways may open their files.
    is_migrated: bool = False  # The gateways may serve. See ``sos.cluster.migration``.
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
    tls: TlsState = field(default_factory=lambda: TlsState(keys=()))
    # The policy can trail the catalog's by half a second. Apply checks the quorum again.
    policy: PlacementPolicy = field(default_factory=lambda: FULL_REPLICATION)
    without_room: tuple[NodeId, ...] = ()  # The members that have no space for new blobs.
    rooms: tuple[tuple[NodeId, UploadRoom], ...] = ()  # The members that lack space for some blobs.
    encoding_room: EncodingRoom = field(default_factory=EncodingRoom)  # Set only with ``rooms``.
    is_provisioned: bool = False  # The core has applied ``Config.provisioning``.
    stalled: tuple[NodeId, ...] = ()  # The members that are connected, but whose disks hang.
    trusted_offset_ms: int | None = None  # The trusted time minus the monotonic clock.
    retention_start_ms_max: int | None = None  # A write with a later date may start no retention.


class Message(wire.Fixed, frozen=True):
    """The base of the link's messages."""


# --- from the gateway to the core -----------------------------------------------------------------
class Hello(Message, frozen=True, tag=1):
    version: int
    gateway: int
    token: str


class Propose(Message, frozen=True, tag=2):
    """(request id, first index, command) rows. Each must eventually be answered."""

    rows: list[tuple[wire.Id, wire.Number, _Command]]


class BarrierRequest(Message, frozen=True, tag=3):
    """Ask for a read barrier. Key barriers have their own series of rounds."""

    round_number: int
    is_for_keys: bool = False


class Holders(Message, frozen=True, tag=4):
    """The replicas that this node gained or lost, for a ``ReportHolders`` command."""

    report: int
    gained: tuple[_BlobId, ...]
    lost: tuple[_BlobId, ...]
    checked_index: int


class JobReport(Message, frozen=True, tag=5):
    job_id: int
    progress: bytes


class JobDone(Message, frozen=True, tag=6):
    job_id: int
    result: bytes = b""
    error: str | None = None


class Damage(Message, frozen=True, tag=7):
    text: str


class Metrics(Message, frozen=True, tag=8):
    scrape: int
    samples: list[Any]


class TakesJobs(Message, frozen=True, tag=9):
    """The gateway now accepts jobs."""


class Serving(Message, frozen=True, tag=10):
    """The gateway now serves S3 requests."""


class Restore(Message, frozen=True, tag=11):
    row_key: bytes  # Of a corrupt catalog row.
    original: bytes


class Heartbeat(Message, frozen=True, tag=12):
    is_disk_hung: bool
    disk_wait_s: float  # The age of the oldest unfinished blob I/O, rounded down.
    disk_checked_at_ms: int | None = None
    is_disk_unchecked: bool | None = None  # None if this gateway has made no test read.
    refused_uploads: RefusedUploads | None = None


class WatchFeed(Message, frozen=True, tag=13):
    bucket_id: int
    watch: Watch


class CatchUp(Message, frozen=True, tag=14):
    """Reads wait for ``index``, which the leader of ``term`` has committed."""

    term: int
    index: int
    is_for_keys: bool  # The reads need the index only in the log, and a filter in the position.


class TraceBatch(Message, frozen=True, tag=15):
    origin: NodeId
    batch: Batch


class NewTraffic(Message, frozen=True, tag=16):
    """The gateway's S3 traffic since the last such message."""

    traffic: Traffic


class LossesReported(Message, frozen=True, tag=20):
    """The gateway is stopping, and has reported every lost replica that it knows of.

    The core sends the message back, because it may not read a connection that is already closed.
    """


class LossesUnknown(Message, frozen=True, tag=21):
    """A replica may be lost without a report, so the node needs a full comparison."""


class InventoryTaken(Message, frozen=True, tag=22):
    began_at_ms: int


# --- from the core to the gateway -----------------------------------------------------------------
class State(Message, frozen=True, tag=32):
    state: NodeState


class Results(Message, frozen=True, tag=33):
    applied_index: int
    rows: list[tuple[bytes, int, bytes]]  # (request id, ``Answer``, result)


class BarrierPassed(Message, frozen=True, tag=34):
    round_number: int
    generation: int
    index: int


class KeyBarrierPassed(Message, frozen=True, tag=60):
    """The fields of a ``Barrier``. The read index may be applied or not."""

    round_number: int
    generation: int
    applied_index: int
    read_index: int
    skipped_keys: bytes


class BarrierFailed(Message, frozen=True, tag=35):
    round_number: int
    is_for_keys: bool = False


class CatchUpEnded(Message, frozen=True, tag=41):
    """The position page shows how far the core got."""


class StartJob(Message, frozen=True, tag=36):
    """An encoded job of ``sos.link.jobs``."""

    job_id: int
    kind: str
    arguments: bytes


class CancelJob(Message, frozen=True, tag=40):
    job_id: int


class MetricsRequest(Message, frozen=True, tag=37):
    scrape: int


class HoldersAnswer(Message, frozen=True, tag=38):
    report: int
    is_committed: bool


class FeedsChanged(Message, frozen=True, tag=39):
    bucket_ids: list[int]  # The watched buckets that may have new events.


class TracePoll(Message, frozen=True, tag=42):
    origin: NodeId  # The node that `sos trace` polls.
    poll: Poll


# --- frames ---------------------------------------------------------------------------------------
decode_body: Final = wire.decoder(reduce(or_, Message.__subclasses__()), ProtocolError)


def encode_frame(message: Message) -> bytes:
    """Encode a frame. Raises: ProtocolError if it exceeds the size limit."""
    body = wire.encode(message)
    if len(body) > LINK_FRAME_BYTES_MAX:
        raise ProtocolError(f"frame of {len(body)} bytes")
    return _LENGTH.pack(len(body)) + body


class FrameBuffer:
    """Splits a byte stream into frames, without copying the frames that arrive whole."""

    __slots__ = ("_kept",)

    def __init__(self) -> None:
        self._kept = bytearray()

    def feed(self, data: bytes) -> list[Message]:
        """Return the frames that ``data`` completes, in order. Raises: ProtocolError."""
        kept = self._kept
        if kept:
            kept += data
            if len(kept) < 4 or len(kept) < 4 + _checked_length(kept, 0):
                return []
            data = bytes(kept)
            kept.clear()
        frames = []
        position = 0
        end = len(data)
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
    """Split (request id, answer, result) rows into frames.

    One DeleteObjects result can be 11 KB.
    """
    least_bytes = _ANSWERS_BYTES // _ANSWERS_MAX + 1
    start = size_bytes = 0
    for stop, (_, _, result) in enumerate(answers, 1):
        size_bytes += max(len(result), least_bytes)
        if size_bytes >= _ANSWERS_BYTES or stop == len(answers):
            yield answers[start:stop]
            start = stop
            size_bytes = 0
