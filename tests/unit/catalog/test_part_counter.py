"""The counters of part bytes equal a recount, also while they are backfilled."""

import random
from contextlib import closing

import pytest

from sos.catalog.integrity.audit import audit
from sos.catalog.schema.commands import DeleteBucket, RaiseLevel
from sos.catalog.schema.records import seal
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.tables import BUCKET_PART_BYTES, UPLOAD_PART_BYTES, PartBytes
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import begin, open_writer
from sos.catalog.store.writing import part_counter
from tests.support.samples.catalog import ROOT, create_bucket, delete, formation
from tests.support.samples.uploads import open_catalog

ACTIVATE = RaiseLevel(level=8)


@pytest.fixture
def catalog(tmp_path, monkeypatch):
    """A catalog whose backfill needs many entries."""
    monkeypatch.setattr(part_counter, "PARTS_COUNTED_MAX", 2)
    monkeypatch.setattr(part_counter, "UPLOADS_COUNTED_MAX", 2)
    with open_catalog(tmp_path) as catalog:
        yield catalog


def fill(catalog, parts):
    upload = catalog.create()
    for number in range(1, parts + 1):
        catalog.part(upload, number, catalog.body(10))
    return upload


def counter_rows(catalog):
    with catalog.store.view() as view:
        prefixes = (UPLOAD_PART_BYTES.prefix, BUCKET_PART_BYTES.prefix)
        return [row for prefix in prefixes for row in view.scan_rows(prefix, prefix)]


def test_nothing_is_counted_below_level_8(catalog):
    assert not catalog.usage().is_counting, "without uploads, all counters are exact"

    fill(catalog, 3)

    assert catalog.usage().is_counting
    assert counter_rows(catalog) == []


def test_byte_limit_starts_the_backfill_and_waits_for_its_end(catalog):
    fill(catalog, 7)

    assert catalog.limit(size_bytes=70) is Rejection.USAGE_BEING_COUNTED
    assert catalog.usage().part_bytes == 20, "an entry counts a bounded number of parts"
    assert isinstance(catalog.limit(object_count=5), Done)
    assert catalog.limit(size_bytes=70) is Rejection.USAGE_BEING_COUNTED
    assert isinstance(catalog.limit(size_bytes=70), Done)

    assert (catalog.usage().part_bytes, catalog.usage().is_counting) == (70, False)
    assert catalog.put("a", 1) is Rejection.QUOTA_EXCEEDED


@pytest.mark.parametrize("abandons_uploads", [False, True])
@pytest.mark.parametrize("entries", [1, 3, 9])
def test_deleted_bucket_leaves_no_counters(catalog, abandons_uploads, entries):
    for _ in range(3):
        fill(catalog, 3)
    for _ in range(entries):
        catalog.do(ACTIVATE)

    catalog.do(DeleteBucket(access_key=ROOT, bucket="bucket", abandons_uploads=abandons_uploads))
    catalog.check()
    catalog.do(create_bucket())

    assert counter_rows(catalog) == []


@pytest.mark.parametrize("seed", range(8))
def test_counters_equal_a_recount_after_a_random_history(catalog, tmp_path, seed):
    dice = random.Random(seed)
    uploads = {fill(catalog, 5): dict.fromkeys(range(1, 6), 10) for _ in range(8)}
    catalog.do(ACTIVATE)
    steps_while_counting = 0

    for _ in range(60):
        upload, action = dice.choice(list(uploads)), dice.random()
        if action < 0.7:
            number, size = dice.choice([1, 2, 3, 4, 5, 6, 10_000]), dice.randrange(30)
            catalog.part(upload, number, catalog.body(size))
            uploads[upload][number] = size
        elif action < 0.8:
            catalog.do(delete("k"))
        else:
            parts = uploads.pop(upload)
            if parts and action < 0.9:
                catalog.complete(upload, dice.choice(list(parts)))
            else:
                catalog.abort(upload)
            uploads[catalog.create()] = {}
        catalog.check()
        usage = catalog.usage()
        steps_while_counting += usage.is_counting
        total = sum(sum(parts.values()) for parts in uploads.values())
        assert usage.upload_count == len(uploads)
        assert usage.part_bytes <= total if usage.is_counting else usage.part_bytes == total

    assert 0 < steps_while_counting < 60
    # A replica that applies the same log in one transaction writes the same rows.
    with closing(CatalogStore.create(tmp_path / "replica", formation())) as replica:
        replica.apply(catalog.log.entries)
        with replica.view() as theirs, catalog.store.view() as ours:
            assert theirs.digests() == ours.digests()


@pytest.mark.parametrize("table", [UPLOAD_PART_BYTES, BUCKET_PART_BYTES])
def test_audit_reports_a_wrong_counter(tmp_path, table):
    with open_catalog(tmp_path) as catalog:
        catalog.do(ACTIVATE)
        fill(catalog, 2)
        (row_key,) = [key for key, _ in counter_rows(catalog) if key.startswith(table.prefix)]
    problems = []

    with closing(open_writer(tmp_path / "catalog" / "1")) as environment:
        transaction = begin(environment, write=True)
        transaction.put(row_key, seal(row_key, table.encode(PartBytes(21))))
        audit(transaction, lambda _, what: problems.append(what), lambda _: None)
        transaction.abort()

    assert [one for one in problems if "the parts give 20, but the counter gives 21" in one]
