"""Which exits with ``EXIT_DISK`` count as disk faults."""

import errno
import os
import shutil
from pathlib import Path

import pytest

from sos.base.errors import StartRefused
from sos.config.disk_sizes import disk_sizes
from sos.config.loader import load
from sos.config.model import Config
from sos.node.supervision.disk_errors import check_disk_errors, has_space_again, record_disk_error
from tests.support.faults.calls import failing


@pytest.fixture
def config(tmp_path: Path) -> Config:
    (tmp_path / "blobs").mkdir()
    (tmp_path / "journal").mkdir()
    (tmp_path / "journal" / "vote").touch()
    return load({"data": str(tmp_path), "name": "n1"}, environment={}, cores=2)


def _end_twice_and_start(config: Config) -> None:
    record_disk_error(config, 1000)
    record_disk_error(config, 2000)
    check_disk_errors(config, 3000)


def _leave_free(monkeypatch: pytest.MonkeyPatch, free_bytes: int) -> None:
    real = os.statvfs("/")
    blocks = -(-free_bytes // real.f_frsize)
    space = os.statvfs_result((*real[:3], blocks, blocks, *real[5:]))
    monkeypatch.setattr(os, "statvfs", lambda _: space)


def test_errors_count_below_the_reserve_too(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node may run below its reserve for days. A sole member must not be told to wipe itself."""
    _leave_free(monkeypatch, disk_sizes(config).reserve - 1)
    with pytest.raises(StartRefused, match=r"failed twice.* only if other members have the data"):
        _end_twice_and_start(config)


def test_missing_or_empty_directory_does_not_count_as_free_space(
    config: Config, tmp_path: Path
) -> None:
    """P1: if the full disk is unmounted, the node must not form a new cluster on the mount
    point.
    """
    (tmp_path / "identity").touch()
    assert has_space_again(config)

    shutil.rmtree(tmp_path)
    assert not has_space_again(config)
    tmp_path.mkdir()
    assert not has_space_again(config)


def test_a_copy_on_a_new_disk_starts_at_once(
    config: Config, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """An operator who followed the advice must not be told to replace the disk again."""
    with pytest.raises(StartRefused, match="copy the directory"):
        _end_twice_and_start(config)

    copy = shutil.copytree(config.node.data, tmp_path_factory.mktemp("new") / "data")

    check_disk_errors(load({"data": str(copy), "name": "n1"}, environment={}, cores=2), 3000)


def test_full_disk_is_not_a_disk_fault(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node starts as soon as space is free."""
    _leave_free(monkeypatch, 0)
    _end_twice_and_start(config)


def test_quota_is_not_a_disk_fault(config: Config, monkeypatch: pytest.MonkeyPatch) -> None:
    """`df` does not show a quota. The node starts as soon as the quota is raised."""
    monkeypatch.setattr(os, "posix_fallocate", failing(errno.EDQUOT))
    _end_twice_and_start(config)
    assert list(Path(config.node.data, "blobs").iterdir()) == []


def test_inaccessible_file_is_not_a_disk_fault(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node starts right after `chown`. Root can read any file, so os.access is replaced."""
    monkeypatch.setattr(os, "access", lambda path, _: Path(path).name != "vote")
    _end_twice_and_start(config)
