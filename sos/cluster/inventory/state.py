"""This member's record of its last full comparison, which outlives leaders and clean stops.

See docs/internals/blob-lifecycle.md, "Compared members".
"""

from copy import replace
from typing import Final

from sos.cluster.peers.messages import Compared, Comparison

_BOOT_SHIFT_BITS: Final = 32


class InventoryState:
    """Tracks whether the catalog's list of this member's replicas can be trusted."""

    def __init__(self, boot: int, kept: Comparison | None) -> None:
        """``kept`` is the comparison from the previous run's clean mark, if any."""
        # When the generation changes, the leader discards its own record of the comparison and
        # cancels this member's jobs. It starts from the boot number, so every restart changes it.
        self.generation = boot << _BOOT_SHIFT_BITS
        self.comparison = kept  # None if a replica may have been lost without a report since.
        # A restored snapshot of the whole disk includes a valid clean mark. A kept comparison is
        # therefore on hold until the boot number has been checked against the catalog.
        self.may_be_rolled_back = kept is not None

    def invalidate(self) -> None:
        """Require a new full comparison. A comparison that is already running does not count."""
        self.generation += 1
        self.comparison = None

    def on_gateway_exit(self, *, has_reported_losses: bool) -> None:
        """Start a new generation.

        Keep the comparison only if the gateway reported all its losses.
        """
        if has_reported_losses:
            self.generation += 1
        else:
            self.invalidate()

    def take_result(self, result: Compared) -> None:
        """Keep the result of a comparison that the leader ordered, unless it is outdated."""
        if result.inventory_generation == self.generation:
            self.comparison = result.comparison

    def note_pass(self, began_at_ms: int) -> None:
        """Renew a valid comparison after a routine inventory pass.

        A routine pass may span a crash, so it never makes an invalid comparison valid.
        """
        if self.comparison is not None:
            self.comparison = replace(self.comparison, began_at_ms=began_at_ms)
