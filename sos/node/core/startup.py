"""Opens a core's data directory: the lock, the identity, the journal and the catalog.

If the directory fails a check, the node exits with a one-line message and an exit code. Unless it
is the only member, its next start rebuilds it (see ``sos.cluster.recovery.rebuild``).
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path

from sos.base.errors import EXIT_DAMAGE, EXIT_DISK, Corruption, FatalStop, StartRefused, is_shortage
from sos.base.limits import DEDUPE_ENTRIES
from sos.base.text.advice import REJOIN_ADVICE
from sos.base.timing.clock import Clock, IdSource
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
    Prepared,
    lock_directory,
)
from sos.cluster.recovery.directory_checks import OpenDirectory, has_catalog, is_journal_unused
from sos.cluster.recovery.rebuild import load_or_rebuild
from sos.config import addresses_file, root_keys_file
from sos.config.disk_sizes import disk_sizes
from sos.config.https_files import generated_ca
from sos.config.master_key import MasterKeys
from sos.config.model import Config, Secrets
from sos.host.filesystem.anchor import anchored
from sos.host.storage.disk_interface import Disk
from sos.host.storage.io_errors import is_disk_fault, start_refusal
from sos.link.address import SOCKET_NAME
from sos.net.address import local_address
from sos.node.core.host_name import take_host_name
from sos.node.startup.banner import admin_url, s3_url
from sos.raft.log.journal import FileJournal, open_journal
from sos.raft.transport.boot_numbers import BOOTS_NAME


def open_directory(config: Config, *, disk: Disk, ids: IdSource, clock: Clock) -> OpenDirectory:
    """Lock the directory, load or create its identity, and increment its boot number.

    Raises: StartRefused.
    """
    path = config.node.data
    lock = lock_directory(disk, path)
    # An unfinished compaction may have used the last free space, so its file is deleted before any
    # write.
    with suppress(OSError):
        os.unlink(anchored(os.path.join(path, "catalog", COMPACTED_FILE)))
    if config.hosts:
        take_host_name(config, disk=disk, ids=ids, clock=clock)
    directory = load_or_rebuild(config, disk=disk, ids=ids, clock=clock)
    is_new = directory is None
    if directory is None:
        directory = DataDirectory.create(disk, path, name=config.node.name, ids=ids)
    formation = directory.identity.formation
    check_formed_settings(config, directory)
    if directory.damage is None and (directory.is_new or isinstance(formation, Prepared)):
        _mark_root_keys_pending(disk, path)
    directory.raise_boot()
    return OpenDirectory(lock=lock, directory=directory, is_new=is_new)


def check_formed_settings(config: Config, directory: DataDirectory) -> None:
    """Compare the root keys and the region with the cluster's. Raises: StartRefused."""
    formation = directory.identity.formation
    if isinstance(formation, Formed):
        record = decode_formation(formation.record)
        if config.provisioning is None:  # Otherwise the configured pair replaces the stored one.
            check_root_keys(config.secrets, record, config.node.data)
        if record.region != config.s3.region:
            setting = "--region " if config.provisioning is None else "MINIO_SITE_REGION="
            raise StartRefused(
                f"{setting}{config.s3.region}: this cluster was formed with region "
                f"{record.region}; start every node with {setting}{record.region}"
            )


def _mark_root_keys_pending(disk: Disk, path: str) -> None:
    """Durably record that ``root-keys`` is still to be written. This must precede formation.

    Raises: StartRefused, FatalStop.
    """
    try:
        with suppress(FileExistsError):
            disk.create(os.path.join(path, root_keys_file.PENDING_NAME)).close()
        disk.fsync_directory(path)
    except OSError as error:
        stop = FatalStop(f"data directory {path}: {error}", exit_code=EXIT_DISK)
        raise start_refusal(path, error) or stop from error


def record_addresses(config: Config) -> None:
    """Let commands find this node through its data directory."""
    admin = config.admin
    s3 = config.s3

    def trusted(path: str) -> str:
        """A generated certificate may be renewed while a command runs, but its authority stays."""
        return path and (generated_ca(config.node.data, path) or os.path.abspath(path))

    addresses = addresses_file.NodeAddresses(
        admin_address=str(local_address(admin.listen)),
        admin_url=admin_url(config),
        admin_certificate=trusted(admin.tls_cert),
        s3_url=s3_url(config),
        s3_certificate=trusted(s3.tls_cert),
        region=s3.region,
        is_minio_server=config.provisioning is not None,
    )
    with suppress(OSError):  # Without the file, commands need --admin.
        addresses_file.write_addresses(config.node.data, addresses)


def check_inodes(path: str) -> None:
    """Check that the inodes of the top-level files are readable. This must be the first check.

    Later checks look at only some of the names, and may change the directory before they fail.

    Raises: OSError, for a disk fault or a shortage. Other errors are reported by the code that
    meets them.
    """
    for directory in (path, *(os.path.join(path, part) for part in PARTS)):
        try:
            for name in os.listdir(directory):
                with suppress(FileNotFoundError):
                    os.lstat(os.path.join(directory, name))
        except OSError as error:
            if is_disk_fault(error) or is_shortage(error):
                raise


def undo_first_start(opened: OpenDirectory, path: str) -> None:
    """Delete the files of a first start that was refused before the node began to form a cluster.

    The identity is deleted after the journal, the catalog and the blobs. If this is interrupted,
    the next start finds an empty identity, and simply creates its missing parts.
    """
    if not opened.is_new or not isinstance(opened.directory.identity.formation, Empty):
        return
    try:
        if any(map(opened.directory.has_content, PARTS)):
            return  # An operator has put files there in the meantime.
    except OSError:
        return  # The contents are unknown, and the caller must still report the refusal.
    for part in PARTS:
        shutil.rmtree(anchored(opened.directory.part(part)), ignore_errors=True)
    for name in (
        root_keys_file.PENDING_NAME,
        BOOTS_NAME,
        addresses_file.FILE_NAME,
        IDENTITY_NAME,
        SOCKET_NAME,
        LOCK_NAME,
    ):
        if os.path.lexists(os.path.join(path, name)):
            os.unlink(anchored(os.path.join(path, name)))


def check_root_keys(given: Secrets, record: FormationRecord, data: str) -> None:
    """Raise StartRefused if the configured root key pair never belonged to this cluster."""
    access_key = given.root_access_key
    secret_key = given.root_secret_key
    with suppress(OSError, ValueError):  # The record does not know a provisioned pair.
        if root_keys_file.read_file(data) == root_keys_file.RootPair(access_key, secret_key):
            return
    master_keys = MasterKeys(given.master_key)
    if access_key and not is_root_pair_of(record, access_key, secret_key, master_keys):
        raise StartRefused(
            "SOS_ROOT_ACCESS_KEY or SOS_ROOT_SECRET_KEY differs from the cluster's: unset both "
            "(the cluster keeps its keys); `sos key rotate-root` replaces them"
        )


def open_log(config: Config, directory: DataDirectory, *, disk: Disk) -> FileJournal:
    """Open the journal of this incarnation. Raises: StartRefused, if it is damaged."""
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
    """Open the catalog, or create it from the formation record. Raises: StartRefused."""
    path = Path(directory.part("catalog"))
    if has_catalog(directory):
        try:
            return CatalogStore.open(path, dedupe_entries=dedupe_entries)
        except (Corruption, FileNotFoundError) as error:
            raise StartRefused(f"{path} is damaged: {error}", exit_code=EXIT_DAMAGE) from error
    if not is_journal_unused(journal):
        raise StartRefused(
            f"{path} is empty, but the journal beside it is not: this node has lost its catalog",
            exit_code=EXIT_DAMAGE,
            advice=REJOIN_ADVICE,
        )
    return CatalogStore.create(path, record, dedupe_entries=dedupe_entries)
