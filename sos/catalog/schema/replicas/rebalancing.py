"""The position of the rebalancing pass, from which a new leader continues. Pure."""

from __future__ import annotations

from sos.base.values import value


@value()
class RebalancePass:
    """How far the pass for one placement has come.

    The placement is identified by the policy's ``revision`` and by ``joined_index``, the log index
    at which the newest member was added. The latter also covers a wiped member's return.
    """

    revision: int
    joined_index: int
    after: bytes | None = b""  # The last blob id that was handled, or None at the end.
    blobs_done: int = 0
    bytes_moved: int = 0
    has_skipped: bool = False  # Some blob could not be moved, so the pass is repeated later.

    def covers(self, other: RebalancePass) -> bool:
        """Return whether ``other`` is a pass for the same placement, or for an older one."""
        return self.revision >= other.revision and self.joined_index >= other.joined_index


@value()
class RecordRebalance:
    """Store the position of the pass, unless a pass for a newer placement has begun."""

    state: RebalancePass
