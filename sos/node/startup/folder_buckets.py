"""Makes a bucket for each folder in the volumes of `sos minio server`, as MinIO does.

A marker in the store records that a folder has had its bucket. A marked folder without a bucket
therefore belongs to a deleted bucket, and is removed if it is empty.

The bucket is private and starts empty: files in the folder are not served.
"""

import asyncio
import os
import time
from collections.abc import Set
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote

from sos.admin.stores.catalog import signer_for
from sos.base.disk_health import FOLDER_SCAN_S_MAX
from sos.base.errors import SosError
from sos.base.reporting.telemetry import RateLimitedLog, log
from sos.base.timing.clock import Clock
from sos.catalog.schema.commands import CreateBucket
from sos.catalog.schema.results import Rejection
from sos.cluster.bootstrap.identity import OWN_FOLDERS
from sos.config.blob_dirs import home_directory
from sos.config.drive_paths import STORE_NAME, has_store, store_of
from sos.config.model import Config
from sos.host.filesystem import files, lookup
from sos.host.filesystem.path_events import folder_events
from sos.host.storage.disk import SystemDisk
from sos.minio.volume.drives import is_ordinary_bucket
from sos.node.gateway_wiring.s3_settings import s3_settings
from sos.s3.documents.create_bucket import new_bucket_settings
from sos.s3.routing.target import Target
from sos.service.catalog_access.client import CatalogClient

_MARKERS: Final = "folder_buckets"  # No bucket can have this name.


class FolderBuckets:
    """Scans the volumes for new folders, after file system events and on demand.

    Events alone are not enough: one may arrive after the client's request, and a shared file system
    sends none.
    """

    def __init__(self, config: Config, catalog: CatalogClient, clock: Clock) -> None:
        assert config.provisioning is not None
        self._catalog = catalog
        self._data = Path(config.node.data)
        paths = config.provisioning.volumes
        self._volumes = [_Volume(Path(path), config, catalog, clock) for path in paths]

    def may_affect(self, target: Target) -> bool:
        if not target.bucket or target.label == "DeleteBucket":
            return True
        lookups = self._catalog.lookups
        return self._catalog.peek(lambda view: lookups.bucket(view, target.bucket) is None)

    async def scan(self) -> None:
        if scans := [
            asyncio.create_task(volume.scan()) for volume in self._volumes if not volume.is_hung
        ]:
            await asyncio.wait(scans, timeout=FOLDER_SCAN_S_MAX)

    async def watch(self) -> None:
        """Follow this node's own volume, for the console and the admin commands."""
        for volume in self._volumes:
            if self._data.is_relative_to(volume.path):
                with folder_events(str(volume.path)) as changed:
                    while True:
                        changed.clear()
                        await volume.scan()
                        await changed.wait()


class _Volume:
    """The folders of one drive. Files are touched only in threads, because a drive can hang."""

    def __init__(self, path: Path, config: Config, catalog: CatalogClient, clock: Clock) -> None:
        assert config.provisioning is not None
        self.path = path
        self._kept = frozenset(config.provisioning.kept_folders)
        self._other_store = _other_store(path, config)
        self._bucket_settings = new_bucket_settings(s3_settings(config))
        self._catalog = catalog
        self._clock = clock
        self._seldom = RateLimitedLog(clock)
        self._lock = asyncio.Lock()
        self._started_at = 0.0

    @property
    def is_hung(self) -> bool:
        return self._lock.locked() and time.monotonic() - self._started_at > FOLDER_SCAN_S_MAX

    async def scan(self) -> None:
        """Wait for a scan that starts after this call. Waiting callers share one."""
        asked_at = time.monotonic()
        async with self._lock:
            if self._started_at > asked_at:
                return
            self._started_at = time.monotonic()
            try:
                if markers := await asyncio.to_thread(self._prepare_markers):
                    # Without the lock, a slow gateway could create a deleted bucket again.
                    with await asyncio.to_thread(open, f"{markers}.lock", "ab") as lock:
                        await asyncio.to_thread(files.lock, lock.fileno(), wait=True)
                        await self._reconcile(markers)
            except (OSError, SosError) as error:
                self._seldom.warning("folder.scan.failed", "", path=str(self.path), why=str(error))

    def _prepare_markers(self) -> Path | None:
        """Return the directory of the markers, or None if there is nothing to do."""
        store = self._other_store or store_of(str(self.path))
        markers = _markers(self.path, self._other_store, self._catalog.link.state.cluster_id)
        if not has_store(store) or not (lookup.exists(markers) or self._folders()):
            return None
        files.make_directories(markers)
        return markers

    def _folders(self) -> set[str]:
        has_own_folders = self._other_store or has_store(str(self.path))
        return _bucket_folders(self.path, self._kept.union(OWN_FOLDERS if has_own_folders else ()))

    async def _reconcile(self, markers: Path) -> None:
        folders = await asyncio.to_thread(self._folders)
        marked = set(await asyncio.to_thread(os.listdir, markers))
        buckets = await self._catalog.read(lambda view: set(filter(view.bucket, folders)))
        for name in sorted(folders - marked):
            if name in buckets or await self._create(name):
                await asyncio.to_thread(self._mark, markers / name)
        for name in marked - buckets:
            await asyncio.to_thread(self._remove, markers / name)

    async def _create(self, name: str) -> bool:
        """Return whether the bucket exists now. Another drive may have the same folder."""
        command = CreateBucket(
            access_key=self._catalog.peek(lambda view: signer_for(view, view.root_key().account)),
            bucket=name,
            created_ms=self._clock.wall_ms(),
            settings=self._bucket_settings,
        )
        if not isinstance(await self._catalog.propose(command), Rejection):
            log.info("core.bucket.created", bucket=name)
        return await self._catalog.read(lambda view: view.bucket(name) is not None)

    def _mark(self, marker: Path) -> None:
        marker.touch(mode=0o600)
        for directory in marker.parents[:3]:
            SystemDisk().fsync_directory(str(directory))
        if text := _unserved_files(self.path / marker.name):
            log.warning("config.warning", text=text)

    def _remove(self, marker: Path) -> None:
        """Remove the folder of a deleted bucket. If that fails, its marker stays."""
        with suppress(OSError):
            with suppress(FileNotFoundError):
                (self.path / marker.name).rmdir()
            SystemDisk().fsync_directory(str(self.path))
            marker.unlink()


def first_scan_warnings(config: Config, cluster_id: bytes) -> list[str]:
    """Return what the scans after a start would log. The store need not exist yet."""
    assert config.provisioning is not None
    warnings: list[str] = []
    is_converted = os.path.basename(config.node.data) == STORE_NAME
    skipped = {*config.provisioning.kept_folders, *(() if is_converted else OWN_FOLDERS)}
    for volume in map(Path, config.provisioning.volumes):
        markers = _markers(volume, _other_store(volume, config), cluster_id)
        with suppress(OSError):
            names = sorted(_bucket_folders(volume, skipped))
            new_folders = [volume / name for name in names if not lookup.exists(markers / name)]
            warnings += filter(None, map(_unserved_files, new_folders))
    return warnings


def _other_store(volume: Path, config: Config) -> str:
    """Return the data directory if ``volume`` holds only blobs, and otherwise "".

    Such a volume has no store of its own in which to keep its markers.
    """
    has_blobs = home_directory(str(volume)) in config.node.blob_dirs
    return config.node.data if has_blobs and str(volume) != config.node.data else ""


def _markers(volume: Path, other_store: str, cluster_id: bytes) -> Path:
    suffix = quote(str(volume), safe="") if other_store else ""
    return Path(other_store or store_of(str(volume)), _MARKERS, cluster_id.hex() + suffix)


def _bucket_folders(volume: Path, skipped: Set[str]) -> set[str]:
    names = set()
    for name in set(os.listdir(volume)) - skipped:
        if is_ordinary_bucket(name):  # A bucket named minio would hide the health paths.
            is_minios = os.path.exists(volume / ".minio.sys/buckets" / name)
            if os.path.isdir(volume / name) and not is_minios:
                names.add(name)
    return names


def _unserved_files(folder: Path) -> str:
    if not any(lookup.glob(folder, "*")):
        return ""
    return f"the files in {folder} are not served: upload them, or see `sos import --help`"
