"""Looking for a path tells absence from an error."""

import errno
import os

import pytest

from sos.host.filesystem import lookup
from tests.support.faults.calls import failing_for

TESTS = ["exists", "is_dir", "is_file", "is_symlink"]


@pytest.fixture
def root(tmp_path):
    for name in ("a/file", "a/b/file", "a/b/.hidden", "c/file.log", "file"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    for name, target in {"link": "a", "dangling": "missing", "loop": "loop"}.items():
        (tmp_path / name).symlink_to(target)
    return tmp_path


@pytest.mark.parametrize("test", TESTS)
def test_answers_match_pathlib_without_a_fault(root, test):
    for name in ("a", "file", "link", "dangling", "loop", "missing", "file/below", "nul\0"):
        assert getattr(lookup, test)(root / name) == getattr(root / name, test)(), name


@pytest.mark.parametrize("test", TESTS)
@pytest.mark.parametrize("number", [errno.EIO, errno.ENOMEM, errno.EACCES])
def test_error_is_not_taken_for_absence(root, monkeypatch, test, number):
    monkeypatch.setattr(os, "stat", failing_for(os.stat, "file", number))
    monkeypatch.setattr(os, "lstat", failing_for(os.lstat, "file", number))

    with pytest.raises(OSError, match=os.strerror(number)):
        getattr(lookup, test)(root / "file")


@pytest.mark.parametrize(
    "pattern", ["*", "a", "[ac]", "a/*", "*/file", "*/*.log", "*/*/*", "**/*", "a/**/*", "no/*"]
)
def test_glob_matches_pathlib_without_a_fault(root, pattern):
    for directory in (root, root / "link", root / "file", root / "missing"):
        assert sorted(lookup.glob(directory, pattern)) == sorted(directory.glob(pattern))


@pytest.mark.parametrize(
    ("call", "name", "pattern"),
    [("scandir", "a", "a/*"), ("scandir", "b", "**/*"), ("stat", "file", "*/file")],
)
def test_glob_raises_a_disk_error(root, monkeypatch, call, name, pattern):
    monkeypatch.setattr(os, call, failing_for(getattr(os, call), name, errno.EIO))

    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        list(lookup.glob(root, pattern))


def test_glob_skips_a_directory_that_may_not_be_listed(root, monkeypatch):
    monkeypatch.setattr(os, "scandir", failing_for(os.scandir, "a", errno.EACCES))

    assert set(lookup.glob(root, "**/file*")) == {root / "file", root / "c/file.log"}
