"""Checks of a data directory that both start-up and the recovery commands run."""

from __future__ import annotations

import os
import select
import signal
from collections.abc import Set
from pathlib import Path
from typing import Final, NoReturn

from sos.base.advice import REJOIN_ADVICE
from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_SHORT,
    EXIT_USAGE,
    Corruption,
    NewerFormat,
    StartRefused,
    Unavailable,
    is_shortage,
)
from sos.base.limits import MIB
from sos.base.values import value
from sos.catalog.integrity import check_markers
from sos.catalog.integrity.probe import probe
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import SCANNED_BYTES_MAX
from sos.catalog.store.environment import (
    DATA_FILE,
    LmdbError,
    generation_directory,
    has_pointer,
    read_pointer,
)
from sos.cluster.bootstrap.identity import (
    DataDirectory,
)
from sos.host.disk_interface import Lock
from sos.host.io_errors import misplaced_path_refusal
from sos.host.process.child import die_with_parent
from sos.raft.log.journal import FileJournal

_PROBE_S_MAX: Final = 60.0
_SCAN_S_PER_MIB: Final = 0.5  # An idle core scans the smallest rows over 20 times as fast.
_SUSPECT_S_MAX: Final = 3600.0  # A suspect catalog is read in full, however large it is.
_PROBE_BYTES: Final = 4096  # The child's answer is limited to what a pipe transfers atomically.


@value()
class OpenDirectory:
    """A locked data directory whose boot number has been incremented for this start."""

    lock: Lock
    directory: DataDirectory
    is_new: bool  # This start created the identity.
    listed: Set[NodeId] | None = None  # The members, if the catalog was readable.


def check_parts(directory: DataDirectory) -> None:
    """Raise StartRefused if this incarnation has lost its journal, catalog or blobs.

    The successor of a damaged directory has no parts yet, and passes.
    """
    wiped = () if directory.damage is not None else directory.wiped_parts()
    if wiped:
        raise StartRefused(
            f"{', '.join(map(directory.part, wiped))} is missing or of another incarnation, so "
            f"this node has lost what it promised: {REJOIN_ADVICE}",
            exit_code=EXIT_DAMAGE,
        )


def has_catalog(directory: DataDirectory) -> bool:
    return has_pointer(Path(directory.part("catalog")))


def probe_catalog(directory: DataDirectory, *, will_serve: bool = False) -> frozenset[NodeId]:
    """Check the catalog's structure in a child process, and return the members that it lists.

    A child is used because LMDB can crash with a signal on a corrupt file. ``will_serve`` is passed
    to ``probe``.

    This function forks without exec, which saves 0.3 s of CPU at every start. Call it before any
    event loop, thread or LMDB environment exists. Raises: StartRefused.
    """
    path = directory.part("catalog")
    parent = os.getpid()
    try:
        reading, writing = os.pipe()
        child = os.fork()
    except OSError as error:
        why = f"cannot start a process to read {path}: {error.strerror}"
        raise StartRefused(why, exit_code=EXIT_SHORT) from error
    if child == 0:
        _probe_and_exit(path, writing, parent, will_serve=will_serve)
    os.close(writing)
    poller = select.poll()
    poller.register(reading, select.POLLIN)
    limit_s = probe_limit_s(Path(path))
    is_answered = bool(poller.poll(limit_s * 1000))  # An answer and the end of the pipe both count.
    text = os.read(reading, _PROBE_BYTES).decode(errors="replace") if is_answered else ""
    os.close(reading)
    if not is_answered:
        os.kill(child, signal.SIGKILL)
    _, status = os.waitpid(child, 0)
    code = os.waitstatus_to_exitcode(status)
    if not is_answered:
        # Otherwise every later start would time out on the same full check.
        check_markers.clear(Path(path))
        raise StartRefused(
            f"{path}: the disk did not answer within {limit_s:.0f} s", exit_code=EXIT_DISK
        )
    if code == -signal.SIGKILL:  # Corruption crashes LMDB with other signals.
        code, text = EXIT_SHORT, "its reader was killed, perhaps for lack of memory (see `dmesg`)"
    if code in (EXIT_DISK, EXIT_SHORT):
        raise StartRefused(f"{path} cannot be read: {text}", exit_code=code)
    if code == EXIT_USAGE:
        raise StartRefused(text)
    if code != 0:
        reason = text or f"reading it ended with {code}"
        raise StartRefused(f"{path} is damaged: {reason}", exit_code=EXIT_DAMAGE)
    return frozenset(map(NodeId, text.split()))


def probe_limit_s(catalog: Path) -> float:
    """Return how long the startup check may take before the disk counts as hung."""
    if check_markers.is_suspect(catalog):
        return _SUSPECT_S_MAX
    try:
        file = generation_directory(catalog, read_pointer(catalog)) / DATA_FILE
        size_bytes = file.stat().st_size
    except (OSError, Corruption):
        return _PROBE_S_MAX  # The check reports this error.
    scanned_bytes = size_bytes if size_bytes <= SCANNED_BYTES_MAX else 0
    return _PROBE_S_MAX + _SCAN_S_PER_MIB * (scanned_bytes // MIB)


def _probe_and_exit(path: str, writing: int, parent: int, *, will_serve: bool) -> NoReturn:
    """The body of the child process. It exits without running the parent's cleanup."""
    code = EXIT_DAMAGE
    try:
        die_with_parent(parent)
        os.write(writing, " ".join(probe(path, will_serve=will_serve)).encode())
        code = 0
    except NewerFormat as error:
        code = error.exit_code
        os.write(writing, str(error).encode()[:_PROBE_BYTES])
    # This includes a lack of address space or reader slots.
    except (MemoryError, Unavailable) as error:
        code = EXIT_SHORT
        os.write(writing, (str(error) or "there is too little memory").encode()[:_PROBE_BYTES])
    except (Corruption, OSError, LmdbError) as error:
        if isinstance(error, OSError) and not isinstance(error, FileNotFoundError):
            # A full or failing disk does not imply that its data is corrupt.
            code = EXIT_SHORT if is_shortage(error) else EXIT_DISK
        if (refused := misplaced_path_refusal(error)) is not None:
            code = refused.exit_code
        os.write(writing, " ".join(str(refused or error).split()).encode()[:_PROBE_BYTES])
    finally:
        os._exit(code)


def is_journal_unused(journal: FileJournal) -> bool:
    """Return whether this incarnation has neither stored an entry nor voted."""
    return journal.last_index <= 1 and journal.getCurrentTerm() == 0
