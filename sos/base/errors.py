"""Internal errors and process exit codes. S3 errors are in ``sos.s3.errors``. Pure."""

import errno
from collections.abc import Sequence
from typing import ClassVar, Final

from sos.base.text import advice

# scripts/reference.py copies the docstring of each exit code to docs/operating/recovery.md.
EXIT_USAGE: Final = 2
"""A flag, a setting, the seed list or a key is invalid, or a newer release wrote the data. The
command changed nothing."""

EXIT_BUG: Final = 70  # EX_SOFTWARE
"""An internal invariant is broken. The node stops so that replicas cannot diverge."""

EXIT_FULL: Final = 73  # EX_CANTCREAT
"""A write (not a sync) of the core found the disk full. A running node waits for free space and
restarts itself, so this code appears only if the node was being stopped."""

EXIT_DISK: Final = 74  # EX_IOERR
"""An I/O error occurred on the journal, the vote file or the catalog, or in the sync of a blob. The
next start checks the data. After a second error within ten minutes, the node refuses to start for
ten minutes. A full disk also gives this code at start, or when it makes a catalog commit fail."""

EXIT_SHORT: Final = 75  # EX_TEMPFAIL
"""The core ran out of file descriptors, threads or memory. The node restarts itself once, and exits
if that happens again within a minute."""

EXIT_DAMAGE: Final = 76
"""The node's own state failed a check, at start or while running, and the node could not rebuild
itself from its peers."""

EXIT_REMOVED: Final = 77  # EX_NOPERM
"""The node was removed from the cluster, or it has acknowledged writes that the majority lacks. A
restart does not help."""

# The resource that each errno reports as exhausted.
SHORTAGE_ERRNOS: Final = {
    errno.EMFILE: "file descriptors",
    errno.ENFILE: "file descriptors",
    errno.ENOMEM: "memory",
}
# The disk failed to read or write, or the file system (ext4, XFS) found its metadata corrupt. Only
# Linux has EUCLEAN.
DISK_FAULT_ERRNOS: Final = tuple(
    number for number, name in errno.errorcode.items() if name in ("EIO", "EUCLEAN", "EBADMSG")
)
_NO_THREAD: Final = "can't start new thread"  # CPython has no exception type for this.

# The marker file that a process leaves in the data directory when it exits because of damage. The
# next start then treats the directory as damaged.
DAMAGE_NOTE_NAME: Final = "damaged"


class SosError(Exception):
    """The base class of all errors that SOS raises deliberately."""


class CredentialMissing(SosError):
    """A command was given no credential with which it may run."""

    exit_code = EXIT_USAGE


class Unavailable(SosError):
    """The request was certainly **not** applied, so it is safe to retry."""


class NoMajority(Unavailable):
    """No leader with a majority, or no write quorum, responded in time."""


class SlowDisk(Unavailable):
    """Enough members respond, but a disk did not finish in time."""


class ReplicasUnreachable(Unavailable):
    """No node that may have an intact replica of a blob answered."""


class NodeUnavailable(Unavailable):
    """This node cannot serve the request. Clients see the message, so it names no node or path."""


class MembersChanged(Unavailable):
    """A blob write missed its quorum because the members changed. Retry with the new ones."""


class NodeFull(Unavailable):
    """This node's disk is full, so it cannot replicate the log until space is freed."""


class QueueFull(Unavailable):
    """The request queue is full. This is the only error for which clients should slow down."""


class StorageFull(Unavailable):
    """Too many disks are full, nearly full or out of service. Nothing was stored."""


class BodyDoesNotFit(StorageFull):
    """The announced size exceeds the free space. Clients see the message."""


class Shortage(Unavailable):
    """A library ran out of memory, descriptors or reader slots. This does not imply corruption."""


class ExcessiveClockSkew(Unavailable):
    """This node's clock differs from those of its peers, and the operation depends on the time."""


class ClockFarAhead(Unavailable):
    """The clock is far ahead of the trusted time, and the write would start a retention."""


class FeatureNotEnabled(Unavailable):
    """The operation needs a higher feature level than the cluster has. Nothing was proposed."""


class NotAllowed(SosError):
    """Authorization failed, and nothing was proposed. ``answer`` is the error for the client."""

    def __init__(self, answer: Exception) -> None:
        super().__init__(str(answer))
        self.answer = answer


class Refusal(ValueError):
    """An operator's well-formed request is refused. The admin port answers with ``status``."""

    status: ClassVar[int]


class NotFound(Refusal):
    """The request names something that does not exist."""

    status = 404


class Conflict(Refusal):
    """The current state forbids the request."""

    status = 409


class OutcomeUnknown(SosError):
    """The request may have been applied. Only its stored result or its deadline may resolve it."""


class Corruption(SosError):
    """Stored bytes fail their checksum. The replica is quarantined and another is read."""


class BlobLost(Corruption):
    """No member has an intact replica of a blob. Only a backup can bring its bytes back."""


class CorruptRow(Corruption):
    """A catalog row fails its checksum. Unlike a lost or stale page, every read detects this."""

    def __init__(self, message: str, row_key: bytes, value: bytes) -> None:
        super().__init__(message)
        self.row_key = row_key
        self.value = value


class StartRefused(SosError):
    """The node cannot start. The message is one line, and is shown without a traceback.

    The message is ``cause``, followed by ``separator`` and ``advice`` if there is advice. Pass the
    next step as ``advice`` if some callers replace it with their own, as `sos recover` does.
    """

    def __init__(
        self, cause: str, *, exit_code: int = EXIT_USAGE, advice: str = "", separator: str = ": "
    ) -> None:
        super().__init__(f"{cause}{separator}{advice}" if advice else cause)
        self.cause = cause
        self.advice = advice
        self.exit_code = exit_code


class ConfigProblems(StartRefused):
    """The configuration is invalid. ``problems`` has one line for each problem."""

    def __init__(self, problems: Sequence[str]) -> None:
        super().__init__("; ".join(problems))
        self.problems = tuple(problems)


class FatalStop(SosError):
    """The process must exit now with ``exit_code``, and must not acknowledge anything more."""

    def __init__(self, message: str, *, exit_code: int) -> None:
        super().__init__(message)
        self.exit_code = exit_code


def cause_of(error: BaseException) -> str:
    """Return the message of ``error``, without the advice that a ``StartRefused`` carries."""
    return error.cause if isinstance(error, StartRefused) else str(error)


def is_shortage(error: BaseException | None) -> bool:
    """Whether ``error`` or one of its causes is a lack of descriptors, memory or threads.

    Such an error indicates neither a disk fault nor a bug.
    """
    seen: set[int] = set()  # ``raise error from error`` makes an error its own cause.
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        is_errno = isinstance(error, OSError) and error.errno in SHORTAGE_ERRNOS
        is_thread = isinstance(error, RuntimeError) and str(error) == _NO_THREAD
        if is_errno or is_thread or isinstance(error, MemoryError | Shortage):
            return True
        error = error.__cause__
    return False


def forget_frames(error: BaseException) -> None:
    """Drop the traceback and the causes of an error that has been handled.

    A task or a stream often keeps its error, whose frames refer to it in turn. Such a cycle would
    keep the frames' buffers in memory until a garbage collection.
    """
    causes = error.__cause__, error.__context__
    error.__traceback__ = error.__cause__ = error.__context__ = None
    for cause in filter(None, causes):
        forget_frames(cause)


def shortage_of(error: OSError) -> Unavailable | None:
    """The request error for ``error`` if it is a lack of descriptors or memory, else None."""
    what = SHORTAGE_ERRNOS.get(error.errno or 0)
    return None if what is None else Unavailable(f"out of {what}")


def first_error(group: ExceptionGroup[Exception]) -> Exception:
    """Pick one error to represent ``group``. Unexpected errors come first, so bugs stay visible."""
    expected, others = group.split((Unavailable, Corruption))
    rest: ExceptionGroup[Exception] | None = others or expected
    assert rest is not None
    error: Exception = rest
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return error


class NewerFormat(FatalStop):
    """A valid file or log entry was written by a newer release. It is left untouched.

    This is a FatalStop because such an entry can also arrive from a peer while the node runs.
    """

    def __init__(self, what: str, version: str) -> None:
        super().__init__(
            f"{what} was made by a newer sos ({version}): use that version", exit_code=EXIT_USAGE
        )


class JournalDamaged(StartRefused):
    """The journal or vote file is corrupt. The node may have lost a vote, so it must not vote."""

    def __init__(self, cause: str) -> None:
        super().__init__(cause, exit_code=EXIT_DAMAGE, advice=advice.REJOIN_ADVICE)


class DiskFull(SosError, OSError):
    """A write failed with ENOSPC or EDQUOT. No part of it counts, and the caller may retry."""


class NodeRemoved(FatalStop):
    """A committed member list removed this node. It may finish its requests before it exits."""

    def __init__(self, message: str) -> None:
        super().__init__(message, exit_code=EXIT_REMOVED)


class MajorityLostWrites(FatalStop):
    """This node has acknowledged entries that a majority lacks.

    Its directory must be neither used nor emptied until an operator decides what to do.
    """

    def __init__(self, why: str) -> None:
        super().__init__(f"{why}: {advice.KEEP_ADVICE}", exit_code=EXIT_REMOVED)
