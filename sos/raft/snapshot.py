"""The rules for installing a snapshot, which is a copy of the state machine sent out of band. Pure.

PySyncObj's own snapshots are not used. While one is in transit, the library commits whatever the
receiver's log contains, and it then discards acknowledged entries after the snapshot.
"""

from enum import Enum

from msgspec import Struct

from sos.raft.api import LogDetached, LogView

type BoundaryEntry = tuple[bytes, int, int]  # (command, index, term)


class SnapshotPoint(Struct, frozen=True, kw_only=True):
    """The log position of a snapshot at index S. Entries S-1 and S are sent with the snapshot."""

    index: int
    term: int
    entries: tuple[BoundaryEntry, BoundaryEntry]

    def __post_init__(self) -> None:
        before, last = self.entries
        assert (last[1], last[2]) == (self.index, self.term)
        assert before[1] == self.index - 1


class InstallDecision(Enum):
    """What to do with a received snapshot."""

    IGNORE = "ignore"  # This node has already committed the snapshot's index.
    RAISE_COMMIT = "raise_commit"  # The log contains entry S, so only the commit index advances.
    INSTALL = "install"


def decide_install(log: LogView, commit_index: int, point: SnapshotPoint) -> InstallDecision:
    """Decide how to use a snapshot (Raft paper, section 7).

    A log that contains the snapshot's last entry is kept, because later entries may be
    acknowledged.
    """
    if point.index <= commit_index:
        return InstallDecision.IGNORE
    if holds(log, point.index, point.term):
        return InstallDecision.RAISE_COMMIT
    return InstallDecision.INSTALL


def must_finish_install(
    log: LogView, applied: tuple[int, int], point: SnapshotPoint | None
) -> bool:
    """Whether a crash interrupted an install after the catalog swap and before the journal reset.

    ``point`` is the snapshot that the catalog started from, or None if it started from the
    formation record. If the catalog has applied entries since, the reset had completed, and a
    mismatch with the journal is corruption.
    """
    if point is None or applied != (point.index, point.term):
        return False
    if log.last_index < log.first_index:
        # An install never leaves the log empty. The journal was lost, along with the votes.
        return False
    # A snapshot is never installed before the start of the log. Such a catalog was rolled back.
    return point.index >= log.first_index and not holds(log, point.index, point.term)


def check_attached(log: LogView, applied: tuple[int, int]) -> None:
    """Check that the log contains the last applied entry.

    Raises: LogDetached if it does not, which means that this node has lost data.
    """
    if not holds(log, *applied):
        raise LogDetached(detached_message(log, applied))


def will_attach(log: LogView, applied: tuple[int, int], *, is_as_installed: bool) -> bool:
    """Whether a start with this log and state machine would pass ``check_attached``.

    ``is_as_installed`` means that the catalog is a snapshot and has applied nothing since.
    """
    if log.last_index < log.first_index:
        return applied[0] <= 1  # Start-up writes the first entry.
    return (is_as_installed and applied[0] >= log.first_index) or holds(log, *applied)


def detached_message(log: LogView, applied: tuple[int, int]) -> str:
    """Describe a log that does not contain the last applied entry."""
    return (
        f"catalog is at entry {applied[0]} of term {applied[1]}, which the journal "
        f"({log.first_index} to {log.last_index}) does not hold"
    )


def holds(log: LogView, index: int, term: int) -> bool:
    """Whether the log contains the entry with this index and term."""
    return log.first_index <= index <= log.last_index and log.term_at(index) == term
