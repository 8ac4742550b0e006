"""Checks of a data directory that both start-up and the recovery commands run."""

from collections.abc import Callable, Set
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_SHORT,
    EXIT_USAGE,
    StartRefused,
)
from sos.base.text.advice import REJOIN_ADVICE
from sos.catalog.integrity import check_markers
from sos.catalog.integrity.probe import probe_outcome
from sos.catalog.schema.model import NodeId
from sos.catalog.store.environment import has_pointer
from sos.cluster.bootstrap.identity import (
    DataDirectory,
)
from sos.host.process.child import child_command
from sos.host.process.fork import can_fork, forked_answer
from sos.host.process.progress import run_while_progressing
from sos.host.process.signals import is_crash, is_killed
from sos.host.storage.disk_interface import Lock
from sos.raft.log.journal import FileJournal

_STALL_S_MAX: Final = 60.0  # The check may take any time, as long as it makes progress.


class OpenDirectory(Struct, frozen=True, kw_only=True):
    """A locked data directory whose boot number has been incremented for this start."""

    lock: Lock
    directory: DataDirectory
    is_new: bool  # This start created the identity.
    listed: Set[NodeId] | None = None  # The members, if the catalog was readable.


def check_parts(directory: DataDirectory) -> None:
    """Raise StartRefused if this incarnation has lost its journal, catalog or blobs.

    The pending successor of a damaged directory passes, because it has no parts yet.
    """
    if directory.damage is not None:
        return
    wiped = directory.wiped_parts()
    if wiped:
        raise StartRefused(
            f"{', '.join(map(directory.part, wiped))} is missing or of another incarnation, so "
            "this node has lost its Raft log, catalog or replicas",
            exit_code=EXIT_DAMAGE,
            advice=REJOIN_ADVICE,
        )


def has_catalog(directory: DataDirectory) -> bool:
    return has_pointer(Path(directory.part("catalog")))


def probe_catalog(
    directory: DataDirectory,
    *,
    will_serve: bool = False,
    on_progress: Callable[[], object] = lambda: None,
) -> frozenset[NodeId]:
    """Check the catalog's structure in a child process, and return the members that it lists.

    A child is used because LMDB can crash with a signal on a corrupt file. The child first rolls
    back a crashed catalog, so the caller must hold the directory's lock. With ``will_serve``,
    corrupt inline bodies do not fail the check, because other members can repair them.

    Where it can, this function forks without exec, which saves 0.3 s of CPU at every start. Call it
    before any event loop or LMDB environment exists. Raises: StartRefused.
    """
    path = directory.part("catalog")
    try:
        exit_code, output = _run_probe(path, on_progress, will_serve=will_serve)
    except TimeoutError:
        # Withdraw the request for a full check. Otherwise every later start could hang on the
        # same page.
        check_markers.clear(Path(path))
        raise StartRefused(
            f"{path}: the disk did not answer within {_STALL_S_MAX:.0f} s", exit_code=EXIT_DISK
        ) from None
    except OSError as error:
        why = f"cannot start a process to read {path}: {error.strerror}"
        raise StartRefused(why, exit_code=EXIT_SHORT) from error
    text = output.decode(errors="replace")
    # A corrupt catalog crashes LMDB with other signals, so a kill is no sign of damage.
    if is_killed(exit_code):
        exit_code = EXIT_SHORT
        text = "its reader was killed, perhaps for lack of memory (see `dmesg`)"
    if exit_code in (EXIT_DISK, EXIT_SHORT):
        raise StartRefused(f"{path} cannot be read: {text}", exit_code=exit_code)
    if exit_code == EXIT_USAGE:
        raise StartRefused(text)
    if exit_code != 0:
        reason = text or f"reading it ended with {exit_code}"
        raise StartRefused(f"{path} is damaged: {reason}", exit_code=EXIT_DAMAGE)
    return frozenset(map(NodeId, text.split()))


def _run_probe(
    path: str, on_progress: Callable[[], object], *, will_serve: bool
) -> tuple[int, bytes]:
    if can_fork():
        work = partial(probe_outcome, path, will_serve=will_serve)
        return forked_answer(
            work, stall_s=_STALL_S_MAX, on_progress=on_progress, failure_code=EXIT_DAMAGE
        )
    command = child_command("sos.catalog.integrity.probe", "--start", path, str(int(will_serve)))
    child = run_while_progressing(command, stall_s=_STALL_S_MAX, on_progress=on_progress)
    if child.stdout or is_crash(child.returncode):
        return child.returncode, child.stdout
    # The interpreter could not start or was terminated, which says nothing about the catalog.
    last_line = child.stderr.strip().rpartition(b"\n")[2]
    return EXIT_SHORT, last_line or b"its reader ended with %d" % child.returncode


def is_journal_unused(journal: FileJournal) -> bool:
    """Return whether this incarnation has neither stored an entry nor voted."""
    return journal.last_index <= 1 and journal.getCurrentTerm() == 0
