"""Schedules the compactions that can wait, so that the members run them one after the other.

A member that needs a compaction announces that to its peers. Each member then announces which
member should compact next, and a member starts once all its connected peers have chosen it. An idle
cluster sends no messages.

The order protects only latency. A compacting member still stores log entries and votes, so members
that cannot reach each other may safely compact at the same time.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from sos.base.limits import MIB
from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore, Space
from sos.catalog.store.checkpoints import UNSYNCED_BYTES_MAX
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.cluster.peers.messages import (
    CompactionReport,
    CompactionRequest,
    CompactionState,
    Outcome,
    Phase,
)
from sos.cluster.schedulers.compaction import Compaction

# An automatic compaction stops delaying requests before their read barriers time out.
PAUSE_S_MAX: Final = 2.0
_AUTOMATIC_BYTES_MIN: Final = 16 * MIB
_REQUESTED_BYTES_MIN: Final = MIB
_SMALL_SHARE: Final = 0.01
_HAND_OVER_BYTES: Final = 64 * MIB  # A smaller catalog is copied faster than a leader changes.
_FRESH_S: Final = 3.0
_REQUESTS_KEPT: Final = 8


class IdleSpace:
    """Detects a catalog that is mostly free pages, and whose size has settled.

    A compaction waits until the size is stable, because ongoing deletes would free more pages, and
    ongoing writes would reuse them.
    """

    def __init__(self, clock: Clock, *, settle_s: float) -> None:
        self._clock = clock
        self._settle_s = settle_s
        self._live_bytes = 0
        self._since_s = clock.monotonic()

    def observe(self, space: Space, *, has_checkpoints: bool = False) -> bool:
        """Record the current ``space``, and return whether a compaction is worthwhile."""
        now_s = self._clock.monotonic()
        # Writes between checkpoints use free pages, so a compacted file would grow again at once.
        free_bytes_min = 2 * UNSYNCED_BYTES_MAX if has_checkpoints else _AUTOMATIC_BYTES_MIN
        is_mostly_free = space.free_bytes >= max(free_bytes_min, space.live_bytes)
        has_changed = abs(space.live_bytes - self._live_bytes) > space.free_bytes * _SMALL_SHARE
        if has_changed or not is_mostly_free:
            self._live_bytes = space.live_bytes
            self._since_s = now_s
            return False
        return now_s - self._since_s >= self._settle_s


class CompactionTurns:
    """Starts this node's automatic and requested compactions when it is this node's turn."""

    def __init__(
        self,
        *,
        node: NodeId,
        compaction: Compaction,
        store: CatalogStore,
        disk: DiskSpaceMonitor,
        clock: Clock,
        settle_s: float,
        peers: Callable[[], Sequence[NodeId]],
        send: Callable[[str, bytes], object],
    ) -> None:
        """``peers`` returns the connected members whose release supports this protocol."""
        self._node = node
        self._compaction = compaction
        self._store = store
        self._disk = disk
        self._clock = clock
        self._idle_space = IdleSpace(clock, settle_s=settle_s)
        self._peers = peers
        self._send = send
        self._requests: deque[str] = deque(maxlen=_REQUESTS_KEPT)
        self._is_requested = False
        self._is_due = False
        self._has_handed_over = False
        self._announced = CompactionState()
        self._states: dict[NodeId, tuple[float, CompactionState]] = {}

    def update(self, hand_over: Callable[[], bool], *, has_leader: bool) -> None:
        """Start a compaction if one is wanted and it is this node's turn. Called once a second.

        ``hand_over`` is as for ``Compaction.update``. Without a leader, this node may be cut off
        from a member that is compacting, so only a request starts a compaction.
        """
        space = self._store.space()
        self._is_due = (
            self._idle_space.observe(space, has_checkpoints=self._store.wants_checkpoints)
            and has_leader
            and self._compaction.may_retry
            and space.live_bytes <= self._disk.free_bytes - self._disk.reserve_bytes
        )
        if self._is_requested and not self._compaction.is_running:
            self._end_needless_request(space)
        if self._phase() != "waiting":
            self._has_handed_over = False
        elif self._has_turn():
            self._start(space, hand_over)
        self._announce(repeats=self._turn() is not None)

    def _end_needless_request(self, space: Space) -> None:
        """End the request without a copy if the copy would gain nothing or not fit."""
        lacking_bytes = space.live_bytes + self._disk.floor_bytes - self._disk.room_bytes()
        if space.free_bytes < max(_REQUESTED_BYTES_MIN, space.live_bytes * _SMALL_SHARE):
            error = None
        elif lacking_bytes > 0:
            error = f"the copy does not fit: free {lacking_bytes // MIB + 1} MiB on its disk"
        else:
            return
        self._compaction.outcome = Outcome.unchanged(sum(space), error)
        self._is_requested = False

    def _start(self, space: Space, hand_over: Callable[[], bool]) -> None:
        if space.live_bytes >= _HAND_OVER_BYTES and not self._has_handed_over and hand_over():
            self._has_handed_over = True
        elif self._is_requested:
            self._is_requested = self._is_due = False
            self._compaction.start()
        else:
            self._is_due = False
            self._compaction.start(pause_s_max=PAUSE_S_MAX)

    # --- Taking turns -----------------------------------------------------------------------------
    def _phase(self) -> Phase:
        if self._compaction.is_running:
            return "running"
        return "waiting" if self._is_requested or self._is_due else "idle"

    def _fresh_states(self) -> dict[NodeId, CompactionState]:
        oldest_s = self._clock.monotonic() - _FRESH_S
        return {node: state for node, (at_s, state) in self._states.items() if at_s >= oldest_s}

    def _turn(self) -> NodeId | None:
        """Return the member that is compacting, or else the first one that is waiting."""
        phases = {node: state.phase for node, state in self._fresh_states().items()}
        phases[self._node] = self._phase()
        active = [node for node, phase in phases.items() if phase != "idle"]
        return min(active, key=lambda node: (phases[node] != "running", node), default=None)

    def _has_turn(self) -> bool:
        states = self._fresh_states()
        return self._turn() == self._node and all(
            peer in states and states[peer].turn == self._node for peer in self._peers()
        )

    def _announce(self, *, repeats: bool) -> None:
        """Send this node's state to its peers, if it has changed or ``repeats`` is true."""
        state = self.state_of(self._node)
        if repeats or state != self._announced:
            self._announced = state
            payload = CompactionReport(state).encode()
            for peer in self._peers():
                self._send(peer, payload)

    def take_state(self, peer: NodeId, state: CompactionState) -> None:
        self._states[peer] = (self._clock.monotonic(), state)
        if self._turn() != self._announced.turn:
            self._announce(repeats=False)

    # --- Requests ---------------------------------------------------------------------------------
    def accepts_requests(self, node: NodeId) -> bool:
        """Return whether ``node`` is connected, and its release compacts on request."""
        return node == self._node or node in self._peers()

    def request(self, node: NodeId, request: str) -> None:
        """Ask ``node`` to compact its catalog. Repeating the id ``request`` has no effect."""
        if node == self._node:
            self.take_request(request)
        else:
            self._send(node, CompactionRequest(request).encode())

    def take_request(self, request: str) -> None:
        """Handle a COMPACTION_REQUEST, even a repeated one, by announcing this node's state."""
        if request not in self._requests:
            self._requests.append(request)
            self._is_requested = True
        self._announce(repeats=True)

    def state_of(self, node: NodeId) -> CompactionState:
        """Return the last known state of a member."""
        if node != self._node:
            state = self._states.get(node, (0.0, CompactionState()))[1]
            # An active member repeats its state, so a silent one has restarted or is cut off.
            is_known = state.phase == "idle" or node in self._fresh_states()
            return state if is_known else CompactionState()
        return CompactionState(
            phase=self._phase(),
            turn=self._turn(),
            requests=tuple(self._requests),
            copied_bytes=self._compaction.copied_bytes(),
            outcome=self._compaction.outcome,
        )
