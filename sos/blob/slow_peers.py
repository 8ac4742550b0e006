"""Members that answer probes and yet are late: their disks are slow, so writes do not wait for them.

Waiting for a third copy costs a write up to half of what it took. With a disk that takes 200 ms a sync every write paid that,
and in vain. Each copy is finished all the same, so each tells how its disk is doing now.
"""

from __future__ import annotations

from typing import Final

from sos.base.clock import Clock
from sos.catalog.schema.model import NodeId

SLOW_S: Final = 0.1  # behind the quorum; a busy but healthy member is some ten milliseconds late
# Of a write that waited for the copy: under full load a healthy member is later than SLOW_S, and waiting keeps it in step.
_BORNE_SHARE: Final = 0.25
_BELIEVED_S: Final = 10.0  # without news the next write waits again


class Lateness:
    """What one process saw of the members' disks, its own node's too."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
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
