"""Which commands count as bulk, and what is read ahead for them."""

from types import SimpleNamespace

import pytest

from sos.base.limits import PART_BYTES_MIN
from sos.catalog.schema import keys
from sos.catalog.schema.bulk_commands import bulk_candidates
from sos.catalog.schema.commands import (
    FINGERPRINT_BYTES,
    DeleteEntry,
    DeleteObjects,
    DueVersion,
    Expire,
    Idempotent,
)
from sos.catalog.schema.transaction import DeleteKey, Transact
from sos.catalog.store.views import View
from sos.cluster.prefetch import Prefetcher
from tests.support.samples.catalog import ROOT, Log, blob_id, delete, put
from tests.support.samples.uploads import open_catalog

IN_BUCKET = {"access_key": ROOT, "bucket": "bucket", "modified_ms": 1}


def transaction(names):
    return Transact(**IN_BUCKET, operations=tuple(DeleteKey(key=name) for name in names))


def test_bulk_commands_are_recognized_inside_their_wrappers():
    names = [f"k{number}" for number in range(2)]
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
        assert len(list(bulk_candidates(Log().entry(put("k"), command).payload))) == 1


def prefetched_rows(catalog, command, index):
    """Return the keys of the rows that are looked up."""
    rows = set()
    with catalog.store.view() as view:
        real = view.transaction
        recording = SimpleNamespace(
            get=lambda key: rows.add(key) or real.get(key), cursor=real.cursor, abort=lambda: None
        )
        store = SimpleNamespace(
            view=lambda: View(recording, 1), begun_index=catalog.store.begun_index
        )
        prefetcher = Prefetcher(store, SimpleNamespace(submit=lambda step: step()))
        prefetcher.add(index, Log().entry(command).payload)
    return rows


@pytest.mark.parametrize("command", [delete("k"), transaction(["k"])], ids=["delete", "transact"])
def test_deletion_prefetches_the_blobs_of_the_parts(tmp_path, command):
    numbers = range(1, 21)
    with open_catalog(tmp_path) as catalog:
        upload = catalog.create()
        for number in numbers:
            catalog.part(upload, number, catalog.body(PART_BYTES_MIN))
        catalog.complete(upload, *numbers)
        assert list(bulk_candidates(catalog.log.entries[-1].payload))

        rows = prefetched_rows(catalog, command, catalog.log.index + 1)
        too_late = prefetched_rows(catalog, command, catalog.log.index)

        assert rows >= {keys.blob_key(blob_id(number)) for number in numbers}
        assert keys.blob_key(blob_id(1)) not in too_late
        assert catalog.blobs() == len(numbers)
