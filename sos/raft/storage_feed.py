"""Schedules the leader's appends to storage nodes, so that their number does not slow commits.

A storage node receives only committed entries, at the end of a tick, and in batches. The work for a
commit therefore depends only on the number of voters. A node that has a reader waiting receives its
entries in the next tick.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from sos.base.clock import Clock
from sos.raft.api import NodeId, RaftSettings
from sos.raft.replication import Replicator

# Further nodes wait for the next tick, which serves the queued proposals first.
_NODES_PER_TICK: Final = 4


@dataclass(slots=True)
class _Deadlines:
    """When a node is due. ``batch_s`` applies only while the node lacks committed entries."""

    heartbeat_s: float = -inf
    batch_s: float = -inf


class StorageFeed:
    """Decides when each storage node gets its next append. Runs on the leader."""

    def __init__(self, *, replicator: Replicator, clock: Clock, settings: RaftSettings) -> None:
        self._replicator = replicator
        self._clock = clock
        self._settings = settings
        self._deadlines: dict[NodeId, _Deadlines] = {}

    def reset(self) -> None:
        """Start a term, in which every node is due at once."""
        self._deadlines.clear()

    def hurry(self, node: NodeId) -> None:
        """Make ``node`` due now, because one of its readers waits for committed entries."""
        if (deadlines := self._deadlines.get(node)) is not None:
            deadlines.batch_s = -inf

    def send_due(self, nodes: Sequence[NodeId]) -> float | None:
        """Send an append to those of ``nodes`` that are due, the longest overdue first.

        Returns the seconds until a tick is needed, or None if the regular ticks suffice.
        """
        now, settings = self._clock.monotonic(), self._settings
        due = sorted((at_s, node) for node in nodes if (at_s := self._due_at_s(node)) <= now)
        delays_s = [0.0] if len(due) > _NODES_PER_TICK else []
        for _, node in due[:_NODES_PER_TICK]:
            pause_s = self._replicator.send_to(node)
            if pause_s is None:
                pause_s = settings.storage_batch_s
            else:
                delays_s.append(pause_s)  # The node has a backlog.
            self._deadlines[node] = _Deadlines(now + settings.heartbeat_s, now + pause_s)
        return min(delays_s, default=None)

    def _due_at_s(self, node: NodeId) -> float:
        deadlines = self._deadlines.get(node)
        if deadlines is None:
            return -inf
        if self._replicator.lacks_committed(node):
            return min(deadlines.batch_s, deadlines.heartbeat_s)
        return deadlines.heartbeat_s
