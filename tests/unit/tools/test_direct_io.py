"""Large backup files bypass the page cache, and keep their bytes at every size and offset."""

import asyncio
import errno
import os
import random
from contextlib import closing

import pytest

from sos.base.limits import MIB
from sos.host.storage.cached_disk import is_local_file_system
from sos.host.storage.disk import SystemDisk, SystemFile
from sos.tools.transfer.destination import DestinationFull, FileMissing
from sos.tools.transfer.directory_destination import DirectoryDestination
from tests.support.faults.calls import failing

DATA = random.Random(0).randbytes(9 * MIB + 77)


@pytest.fixture
def destination(tmp_path):
    if not is_local_file_system(str(tmp_path)):
        pytest.skip("this file system always uses the page cache")
    return DirectoryDestination(str(tmp_path))


@pytest.mark.parametrize("size", [4 * MIB - 1, 4 * MIB, 8 * MIB + 1])
def test_file_is_written_exactly(destination, tmp_path, size):
    asyncio.run(destination.put("pack", DATA[:size]))

    assert (tmp_path / "pack").read_bytes() == DATA[:size]


@pytest.mark.parametrize("size", [4 * MIB, 4 * MIB + 16, 8 * MIB, 20 * MIB])
@pytest.mark.parametrize("offset", [0, 1, 4 * MIB + 16, 9 * MIB + 76, 9 * MIB + 78, 10 * MIB])
def test_range_is_read_exactly_and_ends_with_the_file(destination, tmp_path, offset, size):
    (tmp_path / "pack").write_bytes(DATA)

    assert asyncio.run(destination.get("pack", offset, size)) == DATA[offset : offset + size]


def test_missing_file_is_reported(destination):
    with pytest.raises(FileMissing):
        asyncio.run(destination.get("pack", 0, 4 * MIB))


def test_large_file_stays_out_of_the_page_cache(destination, tmp_path):
    asyncio.run(destination.put("pack", DATA))
    asyncio.run(destination.get("pack", 16, 8 * MIB))

    with closing(SystemDisk().open(str(tmp_path / "pack"))) as file:
        if not file.lacks_pages(MIB, 100 * MIB):
            pytest.skip("this kernel does not report what it has cached")
        assert all(file.lacks_pages(1, offset) for offset in range(0, 8 * MIB, MIB))


def test_rejected_direct_write_continues_through_the_cache(destination, tmp_path, monkeypatch):
    real = SystemFile.pwrite
    rejected = []

    def reject_second(file, data, offset):
        if offset:
            rejected.append(offset)
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        real(file, data, offset)

    monkeypatch.setattr(SystemFile, "pwrite", reject_second)
    asyncio.run(destination.put("pack", DATA))

    assert rejected
    assert (tmp_path / "pack").read_bytes() == DATA


def test_full_disk_leaves_no_file(destination, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "pwrite", failing(errno.ENOSPC))

    with pytest.raises(DestinationFull):
        asyncio.run(destination.put("pack", DATA))

    assert not [path for path in tmp_path.rglob("*") if path.is_file()]
