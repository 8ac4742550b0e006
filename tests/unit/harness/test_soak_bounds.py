"""The journal, the catalog and the buffer pool reach the bounds of the soak and the manual."""

import os
import sys
import tracemalloc
from collections import defaultdict
from contextlib import closing

import pytest

from sos.base.limits import GIB, INLINE_BYTES_MAX, KIB, MIB
from sos.blob.store.buffers import aligned_buffer, forget_unneeded
from sos.catalog.schema.commands import RaiseGcWatermark
from sos.catalog.store import catalog_store
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.schedulers.gc_watermark import WatermarkSamples
from sos.config.disk_sizes import sizes_for
from sos.config.model import TestConfig
from sos.raft.log.journal import open_journal
from sos.raft.log.load import Positions
from tests.support.catalog.lifecycle import Harness, rule
from tests.support.clock import ManualClock
from tests.support.faults.simdisk import SimDisk
from tests.support.samples.catalog import (
    Log,
    blob_body,
    create_bucket,
    formation,
    inline_body,
    put,
    run,
)

sys.path.insert(0, "scripts")

import _soak_bounds as bounds
from _soak_catalog import measure_catalogs


def overwrites(log, count):
    return [log.entry(put("expiring/a", blob_body(number))) for number in range(count)]


def sample(catalog, site="mirror"):
    """Measure a catalog as that of a site. The mirror has one drive."""
    found = {f"{site} {name}": value for name, value in measure_catalogs([catalog]).items()}
    return defaultdict(float, found)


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
    monkeypatch.setattr("sos.catalog.store.writing.apply.DIGEST_EVERY", 8)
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


def test_tombstones_last_seven_hours():
    defaults = TestConfig()
    clock = ManualClock(monotonic=0)
    samples = WatermarkSamples(clock=clock, age_s=defaults.orphan_age_s)
    kept_s = []
    while clock.monotonic() < 24 * 3600:  # One entry is applied each second.
        samples.sample(int(clock.monotonic()))
        watermark = samples.floor() or 0
        clock.advance(defaults.sweep_period_s)
        kept_s.append(clock.monotonic() - watermark)

    assert max(kept_s) == pytest.approx(7 * 3600, rel=0.01)


def expiring_load(catalog, minutes):
    """Write ten objects a minute, with the hourly scan. Only the last sample has the catalog."""
    harness = Harness(catalog)
    samples = []
    with closing(harness.store):
        harness.rules(rule(prefix="expiring/", date_ms=0))
        for minute in range(1, minutes + 1):
            for number in range(10 * (minute - 1), 10 * minute):
                harness.put(f"expiring/{number}", body=inline_body(number, bytes(KIB)))
            if 60 * minute % bounds.SCAN_PERIOD_S == 0:
                harness.pass_days(1 / 24)
            counts = {"seconds": 60 * minute, "load expiring count": 10 * minute}
            samples.append(defaultdict(float, counts))
    return [*samples[:-1], sample(catalog, "store") | samples[-1]]


def test_expiring_rows_reach_their_bound_before_a_scan(tmp_path):
    samples = expiring_load(tmp_path / "catalog", 119)

    bound = bounds.bounds("store", samples)["store expiring rows"]
    assert 0.75 * bound < samples[-1]["store expiring rows"] <= bound


def test_expiry_frees_pages_within_their_bound(tmp_path, monkeypatch):
    monkeypatch.setattr(bounds, "UNSYNCED_BYTES_MAX", 0)  # This catalog syncs each commit.
    before = expiring_load(tmp_path / "before", 59)[-1]
    after = expiring_load(tmp_path / "after", 60)[-1]

    bound = bounds.bounds("store", [before, after])["store free_pages disk_mib"]
    per_drive = bound / bounds.DRIVES["store"]
    assert after["store expiring rows"] == 0
    # The bound also covers the rows of a history and a change feed, which this bucket lacks.
    assert per_drive / 5 < after["store free_pages disk_mib"] <= per_drive


def test_one_checkpoint_pins_half_of_the_bound_of_free_pages(tmp_path, monkeypatch):
    for module in (bounds, catalog_store):
        monkeypatch.setattr(module, "UNSYNCED_BYTES_MAX", 8 * MIB)
    log = Log()
    with closing(CatalogStore.create(tmp_path, formation())) as store:
        run(store, log, create_bucket())
        store.apply([log.entry(put(f"key{key}", inline_body(key))) for key in range(5000)])
        store.wants_checkpoints = True
        for number in range(5000, 5400):  # Small, scattered commits free the most pages.
            run(store, log, put(f"key{number * 997 % 5000}", inline_body(number * 997)))

    found = sample(tmp_path)
    bound = bounds.bounds("mirror", [found])["mirror free_pages disk_mib"]
    # The other half is for a second checkpoint, which pins its pages while it syncs.
    assert 0.4 * bound < found["mirror free_pages disk_mib"] <= bound


def test_two_copies_of_the_catalog_reach_the_bound_of_other_files(tmp_path):
    log = Log()
    copies = [tmp_path / "backup", tmp_path / "compaction"]
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        run(store, log, create_bucket())
        bodies = (inline_body(number, bytes(INLINE_BYTES_MAX)) for number in range(1000))
        store.apply([log.entry(put(f"key{body.blob.hex()}", body)) for body in bodies])
        for copy in copies:
            store.copy_snapshot(copy)

    bound = bounds.bounds("mirror", [sample(tmp_path / "catalog")])["mirror other disk_mib"]
    assert 0.9 * bound < sum(map(os.path.getsize, copies)) / MIB <= bound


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
            buffers = [aligned_buffer(size) for _ in range(20 * MIB // size)]
            buffers.clear()
        assert tracemalloc.get_traced_memory()[0] == pytest.approx(40 * MIB, rel=0.05)
        empty_pool()
        assert tracemalloc.get_traced_memory()[0] < 2 * MIB
    finally:
        tracemalloc.stop()
