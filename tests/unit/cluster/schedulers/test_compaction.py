"""The conditions under which a catalog that is mostly free pages is compacted."""

import asyncio
import errno
from contextlib import closing
from pathlib import Path

import pytest

from sos.base.limits import KIB, MIB
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.cluster.schedulers.compaction import Compaction
from sos.config.disk_sizes import sizes_for
from sos.config.model import TestConfig as Settings
from tests.support.clock import ManualClock
from tests.support.samples.catalog import Log, create_bucket, delete, formation, inline_body, put


@pytest.mark.parametrize(
    ("free_mib", "deleted", "is_written_anew"),
    [(0.9, 200, True), (1.3, 200, True), (1.3, 30, False), (2.5, 200, False)],
)
def test_catalog_is_compacted_near_the_reserve(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    free_mib: float,
    deleted: int,
    is_written_anew: bool,
) -> None:
    """Just above the reserve (1 MiB here), large uploads fail but the disk is low only during
    them.
    """
    monkeypatch.setattr("sos.cluster.health.disk_space.free_bytes", lambda _: int(free_mib * MIB))
    disk = DiskSpaceMonitor(
        str(tmp_path), sizes=sizes_for(8 * MIB, Settings()), clock=ManualClock()
    )
    log = Log()
    disk.look()
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        store.apply([log.entry(create_bucket())])
        for n in range(deleted):
            store.apply([log.entry(put(f"k{n}", inline_body(n + 1, bytes(15 * KIB))))])
        store.apply([log.entry(delete(f"k{n}")) for n in range(deleted)])
        store.commit()
        generation = store.generation
        compaction = Compaction(
            store=store, disk=disk, clock=ManualClock(), on_swapped=lambda: None
        )

        async def look() -> None:
            compaction.update(lambda: False)
            await compaction.wait()

        asyncio.run(look())

        assert (store.generation != generation) is is_written_anew


@pytest.mark.parametrize(
    ("crowded_copies", "expected_s"), [(1, [0, 1]), (7, [0, 1, 3, 7, 15, 31, 63, 123])]
)
def test_copy_that_an_upload_crowded_out_is_retried_with_back_off(
    tmp_path, monkeypatch, crowded_copies, expected_s
):
    monkeypatch.setattr("sos.cluster.health.disk_space.free_bytes", lambda _: int(1.3 * MIB))
    disk = DiskSpaceMonitor(
        str(tmp_path), sizes=sizes_for(8 * MIB, Settings()), clock=ManualClock()
    )
    disk.look()
    log = Log()
    clock = ManualClock()
    began_s = clock.monotonic()
    attempts_s = []

    def copy_snapshot(file):
        attempts_s.append(clock.monotonic() - began_s)
        if len(attempts_s) <= crowded_copies:
            raise OSError(errno.ENOSPC, "No space left on device")
        CatalogStore.copy_snapshot(store, file)

    async def update_each_second():
        compaction = Compaction(store=store, disk=disk, clock=clock, on_swapped=lambda: None)
        for _ in range(200):
            compaction.update(lambda: False)
            await compaction.wait()
            clock.advance(1.0)

    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        puts = [put(f"k{n}", inline_body(n + 1, bytes(15 * KIB))) for n in range(200)]
        store.apply([log.entry(create_bucket(), *puts)])
        store.apply([log.entry(delete(f"k{n}")) for n in range(200)])
        monkeypatch.setattr(store, "copy_snapshot", copy_snapshot)

        asyncio.run(update_each_second())

        assert attempts_s == expected_s
        assert store.file.stat().st_size < MIB
