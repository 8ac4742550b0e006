"""MinIO's drives as the source of the conversion's imports."""

import asyncio
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import nullcontext
from copy import replace
from pathlib import Path
from typing import Final, NamedTuple

from sos.admin.client import perform
from sos.admin.operations.declaration import Page
from sos.admin.operations.keys import LIST_ACCOUNTS
from sos.base.errors import SosError, StartRefused
from sos.base.names.bucket_names import is_bucket_name
from sos.config.minio_settings import MinioSettings
from sos.host.storage.io_errors import refusing_unreadable
from sos.minio.volume.model import SYSTEM_BUCKET, FilesystemMode
from sos.minio.volume.reader import Volume, is_drive
from sos.net.address import Address
from sos.tools.movers.conversion.request import Request
from sos.tools.movers.importer.minio.minio_system import SystemFiles, read_settings
from sos.tools.movers.importer.options import REPLACEABLE, Options
from sos.tools.movers.importer.report import Report
from sos.tools.movers.importer.run import run_import
from sos.tools.movers.importer.sources.folder_tree import FolderTree
from sos.tools.movers.importer.sources.listing import Unlisted
from sos.tools.movers.importer.sources.local_store import LocalStore
from sos.tools.movers.importer.sources.local_tree import DriveTree, LocalVersion, Tree
from sos.tools.transfer.bulk_client import BulkClient
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.meter import Meter

IMPORT_OPTIONS: Final = Options(
    account="root",
    identities=True,
    minio_policies=True,
    event_rules=True,
    drops_leading_slash=True,
    # No client has used the store yet, so its settings come from an interrupted conversion.
    replace=REPLACEABLE,
)


class RunningStore(NamedTuple):
    admin: Address
    root_secret: str


class Source:
    """An open volume. Every call raises SosError."""

    def __init__(self, request: Request, *, is_converted: bool = False) -> None:
        """With ``is_converted``, drives may be missing: the store's drives can change later."""
        self._root_user = request.root_user
        self._variables = request.minio_variables
        self.drives = [Path(path) for path in request.sources]
        formatted = _formatted(self.drives)
        if not formatted:
            raise StartRefused(
                f"{self.drives[0]} is no drive of MinIO, because it lacks "
                f"{os.path.join(SYSTEM_BUCKET, 'format.json')}: check the path and its mount, or "
                "name MinIO's drives with --convert-from"
            )
        if is_converted:
            self.drives = formatted
        self.tree = _open_tree(self.drives, request.kms_key, allows_missing=is_converted)
        assert self.tree.system_files is not None
        self.files = replace(
            self.tree.system_files, kms_key=request.kms_key, root_login=request.root_login
        )

    def selection(self, buckets: Sequence[str], *, has_objects: bool) -> LocalStore:
        """Return the identities and some buckets, with or without their objects."""
        tree = _Selection(self.tree, self.files, buckets, has_objects=has_objects)
        return _SurveyedStore(tree, self.drives, self._root_user, self._variables)


def _formatted(drives: Sequence[Path]) -> list[Path]:
    """Return MinIO's drives. A failing drive counts as lost, unless no other drive remains."""
    found = []
    failure = None
    for drive in drives:
        try:
            with refusing_unreadable(str(drive)):
                if is_drive(drive):
                    found.append(drive)
        except StartRefused as error:
            failure = error
    if failure and not found:
        raise failure
    return found


def effective_settings(request: Request) -> MinioSettings:
    """Return the settings that MinIO applies on the request's drives.

    If the stored configuration is unreadable, only the variables count. A survey then says so, and
    withholds every key.
    """
    try:
        return read_settings(Source(request, is_converted=True).files, request.minio_variables)
    except SosError:
        return MinioSettings(variables=request.minio_variables)


def _open_tree(drives: Sequence[Path], kms_key: str, *, allows_missing: bool) -> Tree:
    try:
        return DriveTree(Volume(drives, allows_missing=allows_missing), kms_key)
    except FilesystemMode:
        if drives[1:]:
            raise
        return FolderTree(drives[0], is_minio=True)


class _Selection:
    """A ``Tree`` that is limited to some buckets, with or without their objects."""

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
    def report_uncovered(self, report: Report, *, are_named: bool) -> None:
        """Add nothing, because the survey reports what lies outside the buckets."""


async def import_into(
    store: RunningStore, source: LocalStore, options: Options, report: Report, meter: Meter
) -> None:
    admin, secret = store
    _, reply = await asyncio.to_thread(perform, admin, secret, LIST_ACCOUNTS, Page())
    await run_import(nullcontext(source), admin, secret, reply["accounts"], options, report, meter)


async def record_conversion(store: RunningStore, buckets: Iterable[str]) -> None:
    """Record in the store that the buckets were converted, so it refuses `sos import --delete`.

    A cleanup empties these buckets in MinIO, and such an import would then delete the only copies.
    """
    async with BulkClient(*store) as bulk:
        for bucket in filter(is_bucket_name, buckets):
            await IngestClient(bulk).record_conversion(bucket)
