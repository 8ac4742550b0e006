"""Which commands count as bulk, and what is read ahead for them."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event
from types import SimpleNamespace

import pytest

from sos.base.limits import PART_BYTES_MIN
from sos.catalog.schema import keys
from sos.catalog.schema.commands import (
    FINGERPRINT_BYTES,
    DeleteEntry,
    DeleteObjects,
    DueVersion,
    Expire,
    Idempotent,
    RaiseGcWatermark,
)
from sos.catalog.schema.decoded_entry import decode_operations
from sos.catalog.schema.transaction import DeleteKey, Transact
from sos.catalog.store.reading.views import View
from sos.cluster.requests.prefetch import Prefetcher
from tests.support.raft_sim.workers import ManualWorker
from tests.support.samples.catalog import ROOT, Log, blob_id, delete, put
from tests.support.samples.uploads import open_catalog

IN_BUCKET = {"access_key": ROOT, "bucket": "bucket", "modified_ms": 1}


def many_rows(entry):
    return decode_operations(entry.payload).many_rows_commands


def transaction(names):
    return Transact(**IN_BUCKET, operations=tuple(DeleteKey(key=name) for name in names))


@pytest.mark.parametrize(("count", "is_bulk"), [(2, False), (100, True)])
def test_bulk_commands_are_recognized_inside_their_wrappers(count, is_bulk):
    names = [f"k{number}" for number in range(count)]
    entries = tuple(DeleteEntry(key=name) for name in names)
    purge = DeleteObjects(**IN_BUCKET, entries=entries, bypasses=True, if_deleted=True)
    for command in (
        DeleteObjects(**IN_BUCKET, entries=entries),
        Idempotent(fingerprint=bytes(FINGERPRINT_BYTES), now_ms=1, write=purge),
        Expire(
            bucket="bucket", now_ms=1, versions=tuple(DueVersion(name, 0, None) for name in names)
        ),
        transaction(names),
    ):
        assert decode_operations(Log().entry(put("k"), command).payload).is_bulk == is_bulk


class ObservedStore:
    """A store that reports each lookup, and counts its open views."""

    def __init__(self, store, on_lookup):
        self.begun_index = store.begun_index
        self.open_views = 0
        self._store = store
        self._on_lookup = on_lookup

    @contextmanager
    def view(self):
        def get(row_key):
            self._on_lookup(row_key)
            return view.transaction.get(row_key)

        with self._store.view() as view:
            self.open_views += 1
            try:
                yield View(SimpleNamespace(get=get, cursor=view.transaction.cursor), 1)
            finally:
                self.open_views -= 1


def prefetched_rows(catalog, command, index):
    """Return the keys of the rows that are looked up."""
    rows = set()
    with ThreadPoolExecutor(1) as worker:
        prefetcher = Prefetcher(ObservedStore(catalog.store, rows.add), worker)
        prefetcher.add(index, many_rows(Log().entry(command)))
    return rows


def store_parts(catalog, numbers):
    upload = catalog.create()
    for number in numbers:
        catalog.part(upload, number, catalog.body(PART_BYTES_MIN))
    catalog.complete(upload, *numbers)


@pytest.mark.parametrize("command", [delete("k"), transaction(["k"])], ids=["delete", "transact"])
def test_deletion_prefetches_the_blobs_of_the_parts(tmp_path, command):
    numbers = range(1, 21)
    with open_catalog(tmp_path) as catalog:
        store_parts(catalog, numbers)
        assert decode_operations(catalog.log.entries[-1].payload).is_bulk

        rows = prefetched_rows(catalog, command, catalog.log.index + 1)
        too_late = prefetched_rows(catalog, command, catalog.log.index)

        assert rows >= {keys.blob_key(blob_id(number)) for number in numbers}
        assert keys.blob_key(blob_id(1)) not in too_late
        assert catalog.blobs() == len(numbers)


def test_parts_are_prefetched_before_the_later_entries_that_release_them(tmp_path, monkeypatch):
    monkeypatch.setattr("sos.catalog.store.writing.upload_writer.PARTS_RELEASED_MAX", 4)
    monkeypatch.setattr("sos.cluster.requests.prefetch._PARTS_AHEAD", 8)
    numbers = range(1, 25)
    rows = set()
    batches = []
    worker = ManualWorker()
    with open_catalog(tmp_path) as catalog:
        store_parts(catalog, numbers)
        catalog.store.apply([catalog.log.entry(delete("k"))])
        prefetcher = Prefetcher(ObservedStore(catalog.store, rows.add), worker)

        while catalog.blobs():
            entry = catalog.log.entry(RaiseGcWatermark(watermark_index=0))
            prefetcher.add(entry.index, many_rows(entry))
            worker.call.end()
            batches.append([number for number in numbers if keys.blob_key(blob_id(number)) in rows])
            rows.clear()
            catalog.store.apply([entry])

    assert batches == [[*range(5, 13)], [*range(13, 21)], [*range(21, 25)], [], []]


def test_close_waits_for_the_open_view_and_no_other_opens(tmp_path):
    is_reading = Event()
    has_closed = Event()
    late_rows = []

    def look_up_slowly(row_key):
        is_reading.set()
        if has_closed.wait(0.05):
            late_rows.append(row_key)

    with open_catalog(tmp_path) as catalog, ThreadPoolExecutor(1) as worker:
        store = ObservedStore(catalog.store, look_up_slowly)
        prefetcher = Prefetcher(store, worker)
        for _ in range(3):
            prefetcher.add(catalog.log.index + 1, many_rows(Log().entry(delete("k"))))
        assert is_reading.wait(60)

        prefetcher.close()

        assert store.open_views == 0
        has_closed.set()
    assert not late_rows
