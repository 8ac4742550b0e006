"""This member's record of its last full comparison, which outlives leaders and clean stops.

See docs/internals/blob-lifecycle.md, "Compared members".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from sos.cluster.peers.messages import Compared, Comparison

_BOOT_SHIFT_BITS: Final = 32


class InventoryState:
    """Whether the catalog's account of this member's files can be trusted."""

    def __init__(self, boot: int, kept: Comparison | None) -> None:
        """``kept`` comes from the mark of a clean stop."""
        # A leader discards its own result, and cancels this member's jobs, whenever this changes.
        self.generation = boot << _BOOT_SHIFT_BITS
        self.comparison = kept  # None if a replica may have been lost without a report since.
        # A snapshot of the whole disk includes a valid mark, so the catalog must be checked too.
        self.may_be_rolled_back = kept is not None

    def invalidate(self) -> None:
        """Require a full comparison. One that is running does not count."""
        self.generation += 1
        self.comparison = None

    def on_gateway_exit(self, *, has_reported_losses: bool) -> None:
        if has_reported_losses:
            self.generation += 1
        else:
            self.invalidate()

    def take_result(self, result: Compared) -> None:
        """Keep the result of a comparison that the leader ordered, unless it is outdated."""
        if result.inventory_generation == self.generation:
            self.comparison = result.comparison

    def note_pass(self, began_at_ms: int) -> None:
        """Renew a valid comparison. A routine pass may span a crash, so it never creates one."""
        if self.comparison is not None:
            self.comparison = replace(self.comparison, began_at_ms=began_at_ms)
