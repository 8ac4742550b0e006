"""The Raft engine: a subclass of PySyncObj with the hooks that make it safe.

This is the only module that imports the library. SOS keeps its elections, vote rules, log matching,
commit rule, new-term no-op and stepping down. SOS replaces its journal, transport, apply loop,
snapshots, compaction, membership, command queue and replication.

Python mangles ``self.__x`` in the library to ``self._SyncObj__x``, so a method with that name
overrides the library's private method.

A node refuses to start unless the SHA-256 of the library's ``syncobj.py`` matches.

These are the hooks of the whole package. tests/support/raft_sim/switches.py can disable each one,
and tests/sim/test_switches.py shows the fault.

- The term and vote are durable before they are sent (``log.vote``). Otherwise a restarted node
  votes twice in one term.
- The log is synced before an acknowledgement or a commit (``follower``, ``engine``). Otherwise a
  power loss drops acknowledged entries.
- Nodes are counted by ``name@incarnation`` (``member_list``). Otherwise a wiped node votes twice in
  one term.
- Only a conflicting entry truncates the log (``follower``). Otherwise a delayed append removes
  acknowledged entries.
- A follower commits only entries that match the leader's (``follower``). Otherwise replicas apply
  different entries.
- Append replies carry their term (``node``). Otherwise a stale reply commits an entry that no
  quorum has.
- Each voter is counted once (``election``). Otherwise duplicate votes elect two leaders.
- A stale leader learns the newer term (``follower``, ``node``). Otherwise a node with a higher term
  never rejoins.
- Elections start with a pre-vote (``election``). Otherwise one broken connection deposes leaders
  repeatedly.
- Apply resumes at the stored index (``apply``, ``node``). Otherwise a restart applies entries
  twice.
- A log that contains the snapshot's entry is kept (``snapshot``). Otherwise an install drops
  acknowledged entries.
- A snapshot's term is saved first (``node``). Otherwise the log is newer than the vote, and the
  node cannot start.
- Lost leadership is not a refusal (``proposals``). Otherwise a write that was reported as failed
  takes effect.
- New entries are sent at once (``node``). Otherwise every write waits for a heartbeat.
- A read needs a quorum's confirmation (``read_index``). Otherwise a partitioned leader serves stale
  reads.
- A leader first commits in its own term (``read_index``). Otherwise a new leader serves stale
  reads.
- Member changes happen one at a time (``member_list``). Otherwise two disjoint quorums commit.
- Unacknowledged bytes are limited per peer (``replication``). Otherwise a slow peer exhausts the
  leader's memory.
"""

import hashlib
import inspect
from collections.abc import Mapping, Set
from random import Random
from typing import Final, Protocol

from pysyncobj import SyncObj, SyncObjConf, syncobj
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from sos.base.errors import EXIT_BUG, StartRefused
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.raft.api import Entry, Log, NodeId, RaftSettings

LIBRARY_VERSION: Final = "0.3.17"
LIBRARY_SHA256: Final = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"
# syncobj._COMMAND_TYPE.REGULAR, the first byte of an entry that carries a payload.
COMMAND: Final = b"\x00"
NO_OP: Final = b"\x01"  # syncobj._COMMAND_TYPE.NO_OP, which is the whole entry.
_STATES: Final = syncobj._RAFT_STATE  # noqa: SLF001
# After voting, a node waits a random multiple of its vote's write time before it campaigns. The
# range is wide so that the next election likely has a single candidate.
_ELECTION_VOTES: Final = (2.0, 8.0)
# Caps the measured write time, because one stalled sync does not predict the next.
_VOTE_S_MAX: Final = 1.5

# The private methods and fields of SyncObj that RaftEngine overrides or uses.
LIBRARY_METHODS: Final = [
    "connectedToAnyone",
    "applyLogEntries",
    "sendAppendEntries",
    "getEntries",
    "getCurrentLogIndex",
    "getCurrentLogTerm",
    "generateRaftTimeout",
    "tryLogCompaction",
    "loadDumpFile",
    "parseChangeClusterRequest",
    "doChangeCluster",
    "changeCluster",
    "doApplyCommand",
    "onBecomeLeader",
    "onMessageReceived",
    "setCurrentTerm",
    "setState",
]
LIBRARY_FIELDS: Final = [
    "raftLog",
    "raftState",
    "raftLeader",
    "raftCurrentTerm",
    "votedForNodeId",
    "raftCommitIndex",
    "raftLastApplied",
    "raftNextIndex",
    "raftMatchIndex",
    "raftElectionDeadline",
    "lastResponseTime",
    "newAppendEntriesTime",
    "needLoadDumpFile",
    "noopIDx",
    "otherNodes",
    "readonlyNodes",
]
# The library's fields that every tick reads many times. Each shares its slot with a public name.
_PUBLIC_FIELDS: Final = {
    "term": "raftCurrentTerm",
    "commit_index": "raftCommitIndex",
    "applied_index": "raftLastApplied",
}


class EngineHooks(Protocol):
    """The calls that the engine makes to ``RaftNode``, all in the tick thread."""

    def may_campaign(self) -> bool:
        """Whether to start an election, now that the election timeout has expired."""
        ...

    def apply_committed(self) -> bool:
        """Apply committed entries. Returns True if followers should get the commit index now."""
        ...

    def send_appends(self) -> None:
        """Send entries or a heartbeat to every peer."""
        ...

    def before_leading(self) -> None:
        """Prepare to lead. The election is won, and nothing has been sent yet."""
        ...

    def send_from_engine(self, node: NodeId, message: Mapping[str, object]) -> None:
        """Send a vote, a vote request or an append reply."""
        ...


def check_library() -> None:
    """Check that the installed PySyncObj is byte for byte the version that the hooks expect.

    Raises: StartRefused.
    """
    source = inspect.getsourcefile(syncobj)
    assert source is not None
    with open(source, "rb") as file:
        digest = hashlib.sha256(file.read()).hexdigest()
    if digest != LIBRARY_SHA256:
        raise StartRefused(
            f"the installed pysyncobj is not the required version {LIBRARY_VERSION}: reinstall "
            "from requirements.lock",
            exit_code=EXIT_BUG,
        )
    missing = [name for name in LIBRARY_METHODS if not hasattr(SyncObj, f"_SyncObj__{name}")]
    if missing:
        raise StartRefused(f"pysyncobj lacks {', '.join(missing)}", exit_code=EXIT_BUG)


def _given_journal(journal: object) -> object:
    # For a path or None, the library would create one of its own journals, which never sync.
    assert not isinstance(journal, str | None), "PySyncObj's own journals are not durable"
    return journal


syncobj.createJournal = _given_journal  # SyncObj.__init__ calls this once, with conf.journalFile.


class PeerNode(Node):  # type: ignore[misc]  # the library has no types
    """The library's object for a node. An engine has one for each id, so identity is equality."""

    __slots__ = ("id",)
    __eq__ = object.__eq__
    __ne__ = object.__ne__
    __hash__ = object.__hash__

    id: NodeId

    def __init__(self, node: NodeId) -> None:
        object.__setattr__(self, "id", node)  # The library refuses the assignment.


class _PeerNodes(dict[NodeId, PeerNode]):
    def __missing__(self, node: NodeId) -> PeerNode:
        created = self[node] = PeerNode(node)
        return created


class _EngineTransport(Transport):  # type: ignore[misc]
    """Passes the library's messages to the hooks. Its utility callbacks are never called."""

    ready = True

    def __init__(self, hooks: EngineHooks) -> None:
        super().__init__(None, None, [])
        self._hooks = hooks

    def send(self, node: PeerNode, message: Mapping[str, object]) -> bool:
        self._hooks.send_from_engine(node.id, message)
        return True


class _NoPoller:
    """Replaces the library's poller, because the owner's event loop watches the sockets."""

    def poll(self, timeout: float) -> None:
        """Return at once."""


def _library_settings(journal: object, settings: RaftSettings) -> SyncObjConf:
    return SyncObjConf(
        autoTick=False,
        journalFile=journal,
        commandsWaitLeader=False,
        appendEntriesUseBatch=True,
        appendEntriesPeriod=settings.heartbeat_s,
        appendEntriesBatchSizeBytes=settings.batch_bytes,
        raftMinTimeout=settings.election_s_min,
        raftMaxTimeout=settings.election_s_max,
        leaderFallbackTimeout=settings.leader_fallback_s,
        connectionTimeout=max(settings.election_s_max, 1.0),
        dynamicMembershipChange=False,
        useFork=False,
        logCompactionSplit=False,
        fullDumpFile=None,
        password=None,
    )


class RaftEngine(SyncObj):  # type: ignore[misc]
    """PySyncObj with SOS's hooks.

    It has no properties, because the library calls ``getattr`` on every name in ``dir(self)``.
    """

    __slots__ = tuple(_PUBLIC_FIELDS)

    term: int
    commit_index: int
    applied_index: int
    _SyncObj__raftLeader: PeerNode | None
    _SyncObj__raftNextIndex: dict[PeerNode, int]
    _SyncObj__raftMatchIndex: dict[PeerNode, int]
    _SyncObj__raftElectionDeadline: float
    _SyncObj__newAppendEntriesTime: float

    def __init__(
        self,
        *,
        self_id: NodeId,
        journal: Log,
        hooks: EngineHooks,
        clock: Clock,
        slowdown: Slowdown,
        random: Random,
        settings: RaftSettings,
    ) -> None:
        self.is_leader = False
        self._hooks = hooks
        self._clock = clock
        self._slowdown = slowdown
        self._random = random
        self._settings = settings
        self._log = journal
        self._nodes = _PeerNodes()
        self._may_vote_next = False
        self._commit_before_tick = 0
        # Until this time, the election that this node last voted in may still succeed.
        self._election_open_until_s = float("-inf")
        self.use_clock()
        super().__init__(
            self._nodes[self_id],
            [],
            _library_settings(journal, settings),
            transport=_EngineTransport(hooks),
            nodeClass=PeerNode,
        )
        missing = [name for name in LIBRARY_FIELDS if not hasattr(self, f"_SyncObj__{name}")]
        assert not missing, f"pysyncobj lacks {missing}"
        self._poller = _NoPoller()
        self._SyncObj__needLoadDumpFile = False

    def use_clock(self) -> None:
        """Point the library's global clock at this node's. Call this before each library call."""
        syncobj.monotonicTime = self._clock.monotonic

    # --- state ------------------------------------------------------------------------------------
    def is_candidate(self) -> bool:
        return bool(self._SyncObj__raftState == _STATES.CANDIDATE)

    def has_voted_for(self, node: NodeId) -> bool:
        """Whether ``node`` has this node's durable vote in the current term."""
        return bool(self._SyncObj__votedForNodeId == node)

    def leader(self) -> NodeId | None:
        """The leader as far as this node knows. It is only a routing hint."""
        leader = self._SyncObj__raftLeader
        return None if leader is None else leader.id

    def own_term_committed(self) -> bool:
        """Whether this leader has committed an entry of its term.

        Only then is its commit index known to be current.
        """
        noop = self._SyncObj__noopIDx
        return self.is_leader and noop is not None and noop <= self.commit_index

    def start_at(self, applied_index: int, commit_index: int) -> None:
        """Set the applied and commit indexes at start-up or after a snapshot install."""
        self.applied_index = applied_index
        self.commit_index = commit_index

    def set_applied(self, index: int) -> None:
        assert self.applied_index < index <= self.commit_index
        self.applied_index = index

    def advance_commit(self, index: int) -> None:
        """Raise a follower's commit index. The local log must hold ``index`` durably."""
        assert index <= self._log.synced_index
        if index > self.commit_index:
            self.commit_index = index
            self._SyncObj__raftLog.setRaftCommitIndex(index)

    # --- peers ------------------------------------------------------------------------------------
    def set_peers(self, voters: Set[NodeId], non_voters: Set[NodeId]) -> None:
        """Count ``voters`` toward quorums, and track ``non_voters`` for replication only.

        The local node is removed from both sets, because the library always counts itself.
        """
        others = self._in_order(voters)
        learners = self._in_order(non_voters - voters)
        self._SyncObj__otherNodes = others
        self._SyncObj__readonlyNodes = learners
        now = self._clock.monotonic()
        for node in others | learners:
            self._SyncObj__raftNextIndex.setdefault(node, self._log.last_index + 1)
            self._SyncObj__raftMatchIndex.setdefault(node, 0)
            self._SyncObj__lastResponseTime.setdefault(node, now)
        for table in (
            self._SyncObj__raftNextIndex,
            self._SyncObj__raftMatchIndex,
            self._SyncObj__lastResponseTime,
        ):
            for node in [node for node in table if node not in others and node not in learners]:
                del table[node]

    def _in_order(self, nodes: Set[NodeId]) -> dict[PeerNode, None]:
        """Return ``nodes`` without this node, as a sorted set, so that runs are deterministic."""
        return {self._nodes[node]: None for node in sorted(nodes - {self.selfNode.id})}

    def next_index(self, node: NodeId) -> int:
        return self._SyncObj__raftNextIndex[self._nodes[node]]

    def set_next_index(self, node: NodeId, index: int) -> None:
        self._SyncObj__raftNextIndex[self._nodes[node]] = index

    def match_index(self, node: NodeId) -> int:
        """The highest index that ``node`` is known to hold durably, or 0 if this node never led."""
        return self._SyncObj__raftMatchIndex.get(self._nodes[node], 0)

    def forget_match(self, node: NodeId, index: int) -> None:
        """Lower the match index of ``node`` to ``index``, because its disk was rolled back."""
        matches = self._SyncObj__raftMatchIndex
        peer = self._nodes[node]
        matches[peer] = min(matches.get(peer, 0), index)

    def heard_s_ago(self, node: NodeId) -> float:
        """Seconds since ``node`` last replied to an append."""
        return self._clock.monotonic() - float(
            self._SyncObj__lastResponseTime.get(self._nodes[node], float("-inf"))
        )

    # --- driving the library ----------------------------------------------------------------------
    def library_tick(self) -> None:
        """Run the library's tick: elections, commit rule, apply, heartbeats and stepping down."""
        self.conf.leaderFallbackTimeout = self._slowdown.stretched(self._settings.leader_fallback_s)
        self._commit_before_tick = self.commit_index
        self._onTick(0.0)

    def step_down(self) -> None:
        """Become a follower in the same term, which needs no write."""
        self._SyncObj__setState(_STATES.FOLLOWER)
        self._SyncObj__raftLeader = None

    def receive(self, node: NodeId, message: dict[str, object]) -> None:
        """Pass a validated message to the library."""
        self._SyncObj__onMessageReceived(self._nodes[node], message)

    def take_vote_request(self, node: NodeId, term: int, log_end: tuple[int, int]) -> None:
        """Handle a vote request. ``log_end`` is (term, index) of the candidate's last entry.

        The new term and the vote are saved in one write. On a slow disk, two writes could outlast
        the candidate's connection.
        """
        self._may_vote_next = True
        try:
            self.receive(
                node,
                {
                    "type": "request_vote",
                    "term": term,
                    "last_log_term": log_end[0],
                    "last_log_index": log_end[1],
                },
            )
        finally:
            self._may_vote_next = False
        # If no vote was granted, the new term is still unsaved, and nothing has been sent.
        self._log.setCurrentTerm(self.term, self._SyncObj__votedForNodeId)

    def adopt_term(self, node: NodeId, term: int) -> None:
        """Step down into a higher term.

        The library has no call for that, so this passes it a vote request whose last log term is
        -1. The library adopts the term, and never grants such a request.
        """
        assert term > self.term
        self.take_vote_request(node, term, (-1, 0))

    def heartbeat_from(self, node: NodeId, term: int) -> None:
        """Record that ``node`` is the leader of ``term``, without touching the log."""
        self.receive(node, {"type": "append_entries", "term": term, "commit_index": 0})

    def heartbeat_at_s(self) -> float:
        return self._SyncObj__newAppendEntriesTime

    def campaign_at_s(self) -> float:
        return self._SyncObj__raftElectionDeadline

    def next_heartbeat_in(self, seconds: float) -> None:
        self._SyncObj__newAppendEntriesTime = self._clock.monotonic() + seconds

    def heartbeat_within(self, seconds: float) -> None:
        """Move the next heartbeat to at most ``seconds`` from now."""
        deadline = self._clock.monotonic() + seconds
        self._SyncObj__newAppendEntriesTime = min(deadline, self._SyncObj__newAppendEntriesTime)

    def campaign_within(self, seconds: float) -> None:
        """Move the election deadline to at most ``seconds`` from now."""
        deadline = self._clock.monotonic() + seconds
        if deadline < self._SyncObj__raftElectionDeadline:
            self._SyncObj__raftElectionDeadline = deadline

    def random_s(self, low: float, high: float) -> float:
        return self._random.uniform(low, high)

    # --- overrides of the library's private methods -----------------------------------------------
    def _SyncObj__generateRaftTimeout(self) -> float:
        return self._slowdown.stretched(
            self._random.uniform(self._settings.election_s_min, self._settings.election_s_max)
        )

    def _SyncObj__connectedToAnyone(self) -> bool:
        # The library calls this exactly when the election timeout has expired (syncobj.py:635).
        if self.leader() is None and self._clock.monotonic() < self._election_open_until_s:
            return False
        return self._hooks.may_campaign()

    def _SyncObj__applyLogEntries(self) -> bool:
        self._cap_commit()  # The library calls this right after its commit rule.
        return self._hooks.apply_committed()

    def _cap_commit(self) -> None:
        """Lower a new commit index to what the leader itself has synced.

        The library counts the leader toward the quorum whether or not it has synced an entry. As in
        the commit rule, the commit must end in an entry of the leader's term.
        """
        synced = self._log.synced_index
        if self.commit_index > synced:
            is_own = self._log.term_at(synced) == self.term
            self.commit_index = synced if is_own else self._commit_before_tick
            self._SyncObj__raftLog.setRaftCommitIndex(self.commit_index)

    def _SyncObj__sendAppendEntries(self) -> None:
        self._hooks.send_appends()

    def _SyncObj__onBecomeLeader(self) -> None:
        self._hooks.before_leading()
        super()._SyncObj__onBecomeLeader()

    def _SyncObj__setState(self, newState: int) -> None:
        self._SyncObj__raftState = newState
        self.is_leader = newState == _STATES.LEADER

    def _SyncObj__setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:
        self.term = term
        self._SyncObj__votedForNodeId = votedForNodeId
        if votedForNodeId is not None:
            self._write_vote(term, votedForNodeId)
        elif not self._may_vote_next:
            self._log.setCurrentTerm(term, None)

    def _write_vote(self, term: int, node: str) -> None:
        """Save a vote, and delay this node's next campaign in proportion to the time that took.

        The other voters are probably as slow, so on slow disks an election outlasts its timeout.
        """
        began_s = self._clock.monotonic()
        self._log.setCurrentTerm(term, node)
        now = self._clock.monotonic()
        took_s = min(now - began_s, _VOTE_S_MAX)
        self._election_open_until_s = now + took_s * self._random.uniform(*_ELECTION_VOTES)

    def _SyncObj__getCurrentLogIndex(self) -> int:
        return self._log.last_index

    def _SyncObj__getCurrentLogTerm(self) -> int:
        log = self._log
        return log.term_at(log.last_index)

    def _SyncObj__getEntries(
        self,
        fromIDx: int | None,
        count: int | None = None,
        maxSizeBytes: int | None = None,
    ) -> list[Entry]:
        # The remaining callers need only terms, and whether another entry follows. The original
        # would read the whole rest of the log from disk for every message.
        assert maxSizeBytes is None, "only Replicator sends entries"
        log = self._log
        if fromIDx is None or not log.first_index <= fromIDx <= log.last_index:
            return []
        stop = min(log.last_index, fromIDx + (1 if count is None else min(count, 2) - 1))
        return [(b"", index, log.term_at(index)) for index in range(fromIDx, stop + 1)]

    def _checkCommandsToApply(self) -> None:
        """Disabled, because the library's queue can lose callbacks. ``Proposals`` replaces it."""

    def _SyncObj__tryLogCompaction(self) -> None:
        """Disabled. Only ``RaftNode.compact`` drops entries, once the state machine is durable."""

    def _SyncObj__parseChangeClusterRequest(self, command: bytes) -> None:
        """Disabled. The library would unpickle a log entry here."""

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> None:
        raise AssertionError("snapshots are sent out of band")

    def _SyncObj__doApplyCommand(self, command: bytes) -> None:
        raise AssertionError("apply goes through the hook")

    def _SyncObj__doChangeCluster(self, request: object, reverse: bool = False) -> bool:
        raise AssertionError("Membership handles member lists")

    def _SyncObj__changeCluster(self, request: object) -> bool:
        raise AssertionError("Membership handles member lists")

    def _applyCommand(
        self,
        command: bytes,
        callback: object,
        commandType: int | None = None,
    ) -> None:
        raise AssertionError("proposals have their own queue")


for _name, _field in _PUBLIC_FIELDS.items():
    setattr(RaftEngine, f"_SyncObj__{_field}", vars(RaftEngine)[_name])
