"""Internal errors: what a part may raise to the part above it. S3 errors live in ``sos.s3.errors``. Pure."""

from __future__ import annotations

import errno
from typing import Final

EXIT_USAGE: Final = 2  # wrong flags, configuration, seed list, key: nothing was written
# EX_CANTCREAT: a write of the core, and no sync, found no room; its supervisor waits for some.
EXIT_FULL: Final = 73
EXIT_DISK: Final = 74  # EX_IOERR: an I/O error on journal, vote, catalog or blob sync
EXIT_SHORT: Final = 75  # EX_TEMPFAIL: no descriptor or no memory for what must be written
EXIT_DAMAGE: Final = 76  # the node's own state failed its checks at start or while running
# EX_NOPERM: a committed member list removed this node: starting it again is of no use.
EXIT_REMOVED: Final = 77
EXIT_BUG: Final = 70  # EX_SOFTWARE: an invariant of ours is broken; stopping keeps replicas equal
# Each with what there is too little of.
SHORTAGE_ERRNOS: Final = {
    errno.EMFILE: "file descriptors",
    errno.ENFILE: "file descriptors",
    errno.ENOMEM: "memory",
}
# The disk cannot read or write it, or the file system (ext4, XFS) found its own notes about it damaged.
# Only Linux has EUCLEAN.
DISK_FAULT_ERRNOS: Final = (errno.EIO, getattr(errno, "EUCLEAN", errno.EIO), errno.EBADMSG)
_NO_THREAD: Final = "can't start new thread"  # CPython has no type for it

# In a data directory: a note, left before the process ends, that makes the next start take the directory as damaged.
DAMAGE_NOTE_NAME: Final = "damaged"

# What a person does with a node that lost its promises, if it does not come back as an empty member by itself.
LOST_DIRECTORY_ADVICE: Final = (
    "the only member of a cluster has nobody to heal it: put back what is missing, or go on with what is left: "
    "`sos recover DIR --only NAME` says what that is"
)
REJOIN_ADVICE: Final = (
    "a member of a cluster comes back as an empty one by itself when it is started with its --seeds, or by "
    f"`sos rejoin DIR`; {LOST_DIRECTORY_ADVICE}"
)

# `sos doctor` knows a warning by them.
NO_WRITES_WORDS: Final = "takes writes, and has completed none"

# Before anybody gives up blobs of which no member has a good copy.
OTHER_COPIES_ADVICE: Final = (
    "a node that is no member now may still have them: start one that went down while it healed; on one that was removed, or "
    "left out by `sos recover`: `sos rejoin DIR`, start it, `sos member add`"
)

# To whoever knows writes that a majority forgot.
KEEP_ADVICE: Final = (
    "keep this directory, it may have the only copy of acknowledged writes. What to do: docs/operations.md, "
    '"Disks that were put back"'
)


class SosError(Exception):
    """Base of everything SOS raises on purpose."""


class Unavailable(SosError):
    """The request was certainly **not** applied: no leader, queue full, no write quorum. Safe to retry."""


class NoMajority(Unavailable):
    """No leader that a majority follows, or no write quorum, answered in time."""


class ReplicasUnreachable(Unavailable):
    """No node that may have an intact replica of a blob answered."""


class NodeUnavailable(Unavailable):
    """This node cannot serve the request. Clients see the message, so it names no node or path."""


class MembersChanged(Unavailable):
    """Too few took a blob of those that were members when it began; another attempt goes to those of now."""


class NodeFull(Unavailable):
    """The disk of this node is full: it cannot follow the others until there is space."""


class QueueFull(Unavailable):
    """More requests wait than are taken: the one case in which fewer of them would help."""


class StorageFull(Unavailable):
    """Disks are full or nearly so. Nothing counts as stored."""


class Shortage(Unavailable):
    """A library lacks memory, descriptors or slots: that says nothing of what it was to read."""


class ClockOff(Unavailable):
    """The clock of this node differs from the others', and the change would be dated or judged by it."""


class NotYet(Unavailable):
    """Some node of the cluster runs a release that does not know this operation: nothing was proposed."""


class NotAllowed(SosError):
    """Who asks may not do that: nothing was proposed. ``answer``: the error that the client is told."""

    def __init__(self, answer: Exception) -> None:
        super().__init__(str(answer))
        self.answer = answer


class OutcomeUnknown(SosError):
    """The request was perhaps applied: only its own stored result, or the deadline, may answer it."""


class Corruption(SosError):
    """Stored bytes fail their digest: this copy goes to quarantine, another one is read."""


class BadRow(Corruption):
    """A row of the catalog fails its checksum. Every read of it notices that, unlike a page that is lost or of another time."""

    def __init__(self, message: str, row_key: bytes, value: bytes) -> None:
        super().__init__(message)
        self.row_key = row_key
        self.value = value


class StartRefused(SosError):
    """The node cannot start. ``str(self)`` is one line that says what to do; no traceback is shown."""

    def __init__(self, message: str, *, exit_code: int = EXIT_USAGE) -> None:
        super().__init__(message)
        self.exit_code = exit_code


class FatalStop(SosError):
    """The process must end now, with ``exit_code``, and acknowledge nothing more (design, section 11)."""

    def __init__(self, message: str, *, exit_code: int) -> None:
        super().__init__(message)
        self.exit_code = exit_code


def is_shortage(error: BaseException | None) -> bool:
    """Whether ``error``, or what caused it, is a lack of descriptors, memory or threads: no disk and no bug is to blame."""
    seen: set[int] = set()  # ``raise error from error`` makes one its own cause
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        is_told = isinstance(error, OSError) and error.errno in SHORTAGE_ERRNOS
        is_thread = isinstance(error, RuntimeError) and str(error) == _NO_THREAD
        if is_told or is_thread or isinstance(error, MemoryError | Shortage):
            return True
        error = error.__cause__
    return False


def shortage_of(error: OSError) -> Unavailable | None:
    """What ``error`` means for a request, if it is a lack of descriptors or memory."""
    what = SHORTAGE_ERRNOS.get(error.errno or 0)
    return None if what is None else Unavailable(f"out of {what}")


def first_error(group: ExceptionGroup[Exception]) -> Exception:
    """One error that stands for all; a bug of ours stays one."""
    expected, others = group.split((Unavailable, Corruption))
    rest: ExceptionGroup[Exception] | None = others or expected
    assert rest is not None
    error: Exception = rest
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return error


class MadeByNewer(FatalStop):
    """A sound file or log entry of a release after this one: no damage, and nothing of it is touched.

    A FatalStop, for it may also come from a peer while the node runs.
    """

    def __init__(self, what: str, version: str) -> None:
        super().__init__(
            f"{what} was made by a newer sos ({version}): use that version", exit_code=EXIT_USAGE
        )


class JournalDamaged(StartRefused):
    """Journal or vote fail their checks: this node may have forgotten a vote, so it must not vote."""

    def __init__(self, message: str) -> None:
        super().__init__(message, exit_code=EXIT_DAMAGE)


class DiskFull(SosError, OSError):
    """No space for a write (ENOSPC, EDQUOT). Nothing of it counts; the caller may try again later."""


class Removed(FatalStop):
    """A committed member list removed this node: it harms nobody, so it may answer what is under way before it ends."""

    def __init__(self, message: str) -> None:
        super().__init__(message, exit_code=EXIT_REMOVED)


class MajorityForgot(FatalStop):
    """This node has acknowledged entries that a majority lacks: no start may use or empty its directory without a person."""

    def __init__(self, why: str) -> None:
        super().__init__(f"{why}: {KEEP_ADVICE}", exit_code=EXIT_REMOVED)


def without_advice(why: str) -> str:
    """What was found, where `REJOIN_ADVICE` is not what a person has to do."""
    return why.removesuffix(REJOIN_ADVICE).rstrip(" :;")
