"""Tracks slow members, so that they neither delay writes nor exhaust the gateway's memory.

A write normally waits briefly for replicas beyond its quorum, which can double its
duration. That wait is wasted on a member that answers probes but has a slow disk, so writes skip it
for such a member. The replica still completes in the background, and its timing shows when the
member has recovered.

``fanout`` bounds the memory of each write. This module bounds what all writes together buffer for
slow members and send to them.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from sos.base.disk_health import BACKLOG_S, is_replica_slow
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.blob.fanout import FanOut
from sos.blob.replica_stream import ReplicaStream
from sos.catalog.schema.model import NodeId

# Without a new measurement for this long, writes wait for the member again.
_SLOW_EXPIRY_S: Final = 10.0
# A member receives no new replicas while this many are unacknowledged from finished writes, and the
# oldest of them has been pending for ``BACKLOG_S``.
BACKLOG_BLOBS: Final = 8
# A healthy member drains the whole upload buffer in this time, even on a shared 1 Gbit/s link.
_OVERDUE_S: Final = 1.0


class SlowPeers:
    """Tracks the lag of each member, including this node, and the data buffered for it."""

    def __init__(self, clock: Clock, *, buffer_bytes_max: int, slowdown: Slowdown) -> None:
        """All uploads pause while more than ``buffer_bytes_max`` is buffered."""
        self._clock = clock
        self._slowdown = slowdown
        self._buffer_bytes_max = buffer_bytes_max
        self._uploads: dict[FanOut, None] = {}
        # Streams that outlive their write, with the time at which the write returned.
        self._lingering: defaultdict[NodeId, dict[ReplicaStream, float]] = defaultdict(dict)
        self._polled_at = float("-inf")
        self._late_at: dict[NodeId, float] = {}

    def is_late(self, node: NodeId) -> bool:
        """Return whether ``node`` was recently too slow to be worth waiting for."""
        at = self._late_at.get(node)
        return at is not None and self._clock.monotonic() - at < _SLOW_EXPIRY_S

    def finished(self, node: NodeId, *, behind_s: float, write_s: float = 0.0) -> None:
        """Record that ``node`` finished a replica ``behind_s`` after the quorum.

        ``write_s`` is the time that the quorum took, if the write waited for ``node``.
        """
        if is_replica_slow(behind_s, write_s=write_s, cpu_factor=self._slowdown.cpu.factor):
            self._late_at[node] = self._clock.monotonic()
        else:
            self._late_at.pop(node, None)

    @property
    def uploads(self) -> int:
        """The number of writes in progress."""
        return len(self._uploads)

    @contextmanager
    def watching(self, upload: FanOut) -> Iterator[None]:
        """Track ``upload`` for the duration of the block."""
        self._uploads[upload] = None
        try:
            yield
        finally:
            del self._uploads[upload]

    def linger(self, stream: ReplicaStream) -> bool:
        """Let ``stream`` continue after its write has returned, or abort it if memory is short.

        If this returns True, the caller must call ``ended`` later.
        """
        unsent_bytes = sum(late.unsent_bytes for late in (stream, *self._late_streams()))
        if unsent_bytes > self._buffer_bytes_max * 2 // 3:
            stream.abort_stream("replica did not finish in time")
            return False
        self._lingering[stream.node][stream] = self._clock.monotonic()
        return True

    def ended(self, stream: ReplicaStream) -> None:
        """Stop tracking a stream that ``linger`` accepted."""
        del self._lingering[stream.node][stream]

    def has_backlog(self, node: NodeId) -> bool:
        """Return whether ``node`` accepts replicas faster than it stores them.

        TCP backpressure does not reveal this.
        """
        since = self._lingering.get(node, {}).values()
        return len(since) >= BACKLOG_BLOBS and self._clock.monotonic() - min(
            since
        ) >= self._slowdown.disk_stretched(BACKLOG_S)

    def shed_load(self) -> None:
        """Drop the members whose buffered data is not draining.

        Uploads call this while they wait for memory.
        """
        now = self._clock.monotonic()
        if now - self._polled_at < self._slowdown.stretched(_OVERDUE_S):
            return
        self._polled_at = now
        overdue: Counter[NodeId] = Counter()
        for streams in (self._late_streams(), *(upload.streams for upload in self._uploads)):
            for stream in streams:
                overdue[stream.node] += stream.unsent_since_last_poll()
        # The threshold is a quarter, because a piece may occupy twice its size and other members
        # use part of the buffer.
        behind = {node for node, count in overdue.items() if count > self._buffer_bytes_max // 4}
        for upload in self._uploads:
            upload.drop_members(behind)
        for stream in self._late_streams():
            if stream.node in behind and stream.unsent_bytes:
                stream.abort_stream("replica did not finish in time")

    def _late_streams(self) -> list[ReplicaStream]:
        return [stream for streams in self._lingering.values() for stream in streams]
