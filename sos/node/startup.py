"""What happens before a core takes part: lock, identity, damage checks, catalog, journal.

A directory that fails its checks ends the node with one line and an exit code; unless it is the only member, it
comes back as a wiped one (``returning``).
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

from sos.base.clock import Clock, IdSource
from sos.base.errors import (
    EXIT_DAMAGE,
    REJOIN_ADVICE,
    Corruption,
    StartRefused,
    is_shortage,
)
from sos.base.limits import DEDUPE_ENTRIES
from sos.catalog.schema.codec import decode_formation
from sos.catalog.schema.model import FormationRecord
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import COMPACTED_FILE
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
from sos.cluster.recovery.directory_checks import OpenDirectory, is_journal_unused
from sos.cluster.recovery.directory_checks import check_parts as check_parts  # moved
from sos.cluster.recovery.directory_checks import has_catalog as has_catalog
from sos.cluster.recovery.rebuild import load_or_return
from sos.config.loader import Config, Secrets
from sos.host.disk import Disk, is_disk_fault
from sos.host.disk_sizes import disk_sizes
from sos.link.path import SOCKET_NAME
from sos.raft.log.journal import FileJournal, open_journal
from sos.raft.transport.boot_numbers import BOOTS_NAME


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
    if not is_journal_unused(journal):
        raise StartRefused(
            f"{path} is empty, but the journal beside it is not: this node has lost its catalog: "
            f"{REJOIN_ADVICE}",
            exit_code=EXIT_DAMAGE,
        )
    return CatalogStore.create(path, record, dedupe_entries=dedupe_entries)
