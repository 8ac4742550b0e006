"""The drives of a store on one machine, as ``GET /status`` reports them. Pure."""

from enum import StrEnum
from typing import Final

from msgspec import Struct

from sos.base.reporting.log_text import printable


class DriveState(StrEnum):
    OK = "ok"
    STARTING = "starting"
    WAITING = "waiting"  # The drive is usable, but has not joined the store.
    REBUILDING = "rebuilding"
    RETIRING = "retiring"
    RETIRED = "retired"
    ABSENT = "absent"
    NOT_MOUNTED = "not_mounted"
    HIDDEN = "hidden"  # An empty file system is mounted over the drive's directory.
    READ_ONLY = "read_only"
    IO_ERRORS = "io_errors"
    HUNG = "hung"
    FOREIGN = "foreign"  # The path holds other files, another store, or a copy of another drive.
    OMITTED = "omitted"  # The command line lacks the path.
    FAILED = "failed"  # For any other reason.


_WORKING: Final = ("ok", "starting", "waiting", "rebuilding", "retiring", "retired")


class DriveStatus(Struct, frozen=True, kw_only=True):
    """One drive. The supervisor knows the fields up to ``reason``, and a node adds the others."""

    name: str = ""  # Empty if the path has never been a drive of this store.
    path: str  # As the operator gave it.
    inner_store: str = ""  # The data directory, if ``path`` is a converted volume.
    device: str = ""  # Such as /dev/sdb1. A missing drive keeps the last one that was seen.
    state: str = DriveState.OK  # A later release may add states.
    reason: str = ""  # Continues a sentence about the path.
    total_bytes: int | None = None
    free_bytes: int | None = None
    rebuilt_percent: int | None = None
    is_catching_up: bool = False  # The state is "starting", but the drive already runs.
    is_needed: bool = False  # The drive has failed, and the others may lack some of its data.
    remedy: str = ""
    should_wait: bool | None = None  # Whether waiting is the whole remedy.
    checked_at_ms: int | None = None  # The last test read, if the disk may sleep.
    is_unchecked: bool = False  # A cache answers the test read, so a failure can go unnoticed.

    @property
    def has_failed(self) -> bool:
        """Whether the drive is unusable for any reason. An unknown state counts as a failure."""
        return self.state not in _WORKING

    @property
    def is_settled(self) -> bool:
        """Whether the drive is in normal service, or has finished retiring."""
        return self.state in (DriveState.OK, DriveState.RETIRED)

    def describe(self) -> str:
        """Return the drive and its state as a sentence."""
        device = f" ({self.device})" if self.device else ""
        return printable(f"{self.path}{device} {self.reason or 'works'}")
