"""Scrubs of the whole cluster: keeps this node's own one running, asks all for a pass, tells all how theirs goes.

The reading is a job of each node's gateway 0. A pass that a person asks for carries the id of that request, so
that whoever asked can tell its end from that of another one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from sos.base.clock import Clock, IdSource
from sos.base.telemetry import log
from sos.catalog.schema.model import NodeId
from sos.cluster import messages

_TELL_S: Final = 2.0  # an unchanged state is told again: a peer may have just connected
_REQUEST_BYTES: Final = 8
_REQUESTS_KEPT: Final = 8
# So long a request is told again; `sos scrub` waits a little longer for a node to begin.
_REPEAT_S: Final = 12.0

StartJob = Callable[[str, dict[str, Any], Callable[[bool, dict[str, Any]], None]], int | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Heard:
    at: float
    state: dict[str, Any]


class Scrubs:
    """Belongs to one core; turned by ``update`` twice a second."""

    def __init__(
        self,
        *,
        node: NodeId,
        start_job: StartJob,
        broadcast: Callable[[bytes], object],
        clock: Clock,
        ids: IdSource,
    ) -> None:
        """``broadcast`` sends to every connected peer."""
        self._node = node
        self._start_job = start_job
        self._broadcast = broadcast
        self._clock = clock
        self._ids = ids
        self._paced_job: int | None = None
        self._now_job: int | None = None
        self._is_wanted = False  # no job has begun for the newest request yet
        # The newest pass stands for them all.
        self._requests: deque[str] = deque(maxlen=_REQUESTS_KEPT)
        self._repeated: tuple[str, float] | None = None  # asked for here: a request, and until when
        self._error: str | None = None  # what ended that job before its time
        self._values: dict[str, Any] = {}
        self._heard: dict[NodeId, _Heard] = {}
        self._told: dict[str, Any] = {}
        self._told_at = 0.0

    def update(self) -> None:
        """Start what is due, tell the peers what is new."""
        if self._paced_job is None:
            self._paced_job = self._start_job("scrub", {}, self._paced_ended)
        if self._is_wanted and self._now_job is None:
            self._now_job = self._start_job("scrub_now", {}, self._now_ended)
            if self._now_job is not None:
                self._is_wanted, self._error = False, None
                log.info("core.scrub.started", request=self._requests[-1])
        now = self._clock.monotonic()
        state = self.own()
        if state != self._told or now - self._told_at >= _TELL_S:
            self._broadcast(messages.encode_scrub_state(state))
            self._told, self._told_at = state, now
            # A peer may have just connected.
            if self._repeated is not None and now < self._repeated[1]:
                self._broadcast(messages.encode_scrub_request(self._repeated[0]))

    def _paced_ended(self, is_done: bool, values: dict[str, Any]) -> None:
        self._paced_job = None

    def _now_ended(self, is_done: bool, values: dict[str, Any]) -> None:
        self._now_job = None
        if is_done:
            self._values = values
            return
        self._error = str(values.get("error", "it ended early"))
        log.warning("core.scrub.failed", why=self._error)

    def progress(self, job_id: int, values: dict[str, Any]) -> None:
        """A running job said how far it is."""
        if job_id in (self._paced_job, self._now_job):
            self._values = values

    # --- passes on request ------------------------------------------------------------------------
    def start_now(self, request: str | None = None) -> str:
        """Have every connected node read all its replicas now: the request's id.

        While a pass that was asked for runs here, it is that one's: asking twice reads once.
        ``request``: an earlier one, which only those take that do not know it.
        """
        if request is None:
            request = self._new_request() if self._is_done() else self._requests[-1]
        if request not in self._requests:
            self._want(request)
        self._repeated = (request, self._clock.monotonic() + _REPEAT_S)
        self._broadcast(messages.encode_scrub_request(request))
        self.update()
        return request

    def start_here(self) -> None:
        """A pass of this node alone, after the one that may be running."""
        self.take_request(self._new_request())

    def take_request(self, request: str) -> None:
        """A peer was asked by a person."""
        if request not in self._requests:
            self._want(request)
            self.update()

    def _new_request(self) -> str:
        return self._ids.random_bytes(_REQUEST_BYTES).hex()

    def _want(self, request: str) -> None:
        self._requests.append(request)
        self._is_wanted = True

    def _is_done(self) -> bool:
        return not self._is_wanted and self._now_job is None

    def take_state(self, peer: NodeId, state: dict[str, Any]) -> None:
        self._heard[peer] = _Heard(at=self._clock.monotonic(), state=state)

    # --- pictures ---------------------------------------------------------------------------------
    def own(self) -> dict[str, Any]:
        """This node's state; ``request``: of the pass that was asked for last, ``is_done`` when that one ended.

        ``requests``: that one and some before it, whose askers it serves as well.
        """
        return {
            **self._values,
            "request": self._requests[-1] if self._requests else None,
            "requests": list(self._requests),
            "is_done": self._is_done(),
            "error": self._error,
        }

    def states(self, members: Sequence[NodeId]) -> list[dict[str, Any]]:
        """One row per member; ``age_s`` is null for one that never told anything."""
        now = self._clock.monotonic()
        rows: list[dict[str, Any]] = []
        for member in members:
            if member == self._node:
                rows.append({"node": member, "age_s": 0.0, **self.own()})
                continue
            heard = self._heard.get(member)
            age_s = None if heard is None else round(now - heard.at, 1)
            rows.append({**({} if heard is None else heard.state), "node": member, "age_s": age_s})
        return rows

    @property
    def damaged_blobs(self) -> int | None:
        """Blobs without any good copy; None until a gateway told."""
        count = self._values.get("damaged_blobs")
        return count if isinstance(count, int) else None
