"""The types that the users of Raft see; whoever needs an interface declares it here (StateMachine, Links). Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import Protocol, TypeAlias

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
from sos.base.values import value

NodeId: TypeAlias = str  # "name@incarnation" (protocols.md 1)


class EntryKind(Enum):
    """What a log entry carries; the value is the first byte of its payload. A NO_OP has none."""

    NOOP = 0
    OPERATIONS = 1
    MEMBERS = 2


@value()
class LogEntry:
    """A committed entry. ``payload`` includes its kind byte; that of a NO_OP is empty."""

    index: int
    term: int
    kind: EntryKind
    payload: bytes


# Command, index, term: what the library reads by position.
Entry: TypeAlias = tuple[bytes, int, int]


class Log(Protocol):
    """What the engine needs of the journal beyond the library's own interface."""

    @property
    def first_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    @property
    def synced_index(self) -> int: ...
    def term_at(self, index: int, /) -> int: ...
    def read_entries(self, first: int, count_max: int, bytes_max: int) -> list[Entry]: ...
    def add(self, command: bytes, idx: int, term: int) -> None: ...
    def has_blocks_for(self, commands: Iterable[bytes]) -> bool: ...
    def sync(self) -> None: ...
    def reset_to(self, entries: list[Entry]) -> None: ...
    def hold_from(self, index: int | None) -> None: ...
    def forget_cached(self, index: int) -> None: ...
    def deleteEntriesTo(self, entryTo: int) -> None: ...
    def getRaftCommitIndex(self) -> int: ...
    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None: ...
    def getCurrentTerm(self) -> int: ...
    def close(self) -> None: ...


class StateMachine(Protocol):
    """What the log is applied to. Any exception out of it stops the process."""

    def applied(self) -> tuple[int, int]:
        """(index, term) of the last entry whose effects are in the state."""
        ...

    def apply(self, entries: Sequence[LogEntry], /, *, hold: bool = False) -> Sequence[object]:
        """Apply ``entries`` in one transaction that also stores (index, term) of the last.

        ``hold``: the transaction stays open for more, and nothing of it shows before ``commit``.
        Returns: one result per entry, also for NO_OPs. They follow from the log alone, so they are final before
        the commit: after a crash the entries are applied again, with the same results.
        """
        ...

    @property
    def held_bytes(self) -> int:
        """About how much the transaction that is held writes to the disk at its end, 0 if there is none."""
        ...

    def commit(self) -> None:
        """End the transaction that is held, if any: ``applied`` and all reads show it from now on."""
        ...


class Links(Protocol):
    """Authenticated connections to peers; at most one per peer is live."""

    def send(self, peer: NodeId, frame: bytes, /) -> bool:
        """Queue a frame, in order, within the present connection; False: it certainly will not go."""
        ...

    def flush(self) -> None:
        """Let what is queued leave now: what follows keeps this thread busy."""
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

    def flush_results(self) -> None:
        """Send the buffered proposal results now, before the state machine's commit blocks."""

    def may_elect(self, last_index: int, last_term: int, /) -> bool:
        """Whether this node may campaign with, or grant a pre-vote to, a log that ends there."""
        return True

    def free_bytes(self) -> int:
        """Free disk space, which is compared with the thresholds in ``RaftSettings``."""
        return 1 << 62

    def has_apply_space(self) -> bool:
        """Whether the state machine's disk has space for the next batch of entries."""
        return True

    def is_slow_to_apply(self, payload: bytes, /) -> bool:
        """Whether ``payload`` takes longer to apply than the state machine takes to commit.

        Such an entry is committed at once. If it were batched with later entries, the next reader
        would wait for all of that work.
        """
        return False


class RefusedReason(Enum):
    """Why a proposal has certainly no effect, now or later."""

    NOT_LEADER = "not_leader"
    QUEUE_FULL = "queue_full"
    DISCARDED = "discarded"  # another leader's entry took its place in the log
    MEMBERS_RULE = "members_rule"  # a member list that the rules forbid (protocols.md 3)


@value()
class Applied:
    """Durable on a majority and applied here; ``result`` is what the state machine returned."""

    index: int
    term: int
    result: object


@value()
class Refused:
    """Certainly not applied, ever: safe to propose again."""

    reason: RefusedReason


@value()
class Unknown:
    """Perhaps applied, perhaps later: only the same request id may be proposed again."""


ProposeOutcome: TypeAlias = Applied | Refused | Unknown
ProposeDone: TypeAlias = Callable[[ProposeOutcome], None]
BarrierDone: TypeAlias = Callable[[int | None], None]


class LogDetached(StartRefused):
    """Journal and state machine do not belong together: come back as a wiped member (protocols.md 1.2)."""

    def __init__(self, message: str) -> None:
        super().__init__(message, exit_code=EXIT_DAMAGE)


@value()
class RaftSettings:
    """Times in seconds and bounds; tests make them small."""

    election_s_min: float = ELECTION_S_MIN
    election_s_max: float = ELECTION_S_MAX
    heartbeat_s: float = HEARTBEAT_S
    leader_fallback_s: float = LEADER_FALLBACK_S
    barrier_s_max: float = READ_BARRIER_S_MAX
    commit_s_max: float = COMMIT_S_MAX
    batch_bytes: int = RAFT_BATCH_BYTES
    unacked_bytes_max: int = PEER_UNACKED_BYTES_MAX
    # Of old entries for one peer in one turn: 0.8 ms of the leader's loop.
    part_bytes: int = 512 * KIB
    part_rest_s: float = 0.003  # between two parts for one that can wait: clients need the leader
    learner_rest_s: float = 0.02  # the same for a learner: about the time in which it applies one
    proposals_max: int = PROPOSALS_QUEUED_MAX
    apply_entries_max: int = 1024  # one turn of apply; more would silence the tick
    apply_bytes_max: int = RAFT_BATCH_BYTES
    held_bytes_max: int = 64 * MIB  # written by one commit while more entries are waiting
    apply_gather_s: float = 0.0  # so long applied entries may wait for more to share a commit
    # Free bytes below which a node takes no entries but a term's first, and neither votes nor hears of a new term: whatever
    # needs the disk waits for space instead of ending the process. 0: it is never asked.
    entry_room_bytes: int = 0
    vote_room_bytes: int = 0
    # A leader without quorum must not fill the log.
    uncommitted_entries_max: int = 2 * PROPOSALS_QUEUED_MAX


@value()
class PeerStatus:
    """One peer as this node sees it; ``match_index`` and ``heard_s_ago`` are known to a leader only."""

    node: NodeId
    voter: bool
    learner: bool
    connected: bool
    match_index: int | None
    heard_s_ago: float | None
