"""The public types of the Raft package and the interfaces that its owner implements. Pure."""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import Protocol

from msgspec import Struct

from sos.base.errors import EXIT_DAMAGE, StartRefused
from sos.base.limits import (
    COMMIT_S_MAX,
    ELECTION_S_MAX,
    ELECTION_S_MIN,
    HEARTBEAT_S,
    KIB,
    LEADER_FALLBACK_S,
    MIB,
    PEER_UNACKED_BYTES_MAX,
    PROPOSALS_QUEUED_MAX,
    RAFT_BATCH_BYTES,
    READ_BARRIER_S_MAX,
)
from sos.raft.steps import Worker

NodeId = str  # "name@incarnation" (docs/internals/raft.md, Node identity)


class EntryKind(Enum):
    """The type of a log entry. The value is the payload's first byte, which a no-op lacks."""

    NOOP = 0
    OPERATIONS = 1
    MEMBERS = 2


class DecodedPayload(Protocol):
    """A payload in the form in which the state machine applies it."""

    @property
    def is_bulk(self) -> bool:
        """Whether the entry reads so much that it is applied in the thread on any disk."""
        ...

    @property
    def is_slow_to_apply(self) -> bool:
        """Whether the entry takes longer to apply than the state machine takes to commit.

        Such an entry is committed at once. If it were batched with later entries, the next reader
        would wait for all of that work.
        """
        ...


class LogEntry(Struct, frozen=True, kw_only=True):
    """A committed entry. ``payload`` includes the kind byte, and is empty for a no-op."""

    index: int
    term: int
    kind: EntryKind
    payload: bytes
    decoded: DecodedPayload | None = None  # The result of ``RaftListener.decode``.


# (command, index, term). PySyncObj reads the fields by position.
type Entry = tuple[bytes, int, int]


class LogView(Protocol):
    """The index range and terms of a log."""

    @property
    def first_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    def term_at(self, index: int, /) -> int: ...


class Log(LogView, Protocol):
    """The journal methods that this package uses, some of them shared with PySyncObj."""

    @property
    def synced_index(self) -> int: ...
    @property
    def unsynced_bytes(self) -> int: ...
    def use_worker(self, worker: Worker | None) -> None: ...
    def start_sync(self) -> None: ...
    def is_at_hand(self, index: int) -> bool:
        """Whether the entry can be read without waiting for a slow disk. If not, queue a read."""
        ...

    def entries_at_hand(self, first: int, count_max: int, bytes_max: int) -> list[Entry]:
        """Like ``read_entries``, but on a slow disk queue the read and return no entries."""
        ...

    def cached_entries(self, first: int, count_max: int, bytes_max: int) -> list[Entry]:
        """Like ``read_entries``, but return no entries instead of reading from the disk."""
        ...

    def read_entries(self, first: int, count_max: int, bytes_max: int) -> list[Entry]: ...
    def add(self, command: bytes, idx: int, term: int) -> None: ...
    def has_blocks_for(self, commands: Iterable[bytes]) -> bool: ...
    def sync(self) -> None: ...
    def reset_to(self, entries: list[Entry]) -> None: ...
    def hold_from(self, index: int | None) -> None: ...
    def forget_cached(self, index: int) -> None: ...
    def deleteEntriesTo(self, entryTo: int) -> None:
        """Drop a few old segments. ``entryTo`` counts from ``first_index``, and is not an index."""
        ...

    def getRaftCommitIndex(self) -> int: ...
    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None: ...
    def getCurrentTerm(self) -> int: ...
    def close(self) -> None:
        """Close the files. Unsynced entries are lost."""
        ...


class StateMachine(Protocol):
    """The state that committed entries are applied to. An exception from it stops the process."""

    def applied(self) -> tuple[int, int]:
        """Return (index, term) of the last entry whose effects are in the state."""
        ...

    def apply(self, entries: Sequence[LogEntry], /, *, hold: bool = False) -> Sequence[object]:
        """Apply ``entries`` in one transaction that also stores (index, term) of the last entry.

        With ``hold``, the transaction stays open for more entries, and readers see none of it
        before ``commit``.

        Returns one result per entry, including no-ops. Results depend only on the log, so they are
        final before the commit: after a crash the entries are applied again with the same results.
        """
        ...

    @property
    def held_bytes(self) -> int:
        """The approximate size of the open transaction's writes, or 0 if none is open."""
        ...

    def commit(self) -> None:
        """Commit the open transaction, if any. ``applied`` and readers then see it."""
        ...


class Links(Protocol):
    """Authenticated connections to peers, at most one per peer."""

    def send(self, peer: NodeId, frame: bytes, /) -> bool:
        """Queue a frame in order on the current connection. Return False if it is dropped."""
        ...

    def flush(self) -> None:
        """Send the queued frames now, because the caller is about to block the thread."""
        ...


class RaftListener:
    """The calls that ``RaftNode`` makes to the process around it, all in the tick thread.

    The owner subclasses it and passes an instance to ``RaftNode``, whose constructor calls none of
    the methods. The defaults describe a node with no event loop and an unlimited disk.
    """

    def schedule_tick(self) -> None:
        """Call ``RaftNode.tick`` soon. Requested at most once between two ticks."""

    def schedule_tick_after(self, delay_s: float, /) -> None:
        """Call ``RaftNode.tick`` in ``delay_s`` seconds, when paced replication can continue."""

    def on_app_message(self, peer: NodeId, payload: bytes, /) -> None:
        """Handle a payload that ``peer`` sent with ``RaftNode.send_app``."""

    def on_need_snapshot(self, leader: NodeId, first_index: int, /) -> None:
        """Fetch a snapshot: this node needs entries that the leader's log no longer has."""

    def publish_position(self) -> None:
        """Publish ``RaftNode.settled_state``.

        Entries are about to be acknowledged, counted toward a commit, or treated as committed.
        """

    def on_applied(self, index: int, /) -> None:
        """Inspect the open transaction, which now holds the entries up to ``index``."""

    def flush_results(self) -> None:
        """Send the buffered proposal results now, before the state machine's commit blocks."""

    def on_disk_overdue(self) -> None:
        """Report that this leader starts a handover, because only its disk lags behind."""

    def may_elect(self, last_index: int, last_term: int, /) -> bool:
        """Whether this node may campaign with, or grant a pre-vote to, a log that ends there."""
        return True

    def free_bytes(self) -> int:
        """Free disk space, which is compared with the thresholds in ``RaftSettings``."""
        return 1 << 62

    def has_apply_space(self) -> bool:
        """Whether the state machine's disk has space for the next batch of entries.

        Unlike the other methods, this one runs in the thread that applies them.
        """
        return True

    def decode(self, payload: bytes, /) -> DecodedPayload | None:
        """Decode any payload ahead of apply, or return None. The entry may never be committed."""
        return None

    def prefetch(self, index: int, decoded: DecodedPayload | None, /) -> None:
        """Start to cache what an uncommitted entry will read. Called only on a slow disk."""


class RefusedReason(Enum):
    """The reason why a proposal was not applied and never will be."""

    NOT_LEADER = "not_leader"
    QUEUE_FULL = "queue_full"
    DISCARDED = "discarded"  # Another leader's entry replaced it in the log.
    MEMBERS_RULE = "members_rule"  # ``check_change`` rejected the member list.


class Applied(Struct, frozen=True, kw_only=True):
    """The proposal is durable on a quorum and applied here. ``result`` is the state machine's."""

    index: int
    term: int
    result: object


class Refused(Struct, frozen=True, kw_only=True):
    """The proposal was not applied and never will be, so proposing it again is safe."""

    reason: RefusedReason


class Unknown(Struct, frozen=True, kw_only=True):
    """The proposal may be applied, now or later. A retry must use the same request id."""


type ProposeOutcome = Applied | Refused | Unknown
type ProposeDone = Callable[[ProposeOutcome], None]
type BarrierDone = Callable[[int | None], None]


class LogDetached(StartRefused):
    """The journal does not continue the state machine. The node must be wiped and rejoin."""

    def __init__(self, message: str) -> None:
        super().__init__(message, exit_code=EXIT_DAMAGE)


class RaftSettings(Struct, frozen=True, kw_only=True):
    """Timeouts and limits of a Raft node. Tests use small values."""

    election_s_min: float = ELECTION_S_MIN
    election_s_max: float = ELECTION_S_MAX
    heartbeat_s: float = HEARTBEAT_S
    leader_fallback_s: float = LEADER_FALLBACK_S
    barrier_s_max: float = READ_BARRIER_S_MAX
    commit_s_max: float = COMMIT_S_MAX
    batch_bytes: int = RAFT_BATCH_BYTES
    unacked_bytes_max: int = PEER_UNACKED_BYTES_MAX
    # The largest append for one peer in one tick. It costs the leader's loop about 0.8 ms.
    append_bytes_max: int = 512 * KIB
    # The pause between appends to a lagging peer that the quorum does not need. It leaves the
    # leader time for clients.
    append_pause_s: float = 0.003
    # The same pause for a learner, which needs about this long to apply one append.
    learner_pause_s: float = 0.02
    # The pause between two batches for a storage node, unless one of its readers waits.
    storage_batch_s: float = 0.05
    proposals_max: int = PROPOSALS_QUEUED_MAX
    # The most entries applied in one tick. More would delay heartbeats.
    apply_entries_max: int = 1024
    apply_bytes_max: int = RAFT_BATCH_BYTES
    # While a backlog is applied, the transaction is committed when it reaches this size.
    held_bytes_max: int = 64 * MIB
    # How long applied entries may wait for later ones to share a transaction.
    apply_gather_s: float = 0.0
    # Below ``entry_free_bytes_min`` of free space, a node accepts no entry except the first of a
    # term. Below ``vote_free_bytes_min``, it neither votes nor adopts a new term. The node thus
    # waits for space instead of stopping on a failed write. 0 disables the check.
    entry_free_bytes_min: int = 0
    vote_free_bytes_min: int = 0
    # A member takes no further entries while this much of its log waits for the disk.
    unsynced_bytes_max: int = 16 * MIB
    # Keeps a leader without a quorum from filling the log.
    uncommitted_entries_max: int = 2 * PROPOSALS_QUEUED_MAX


class PeerStatus(Struct, frozen=True, kw_only=True):
    """This node's view of one peer. Only a leader knows ``match_index``."""

    node: NodeId
    voter: bool
    learner: bool
    connected: bool
    match_index: int | None
