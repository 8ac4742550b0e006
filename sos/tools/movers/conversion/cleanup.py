"""Deletes MinIO's files of the keys that the manifest lists, and reports every file that it keeps.

A cleanup first makes sure that MinIO has stopped and that the store can read its copies. It then
deletes the keys, one drive at a time. It deletes ``.minio.sys`` last, and only if nothing remains
that MinIO alone could serve.

The decision to delete a key depends only on the manifest and on that key's files on the same
drive. A cleanup can therefore be interrupted at any point and repeated.
"""

import errno
import os
import stat
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from copy import replace
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.base import failpoints
from sos.base.errors import SosError, StartRefused
from sos.host.filesystem.below import parent_below
from sos.host.storage.volumes import missing_mount, mount_point_of
from sos.minio.volume.drives import is_ordinary_bucket
from sos.minio.volume.model import SYSTEM_BUCKET
from sos.tools.movers.conversion import evidence, state
from sos.tools.movers.conversion.drive_files import (
    Folder,
    Foreign,
    KeyFiles,
    SystemFile,
    walk_data,
    walk_system,
)
from sos.tools.movers.conversion.findings import temporary_files
from sos.tools.movers.conversion.manifest import Manifest
from sos.tools.movers.conversion.request import Request, say
from sos.tools.movers.conversion.review import read_digests, review_volume
from sos.tools.movers.conversion.source import RunningStore, Source, record_conversion
from sos.tools.movers.conversion.survey import STALE
from sos.tools.movers.conversion.watch import MinioWatch
from sos.tools.movers.importer.sources.local_tree import LocalVersion
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.runner import run_until_signal

assert sys.platform == "linux"

# The name of a manifest that a cleanup has built by comparing bytes. The cluster's id follows.
_COMPARED_PREFIX: Final = "compared-"
_FORMAT_FILE: Final = f"{SYSTEM_BUCKET}/format.json"
_WATCH_S: Final = 0.5
_NO_VOLUME: Final = "has no volume of MinIO, so the drive is new or is not mounted"
_CONTINUE: Final = "Remove the cause, and run the cleanup again to continue"
# These errors mean that the path is already gone, was replaced by a link or a file, is a folder
# that is not empty, or is a mount point. The cleanup skips such a path.
_NOT_REMOVABLE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENOTEMPTY, errno.EBUSY)


class Totals(Struct, kw_only=True):
    deleted_count: int = 0
    deleted_bytes: int = 0
    kept_count: int = 0
    absent_drives: dict[str, str] = {}  # Why each path is absent.


class ConvertedStore(Struct, frozen=True, kw_only=True):
    volumes: list[str]  # The store's drives that record a finished conversion.
    cluster_id: str
    running: RunningStore | None


class Cleanup:
    """One cleanup. ``on_kept`` receives each kept path and the reason. Raises: SosError."""

    def __init__(
        self,
        request: Request,
        store: ConvertedStore,
        on_kept: Callable[[Path, str], None],
        *,
        dry_run: bool,
    ) -> None:
        self._store = store
        self._on_kept = on_kept
        self._dry_run = dry_run
        self._totals = Totals()
        self._manifest = Manifest()
        self._watch = MinioWatch(request)
        self._watched_at = 0.0
        self._record = state.newest_record({path: state.read_state(path) for path in store.volumes})
        self._request = replace(request, carried_settings=self._record.settings)
        self._has_uncarried_key = False  # MinIO may still serve a key that the manifest lacks.
        # None if MinIO's volume cannot be opened, for example because an earlier cleanup has
        # deleted the ``format.json`` of too many drives.
        self._source: Source | None = None
        self._why_unreadable = ""

    def run(self) -> Totals:
        try:
            self._check_drives()
            self._clean()
        except OSError as error:
            place = f" at {os.fsdecode(error.filename)!r}" if error.filename else ""
            raise SosError(
                f"the cleanup has stopped{place}: {error.strerror or error}. {_CONTINUE}"
            ) from error
        return self._totals

    def _check_drives(self) -> None:
        """Record MinIO's absent drives, and refuse to start if a present drive is not writable.

        This runs before the first deletion, while MinIO can still start on the volume. A dry run
        only warns.
        """
        sources = self._request.sources
        minio_drives = [path for path in sources if os.path.lexists(Path(path, SYSTEM_BUCKET))]
        # Before the first cleanup, every drive that MinIO used must still have its system folder.
        # Afterwards, a drive without that folder may simply have been cleaned.
        recorded_count = sum(map(bool, self._record.activity_ns))
        lacks_drives = not self._record.has_cleanup_begun and 0 < len(minio_drives) < recorded_count
        for path in sources:
            if path not in minio_drives and (lacks_drives or _has_no_trace_of_sos(path)):
                self._totals.absent_drives[path] = missing_mount(path) or _NO_VOLUME
        store_folders = [str(state.own_files(volume)) for volume in self._store.volumes]
        problems = dict.fromkeys(filter(None, map(_why_unwritable, minio_drives + store_folders)))
        if problems and self._dry_run:
            say(f"a real cleanup would stop: {'; '.join(problems)}")
        elif problems:
            raise SosError(f"nothing was deleted: {'; '.join(problems)}. {_CONTINUE}")

    def _clean(self) -> None:
        """Lock the store's drives, wait until MinIO has certainly stopped, verify, and delete.

        ``.minio.sys`` is deleted only if the store has all settings, and no kept key needs it.
        """
        drives = [Path(path) for path in self._request.sources]
        with state.exclusive(self._store.volumes), temporary_files(), closing(self._manifest):
            self._watch.wait_for_silence()
            if not self._record.has_seen(self._watch.activity_ns):
                self._record = review_volume(self._request, self._record, may_start_over=False)
            try:
                self._source = Source(self._request, is_converted=True)
            except SosError as error:
                self._why_unreadable = str(error)
            if not any(self._watch.activity_ns):
                say("these drives have no volume of MinIO. If it is elsewhere, add --convert-from")
            is_all_carried = self._gather_evidence()
            may_delete = is_all_carried or not self._manifest.is_empty
            if may_delete and not self._dry_run:
                self._watch.rule_out_reads()
            # The record must be durable before the first deletion. Otherwise a later start could
            # advise converting again from a volume that is no longer complete.
            self._save(replace(self._record, has_cleanup_begun=True, is_all_carried=is_all_carried))
            if not (self._dry_run or self._request.is_in_place):
                for source in filter(state.last_activity_ns, self._request.sources):
                    state.mark_source(source)
            with self._request.progress() as meter:
                for drive in drives:
                    self._clean_buckets(drive, meter)
                self._watch.check()
                if is_all_carried and not self._has_uncarried_key:
                    self._clean_system(drives, meter)
                    return
            self._keep_system(drives)

    def _save(self, record: state.Record) -> None:
        self._record = replace(record, revision=record.revision + 1)
        if not self._dry_run:
            for volume in self._store.volumes:
                state.write_record(self._record, volume)

    # --- the evidence -----------------------------------------------------------------------------
    def _gather_evidence(self) -> bool:
        """Load or build the manifest, and check that the store can read its copies.

        Return whether the store also has all of MinIO's settings and identities.

        Without a manifest from the conversion, this first records the conversion in the running
        store.
        """
        store = self._store
        has_manifest = self._load_manifest(state.MANIFEST_PREFIX + store.cluster_id)
        if store.running is None and not has_manifest:
            raise StartRefused(
                "this volume has no manifest of its conversion, so the cleanup must compare it "
                "with the store: start `sos minio server`, and run the cleanup beside it"
            )
        if store.running is not None:
            evidence.check_running_store(store.running, store.cluster_id)
            if not has_manifest:
                say("a cleanup records this conversion in the store: take a new backup afterwards")
                if not self._dry_run:  # An older release converts without recording it.
                    run_until_signal(record_conversion(store.running, self._record.folders))
                return self._compare(store.running)
        if self._dry_run:
            say("a real cleanup first reads the store's copies, and stops if one is damaged")
        elif store.running is None:
            paths = [str(state.own_files(volume).parent) for volume in store.volumes]
            evidence.check_stopped_store(self._request, paths)
        else:
            with self._request.progress() as meter:
                run_until_signal(evidence.read_copies(store.running, self._record.folders, meter))
        return self._record.is_all_carried

    def _compare(self, running: RunningStore) -> bool:
        """Build a manifest by comparing every byte. Return whether all settings were carried.

        The manifest is saved before the first deletion. An interrupted cleanup can leave a key
        without some of its files, and the next cleanup could not compare that key again. If
        MinIO's volume can no longer be opened, only the saved manifest is used.
        """
        name = _COMPARED_PREFIX + self._store.cluster_id
        was_compared = self._load_manifest(name)
        if self._source is None:
            if was_compared:
                return self._record.is_all_carried
            raise StartRefused(f"cannot compare MinIO's files with SOS: {self._why_unreadable}")
        say("this volume has no manifest of its conversion, so every byte is compared")
        is_all_carried = True
        for difference in evidence.compare_with_store(
            self._request, self._source, self._record, running, self._manifest
        ):
            say(f"differs: {difference}")
            is_all_carried = False
        if not self._dry_run:
            for volume in self._store.volumes:
                state.write_own_file(volume, name, self._manifest.fingerprints())
        return is_all_carried

    def _load_manifest(self, name: str) -> bool:
        """Add every drive's manifest of this name. Return whether any drive has the file."""
        is_found = False
        for volume in self._store.volumes:
            with suppress(FileNotFoundError), (state.own_files(volume) / name).open("rb") as file:
                self._manifest.include(file)
                is_found = True
        return is_found

    # --- the buckets ------------------------------------------------------------------------------
    def _clean_buckets(self, drive: Path, meter: Meter) -> None:
        """Delete the manifest's keys and folders on one drive, and report the other files.

        Raises: StartRefused as soon as MinIO is seen to write to a drive.
        """
        meter.begin(f"cleaning {drive}", unit="entries")
        for item in walk_data(drive):
            meter.advance(count=1)
            if time.monotonic() - self._watched_at > _WATCH_S:
                self._watch.check()
                self._watched_at = time.monotonic()
            match item:
                case KeyFiles():
                    self._clean_key(drive, item)
                case Foreign(path, what):
                    self._keep(drive / path, what)
                case Folder(path) if self._manifest.has_folder(path):
                    self._remove_folder(drive, path)

    def _clean_key(self, drive: Path, key: KeyFiles) -> None:
        """Delete a key's files on one drive if the manifest lists every version in them.

        Otherwise the files are reported as kept. If MinIO could still serve a version that the
        manifest lacks, ``.minio.sys`` is kept too.
        """
        # The list of versions is empty if the key's metadata is unreadable. Such a key is kept.
        is_carried = bool(key.versions) and self._has_all_versions(key.bucket, key.versions)
        if is_carried:
            # The metadata file goes last. Only that file names the parts, so an interrupted cleanup
            # could not recognize the remaining parts without it.
            for path in dict.fromkeys(key.parts):
                self._remove_file(drive, path)
            for folder in set(map(os.path.dirname, key.parts)):
                self._remove_folder(drive, folder)
            self._remove_file(drive, key.path)
            return
        reason = STALE
        if not self._is_stale_copy(key):
            # If the volume can no longer be opened, ``.minio.sys`` would not help MinIO to serve
            # this key, so the key is no reason to keep that folder.
            if self._source is not None:
                self._has_uncarried_key = True
            reason = "SOS has no verified copy of every version and attribute of this key"
        for path in dict.fromkeys((key.path, *key.parts)):
            if os.path.lexists(drive / path):
                self._keep(drive / path, reason)

    def _is_stale_copy(self, key: KeyFiles) -> bool:
        """Whether every version of the key that MinIO would serve is in the manifest.

        MinIO serves what the drives of an erasure set agree on. If all of that was carried, this
        drive's differing files are left over from a missed write or deletion, or are damaged.
        The answer is False if the volume or the key cannot be read.
        """
        if self._source is None:
            return False
        try:
            served = self._source.tree.versions(key.bucket, key.key)
        except SosError:
            return False
        return self._has_all_versions(key.bucket, served)

    def _has_all_versions(self, bucket: str, versions: Iterable[LocalVersion]) -> bool:
        return all(self._manifest.has_version(bucket, version) for version in versions)

    # --- MinIO's own folder -----------------------------------------------------------------------
    def _clean_system(self, drives: list[Path], meter: Meter) -> None:
        """Delete MinIO's own files in ``.minio.sys``, and then the empty bucket folders.

        Every ``format.json`` goes first. A deletion in ``tmp`` changes the times from which
        ``last_activity_ns`` concludes that MinIO has run, but that function ignores a drive without
        ``format.json``. So an interrupted cleanup does not look like a new run of MinIO.
        """
        meter.begin(f"cleaning {SYSTEM_BUCKET}", unit="entries")
        for drive in drives:
            self._remove_file(drive, _FORMAT_FILE)
        for drive in drives:
            for item in walk_system(drive, set(self._record.folders)):
                meter.advance(count=1)
                match item:
                    case SystemFile(path) if path != _FORMAT_FILE:
                        self._remove_file(drive, path)
                    case Foreign(path, what):
                        self._keep(drive / path, what)
                    case Folder(path):
                        self._remove_folder(drive, path)
            for bucket in filter(is_ordinary_bucket, self._record.folders):
                self._remove_folder(drive, bucket)

    def _keep_system(self, drives: list[Path]) -> None:
        """Report ``.minio.sys`` as kept, and save the digests of what remains of the volume."""
        reason = "MinIO needs it to read the objects, uploads or settings that were not carried"
        for drive in drives:
            if os.path.lexists(drive / SYSTEM_BUCKET):
                self._keep(drive / SYSTEM_BUCKET, reason)
        # MinIO can still start on this volume. Record the volume's digests after the deletions, so
        # that a later review does not report those deletions as MinIO's writes.
        if self._source is not None and not self._dry_run:
            digests = read_digests(self._request, self._source, self._record)
            self._watch.check()
            record = digests.next_record(self._record.activity_ns)
            self._save(replace(record, folders=self._record.folders))

    # --- single paths -----------------------------------------------------------------------------
    def _keep(self, path: Path, reason: str) -> None:
        self._totals.kept_count += 1
        self._on_kept(path, reason)

    def _remove_file(self, drive: Path, path: str) -> None:
        """Delete and count a regular file, and skip anything else. A dry run only counts."""
        with _removing(drive / path), parent_below(drive, path) as (folder, name):
            status = os.stat(name, dir_fd=folder, follow_symlinks=False)
            if not stat.S_ISREG(status.st_mode):
                return
            if not self._dry_run:
                os.unlink(name, dir_fd=folder)
                failpoints.hit("cleanup.deleted")
            self._totals.deleted_count += 1
            self._totals.deleted_bytes += status.st_size

    def _remove_folder(self, drive: Path, path: str) -> None:
        """Remove a folder if it is empty."""
        if not self._dry_run:
            with _removing(drive / path), parent_below(drive, path) as (folder, name):
                os.rmdir(name, dir_fd=folder)


def _has_no_trace_of_sos(path: str) -> bool:
    """Whether the path has neither a store nor the marker of a conversion onto other drives.

    A cleaned drive has one of the two. An empty mount point has neither.
    """
    drive = state.read_state(path)
    return not (drive.has_inner_store or drive.has_own_store or drive.is_converted_elsewhere)


def _why_unwritable(path: str) -> str:
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        return f"{mount_point_of(path)} is mounted read-only"
    return "" if os.access(path, os.W_OK) else f"this user may not write to {path}"


@contextmanager
def _removing(path: Path) -> Iterator[None]:
    """Ignore the errors in ``_NOT_REMOVABLE``, and turn any other into SosError."""
    try:
        yield
    except OSError as error:
        if error.errno not in _NOT_REMOVABLE:
            raise SosError(f"cannot delete {str(path)!r}: {error.strerror}. {_CONTINUE}") from error
