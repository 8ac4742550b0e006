"""Members that answer probes and yet are late: their disks are slow, so writes do not wait for them.

Waiting for a third copy costs a write up to half of what it took. With a disk that takes 200 ms a sync every write paid that,
and in vain. Each copy is finished all the same, so each tells how its disk is doing now.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from sos.base.clock import Clock
from sos.blob.fanout import Upload
from sos.blob.replica_stream import Lane
from sos.catalog.schema.model import NodeId

SLOW_S: Final = 0.1  # behind the quorum; a busy but healthy member is some ten milliseconds late
# Of a write that waited for the copy: under full load a healthy member is later than SLOW_S, and waiting keeps it in step.
_BORNE_SHARE: Final = 0.25
_BELIEVED_S: Final = 10.0  # without news the next write waits again
# A member with so many unanswered copies of finished writes, one of them so old, gets no further one.
BACKLOG_BLOBS: Final = 8
_BACKLOG_S: Final = 1.0
# In which a member that keeps up takes what the room holds; also one on a shared link of 1 Gbit/s.
_OVERDUE_S: Final = 1.0


class SlowPeers:
    """The writes under way, and the lanes that go on after their write has returned."""

    def __init__(self, clock: Clock, *, room_bytes: int) -> None:
        """``room_bytes``: with more than that in memory all uploads wait."""
        self._clock = clock
        self._room_bytes = room_bytes
        self._uploads: dict[Upload, None] = {}
        self._lingering: defaultdict[NodeId, dict[Lane, float]] = defaultdict(dict)  # since when
        self._looked_at = float("-inf")
        self._late_at: dict[NodeId, float] = {}

    def is_late(self, node: NodeId) -> bool:
        """Whether a copy on ``node`` is not worth waiting for."""
        at = self._late_at.get(node)
        return at is not None and self._clock.monotonic() - at < _BELIEVED_S

    def finished(self, node: NodeId, *, behind_s: float, write_s: float = 0.0) -> None:
        """``node`` was done with a blob so long after the quorum was. ``write_s``: what the quorum took, if the write waited on."""
        if behind_s < max(SLOW_S, _BORNE_SHARE * write_s):
            self._late_at.pop(node, None)
        else:
            self._late_at[node] = self._clock.monotonic()

    @property
    def uploads(self) -> int:
        """How many writes are under way."""
        return len(self._uploads)

    @contextmanager
    def watching(self, upload: Upload) -> Iterator[None]:
        """For as long as ``upload`` runs."""
        self._uploads[upload] = None
        try:
            yield
        finally:
            del self._uploads[upload]

    def linger(self, lane: Lane) -> bool:
        """Whether ``lane`` may go on after its write, until ``ended``; else it is given up."""
        if sum(one.unsent_bytes for one in (lane, *self._late_lanes())) > self._room_bytes * 2 // 3:
            lane.give_up("too late")
            return False
        self._lingering[lane.node][lane] = self._clock.monotonic()
        return True

    def ended(self, lane: Lane) -> None:
        """Nobody waits for ``lane`` any more."""
        del self._lingering[lane.node][lane]

    def has_backlog(self, node: NodeId) -> bool:
        """Whether ``node`` takes copies faster than it stores them: its socket does not show that."""
        since = self._lingering.get(node, {}).values()
        return len(since) >= BACKLOG_BLOBS and self._clock.monotonic() - min(since) >= _BACKLOG_S

    def make_room(self) -> None:
        """Call it while uploads wait for memory: a member that leaves much of that untouched is dropped from the writes."""
        now = self._clock.monotonic()
        if now - self._looked_at < _OVERDUE_S:
            return
        self._looked_at = now
        overdue: Counter[NodeId] = Counter()
        for lanes in (self._late_lanes(), *(upload.lanes for upload in self._uploads)):
            for lane in lanes:
                overdue[lane.node] += lane.unsent_since_last_look()
        # A quarter, for a piece may take twice its bytes, and others have a part of the room.
        behind = {node for node, count in overdue.items() if count > self._room_bytes // 4}
        for upload in self._uploads:
            upload.go_without(behind)
        for lane in self._late_lanes():
            if lane.node in behind and lane.unsent_bytes:
                lane.give_up("too late")

    def _late_lanes(self) -> list[Lane]:
        return [lane for lanes in self._lingering.values() for lane in lanes]
