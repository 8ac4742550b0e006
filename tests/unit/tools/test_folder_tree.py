"""A folder tree that changes between the steps of an import."""

import errno
import os

import pytest

from sos.base.errors import SosError
from sos.base.limits import MIB
from sos.tools.movers.importer.minio.minio_iam import read_identities
from sos.tools.movers.importer.sources.folder_tree import FolderTree
from sos.tools.movers.importer.sources.listing import Unlisted
from tests.support.faults.calls import failing_for


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "root/bucket/folder/file"
    path.parent.mkdir(parents=True)
    path.write_bytes(bytes(2 * MIB))
    return path


@pytest.fixture
def tree(file):
    return FolderTree(file.parents[2], is_minio=False)


@pytest.mark.parametrize("name", ["bucket", "bucket/folder", "bucket/folder/file"])
def test_link_that_appears_before_the_read_is_not_followed(tree, tmp_path, name):
    (version,) = tree.walk("bucket")
    path = tmp_path / "root" / name
    path.symlink_to(path.rename(tmp_path / "outside"))

    with pytest.raises(SosError, match="symbolic link"):
        next(version.read())


def test_pipe_that_appears_before_the_read_does_not_block(tree, file):
    (version,) = tree.walk("bucket")
    file.unlink()
    os.mkfifo(file)

    with pytest.raises(SosError, match="changed"):
        next(version.read())


@pytest.mark.parametrize("size_bytes", [0, 2 * MIB, 3 * MIB])
def test_write_during_the_read_is_noticed_although_the_time_is_reset(tree, file, size_bytes):
    (version,) = tree.walk("bucket")
    blocks, before = version.read(), file.stat()
    next(blocks)
    while file.stat().st_ctime_ns == before.st_ctime_ns:
        file.write_bytes(b"x" * size_bytes)
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))

    with pytest.raises(SosError, match="changed"):
        next(blocks)


def test_walk_reports_a_folder_that_is_too_deep_and_continues(tree, file):
    folder = file.parent
    for _ in range(520):
        (folder := folder / "d").mkdir()

    assert sorted(isinstance(one, Unlisted) for one in tree.walk("bucket")) == [False, True]


def touch(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()


def test_only_the_files_of_a_store_are_skipped(tmp_path):
    users = {"ssh/identity", "ssh/lock", "ssh/blobs/a", "a/.sos/notes", "a/sos-disk", "b/c/notes"}
    touch(tmp_path, *users, "b/c/journal/incarnation", "b/c/root-keys.tmp", "b/c/tls/ca.key")
    touch(tmp_path, "d/.sos/blobs/incarnation", "d/.sos/any", "disk/sos-disk", "disk/ff/blob")
    touch(tmp_path, "old/minio/.minio.sys/format.json", "old/minio/photos/cat/xl.meta")

    walked = list(FolderTree(tmp_path, is_minio=False, into="all").walk("all"))

    assert {found.listed.key for found in walked if not isinstance(found, Unlisted)} == users
    assert [found.key for found in walked if isinstance(found, Unlisted)] == ["old/minio/"]


def test_filesystem_mode_has_the_buckets_and_objects_that_minio_serves(tmp_path):
    touch(tmp_path, "@eaDir/a", "#recycle/a", "My Documents/a", "backup/journal/incarnation")
    tree = FolderTree(tmp_path, is_minio=True)

    assert tree.buckets() == ["backup"]
    assert [found.listed.key for found in tree.walk("backup")] == ["journal/incarnation"]


@pytest.mark.parametrize(
    ("number", "advice"), [(errno.EACCES, "a user who may read it"), (errno.EIO, "path and disk")]
)
def test_unreadable_identities_are_not_taken_for_none(tmp_path, monkeypatch, number, advice):
    touch(tmp_path, ".minio.sys/config/iam/users/alice/identity.json")
    tree = FolderTree(tmp_path, is_minio=True)
    monkeypatch.setattr(os, "stat", failing_for(os.stat, "iam", number))

    with pytest.raises(SosError, match=advice):
        read_identities(tree.system_files)
