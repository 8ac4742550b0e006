"""The journal, the catalog and the buffer pool reach the bounds of the soak and the manual."""

import sys
import tracemalloc
from contextlib import closing

import pytest

from sos.base.limits import GIB, KIB, MIB
from sos.blob.store.buffers import block_buffer, forget_unneeded
from sos.catalog.schema.commands import RaiseGcWatermark
from sos.catalog.store.catalog_store import CatalogStore
from sos.config.disk_sizes import sizes_for
from sos.config.model import TestConfig
from sos.raft.log.journal import open_journal
from sos.raft.log.load import Positions
from tests.support.faults.simdisk import SimDisk
from tests.support.samples.catalog import Log, blob_body, create_bucket, formation, put, run

sys.path.insert(0, "scripts")

import _soak_bounds as bounds
from _soak_catalog import measure_catalogs


def overwrites(log, count):
    return [log.entry(put("expiring/a", blob_body(number))) for number in range(count)]


def test_journal_reaches_its_bound():
    disk = SimDisk()
    disk.mkdir("/journal")
    kept_bytes = 64 * KIB
    segment = 16 * KIB
    journal = open_journal(
        disk,
        "/journal",
        incarnation="00112233445566ff",
        segment_bytes=segment,
        kept_bytes_min=kept_bytes,
    )
    sizes = []
    for index in range(1, 1000):
        journal.add(bytes(300), index, 0)
        journal.sync()
        sizes.append(journal.retained_bytes + journal.preallocated_bytes)
        journal.deleteEntriesTo(len(journal) - 1)

    bound = bounds.journal_bytes_max(GIB, kept_bytes, segment)
    assert 0.95 * bound < max(sizes) <= bound


def test_journal_index_takes_its_bytes_for_each_kept_entry():
    positions = Positions()
    for offset in range(20_000):
        positions.append(offset, 1, 1)
    positions.drop_to(10_000)

    size_bytes = sum(map(sys.getsizeof, (positions.offsets, positions.lengths, positions.terms)))
    assert size_bytes == pytest.approx(10_000 * bounds.INDEX_BYTES, rel=0.1)


def test_retained_rows_reach_their_bounds(tmp_path, monkeypatch):
    monkeypatch.setattr("sos.catalog.store.apply.DIGEST_EVERY", 8)
    log = Log()
    with closing(CatalogStore.create(tmp_path, formation(), dedupe_entries=2500)) as store:
        run(store, log, create_bucket())
        store.apply(overwrites(log, 3001))

    found = measure_catalogs([tmp_path])
    for name in ("requests rows", "requests_of_entry rows", "forgotten rows", "commands count"):
        assert found[name] == 2501
    assert found["tombstones rows"] == 3000
    assert found["digests rows"] == bounds.DIGESTS_KEPT
    assert found["expiring rows"] == 1
    bound = bounds.retained_page_bytes("store", lambda name: found[name.removeprefix("store ")])
    assert bound / 3 < found["live_pages disk_mib"] * MIB <= bound


def test_tombstones_end_at_the_watermark(tmp_path):
    log = Log()
    with closing(CatalogStore.create(tmp_path, formation())) as store:
        run(store, log, create_bucket())
        store.apply(overwrites(log, 101))
        run(store, log, RaiseGcWatermark(watermark_index=log.index))

    found = measure_catalogs([tmp_path])
    assert (found["forgotten rows"], found["tombstones rows"]) == (100, 0)


def test_reserve_reaches_its_bound(tmp_path):
    log = Log()
    with closing(CatalogStore.create(tmp_path, formation())) as store:
        store.apply([log.entry(create_bucket()), *overwrites(log, 50)], hold=True)
        assert store.keep_room(sizes_for(100 * GIB, TestConfig()).floor // 4)
        bound = bounds.reserve_bytes_max(store.held_bytes)

    assert measure_catalogs([tmp_path])["reserve disk_mib"] * MIB == pytest.approx(bound, rel=0.01)


def test_idle_buffers_reach_their_bound_and_are_freed():
    def empty_pool():
        forget_unneeded()
        forget_unneeded()

    empty_pool()
    tracemalloc.start()
    try:
        for size in (64 * KIB, 128 * KIB, 512 * KIB, MIB):
            buffers = [block_buffer(size) for _ in range(20 * MIB // size)]
            buffers.clear()
        assert tracemalloc.get_traced_memory()[0] == pytest.approx(40 * MIB, rel=0.05)
        empty_pool()
        assert tracemalloc.get_traced_memory()[0] < 2 * MIB
    finally:
        tracemalloc.stop()
