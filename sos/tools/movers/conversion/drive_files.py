"""Classifies each file on one of MinIO's drives, without following links.

The walk reads only that drive, so it also works on a volume that a cleanup has half emptied.
"""

import os
import re
from collections.abc import Container, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.base.errors import SosError
from sos.config.drive_paths import CONVERTED_ELSEWHERE, STORE_NAME
from sos.host.filesystem import lookup
from sos.host.filesystem.below import folder_below
from sos.minio.volume.drives import is_filesystem_mode, is_listed_name
from sos.minio.volume.files import sorted_union
from sos.minio.volume.metadata import METADATA_FILE
from sos.minio.volume.model import SYSTEM_BUCKET
from sos.minio.volume.reader import versions_on_drive
from sos.minio.volume.versions import key_of
from sos.tools.movers.importer.minio.minio_system import FORMER_FILES
from sos.tools.movers.importer.sources.folder_tree import FolderTree
from sos.tools.movers.importer.sources.local_tree import LocalVersion, local_versions

_UUID: Final = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
# The names that MinIO creates below ``.minio.sys``, as an object's folder or as a plain file.
# A cleanup deletes only these, because a file with any other name may be a user's backup.
_SYSTEM_OBJECTS: Final = rf"""
      (pool|rebalance)\.bin
    | buckets/\.(background-heal|bloomcycle|healing|tracker|usage)\.(bin|json)(\.bkp)?
    | buckets/([^/]+/)?\.usage-cache\.bin(\.bkp)?
    | buckets/([^/]+/)?\.(heal|replication)/(mrf/)?[^/]+\.(bin|stats)
    | buckets/[^/]+/\.metacache/({_UUID}/block-\d+|index)\.s2
    | buckets/[^/]+/(\.metadata\.bin|{"|".join(map(re.escape, FORMER_FILES))})
    | config/(config\.json|history/{_UUID}\.kv|iam/format\.json)
    | config/iam/(users|service-accounts|sts)/.+/identity\.json
    | config/iam/(groups/.+/members|policies/.+/policy)\.json
    | config/iam/policydb/(users|groups|service-accounts|sts-users)/.+\.json
    | multipart/[0-9a-f]{{64}}/{_UUID}(x\d+)?
"""
_OBJECT_FILES: Final = rf"xl\.meta(\.bkp)? | (xl|fs)\.json | ({_UUID}/)?part\.\d+(\.meta)?"
_TEMPORARY_NAME: Final = rf"(\.writable-check-)?{_UUID}(x\d+|\.tmp)?"
_SYSTEM_FILE: Final = re.compile(
    rf"""
      format\.json
    | ({_SYSTEM_OBJECTS})(/({_OBJECT_FILES}))?
    | buckets/[^/]+/.+/fs\.json
    | tmp(-old)?/(\.trash/)?{_TEMPORARY_NAME}(/(.*/)?({_OBJECT_FILES}|{_TEMPORARY_NAME}))?
    """,
    re.VERBOSE | re.DOTALL,
)
_BUCKET_SETTINGS: Final = re.compile(rf"{re.escape(SYSTEM_BUCKET)}/buckets/([^./][^/]*)/")
_LEFTOVER: Final = re.compile(rf".*/({_UUID}/part\.\d+|xl\.meta\.bkp)", re.DOTALL)
# ``_listing`` appends one of these suffixes to each name, so that it can sort plain strings. The
# suffix is unambiguous, because a name cannot contain a slash.
_FILE: Final = "/f"
_FOLDER: Final = "/d"
_SPECIAL: Final = "/s"


class KeyFiles(Struct, frozen=True):
    """The files of one key, with the versions that this drive lists for it."""

    bucket: str
    key: str
    path: str  # The file that lists the versions.
    versions: list[LocalVersion]  # Empty if that file cannot be read.
    parts: tuple[str, ...] = ()  # The part files of those versions, which need not exist.


class SystemFile(Struct, frozen=True):
    """A file with MinIO's settings, identities or bookkeeping."""

    path: str


class Foreign(Struct, frozen=True):
    """A file or a whole folder that MinIO ignores."""

    path: str
    what: str


class Folder(Struct, frozen=True):
    """A folder. The walk yields it after everything that it contains."""

    path: str


Item = KeyFiles | SystemFile | Foreign | Folder


def walk_data(drive: Path) -> Iterator[Item]:
    """Yield everything outside ``.minio.sys`` and the store. Raises: SosError, OSError."""
    plain = FolderTree(drive, is_minio=True) if is_filesystem_mode(drive) else None
    for name, kind in _listing(drive, ""):
        if name in (SYSTEM_BUCKET, STORE_NAME, CONVERTED_ELSEWHERE):
            continue
        if name == "lost+found" and kind == _FOLDER and not any(lookup.glob(drive / name, "*")):
            continue  # Every ext4 drive has this folder.
        if kind == _FOLDER and is_listed_name(name):
            yield from _walk(drive, name, plain)
        else:
            yield _foreign(name, kind)


def walk_system(drive: Path, buckets: Container[str]) -> Iterator[Item]:
    """Yield the content of ``.minio.sys``. Settings of a bucket outside ``buckets`` are foreign."""
    for item in _walk(drive, SYSTEM_BUCKET, None):
        settings = _BUCKET_SETTINGS.match(item.path)
        if isinstance(item, SystemFile) and settings and settings[1] not in buckets:
            yield Foreign(item.path, "a file for a bucket that does not exist")
        else:
            yield item


def _walk(drive: Path, top: str, plain: FolderTree | None) -> Iterator[Item]:
    """Walk ``top`` depth first. ``plain`` is set if the drive holds each object as a plain file.

    The walk uses a stack instead of recursion, because a key can be hundreds of folders deep.
    """
    stack = [_visit(drive, top, plain, frozenset())]
    while stack:
        match next(stack[-1], None):
            case None:
                stack.pop()
            case _Subfolder(path, parent_parts):
                stack.append(_visit(drive, path, plain, parent_parts))
            case item:
                yield item


class _Subfolder(Struct, frozen=True):
    path: str
    parent_parts: frozenset[str]  # The part files of the key in the parent folder.


def _visit(
    drive: Path, folder: str, plain: FolderTree | None, parent_parts: frozenset[str]
) -> Iterator[Item | _Subfolder]:
    """Yield the items of one folder, and each subfolder for ``_walk`` to enter."""
    top, _, below = folder.partition("/")
    try:
        listing = _listing(drive, folder)
    except FileNotFoundError:  # A cleanup or a running MinIO has just removed it.
        return
    except OSError as error:
        yield Foreign(folder, f"a folder that cannot be read ({error.strerror})")
        return
    may_be_key = below and top != SYSTEM_BUCKET and plain is None
    key = _read_key(drive, top, below) if may_be_key else None
    if key is not None:
        yield key
    parts = frozenset(key.parts if key else ())
    for name, kind in listing:
        path = f"{folder}/{name}"
        inner_path = path.partition("/")[2]
        if kind == _FOLDER:
            yield _Subfolder(path, parts)
        elif kind == _SPECIAL:
            yield _foreign(path, kind)
        elif top == SYSTEM_BUCKET:
            yield SystemFile(path) if _SYSTEM_FILE.fullmatch(inner_path) else _foreign(path, kind)
        elif plain is not None:
            yield _read_plain_key(plain, top, inner_path)
        else:
            is_metadata_file = key is not None and path == key.path
            if not is_metadata_file and path not in parent_parts:
                yield _foreign(path, kind)
    yield Folder(folder)


def _read_key(drive: Path, bucket: str, folder: str) -> KeyFiles | None:
    key = key_of(folder)
    path = f"{bucket}/{folder}/{METADATA_FILE}"
    try:
        versions = versions_on_drive(drive, bucket, key)
    except SosError:
        return KeyFiles(bucket, key, path, [])
    if not versions:
        return None
    parts = tuple(part for version in versions for part in version.part_files())
    return KeyFiles(bucket, key, path, list(local_versions(versions)), parts)


def _read_plain_key(tree: FolderTree, bucket: str, key: str) -> KeyFiles:
    try:
        versions = tree.versions(bucket, key)
    except SosError:
        versions = []
    return KeyFiles(bucket, key, f"{bucket}/{key}", versions)


def _foreign(path: str, kind: str) -> Foreign:
    if kind == _FOLDER:
        return Foreign(path, "a folder that cannot be a bucket")
    if kind == _SPECIAL:
        return Foreign(path, "a link or a special file")
    if _LEFTOVER.fullmatch(path):
        return Foreign(path, "a file that no readable version on this drive uses")
    return Foreign(path, "a file that is no object")


def _listing(drive: Path, path: str) -> Iterator[tuple[str, str]]:
    """Return the name and kind of each entry, in order. Raises: OSError.

    The whole folder is read at once, so the caller may delete entries while it iterates.
    """
    opening = folder_below(drive, path) if path else nullcontext(str(drive))
    with opening as folder, os.scandir(folder) as entries:
        marked = sorted_union([(entry.name + _kind(entry) for entry in entries)])
    return ((name[: -len(_FILE)], name[-len(_FILE) :]) for name in marked)


def _kind(entry: os.DirEntry[str]) -> str:
    if entry.is_dir(follow_symlinks=False):
        return _FOLDER
    return _FILE if entry.is_file(follow_symlinks=False) else _SPECIAL
