"""A folder tree that changes between the steps of an import."""

import os

import pytest

from sos.base.errors import SosError
from sos.base.limits import MIB
from sos.tools.importer.folder_tree import FolderTree
from sos.tools.importer.listing import Unlisted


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
