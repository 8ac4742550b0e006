"""Schedules this node's scrubs, and exchanges scrub requests and states with its peers.

The scrub itself is a job on each node's gateway 0. A pass that an operator requests carries a
request id, so that the client can distinguish the end of its pass from the end of another.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec import Struct

from sos.base.reporting.scrub_figures import ScrubFigures
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.catalog.schema.model import NodeId
from sos.cluster.peers import messages
from sos.cluster.schedulers.jobs import Jobs, JobSlot
from sos.link.jobs import JobFailed
from sos.workers.scrub.worker import ScrubForever, ScrubNow

# An unchanged state is sent again at this interval, because a peer may have just connected.
_BROADCAST_S: Final = 2.0
_REQUEST_BYTES: Final = 8
_REQUESTS_KEPT: Final = 8
# How long a request is resent. `sos scrub` waits slightly longer for a node to start.
_REPEAT_S: Final = 12.0


class _PeerState(Struct, frozen=True, kw_only=True):
    at: float
    state: dict[str, Any]


class ScrubScheduler:
    """The scrub scheduler of one core, which calls ``update`` twice a second."""

    def __init__(
        self,
        *,
        node: NodeId,
        jobs: Jobs,
        broadcast: Callable[[bytes], object],
        clock: Clock,
        ids: IdSource,
        is_restoring: bool = False,
    ) -> None:
        """``broadcast`` sends to every connected peer."""
        self._node = node
        self._broadcast = broadcast
        self._clock = clock
        self._ids = ids
        self._is_restoring = is_restoring
        self._background: JobSlot[ScrubFigures, None] = JobSlot(jobs)
        self._manual: JobSlot[ScrubFigures, ScrubFigures] = JobSlot(jobs)
        self._is_pending = False  # No job has started for the newest request yet.
        # The newest pass satisfies all of these requests.
        self._requests: deque[str] = deque(maxlen=_REQUESTS_KEPT)
        # A request that originated here, and the time until which it is resent.
        self._repeated: tuple[str, float] | None = None
        self._error: str | None = None  # Why the last requested pass ended early.
        self._values: ScrubFigures = {}
        self._peer_states: dict[NodeId, _PeerState] = {}
        self._sent_state: dict[str, Any] = {}
        self._sent_at = 0.0

    def update(self) -> None:
        """Start the jobs that are due, and broadcast this node's state."""
        # During a restore, the scrub would log each blob that is not restored yet as damaged.
        if not self._is_restoring:
            self._background.start(ScrubForever(), lambda _: None, self._take_figures)
        if self._is_pending and self._manual.start(ScrubNow(), self._ended, self._take_figures):
            self._is_pending = False
            self._error = None
            log.info("core.scrub.started", request=self._requests[-1])
        now = self._clock.monotonic()
        state = self.own()
        if state != self._sent_state or now - self._sent_at >= _BROADCAST_S:
            self._broadcast(messages.ScrubReport(state).encode())
            self._sent_state = state
            self._sent_at = now
            # A peer may have just connected.
            if self._repeated is not None and now < self._repeated[1]:
                self._broadcast(messages.ScrubRequest(self._repeated[0]).encode())

    def _ended(self, outcome: ScrubFigures | JobFailed) -> None:
        if isinstance(outcome, JobFailed):
            self._error = str(outcome)
            log.warning("core.scrub.failed", why=self._error)
        else:
            self._values = outcome

    def _take_figures(self, figures: ScrubFigures) -> None:
        self._values = figures

    # --- Requested passes -------------------------------------------------------------------------
    def start_now(self, request: str | None = None) -> str:
        """Ask every connected node to scrub all its replicas now, and return the request id.

        If a pass is running, a new pass follows it, because it misses damage to files already read.
        ``request`` resends an earlier id, which only affects nodes that have not seen it.
        """
        if request is None:
            request = self._new_request()
        if request not in self._requests:
            self._enqueue(request)
        self._repeated = (request, self._clock.monotonic() + _REPEAT_S)
        self._broadcast(messages.ScrubRequest(request).encode())
        self.update()
        return request

    def start_here(self) -> None:
        """Start a pass on this node only, after any pass that is running."""
        self.take_request(self._new_request())

    def take_request(self, request: str) -> None:
        """Handle a scrub request. A request id that is already known is ignored."""
        if request not in self._requests:
            self._enqueue(request)
            self.update()

    def _new_request(self) -> str:
        return self._ids.random_bytes(_REQUEST_BYTES).hex()

    def _enqueue(self, request: str) -> None:
        self._requests.append(request)
        self._is_pending = True

    def _is_done(self) -> bool:
        return not self._is_pending and not self._manual.is_running

    def take_state(self, peer: NodeId, state: dict[str, Any]) -> None:
        self._peer_states[peer] = _PeerState(at=self._clock.monotonic(), state=state)

    # --- Status -----------------------------------------------------------------------------------
    def own(self) -> dict[str, Any]:
        """Return this node's scrub state.

        ``request`` is the latest request id, and ``is_done`` says whether its pass has ended.
        ``requests`` also lists the recent earlier ids, which that pass satisfies too.
        """
        return {
            **self._values,
            "request": self._requests[-1] if self._requests else None,
            "requests": list(self._requests),
            "is_done": self._is_done(),
            "error": self._error,
        }

    def states(self, members: Sequence[NodeId]) -> list[dict[str, Any]]:
        """Return one row for each member. ``age_s`` is None for a member that never reported."""
        now = self._clock.monotonic()
        rows: list[dict[str, Any]] = []
        for member in members:
            if member == self._node:
                rows.append({"node": member, "age_s": 0.0, **self.own()})
                continue
            known = self._peer_states.get(member)
            age_s = None if known is None else round(now - known.at, 1)
            rows.append({**({} if known is None else known.state), "node": member, "age_s": age_s})
        return rows

    @property
    def damaged_blobs(self) -> int | None:
        """The number of blobs without a good replica, or None until a gateway has reported it."""
        return self._values.get("damaged_blobs")
