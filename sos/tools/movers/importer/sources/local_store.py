"""Directories as the source of an import: the drives of a stopped MinIO, or a folder tree."""

import asyncio
import os
import re
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from copy import replace
from functools import partial
from itertools import product
from pathlib import Path

from sos.base.errors import SosError, StartRefused
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.config.drive_paths import (
    CONVERTED_ELSEWHERE,
    STORE_NAME,
    UNFINISHED_CONVERSION,
    expand_paths,
    has_store,
)
from sos.config.minio_settings import NO_VARIABLES
from sos.host.filesystem import lookup
from sos.host.process.running import Program, running_programs
from sos.minio.volume.model import SYSTEM_BUCKET, FilesystemMode
from sos.minio.volume.reader import Volume
from sos.tools.movers.importer.configuration.settings import SourceSettings, parse_settings
from sos.tools.movers.importer.minio.minio_iam import read_identities
from sos.tools.movers.importer.minio.minio_source import Export
from sos.tools.movers.importer.minio.minio_system import (
    BucketDocuments,
    SystemFiles,
    effective_documents,
    server_settings,
)
from sos.tools.movers.importer.report import BucketReport, Kind, Problem, Report
from sos.tools.movers.importer.sources.folder_tree import FolderTree
from sos.tools.movers.importer.sources.listing import SourceBuckets
from sos.tools.movers.importer.sources.local_bucket import LocalBucket
from sos.tools.movers.importer.sources.local_tree import DriveTree, Tree
from sos.tools.movers.importer.sources.store_files import belongs_to_store
from sos.tools.transfer.s3_replies import Reply


@asynccontextmanager
async def open_directories(
    paths: Sequence[Path],
    *,
    root_key: str = "",
    kms_key: str = "",
    root_login: str = "",
    variables: Mapping[str, str] = NO_VARIABLES,
) -> AsyncIterator[LocalStore]:
    """``root_key`` names MinIO's root user, which MinIO's files omit. Raises: SosError."""
    refuse_running_minio(paths)
    yield await asyncio.to_thread(
        lambda: LocalStore(open_tree(paths, kms_key, root_login), paths, root_key, variables)
    )


@asynccontextmanager
async def open_folder(path: Path, bucket: str) -> AsyncIterator[LocalStore]:
    """Present one folder as a bucket. Raises: SosError."""
    yield await asyncio.to_thread(lambda: LocalStore(_plain_tree(path, bucket), [path], ""))


def open_tree(paths: Sequence[Path], kms_key: str = "", root_login: str = "") -> Tree:
    """The secrets decrypt MinIO's files: see ``SystemFiles``. Raises: SosError."""
    tree = _recognize(paths, kms_key)
    if tree.system_files is not None:
        tree.system_files = replace(tree.system_files, kms_key=kms_key, root_login=root_login)
    return tree


def _recognize(paths: Sequence[Path], kms_key: str) -> Tree:
    """Recognize the format of the directories. Raises: SosError."""
    if len(paths) > 1 or _has_system_folder(paths[0]):
        try:
            return DriveTree(Volume(paths), kms_key)
        except FilesystemMode:
            if len(paths) > 1:
                raise
            return FolderTree(paths[0], is_minio=True)
    return _plain_tree(paths[0], None)


def _plain_tree(root: Path, into: str | None) -> FolderTree:
    tree = FolderTree(root, is_minio=False, into=into)
    enclosing = (root.resolve(), *root.resolve().parents)
    for folder in enclosing:
        if belongs_to_store(folder.parent, folder.name, is_folder=True):
            raise StartRefused(
                f"{folder} holds only a store's own files: to copy that store's objects, start it,"
                " and give --from its URL"
            )
    # As plain files, a drive's shards and secrets would become objects.
    for near in (*enclosing, *map(tree.folder_of, tree.buckets())):
        if _has_system_folder(near):
            raise StartRefused(
                f"{near} is a drive of MinIO: give --from the drives themselves, and choose"
                " buckets with --bucket"
            )
    return tree


def _has_system_folder(path: Path) -> bool:
    return lookup.name_exists(path / SYSTEM_BUCKET)


def refuse_running_minio(paths: Sequence[Path]) -> None:
    """Raise StartRefused if a visible process is a MinIO on these paths. MinIO locks no file."""
    for program, path in minio_processes(paths):
        raise StartRefused(f"MinIO is running on {path} as process {program.pid}: stop it first")


def minio_processes(paths: Sequence[Path]) -> Iterator[tuple[Program, Path]]:
    """Yield each visible MinIO whose arguments name one of ``paths``, with that path."""
    for program in running_programs("minio"):
        for drive, path in product(drives_in(program.arguments), paths):
            if program.is_same_file(drive, path):
                yield program, path


def drives_in(arguments: Sequence[str]) -> Iterator[str]:
    """Yield each path that the arguments of `minio server` could name as a drive."""
    if "server" not in arguments:
        return
    for word in arguments:
        with suppress(SosError):
            yield from filter(None, expand_paths([re.sub(r"^https?://[^/]*", "", word)]))


def unfinished_uploads(drives: Sequence[Path]) -> list[str]:
    """Return a note if the drives hold parts of uploads, which no listing shows."""
    note = "MinIO has unfinished multipart uploads, which are not copied: upload them again."
    for drive in drives:
        with suppress(OSError):
            if any(lookup.glob(drive, f"{SYSTEM_BUCKET}/multipart/*/*/*")):
                return [note]
    return []


def _is_converted(drive: Path) -> bool:
    """Whether the drive was converted, so that clients may have written to its store since.

    A store that this user cannot enter counts as converted, because its state is unknown.
    Raises: OSError.
    """
    store = drive / STORE_NAME
    is_closed = os.path.isdir(store) and not os.access(store, os.X_OK)
    is_unfinished = lookup.name_exists(store / UNFINISHED_CONVERSION)
    is_elsewhere = lookup.name_exists(drive / CONVERTED_ELSEWHERE)
    return is_closed or is_elsewhere or (has_store(str(store)) and not is_unfinished)


def _conclude_folders(tree: FolderTree, report: Report, *, are_named: bool) -> None:
    report.notes.append("A plain file has no ETag, and is compared by its size and time.")
    if tree.skipped:
        paths = ", ".join(map(repr, sorted(tree.skipped)))
        report.notes.append(f"A store's own files were not imported: {paths}.")
    if are_named:  # The user chose the buckets, so nothing outside them is missing.
        return
    is_minio = tree.system_files is not None
    for entry in tree.strays():
        if entry.name.startswith("."):
            report.notes.append(f"{entry.name!r} is hidden, and was not imported.")
        elif is_minio and not entry.is_symlink():
            report.notes.append(f"{entry.name!r} is no bucket of MinIO, and was not imported.")
        else:
            message = f"{entry.name!r} is a file or link outside the buckets: put it in a folder"
            if not is_minio:
                message += ", or make the whole directory one bucket with --into BUCKET"
            report.add(Problem(Kind.REFUSED, "", None, None, message))


class LocalStore:
    """A ``SourceStore`` in directories, which it never changes."""

    def __init__(
        self,
        tree: Tree,
        paths: Sequence[Path],
        root_key: str,
        variables: Mapping[str, str] = NO_VARIABLES,
    ) -> None:
        """``variables`` are those of MinIO's server, which decide whether its keys count."""
        self._variables = variables
        self.name = " ".join(map(str, paths))
        self._paths = paths
        self._root_key = root_key
        self._activity = self._read_activity()
        self._tree = tree
        self.folders = tree if isinstance(tree, FolderTree) else None
        self.converted_drive = next(filter(_is_converted, paths), None)
        self._names = self._tree.buckets()
        self._files = self._tree.system_files or SystemFiles(read=lambda _: None, list=lambda _: ())

    async def buckets(self, *, are_named: bool) -> SourceBuckets:
        created_ms: dict[str, int | None] = dict.fromkeys(self._names)
        for name in self._names:
            with suppress(SosError):  # The import of the bucket reports this.
                created_ms[name] = (await self._documents(name)).created_ms
        return SourceBuckets("", created_ms)

    async def configuration(
        self, name: str, report: BucketReport
    ) -> tuple[SourceSettings, BucketProtection | None]:
        if name not in self._names:
            remedy = f": to make that directory itself the bucket, give --into {name} instead"
            is_plain = self._tree.system_files is None
            raise SosError(f"{self.name} has no such bucket{remedy if is_plain else ''}")
        found = await self._documents(name)
        for message in found.not_carried:
            report.problem(Kind.SETTING, message)
        for note in found.notes:
            report.note(note)
        replies = {
            selector: Reply(status=200, headers={"server": "MinIO"}, raw_headers=(), body=document)
            for selector, document in found.documents.items()
        }
        settings = parse_settings(replies, (), report)
        return replace(settings, is_minio=self._tree.system_files is not None), None

    def bucket(
        self, name: str, settings: SourceSettings, report: BucketReport, *, keeps_encryption: bool
    ) -> LocalBucket:
        return LocalBucket(self._tree, name, settings, report, keeps_encryption=keeps_encryption)

    async def identities(self) -> tuple[Export, str]:
        if self._tree.system_files is None:
            raise StartRefused(f"{self.name} is no drive of MinIO: leave out --identities")
        read = partial(read_identities, self._files, self._variables, self._root_key)
        return await asyncio.to_thread(read), self._root_key

    async def quota(self, name: str) -> int:
        return (await self._documents(name)).quota_bytes

    async def _documents(self, name: str) -> BucketDocuments:
        return await asyncio.to_thread(effective_documents, self._files, name)

    def report_uncovered(self, report: Report, *, are_named: bool) -> None:
        report.notes += server_settings(self._files, self._variables)
        report.notes += unfinished_uploads(self._paths)
        if converted := self.converted_drive:
            message = (
                f"{converted} holds a converted store, and this run read only MinIO's files, "
                "without the changes since the conversion: serve the volume with "
                "`sos minio server`, and give --from its URL"
            )
            report.add(Problem(Kind.LISTING, "", None, None, message))
        if self.folders is not None:
            _conclude_folders(self.folders, report, are_named=are_named)
        if self._read_activity() != self._activity:
            message = "MinIO used its drives during the run: stop it, and run the command again"
            report.add(Problem(Kind.LISTING, "", None, None, message))

    def _read_activity(self) -> list[int]:
        """Return the modification time of each drive's ``tmp`` folder.

        MinIO stages its writes there, so a change reveals a server even in another container.
        """
        times_ns = []
        for path in self._paths:
            with suppress(OSError):
                times_ns.append((path / SYSTEM_BUCKET / "tmp").lstat().st_mtime_ns)
        return times_ns
