"""Writes stop at the reserve on Btrfs, whose ``statvfs`` omits the data of the open transaction."""

import asyncio
import os
import shutil
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import pytest

from sos.base.errors import DiskFull
from sos.base.free_space import Claim, Purpose
from sos.base.limits import MIB
from sos.base.timing.clock import SystemClock
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.cluster.disks.probe import measure
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.config.disk_sizes import sizes_for
from sos.config.model import TestConfig as Settings
from sos.host.storage.disk_usage import DiskState
from tests.support.blob_directory import blob
from tests.support.faults.capabilities import needs, run_in_jail
from tests.support.faults.drives import btrfs_drive
from tests.support.faults.volumes import run

pytestmark = needs("btrfs")
RARE_COMMITS = "commit=300"
SIZES = sizes_for(176 * MIB, Settings())


def committed_free_bytes(path):
    run("sync", "--file-system", str(path))
    return shutil.disk_usage(path).free


def fill_with_blobs(directory, purpose):
    claim = Claim(Purpose(purpose), MIB)

    async def fill(gateways):
        for number in count():
            async with gateways[number % 2].create(blob(number), claim=claim) as sink:
                await sink.write(os.urandom(MIB))
                await sink.commit()

    with btrfs_drive(Path(directory, "drive"), RARE_COMMITS) as drive:
        blobs = str(drive.path / "blobs")
        os.mkdir(blobs)
        prepare_directories(blobs)
        options = {"on_fatal": print, "reserve_bytes": SIZES.reserve}
        with (
            closing(BlobFiles(blobs, **options)) as first,
            closing(BlobFiles(blobs, **options)) as second,
            suppress(DiskFull),
        ):
            asyncio.run(fill([first, second]))
        spare_bytes = committed_free_bytes(blobs) - claim.purpose.kept_bytes(SIZES.reserve)
        assert abs(spare_bytes) < 2 * MIB, spare_bytes / MIB


@pytest.mark.parametrize("purpose", [Purpose.UPLOAD, Purpose.REPAIR, Purpose.EXCHANGE])
def test_blobs_of_two_gateways_stop_at_their_part_of_the_reserve(tmp_path, purpose):
    run_in_jail(fill_with_blobs, tmp_path, purpose.value)


def grow_a_file(directory, syncing):
    with btrfs_drive(Path(directory, "drive"), RARE_COMMITS) as drive:
        monitor = DiskSpaceMonitor(str(drive.path), sizes=SIZES, clock=SystemClock())
        with (drive.path / "file").open("wb", buffering=0) as file:
            while not monitor.look():
                file.write(os.urandom(MIB))
                if syncing == "synced":
                    os.fsync(file.fileno())
        disks = [*monitor.disks(), measure(str(drive.path), DiskState.ACTIVE)]
        free_bytes = committed_free_bytes(drive.path)
        assert abs(free_bytes - SIZES.reserve) < 2 * MIB, free_bytes / MIB
        assert all(abs(disk.free_bytes - free_bytes) < MIB for disk in disks), disks


@pytest.mark.parametrize("syncing", ["synced", "cached"])
def test_free_space_and_low_disk_follow_the_writes_of_any_file(tmp_path, syncing):
    run_in_jail(grow_a_file, tmp_path, syncing)


def overwrite_a_file(directory):
    with btrfs_drive(Path(directory, "drive"), RARE_COMMITS) as drive:
        other_bytes = committed_free_bytes(drive.path) - SIZES.reserve - 3 * MIB
        (drive.path / "other").write_bytes(os.urandom(other_bytes))
        free_bytes = committed_free_bytes(drive.path)
        monitor = DiskSpaceMonitor(str(drive.path), sizes=SIZES, clock=SystemClock())
        with (drive.path / "catalog").open("wb", buffering=0) as file:
            for _ in range(free_bytes // MIB - 2):
                os.pwrite(file.fileno(), os.urandom(MIB), 0)
                os.fsync(file.fileno())
                monitor.look()
                assert not monitor.is_full
        assert monitor.is_low
        committed_free_bytes(drive.path)
        monitor.look()
        assert not monitor.is_low


def test_overwritten_pages_stop_no_log_entries_and_uploads_only_until_the_commit(tmp_path):
    """Deletes overwrite catalog pages, whose old versions take space until the next commit."""
    run_in_jail(overwrite_a_file, tmp_path)
