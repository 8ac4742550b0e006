"""Reads a directory whose files are objects. Its folders are buckets, or it is one bucket.

MinIO's former FS mode has this layout, and may keep an object's attributes in an ``fs.json``.

An empty folder becomes an empty object whose key ends in a slash. Owners and modes are not kept,
and no link is followed. A file that changes while it is read is not stored. Later runs compare
sizes and times, so only `--deep` notices a change that keeps both.
"""

import mimetypes
import os
import stat
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from functools import lru_cache, partial
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl

import msgspec

from sos.base.errors import SosError
from sos.base.limits import KEY_BYTES_MAX, MIB
from sos.config.drive_paths import STORE_NAME
from sos.host.filesystem import lookup
from sos.host.filesystem.below import Folder, folder_below, open_below, status_below, status_in
from sos.host.filesystem.files import changed_ns
from sos.minio.volume.drives import is_drive, is_listed_name
from sos.minio.volume.model import SYSTEM_BUCKET
from sos.s3.protocol.version_ids import NULL_ID
from sos.tools.movers.importer.minio.minio_system import SystemFiles
from sos.tools.movers.importer.sources.listing import SourceVersion, Unlisted, is_utf8
from sos.tools.movers.importer.sources.local_tree import LocalVersion
from sos.tools.movers.importer.sources.store_files import belongs_to_store

_SYSTEM_FILE_BYTES_MAX: Final = 16 * MIB
_RECOVERED: Final = "lost+found"
_NO_DATA: Final = (SYSTEM_BUCKET, STORE_NAME, _RECOVERED)
_NO_ETAG: Final = "0" * 32 + "-1"  # MinIO's ETag for a file that it did not write.
_TRANSFORMED: Final = ("x-minio-internal-server-side-encryption", "x-minio-internal-compression")
_USE_MINIO: Final = "it is encrypted or compressed: start MinIO, and import from its URL"
_CHANGED: Final = "the file changed while it was read: stop its writer, and import again"
_LINK: Final = "it is a symbolic link, which is not followed: replace it with a copy, or remove it"
_MINIO_DRIVE: Final = "it is a drive of MinIO: give it to --from in an import of its own"
_SPECIAL: Final = "it is a pipe, socket or device: move it out of the folder"


class _Part(msgspec.Struct):
    size: int


class _Attributes(msgspec.Struct):
    """The content of an ``fs.json``."""

    meta: dict[str, str] | None = None
    parts: list[_Part] | None = None


class FolderTree:
    """A ``Tree`` of plain files. An empty folder is an empty object whose key ends in a slash."""

    verifies_bodies = False

    def __init__(self, root: Path, *, is_minio: bool, into: str | None = None) -> None:
        """With ``into``, the directory itself is the only bucket, and has that name."""
        self._root = root
        self._is_minio = is_minio
        self._into = into
        files = SystemFiles(read=self._read_system, list=self._system_keys)
        self.system_files = files if is_minio else None
        self.skipped: set[str] = set()  # The paths of a store's own files that listings have met.

    def buckets(self) -> list[str]:
        if self._into is not None:
            return [self._into]
        return sorted(entry.name for entry in self._top_level() if self._is_bucket(entry))

    def strays(self) -> Iterator[os.DirEntry[str]]:
        """Yield the entries at the top that are in no bucket."""
        if self._into is None:
            yield from (entry for entry in self._top_level() if not self._is_bucket(entry))

    def folder_of(self, bucket: str) -> Path:
        return self._root / self._path(bucket, "")

    def is_empty(self, bucket: str) -> bool:
        """Whether the bucket's folder certainly holds no file, at any depth."""
        try:
            return all(
                isinstance(found, LocalVersion) and found.listed.key.endswith("/")
                for found in self.walk(bucket)
            )
        except SosError:  # The import of the bucket reports this.
            return False

    def _path(self, bucket: str, key: str) -> str:
        return f"{bucket}/{key}" if self._into is None else key

    def _is_bucket(self, entry: os.DirEntry[str]) -> bool:
        is_listed = is_listed_name(entry.name) if self._is_minio else entry.name[0] != "."
        return is_listed and entry.is_dir(follow_symlinks=False)

    def _top_level(self) -> Iterator[os.DirEntry[str]]:
        with _explained(), os.scandir(self._root) as entries:
            yield from (entry for entry in entries if not self._skips("", entry))

    def _skips(self, folder: str, entry: os.DirEntry[str]) -> bool:
        if not folder and entry.name in (_NO_DATA if self._into is None else (_RECOVERED,)):
            return True
        if self._is_minio:  # MinIO serves every file of a bucket, even a backup of a store.
            return False
        is_folder = entry.is_dir(follow_symlinks=False)
        if is_own := belongs_to_store(self._root / folder, entry.name, is_folder=is_folder):
            self.skipped.add(folder + entry.name)
        return is_own

    def walk(self, bucket: str, prefix: str = "") -> Iterator[LocalVersion | Unlisted]:
        path = self._path(bucket, prefix)
        with _explained(), folder_below(self._root, path) as folder:
            if not self._is_minio and is_drive(self._root / path):
                raise SosError(_MINIO_DRIVE)
            is_empty = True
            with os.scandir(folder) as entries:
                for entry in entries:
                    is_empty = False
                    if self._skips(path, entry):
                        continue
                    key = prefix + entry.name + "/" * entry.is_dir(follow_symlinks=False)
                    try:
                        _check_key(key)
                        if key.endswith("/"):
                            yield from self.walk(bucket, key)
                        else:
                            yield from self._versions(bucket, key, folder)
                    except SosError as error:
                        yield Unlisted(key, str(error))
            if is_empty and prefix:
                yield from self.versions(bucket, prefix)

    def versions(self, bucket: str, key: str) -> list[LocalVersion]:
        return self._versions(bucket, key, None)

    def _versions(self, bucket: str, key: str, parent: Folder | None) -> list[LocalVersion]:
        path = self._path(bucket, key)
        status = self._status(path, parent)
        if status is None:
            return []
        attributes = self._attributes(bucket, key)
        headers = {name.lower(): text for name, text in (attributes.meta or {}).items()}
        headers.setdefault("content-type", _content_type(os.path.splitext(key)[1]))
        tagging = headers.get("x-amz-tagging")
        etag = headers.pop("etag", _NO_ETAG)
        is_transformed = any(name.startswith(_TRANSFORMED) for name in headers)
        listed = SourceVersion(
            key=key,
            version_id=NULL_ID,
            is_latest=True,
            is_marker=False,
            etag="" if etag == _NO_ETAG else etag,
            size_bytes=0 if key.endswith("/") else status.st_size,
            modified_ms=max(status.st_mtime_ns // 1_000_000, 0),
            is_archived=is_transformed,
        )
        version = LocalVersion(
            listed=listed,
            headers=headers,
            tags=dict(parse_qsl(tagging, keep_blank_values=True)) if tagging else {},
            part_sizes=tuple(part.size for part in attributes.parts or ()),
            obstacle=_USE_MINIO if is_transformed else "",
            read=partial(self._read, path, status),
        )
        return [version]

    def _status(self, path: str, parent: Folder | None = None) -> os.stat_result | None:
        """Return the status of a file or an empty folder, or None if there is none.

        ``parent`` is the file's folder, if that is already open.
        """
        with _explained():
            try:
                if path.endswith("/"):
                    with folder_below(self._root, path) as folder, os.scandir(folder) as entries:
                        return None if any(entries) else os.stat(folder)
                if parent is None:
                    status = status_below(self._root, path)
                else:
                    status = status_in(parent, path.rpartition("/")[2])
            except FileNotFoundError, NotADirectoryError:
                return None
        if stat.S_ISDIR(status.st_mode):
            return None
        if not stat.S_ISREG(status.st_mode):
            raise SosError(_LINK if stat.S_ISLNK(status.st_mode) else _SPECIAL)
        return status

    def _read(self, path: str, status: os.stat_result) -> Generator[bytes]:
        if path.endswith("/"):
            return
        with _explained(), open_below(self._root, path) as file:
            _check_unchanged(file, status)
            while block := os.read(file, min(status.st_size + 1, MIB)):
                _check_unchanged(file, status)
                yield block
            _check_unchanged(file, status)

    def _attributes(self, bucket: str, key: str) -> _Attributes:
        path = f"buckets/{bucket}/{key}/fs.json"
        if self.system_files is None or key.endswith("/"):
            return _Attributes()
        try:
            return msgspec.json.decode(self._read_system(path) or b"{}", type=_Attributes)
        except (SosError, ValueError, RecursionError) as error:
            raise SosError(
                f"cannot read {SYSTEM_BUCKET}/{path} ({error}): restore that file, or rename it to"
                " import the object without its metadata"
            ) from error

    def _read_system(self, key: str) -> bytes | None:
        path = f"{SYSTEM_BUCKET}/{key}"
        if (status := self._status(path)) is None:
            return None
        if status.st_size > _SYSTEM_FILE_BYTES_MAX:
            raise SosError(f"{path} exceeds {_SYSTEM_FILE_BYTES_MAX // MIB} MiB")
        return b"".join(self._read(path, status))

    def _system_keys(self, prefix: str) -> Iterator[str]:
        with _explained():
            if not lookup.exists(self._root / SYSTEM_BUCKET / prefix):
                return
        for found in self.walk(SYSTEM_BUCKET, prefix):
            if isinstance(found, Unlisted):  # An unreadable file could hold a restriction.
                raise SosError(f"cannot read {SYSTEM_BUCKET}/{found.key}: {found.message}")
            if not found.listed.key.endswith("/"):
                yield found.listed.key


def _check_key(key: str) -> None:
    if not is_utf8(key):
        raise SosError("its name is not UTF-8: rename it")
    if len(key.encode()) > KEY_BYTES_MAX:
        raise SosError(f"its path exceeds the {KEY_BYTES_MAX:,} bytes of a key: shorten it")


def _check_unchanged(file: int, before: os.stat_result) -> None:
    now = os.fstat(file)
    has_same_content = (now.st_size, changed_ns(now)) == (before.st_size, changed_ns(before))
    if not (os.path.samestat(now, before) and has_same_content):
        raise SosError(_CHANGED)


@lru_cache(maxsize=1024)
def _content_type(extension: str) -> str:
    content_type, encoding = mimetypes.guess_type("name" + extension)
    if encoding is not None:  # The guessed type is that of the decompressed file.
        content_type = "application/gzip" if encoding == "gzip" else None
    return content_type or "application/octet-stream"


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except PermissionError as error:
        raise SosError(f"{error.strerror}: run the command as a user who may read it") from error
    except OSError as error:
        raise SosError(f"{error.strerror}: check its path and disk, and import again") from error
