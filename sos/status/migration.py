"""The progress of the migration that precedes serving (see ``sos.cluster.migration``). Pure."""

from enum import StrEnum

from msgspec import Struct


class MigrationStep(StrEnum):
    """The values are part of the status JSON."""

    WAITING = "waiting"  # For older peers to stop, for a majority, or for disk space.
    LEVEL = "level"
    INDEX = "index"
    PARTS = "parts"


class MigrationStatus(Struct, frozen=True, kw_only=True):
    step: str  # A value of ``MigrationStep``, or a step of a later release.
    text: str
    older: list[str] = []  # The names of the running peers whose release keeps this node waiting.
    blobs_done: int = 0
    blobs_total: int = 0  # 0 except while the holder index is built.

    @property
    def is_advancing(self) -> bool:
        return self.step != MigrationStep.WAITING

    @property
    def summary(self) -> str:
        """A description without names or sizes, for callers that are not authenticated."""
        share = f", {100 * self.blobs_done // self.blobs_total}%" if self.blobs_total else ""
        return f"the store is being migrated ({self.step}{share})"
