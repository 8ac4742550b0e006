"""MinIO's drives as the source of the conversion's imports."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from sos.admin.client import perform
from sos.admin.operations.declaration import Page
from sos.admin.operations.keys import LIST_ACCOUNTS
from sos.base.errors import StartRefused
from sos.base.names.bucket_names import is_bucket_name
from sos.base.timing.clock import SystemClock
from sos.minio.volume.model import SYSTEM_BUCKET, FilesystemMode
from sos.minio.volume.reader import Volume, is_drive
from sos.net.address import Address
from sos.tools.conversion.request import Request, say
from sos.tools.conversion.state import last_activity_ns
from sos.tools.importer.bucket import Options
from sos.tools.importer.folder_tree import FolderTree
from sos.tools.importer.listing import Unlisted
from sos.tools.importer.local_store import LocalStore, refuse_running_minio
from sos.tools.importer.local_tree import DriveTree, LocalVersion, Tree
from sos.tools.importer.minio_system import SystemFiles
from sos.tools.importer.report import Report
from sos.tools.importer.run import run_import
from sos.tools.transfer.bulk_client import BulkClient
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.meter import Meter

IMPORT_OPTIONS: Final = Options(
    account="root", identities=True, minio_policies=True, event_rules=True, drops_leading_slash=True
)
_SILENT_S_MAX: Final = 17.0  # An idle MinIO writes to each drive every 15 seconds.


class RunningStore(NamedTuple):
    admin: Address
    root_secret: str


class Source:
    """An open volume. Every call raises SosError."""

    def __init__(self, request: Request, *, is_converted: bool = False) -> None:
        """The drives of a converted volume may have been replaced, removed or added since."""
        self._root_user = request.root_user
        self.drives = [Path(path) for path in request.sources]
        formatted = list(filter(is_drive, self.drives))
        if not formatted:
            raise StartRefused(
                f"{self.drives[0]} is no drive of MinIO, because it lacks "
                f"{os.path.join(SYSTEM_BUCKET, 'format.json')}: check the path and its mount, or "
                "name MinIO's drives with --convert-from"
            )
        if is_converted:
            self.drives = formatted
        self.tree = _open_tree(self.drives, allows_missing=is_converted)
        assert self.tree.system_files is not None
        self.files = replace(
            self.tree.system_files, kms_key=request.kms_key, root_login=request.root_login
        )

    def selection(self, buckets: Sequence[str], *, has_objects: bool) -> LocalStore:
        """Return the identities and some buckets, with or without their objects."""
        tree = _Selection(self.tree, self.files, buckets, has_objects=has_objects)
        return _SurveyedStore(tree, self.drives, self._root_user)


def _open_tree(drives: Sequence[Path], *, allows_missing: bool) -> Tree:
    try:
        return DriveTree(Volume(drives, allows_missing=allows_missing))
    except FilesystemMode:
        if drives[1:]:
            raise
        return FolderTree(drives[0], is_minio=True)


class _Selection:
    """A part of a ``Tree``."""

    def __init__(
        self, tree: Tree, files: SystemFiles, buckets: Sequence[str], *, has_objects: bool
    ) -> None:
        self.verifies_bodies = tree.verifies_bodies
        self.system_files: SystemFiles | None = files
        self._tree = tree
        self._buckets = buckets
        self._has_objects = has_objects

    def buckets(self) -> list[str]:
        return list(self._buckets)

    def walk(self, bucket: str) -> Iterator[LocalVersion | Unlisted]:
        return self._tree.walk(bucket) if self._has_objects else iter(())

    def versions(self, bucket: str, key: str) -> list[LocalVersion]:
        return self._tree.versions(bucket, key)


class _SurveyedStore(LocalStore):
    def conclude(self, report: Report, *, are_named: bool) -> None:
        """Add nothing, because the survey reports what lies outside the buckets."""


async def import_into(
    store: RunningStore, source: LocalStore, options: Options, report: Report, meter: Meter
) -> None:
    admin, secret = store
    _, reply = await asyncio.to_thread(perform, admin, secret, LIST_ACCOUNTS, Page())
    await run_import(nullcontext(source), admin, secret, reply["accounts"], options, report, meter)


async def record_conversion(store: RunningStore, buckets: Iterable[str]) -> None:
    """Make the store refuse `sos import --delete` for buckets that a cleanup may empty in MinIO."""
    async with BulkClient(*store) as bulk:
        for bucket in filter(is_bucket_name, buckets):
            await IngestClient(bulk).record_conversion(bucket)


class MinioWatch:
    """Raises StartRefused if MinIO runs on the drives, even in another container."""

    def __init__(self, drives: Sequence[str]) -> None:
        refuse_running_minio([*map(Path, drives)])
        self._drives = drives
        self.activity_ns = tuple(map(last_activity_ns, drives))

    def check(self) -> None:
        if tuple(map(last_activity_ns, self._drives)) != self.activity_ns:
            raise StartRefused("MinIO is running on this volume: stop it, and try again")

    def doubt_s(self) -> float:
        """Return how long an idle MinIO could still stay unnoticed."""
        return _SILENT_S_MAX - max(SystemClock().wall_ms() / 1000 - max(self.activity_ns) / 1e9, 0)

    def wait_for_silence(self) -> None:
        """Short work can fall between two writes of an idle MinIO."""
        if (wait_s := self.doubt_s()) > 0:
            say(f"waiting {wait_s:.0f} s to make sure that MinIO has stopped")
            time.sleep(wait_s)
        self.check()
