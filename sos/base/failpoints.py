"""Named points between side effects, at which a test can crash, fail or pause a process.

Each process calls ``arm`` once with the value of ``SOS_FAILPOINTS``. Failpoints do nothing unless
the node also runs in test mode. The value is a list of ``NAME=ACTION[:COUNT][@GATE]``, separated by
``;``:

- ACTION is ``kill`` (SIGKILL to this process), ``eio`` or ``enospc`` (raise that OSError), or
  ``pause:FILE`` (create FILE and wait until it is removed).
- COUNT is the number of the hit that triggers the action. The default is 1.
- With ``@GATE``, hits count only while the file GATE exists. A test can thus arm a running node.

The list may also contain ``told=FILE``. A failpoint appends its name to FILE before it acts, so a
test can check that the failpoint was triggered.
"""

import errno
import os
import time
from enum import Enum
from typing import Final

from msgspec import Struct

from sos.base.errors import DiskFull, StartRefused

NAMES: Final = frozenset(
    {
        "put.spool.created",
        "put.spool.written",
        "put.spool.synced",
        "put.replicate.sent",
        "put.replicate.one_ack",
        "put.replicate.quorum",
        "put.blob.renamed",
        "put.blob.dirsynced",
        "raft.propose.before",
        "raft.propose.after",
        "journal.append.before_sync",
        "journal.append.after_sync",
        "journal.segment.switch",
        "vote.before_save",
        "vote.after_save",
        "apply.before_txn",
        "apply.in_command",
        "apply.in_txn",
        "apply.after_commit",
        "ack.before_send",
        "read.in_view",
        "delete.after_commit",
        "gc.before_unlink",
        "snapshot.before_rename",
        "snapshot.after_rename",
        "install.before_swap",
        "install.after_swap",
        "install.journal_half",
        "compact.before_unlink",
        "compact.after_unlink",
        "catalog.compact.copied",
        "join.before_formed",
        "join.after_formed",
        "member.entry.before",
        "member.entry.after",
        "migration.step",
        "resync.blob.partial",
        "resync.bundle.synced",
        "resync.bundle.renamed",
        "resync.before_report",
        "resync.catalog.half",
        "erasure.fragment.partial",
        "erasure.arrival.synced",
        "erasure.before_commit",
        "erasure.after_commit",
        "scrub.found",
        "scrub.put_away",
        "restore.after_marker",
        "restore.blob.partial",
        "restore.rows.written",
        "restore.before_identity",
        "restore.before_complete",
        "restore.drive.released",
        "restore.missing.sent",
        "restore.bucket.created",
        "restore.bucket.stored",
        "restore.bucket.before_settings",
        "import.bucket_created",
        "import.stored",
        "import.before_resume",
        "cleanup.deleted",
        "convert.before_finish",
        "grow.checked",
        "grow.recorded",
        "grow.replicas_set",
        "key_delivery.generated",
        "wipe.before_identity",
        "wipe.after_identity",
        "wipe.after_part",
        "wipe.before_note_removed",
        "backup.config.written",
        "backup.hold.begun",
        "backup.snapshot.taken",
        "backup.rows.written",
        "backup.pack.before_write",
        "backup.pack.written",
        "backup.index.written",
        "backup.manifest.before_write",
        "backup.manifest.written",
        "prune.planned",
        "prune.manifest.deleted",
        "prune.rows.deleted",
        "prune.pack.copied",
        "prune.pack.condemned",
        "prune.pack.deleted",
    }
)
_REPORT_KEY: Final = "told"
_SIGKILL: Final = 9  # Windows lacks the name, and also ends a process at once for this number.
_PAUSE_POLL_S: Final = 0.005


class Action(Enum):
    """What an armed failpoint does."""

    KILL = "kill"
    EIO = "eio"
    ENOSPC = "enospc"
    PAUSE = "pause"


class _Armed(Struct, kw_only=True):
    action: Action
    file: str
    hits_left: int
    gate: str  # Empty if every hit counts.


# This state is global, because a failpoint affects the whole process. It is empty outside tests.
_armed: dict[str, _Armed] = {}
_reached: set[str] = set()
_report_files: list[str] = []  # The files given as ``told=FILE``.


def hit(name: str) -> None:
    """Mark that execution has reached ``name``. Raises: OSError or DiskFull, if armed to do so."""
    if _armed:
        _act(name)


def arm(specification: str | None, *, test_mode: bool) -> None:
    """Replace the armed failpoints with those in ``specification``.

    Raises: StartRefused for an unknown name or action. This also applies without ``test_mode``, so
    that a misspelling is never ignored.
    """
    armed, report_files = _parse(specification or "")
    _armed.clear()
    _reached.clear()
    _report_files.clear()
    if test_mode:
        _armed.update(armed)
        _report_files.extend(report_files)


def reached() -> frozenset[str]:
    """The failpoints that were hit since ``arm``. Hits are recorded only while one is armed."""
    return frozenset(_reached)


def _act(name: str) -> None:
    assert name in NAMES, f"failpoint {name} is not in the list"
    _reached.add(name)
    point = _armed.get(name)
    if point is None or (point.gate and not os.path.exists(point.gate)):
        return
    point.hits_left -= 1
    # Another thread may hit the failpoint before the kill takes effect, and must not pass either.
    if point.hits_left > 0 or (point.hits_left < 0 and point.action is not Action.KILL):
        return
    for path in _report_files:
        _report(path, name)
    match point.action:
        case Action.KILL:
            os.kill(os.getpid(), _SIGKILL)
        case Action.EIO:
            raise OSError(errno.EIO, f"failpoint {name}")
        case Action.ENOSPC:
            raise DiskFull(errno.ENOSPC, f"failpoint {name}")
        case Action.PAUSE:
            _pause(point.file)


def _report(path: str, name: str) -> None:
    """Append ``name`` as one line. This is atomic even if several processes write."""
    file = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o600)
    try:
        os.write(file, f"{name}\n".encode())
    finally:
        os.close(file)


def _pause(path: str) -> None:
    """Create ``path`` to signal that the failpoint was reached, and wait until it is removed."""
    os.close(os.open(path, os.O_CREAT | os.O_WRONLY, 0o600))
    while os.path.exists(path):
        time.sleep(_PAUSE_POLL_S)


def _parse(specification: str) -> tuple[dict[str, _Armed], list[str]]:
    """Return the failpoints by name, and the files given as ``told=FILE``."""
    armed: dict[str, _Armed] = {}
    report_files: list[str] = []
    for part in filter(None, (part.strip() for part in specification.split(";"))):
        name, _, action = part.partition("=")
        if name == _REPORT_KEY and action:
            report_files.append(action)
            continue
        if name not in NAMES:
            raise StartRefused(
                f"SOS_FAILPOINTS: no failpoint is named {name!r}: see sos/base/failpoints.py"
            )
        armed[name] = _parse_action(part, action)
    return armed, report_files


def _parse_action(part: str, text: str) -> _Armed:
    text, _, gate = text.partition("@")
    word, *rest = text.split(":")
    file = ""
    if word == Action.PAUSE.value and rest:
        file, *rest = rest
    count = rest[0] if rest else "1"
    known = any(word == action.value for action in Action)
    complete = bool(file) == (word == Action.PAUSE.value)
    if not known or not complete or len(rest) > 1 or not count.isdecimal() or int(count) < 1:
        raise StartRefused(
            f"SOS_FAILPOINTS: {part!r} is not NAME=kill|eio|enospc|pause:FILE, optionally "
            "followed by :COUNT and @GATE"
        )
    return _Armed(action=Action(word), file=file, hits_left=int(count), gate=gate)
