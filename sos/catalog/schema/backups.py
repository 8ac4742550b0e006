"""The records of GC holds, of the last backup and of lifecycle pauses. Pure.

See docs/internals/blob-lifecycle.md, "Holds".
"""

from typing import Annotated, Final

from msgspec import Struct

from sos.catalog.schema.fields import ID_BYTES, fixed_bytes
from sos.shared.since import StoredEnum

HOLDS_MAX: Final = 64

HoldId = Annotated[bytes, fixed_bytes(ID_BYTES)]


class GcHold(Struct, frozen=True, kw_only=True):
    """Keeps the file of every blob that was referenced at or after log ``index``.

    Once it has a ``snapshot_index``, it keeps only the blobs that this snapshot can reference.
    """

    hold: HoldId
    index: int
    lease_s: int
    renewals: int = 0
    snapshot_index: int | None = None  # Since level 19.

    def keeps(self, first_index: int, released_index: int) -> bool:
        """Return whether the backup may need a file that was unlisted at ``released_index``.

        ``first_index`` is the log index at which the upload of the blob began. For a fragment, it
        is that of the parent blob. The blob was committed after that index, so a snapshot at or
        below the index cannot reference the blob.
        """
        if self.snapshot_index is None:
            return self.index < released_index
        return first_index < self.snapshot_index < released_index


class CompletedBackup(Struct, frozen=True, kw_only=True):
    """A backup of the catalog at ``index``. It omits the destination, which may hold a secret."""

    finished_ms: int
    index: int
    size_bytes: int


class BackupState(Struct, frozen=True, kw_only=True):
    """The holds of the running backups, oldest first, and the backup that completed last."""

    holds: tuple[GcHold, ...] = ()
    last: CompletedBackup | None = None

    def find(self, hold: bytes) -> GcHold | None:
        """Return the hold with this id, unless it has ended."""
        return next((held for held in self.holds if held.hold == hold), None)


class PauseReason(StoredEnum):
    """What paused lifecycle rules. Values are stored: never reuse one."""

    OPERATOR = 1
    RESTORE = 2
    IMPORT = 3
    MIRROR = 4  # The end of a mirror.
    ROLLBACK = 5  # Since level 15.


class LifecyclePause(Struct, frozen=True, kw_only=True):
    """While this row exists, lifecycle rules expire nothing in its bucket, or in the cluster."""

    reason: PauseReason
    since_ms: int
