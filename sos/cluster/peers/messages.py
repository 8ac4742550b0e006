"""The messages that cores exchange over Raft's connections. Pure.

A peer is authenticated but may be faulty, so a message that does not fit its class is rejected
whole. During an upgrade, a peer may run another release. Unknown tags are therefore ignored, and
fields are only ever appended, with a default. ``sos.cluster.inbox`` names each message's handler.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta
from msgspec.structs import asdict, astuple

from sos.base import wire
from sos.base.features import LEVEL_BASE
from sos.base.free_space import UploadRoom
from sos.base.limits import COMMAND_BYTES_MAX
from sos.base.names.roles import Role
from sos.base.packing import PackingError, unpack
from sos.base.reporting.snapshot_progress import SnapshotProgress
from sos.base.reporting.trace import Batch, Poll
from sos.base.text.validation import in_words
from sos.catalog.schema.model import Member, NodeId
from sos.cluster.health.leader_transfer import DiskReport
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.raft.messages import MEMBERS_MAX
from sos.status.capacity_types import StorageReport
from sos.status.status_types import LeaderTable

_ADDRESS_CHARS_MAX: Final = 300
# An error text goes into the table, which every member receives twice a second.
_ERROR_CHARS_MAX: Final = 500

_Text = Annotated[str, Meta(max_length=_ADDRESS_CHARS_MAX)]
_Level = Annotated[int, Meta(ge=LEVEL_BASE)]
_Payload = Annotated[bytes, Meta(max_length=COMMAND_BYTES_MAX)]


class InvalidMessage(ValueError):
    """The message does not fit its schema."""


class UnknownKind(InvalidMessage):
    """The message kind belongs to a later release."""


class Message(wire.Extensible, frozen=True):
    """The base of the messages between cores."""

    def encode(self) -> bytes:
        return wire.encode(self)

    def _encode_through(self, last_field: str) -> bytes:
        """Encode the message without the fields after ``last_field``."""
        count = self.__struct_fields__.index(last_field) + 1
        return wire.encode((self.__struct_config__.tag, *astuple(self)[:count]))

    @staticmethod
    def sanitize(array: list[Any]) -> None:
        """Replace received values that are unusable, but do not justify rejecting the message.

        This runs before the types are checked. ``array[0]`` is the tag.
        """


# --- Writes and change feeds ----------------------------------------------------------------------
class Proposals(Message, frozen=True, tag=1):
    """The (request id, first index, command) rows that a follower forwards to the leader."""

    rows: Sequence[tuple[wire.Id, Annotated[int, Meta(ge=0, le=1 << 62)], _Payload]]


class Answers(Message, frozen=True, tag=2):
    """The leader's (request id, answer, result) rows. A later release may define more answers."""

    rows: Sequence[tuple[wire.Id, Annotated[int, Meta(ge=0, le=255)], _Payload]]


class WatchedFeeds(Message, frozen=True, tag=40):
    """The buckets for whose change feed events the sender has urgent waiters."""

    bucket_ids: list[int]


class ApplyNow(Message, frozen=True, tag=41):
    """The leader's notice that the entries up to ``index`` change a watched feed."""

    index: int


# --- Reports to every peer, twice a second --------------------------------------------------------
class Comparison(msgspec.Struct, frozen=True, array_like=True):
    """A full comparison of a member's files with the catalog."""

    scope: tuple[int, ...]  # It is valid only while ``MemberView.scope`` has this value.
    began_at_ms: int


class NodeReport(Message, frozen=True, tag=3):
    """The report that every core sends to its peers twice a second."""

    applied_index: int
    digests: tuple[tuple[int, bytes], ...]  # The most recent (index, digest) pairs.
    is_disk_low: bool
    is_fit: bool  # Gateway 0 runs, no master key is missing, and no inline bodies await repair.
    version: str
    free_bytes: int
    # The inventory generation. It rises whenever a replica may have been lost without a report. The
    # leader then compares the node's blobs with the catalog again, unless ``comparison`` is set.
    inventory_generation: int
    # The highest feature level that the release supports. The default identifies a release that is
    # too old to send one.
    level: _Level = LEVEL_BASE
    # The settings that should be equal on all members, by flag.
    settings: Mapping[str, str] = {}
    # The ids of the master keys that the node is configured with, and that its catalog needs.
    master_keys: tuple[str, ...] = ()
    master_keys_needed: tuple[str, ...] = ()
    comparison: Comparison | None = None  # The last full comparison, while it is valid.
    # ``comparison`` does not count yet: the node has uncommitted losses, or has not yet checked its
    # boot number against the catalog.
    is_comparison_on_hold: bool = False
    has_key_command: bool = False  # The node answers ``RunKeyCommand``.
    # The brokers whose client library the node lacked at its start.
    brokers_without_library: tuple[_Text, ...] = ()
    release_time_s: wire.Number = 0  # See ``UpgradeTimer.running_s``.

    def encode(self) -> bytes:
        if self.release_time_s:
            return wire.encode(self)
        if self.brokers_without_library:
            return self._encode_through("brokers_without_library")
        if self.has_key_command:
            return self._encode_through("has_key_command")
        if self.comparison is not None:
            return self._encode_through("is_comparison_on_hold")
        if self.master_keys:
            return self._encode_through("master_keys_needed")
        return self._encode_through("settings" if self.settings else "level")

    @staticmethod
    def sanitize(array: list[Any]) -> None:
        """Skip the settings and key ids that are too long or not strings."""
        array[9:10] = map(_usable_settings, array[9:10])
        array[10:12] = map(_usable_key_ids, array[10:12])


def _is_short_text(sent: object) -> bool:
    return type(sent) is str and len(sent) <= _ADDRESS_CHARS_MAX


def _usable_settings(sent: object) -> dict[str, str]:
    pairs = sent.items() if type(sent) is dict else ()
    return {flag: text for flag, text in pairs if type(flag) is str and _is_short_text(text)}


def _usable_key_ids(sent: object) -> list[str]:
    return list(filter(_is_short_text, sent)) if type(sent) is list else []


class Disk(Message, frozen=True, tag=16):
    """A ``DiskReport``."""

    sync_us: int  # Negative if there are too few samples.
    is_full: bool
    is_rolled_back: object
    takes_rows: object
    is_hung: object
    wait_ms: object = 0
    unfinished_ms: object = 0
    finished_ms: object = 0
    room: UploadRoom | None = None

    @classmethod
    def of(cls, disk: DiskReport) -> Disk:
        sync_us = -1 if disk.sync_s is None else round(disk.sync_s * 1e6)
        return cls(
            sync_us,
            disk.is_full,
            disk.is_rolled_back,
            disk.takes_rows,
            disk.is_hung,
            round(disk.wait_s * 1000),
            round(disk.unfinished_s * 1000),
            round(disk.finished_s * 1000),
            disk.room,
        )

    def encode(self) -> bytes:
        if self.finished_ms or self.room:
            return wire.encode(self)
        return self._encode_through("unfinished_ms" if self.wait_ms else "is_hung")

    def report(self) -> DiskReport:
        return DiskReport(
            sync_s=None if self.sync_us < 0 else self.sync_us / 1e6,
            is_full=self.is_full,
            is_rolled_back=self.is_rolled_back is True,
            takes_rows=self.takes_rows is True,
            is_hung=self.is_hung is True,
            wait_s=_seconds(self.wait_ms),
            unfinished_s=_seconds(self.unfinished_ms),
            finished_s=_seconds(self.finished_ms),
            room=self.room,
        )


def _seconds(milliseconds: object) -> float:
    return max(milliseconds, 0) / 1000 if type(milliseconds) is int else 0.0


class WallClock(Message, frozen=True, tag=17):
    """A node's wall clock, and its ``RunningTime`` once its catalog has a trusted time."""

    wall_ms: int
    running: tuple[wire.Number, wire.Number] | None = None
    is_synchronized: bool = False

    def encode(self) -> bytes:
        is_bare = self.running is None and not self.is_synchronized
        return self._encode_through("wall_ms" if is_bare else "is_synchronized")


class LogEnd(Message, frozen=True, tag=18):
    """A node's last durable and last applied log entry. Also sent first on a new connection."""

    last_index: int
    last_term: int
    applied_index: int
    applied_term: int


class TlsReport(msgspec.Struct, frozen=True, kw_only=True):
    """A node's durable TLS state, which it sends to its peers twice a second."""

    is_enabled: bool
    trusted_rotation: int  # The rotation of the newest key that the node trusts.
    used_rotation: int  # The rotation of the key that it presents.
    trusts_old_key: bool
    are_settings_outdated: bool


class Tls(Message, frozen=True, tag=30):
    report: TlsReport


# --- Reports to the leader, and its table, twice a second -----------------------------------------
class Storage(Message, frozen=True, tag=50):
    report: StorageReport


class Compared(Message, frozen=True, tag=51):
    """The leader's notice that a comparison, begun in the given generation, is complete."""

    inventory_generation: int
    comparison: Comparison


class ConnectivityReport(Message, frozen=True, tag=22):
    """One member's connectivity report.

    ``cores`` lists the members to which it has no connection.

    ``blob_ports`` gives the error for each blob port of a running member that fails. It is keyed by
    address, because a member that is behind may probe an outdated one.

    ``tried`` lists the members whose blob port has answered since they last connected.
    """

    cores: tuple[NodeId, ...]
    blob_ports: Mapping[str, str]
    tried: tuple[NodeId, ...]

    def shortened(self) -> ConnectivityReport:
        errors = {address: why[:_ERROR_CHARS_MAX] for address, why in self.blob_ports.items()}
        return ConnectivityReport(self.cores, errors, self.tried)


class SnapshotDownload(Message, frozen=True, tag=23):
    """The fields of the sender's ``SnapshotProgress``."""

    source: str
    bytes_done: int
    bytes_total: int
    bytes_s: int
    last_error: str
    steps: int = 0

    def encode(self) -> bytes:
        return self._encode_through("steps" if self.steps else "last_error")

    def progress(self) -> SnapshotProgress:
        source = self.source[:_ADDRESS_CHARS_MAX]
        error = self.last_error[:_ERROR_CHARS_MAX]
        return SnapshotProgress(
            source, self.bytes_done, self.bytes_total, self.bytes_s, error, self.steps
        )


class Table(Message, frozen=True, tag=4):
    """The leader's status table, which goes to every connected peer for display."""

    table: LeaderTable


class MemberProgress(msgspec.Struct, frozen=True, kw_only=True):
    """How much of the log one member has applied, according to the leader."""

    name: str
    node: str
    reachable: bool
    voter: bool
    applied_index: int | None


class CommitProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The facts in a ``Table`` on which a damaged node decides whether it may rebuild.

    This schema is separate from ``LeaderTable``, so that no field that exists only for display can
    affect recovery. A message that lacks one of these facts is rejected.
    """

    members: list[MemberProgress]
    # It covers every acknowledged write. None means that a new leader does not know it yet.
    acknowledged_index: int | None


def decode_commit_progress(payload: bytes) -> CommitProgress:
    """Decode only the replication facts of a ``Table``. Raises: InvalidMessage."""
    kind, array = _unpack(payload)
    if kind is not Table:
        raise InvalidMessage("not a table")
    return _convert(array[1], CommitProgress)


# --- Catalog snapshots ----------------------------------------------------------------------------
class PointQuestion(Message, frozen=True, tag=5):
    """A request for the two log entries at the boundary of a catalog snapshot."""

    index: int


class PointAnswer(Message, frozen=True, tag=6):
    point: bytes  # From ``snapshot_install.encode_point``, or empty if the log was compacted.


class HoldLog(Message, frozen=True, tag=7):
    """A request to keep the log after a snapshot. It is renewed during the download."""

    fetch: int  # Identifies the download. 0 releases the hold.


# --- Membership -----------------------------------------------------------------------------------
class Join(Message, frozen=True, tag=8):
    """The announcement that a node outside the member list sends twice a second.

    A voter asks for automatic promotion in ``asks_as_voter``, and a storage node in
    ``asks_in_role``.
    """

    address: _Text
    blob_address: _Text
    s3_address: _Text
    asks_as_voter: bool
    version: _Text
    level: _Level = LEVEL_BASE
    role: Role = Role.VOTER
    asks_in_role: bool | None = None

    def __post_init__(self) -> None:
        if self.role is Role.STORAGE and self.asks_in_role is None:
            raise ValueError("a storage node must say whether it asks for promotion")

    @classmethod
    def of(cls, own: JoinCandidate) -> Join:
        addresses = (own.address, own.blob_address, own.s3_address)
        asks_as_voter = own.requests_promotion and own.role is Role.VOTER
        return cls(
            *addresses, asks_as_voter, own.version, own.level, own.role, own.requests_promotion
        )

    def candidate(self, node: NodeId) -> JoinCandidate:
        return JoinCandidate(
            node=node,
            address=self.address,
            blob_address=self.blob_address,
            s3_address=self.s3_address,
            requests_promotion=self.asks_as_voter
            if self.asks_in_role is None
            else self.asks_in_role,
            version=self.version,
            level=self.level,
            role=self.role,
        )

    def encode(self) -> bytes:
        return self._encode_through("level" if self.role is Role.VOTER else "asks_in_role")

    @staticmethod
    def sanitize(array: list[Any]) -> None:
        if array[7:8] != [Role.STORAGE.value]:  # Ignore a role of a later release.
            del array[7:]


class _MemberRow(wire.Extensible, frozen=True):
    node: wire.Node
    address: str
    blob_address: str
    s3_address: str
    leaving: bool


class Members(Message, frozen=True, tag=9):
    """The reply to ``Join``: the members' addresses, for a node with an outdated catalog."""

    rows: Annotated[list[_MemberRow], Meta(max_length=MEMBERS_MAX)]

    @classmethod
    def of(cls, members: Sequence[Member]) -> Members:
        return cls(
            [
                _MemberRow(m.node, m.address, m.blob_address, m.s3_address, m.leaving)
                for m in members
            ]
        )

    def members(self) -> tuple[Member, ...]:
        return tuple(Member(**asdict(row)) for row in sorted(self.rows, key=lambda row: row.node))


class MemberRequest(Message, frozen=True, tag=10):
    """A membership ``Change``, forwarded to the leader with the root key that signed it."""

    number: int
    action: str
    name: str
    address: str
    new: str
    lost: int
    access_key: str
    role: str | None = None

    def encode(self) -> bytes:
        return self._encode_through("access_key" if self.role is None else "role")


class MemberAnswer(Message, frozen=True, tag=11):
    """The leader's ``ChangeResponse`` to the request with the same ``number``."""

    number: int
    state: str
    reason: str
    step: str
    progress: dict[str, int]
    eta_ms: int  # Negative if it is unknown.
    needs_person: object


class NewClusterKey(Message, frozen=True, tag=31):
    """The key of a rotation. Send it only while plain connections are refused."""

    text: str
    rotation: int

    def __repr__(self) -> str:
        return "NewClusterKey(...)"


# --- Scrub and compaction -------------------------------------------------------------------------
class ScrubRequest(Message, frozen=True, tag=20):
    """A request to scrub all of a node's replicas now."""

    request: str


class ScrubReport(Message, frozen=True, tag=21):
    """The progress of the sender's scrub, which peers display unchanged."""

    state: dict[Any, Any]


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The size of the catalog's pages before and after a compaction, and any failure's reason."""

    before_bytes: int
    after_bytes: int
    error: str | None = None

    @classmethod
    def unchanged(cls, size_bytes: int, error: str | None) -> Outcome:
        return cls(before_bytes=size_bytes, after_bytes=size_bytes, error=error)


Phase = Literal["idle", "waiting", "running"]


class CompactionState(msgspec.Struct, frozen=True, kw_only=True):
    """A member's compaction state. Its ``requests`` have ended once its ``phase`` is idle."""

    phase: Phase = "idle"
    turn: str | None = None  # The member that may compact now, in the sender's view.
    requests: tuple[str, ...] = ()  # The ids of the most recent requests.
    copied_bytes: int = 0
    outcome: Outcome | None = None  # The outcome of the last compaction.


class CompactionReport(Message, frozen=True, tag=70):
    state: CompactionState


class CompactionRequest(Message, frozen=True, tag=71):
    request: str


# --- Request traces -------------------------------------------------------------------------------
class TracePoll(Message, frozen=True, tag=80):
    poll: Poll


class TraceBatch(Message, frozen=True, tag=81):
    batch: Batch


# --- The metrics of several drives ----------------------------------------------------------------
class MetricsQuestion(Message, frozen=True, tag=90):
    number: int


class MetricsAnswer(Message, frozen=True, tag=91):
    number: int
    page: bytes  # Compressed with zlib.


class UsageQuestion(Message, frozen=True, tag=92):
    """A request for the usage steps of one length that start from ``first_s`` to ``last_s``."""

    number: int
    step_s: int
    first_s: int
    last_s: int


class UsageAnswer(Message, frozen=True, tag=93):
    number: int
    steps: bytes | None  # As in the usage file, without checksums. None while it is being loaded.


class BucketReadingsQuestion(Message, frozen=True, tag=94):
    """A request for one bucket's counters. Days count from 1970, and ``end_day`` is excluded."""

    number: int
    bucket_id: int
    first_day: int
    end_day: int


class BucketRecordQuestion(Message, frozen=True, tag=95):
    """A request for ``BucketLog.nearest``: the counters of all buckets at about ``time_s``."""

    number: int
    time_s: int
    before_s: int


class BucketAnswer(Message, frozen=True, tag=96):
    number: int
    encoded: bytes  # The readings or the record. It is empty if the sender has none.


# --- Test writes ----------------------------------------------------------------------------------
class WriteCheck(Message, frozen=True, tag=100):
    """A request to make a synced write in each blob directory now."""

    request: Annotated[bytes, Meta(max_length=32)]


class WriteChecked(Message, frozen=True, tag=101):
    request: bytes
    has_succeeded: bool


# --- Master keys ----------------------------------------------------------------------------------
class RunKeyCommand(Message, frozen=True, tag=110):
    """A request to run ``--master-key-command`` now. No key is ever sent between nodes."""

    request: Annotated[bytes, Meta(max_length=32)]


class KeyCommandEnded(Message, frozen=True, tag=111):
    """The answer. It follows a ``NodeReport`` with the ids of the keys that the node now has."""

    request: bytes
    problem: str  # Empty after a success.


# --- Decoding -------------------------------------------------------------------------------------
KINDS: Final = {kind.__struct_config__.tag: kind for kind in Message.__subclasses__()}
assert len(KINDS) == len(Message.__subclasses__()), "two messages have the same tag"


def decode(payload: bytes) -> Message:
    """Decode a message from a peer.

    Raises: InvalidMessage, or its subclass UnknownKind, which is expected during an upgrade.
    """
    kind, array = _unpack(payload)
    kind.sanitize(array)
    return _convert(array, kind)


def _unpack(payload: bytes) -> tuple[type[Message], list[Any]]:
    try:
        array = unpack(payload)
    except PackingError as error:
        raise InvalidMessage(str(error)) from error
    if type(array) is not list or len(array) < 2 or type(array[0]) is not int:
        raise InvalidMessage("invalid message: expected a list that starts with the kind")
    if array[0] not in KINDS:
        raise UnknownKind(f"unknown kind {array[0]}")
    return KINDS[array[0]], array


def _convert[Schema](sent: object, schema: type[Schema]) -> Schema:
    try:
        return msgspec.convert(sent, schema, builtin_types=(bytes,))
    except msgspec.ValidationError as error:
        raise InvalidMessage(f"invalid {schema.__name__}: {in_words(error)}") from error
