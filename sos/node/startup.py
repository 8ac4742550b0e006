"""What happens before a core takes part: lock, identity, damage checks, catalog, journal.

A directory that fails its checks ends the node with one line and an exit code; unless it is the only member, it
comes back as a wiped one (``returning``).
"""

from __future__ import annotations

import os
import select
import shutil
import signal
from collections.abc import Set
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from sos.base.clock import Clock, IdSource
from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_SHORT,
    EXIT_USAGE,
    REJOIN_ADVICE,
    Corruption,
    MadeByNewer,
    StartRefused,
    Unavailable,
    is_shortage,
)
from sos.base.limits import DEDUPE_ENTRIES
from sos.catalog.integrity import check_markers
from sos.catalog.integrity.probe import probe
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.model import FormationRecord, NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import COMPACTED_FILE, LmdbError, has_pointer
from sos.cluster.bootstrap.formation_record import is_root_pair_of
from sos.cluster.bootstrap.identity import (
    IDENTITY_NAME,
    LOCK_NAME,
    PARTS,
    DataDirectory,
    Empty,
    Formed,
    lock_directory,
)
from sos.cluster.recovery.rebuild import load_or_return
from sos.config.loader import Config, Secrets
from sos.host.disk import Disk, Lock, is_disk_fault, misplaced
from sos.host.disk_sizes import disk_sizes
from sos.host.process.parent_death import die_with_parent
from sos.link.path import SOCKET_NAME
from sos.raft.log.journal import FileJournal, open_journal
from sos.raft.transport.boot_numbers import BOOTS_NAME

_PROBE_S_MAX: Final = 60.0
_SUSPECT_S_MAX: Final = 3600.0  # all of it is read, however large
_PROBE_BYTES: Final = 4096  # of its answer: a pipe takes so many in one piece


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenDirectory:
    """A locked data directory whose identity counts this start."""

    lock: Lock
    directory: DataDirectory
    is_new: bool  # this start made the identity
    listed: Set[NodeId] | None = None  # the members, as far as its catalog could be asked


def open_directory(config: Config, *, disk: Disk, ids: IdSource, clock: Clock) -> OpenDirectory:
    """Lock the directory, load or make its identity, raise its boot number. Raises: StartRefused."""
    path = config.node.data
    lock = lock_directory(disk, path)
    with suppress(OSError):  # before anything is written: it may have taken the last room
        os.unlink(os.path.join(path, "catalog", COMPACTED_FILE))
    directory = load_or_return(config, disk=disk, ids=ids, clock=clock)
    is_new = directory is None
    if directory is None:
        directory = DataDirectory.create(disk, path, name=config.node.name, ids=ids)
    formation = directory.identity.formation
    if isinstance(formation, Formed):
        record = decode_formation(formation.record)
        check_root_keys(config.secrets, record)
        if record.region != config.s3.region:
            raise StartRefused(
                f"--region {config.s3.region}: this cluster was formed with region {record.region}; "
                f"start every node with --region {record.region}"
            )
    directory.raise_boot()
    return OpenDirectory(lock=lock, directory=directory, is_new=is_new)


def check_inodes(path: str) -> None:
    """Before all else: a start takes a name whose inode has rotted for absent, and its part for lost.

    Raises: OSError, of a failing disk or a shortage; what else is wrong is said where it is met.
    """
    for directory in (path, *(os.path.join(path, part) for part in PARTS)):
        try:
            for name in os.listdir(directory):
                with suppress(FileNotFoundError):
                    os.lstat(os.path.join(directory, name))
        except OSError as error:
            if is_disk_fault(error) or is_shortage(error):
                raise


def check_parts(directory: DataDirectory) -> None:
    """Raises: StartRefused when this incarnation has lost what it promised. A successor has nothing yet."""
    wiped = () if directory.damage is not None else directory.wiped_parts()
    if wiped:
        raise StartRefused(
            f"{', '.join(map(directory.part, wiped))} is missing or of another incarnation, so this node has "
            f"lost what it promised: {REJOIN_ADVICE}",
            exit_code=EXIT_DAMAGE,
        )


def remove_unpromised(opened: OpenDirectory, path: str) -> None:
    """Leave nothing of a first start that was refused before the node promised anything to anybody.

    The identity goes last: one without parts, that promised nothing, is simply completed by the next start.
    """
    if not opened.is_new or not isinstance(opened.directory.identity.formation, Empty):
        return
    try:
        if any(map(opened.directory.has_content, PARTS)):  # a person put it there meanwhile
            return
    except OSError:  # nobody can tell, and the reason of the refusal has yet to be told
        return
    for part in PARTS:
        shutil.rmtree(opened.directory.part(part), ignore_errors=True)
    for name in (BOOTS_NAME, IDENTITY_NAME, SOCKET_NAME, LOCK_NAME):
        if os.path.lexists(os.path.join(path, name)):
            os.unlink(os.path.join(path, name))


def check_root_keys(given: Secrets, record: FormationRecord) -> None:
    """Refuse a configured root pair that was never this cluster's. Raises: StartRefused."""
    access_key, secret_key = given.root_access_key, given.root_secret_key
    if access_key and not is_root_pair_of(record, access_key, secret_key):
        raise StartRefused(
            "SOS_ROOT_ACCESS_KEY or SOS_ROOT_SECRET_KEY differs from the cluster's: unset both (the "
            "cluster keeps its keys); `sos key rotate-root` replaces them"
        )


def has_catalog(directory: DataDirectory) -> bool:
    return has_pointer(Path(directory.part("catalog")))


def probe_catalog(directory: DataDirectory, *, will_serve: bool = False) -> frozenset[NodeId]:
    """Read the catalog's bones in a child first: on damage LMDB may end its process by a signal.

    ``will_serve``: as for ``probe``. Returns: the members that it lists.

    Forks, without exec: call it before there is a loop, a thread or an open environment. (A fresh
    interpreter would cost every start 0.3 s of CPU.) Raises: StartRefused.
    """
    path = directory.part("catalog")
    parent = os.getpid()
    try:
        reading, writing = os.pipe()
        child = os.fork()
    except OSError as error:
        why = f"no process can be had to read {path}: {error.strerror}"
        raise StartRefused(why, exit_code=EXIT_SHORT) from error
    if child == 0:
        _probe_and_exit(path, writing, parent, will_serve=will_serve)
    os.close(writing)
    poller = select.poll()
    poller.register(reading, select.POLLIN)
    limit_s = _SUSPECT_S_MAX if check_markers.is_suspect(Path(path)) else _PROBE_S_MAX
    is_answered = bool(poller.poll(limit_s * 1000))  # its words, or the end of the pipe
    text = os.read(reading, _PROBE_BYTES).decode(errors="replace") if is_answered else ""
    os.close(reading)
    if not is_answered:
        os.kill(child, signal.SIGKILL)
    _, status = os.waitpid(child, 0)
    code = os.waitstatus_to_exitcode(status)
    if not is_answered:
        check_markers.clear(Path(path))  # else no start would ever get further
        raise StartRefused(
            f"{path}: the disk did not answer within {limit_s:.0f} s", exit_code=EXIT_DISK
        )
    if code == -signal.SIGKILL:  # damage ends LMDB by other signals
        code, text = EXIT_SHORT, "its reader was killed, perhaps for want of memory (see `dmesg`)"
    if code in (EXIT_DISK, EXIT_SHORT):
        raise StartRefused(f"{path} cannot be read: {text}", exit_code=code)
    if code == EXIT_USAGE:
        raise StartRefused(text)
    if code != 0:
        reason = text or f"reading it ended with {code}"
        raise StartRefused(f"{path} is damaged: {reason}", exit_code=EXIT_DAMAGE)
    return frozenset(map(NodeId, text.split()))


def _probe_and_exit(path: str, writing: int, parent: int, *, will_serve: bool) -> NoReturn:
    """The child's whole life; no cleanup of the parent's runs in it."""
    code = EXIT_DAMAGE
    try:
        die_with_parent(parent)
        os.write(writing, " ".join(probe(path, will_serve=will_serve)).encode())
        code = 0
    except MadeByNewer as error:
        code = error.exit_code
        os.write(writing, str(error).encode()[:_PROBE_BYTES])
    except (MemoryError, Unavailable) as error:  # also a lack of address space or reader slots
        code = EXIT_SHORT
        os.write(writing, (str(error) or "there is too little memory").encode()[:_PROBE_BYTES])
    except (Corruption, OSError, LmdbError) as error:
        if isinstance(error, OSError) and not isinstance(error, FileNotFoundError):
            # A full or failing disk says nothing of what is on it.
            code = EXIT_SHORT if is_shortage(error) else EXIT_DISK
        if (refused := misplaced(error)) is not None:
            code = refused.exit_code
        os.write(writing, " ".join(str(refused or error).split()).encode()[:_PROBE_BYTES])
    finally:
        os._exit(code)


def open_log(config: Config, directory: DataDirectory, *, disk: Disk) -> FileJournal:
    """The journal of this incarnation. Raises: StartRefused when it is damaged."""
    sizes = disk_sizes(config)
    return open_journal(
        disk,
        directory.part("journal"),
        incarnation=directory.identity.incarnation,
        segment_bytes=sizes.segment,
        kept_bytes_min=sizes.journal_kept_min,
        kept_bytes_max=sizes.journal_kept_max,
    )


def is_unused(journal: FileJournal) -> bool:
    """Whether this incarnation took no entry and no vote yet."""
    return journal.last_index <= 1 and journal.getCurrentTerm() == 0


def open_catalog(
    directory: DataDirectory,
    record: FormationRecord,
    journal: FileJournal,
    dedupe_entries: int = DEDUPE_ENTRIES,
) -> CatalogStore:
    """The catalog, made from the formation record at the first start. Raises: StartRefused."""
    path = Path(directory.part("catalog"))
    if has_catalog(directory):
        try:
            return CatalogStore.open(path, dedupe_entries=dedupe_entries)
        except (Corruption, FileNotFoundError) as error:
            raise StartRefused(f"{path} is damaged: {error}", exit_code=EXIT_DAMAGE) from error
    if not is_unused(journal):
        raise StartRefused(
            f"{path} is empty, but the journal beside it is not: this node has lost its catalog: "
            f"{REJOIN_ADVICE}",
            exit_code=EXIT_DAMAGE,
        )
    return CatalogStore.create(path, record, dedupe_entries=dedupe_entries)
