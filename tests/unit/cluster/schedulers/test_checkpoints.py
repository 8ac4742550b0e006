"""When a catalog uses checkpoints, and when its commits sync."""

import errno
import sys
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from sos.base.errors import DiskFull, FatalStop
from sos.base.features import LEVEL
from sos.base.limits import GIB, MIB
from sos.base.timing.clock import SystemIds
from sos.catalog.schema.commands import RaiseLevel
from sos.catalog.store import environment
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.checkpoints import read_records
from sos.cluster.bootstrap.identity import DataDirectory, read_identity
from sos.cluster.health.disk_latency import SyncTimes
from sos.cluster.schedulers.checkpoints import CheckpointScheduler
from sos.host.filesystem import files
from sos.host.storage.disk import SystemDisk
from tests.support.clock import ManualClock
from tests.support.raft_sim.workers import ManualWorker
from tests.support.samples.catalog import Log, formation

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="commits sync on other systems")

SLOW_S = 0.03
FAST_S = 0.001


@pytest.fixture
def scheduler(tmp_path):
    directory = DataDirectory.create(SystemDisk(), str(tmp_path), name="n1", ids=SystemIds())
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        yield CheckpointScheduler(
            store=store,
            directory=directory,
            space=SimpleNamespace(free_bytes=10 * GIB, reserve_bytes=GIB),
            sync_times=SyncTimes(ManualClock()),
            worker=ManualWorker(),
            slow_sync_s=0.005,
        )


@pytest.fixture
def run(scheduler):
    def run(sync_s, updates=10):
        """Write beside each update, and return whether the catalog then uses checkpoints."""
        for _ in range(updates):
            scheduler.sync_times.note(sync_s)
            scheduler.update()
            scheduler.worker.call.end()
            scheduler.store.apply([log.entry(RaiseLevel(level=LEVEL))])
        return bool(read_records(scheduler.store.file))

    log = Log()
    return run


def excludes_older_releases(scheduler):
    return read_identity(SystemDisk(), scheduler.directory.path).identity.allows_checkpoints


def test_mode_follows_lasting_changes_of_the_disk(scheduler, run):
    assert not run(FAST_S)
    assert not run(SLOW_S, updates=3)
    assert run(SLOW_S)
    assert run(FAST_S, updates=60)
    assert scheduler.store.applied()[0] - scheduler.store.durable_index <= 7
    assert not run(FAST_S, updates=70)


def test_identity_file_records_the_use_of_checkpoints(scheduler, run):
    assert not run(FAST_S)
    assert not excludes_older_releases(scheduler)
    assert run(SLOW_S)
    scheduler.directory.raise_boot()
    assert excludes_older_releases(scheduler)


def test_commits_sync_until_the_identity_is_written(run):
    with patch.object(SystemDisk, "create", side_effect=DiskFull(errno.ENOSPC, "full")):
        assert not run(SLOW_S)
    assert run(SLOW_S)


def test_commits_sync_while_space_is_short(scheduler, run):
    for room_mib, uses_checkpoints in ((600, True), (300, True), (200, False), (300, False)):
        scheduler.space.free_bytes = GIB + room_mib * MIB
        assert run(SLOW_S) == uses_checkpoints


def test_commits_sync_where_the_map_must_grow(scheduler, run):
    scheduler.store._environment.set_mapsize(environment.HEADROOM_BYTES)

    assert not run(SLOW_S)
    assert not excludes_older_releases(scheduler)


def test_failed_checkpoint_stops_the_core(scheduler, run):
    assert run(SLOW_S)

    failing = patch.object(files, "sync_data", side_effect=OSError(errno.EIO, "lost"))
    with failing, pytest.raises(FatalStop, match="lost"):
        run(SLOW_S)

    with pytest.raises(FatalStop, match="lost"):
        scheduler.store.sync()
