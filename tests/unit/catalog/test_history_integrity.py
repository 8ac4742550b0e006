"""The audit, key rotation and salvage on a catalog with before-images."""

from contextlib import closing
from copy import replace

import pytest

from sos.catalog.integrity.repair import repair_catalog
from sos.catalog.rules.history.reads import find_snapshot
from sos.catalog.schema import keys, records
from sos.catalog.schema.commands import AdoptMasterKey
from sos.catalog.schema.snapshots.bucket_tasks import AdvanceTask, StartFork, StartRollback
from sos.catalog.schema.snapshots.history import CreateSnapshot
from sos.catalog.schema.snapshots.history_tables import (
    HISTORIES,
    IMAGE_KEYS,
    IMAGE_LOG,
    IMAGES,
    SNAPSHOT_ORDER,
    SNAPSHOTS,
)
from sos.catalog.schema.tables import RUNNING_TASKS
from tests.support.catalog.integrity import audit_after, last_row
from tests.support.catalog.master_keys import NEW, OLD, Catalog, encrypted
from tests.support.samples.catalog import ROOT, blob_body, inline_body

SNAPSHOT = CreateSnapshot(access_key=ROOT, bucket="bucket", name="then", now_ms=1)
ROLLBACK = StartRollback(
    access_key=ROOT, bucket="bucket", snapshot="then", undo_snapshot="undo", now_ms=2
)


@pytest.fixture
def catalog(tmp_path):
    harness = Catalog(tmp_path / "catalog")
    with closing(harness.store):
        harness.do(AdoptMasterKey(key_id=OLD, replaces=""))
        harness.finish()
        yield harness


@pytest.fixture
def closed(tmp_path):
    """The path of a catalog in which only a snapshot holds two objects."""
    catalog = Catalog(tmp_path / "catalog")
    with closing(catalog.store):
        catalog.put("small", body=inline_body(1))
        catalog.put("l" * 900, body=blob_body(2))
        catalog.do(SNAPSHOT)
        catalog.delete("small")
        catalog.delete("l" * 900)
        catalog.do(ROLLBACK)
    return tmp_path / "catalog" / "1"


@pytest.mark.parametrize(
    ("table", "finding"),
    [
        (IMAGES.prefix, "history_log: 1 rows refer to nothing"),
        (IMAGE_LOG.prefix, "an index lacks"),
        (IMAGE_KEYS.root, "an index lacks"),
        (SNAPSHOTS.prefix, "snapshot_count of bucket"),
        (SNAPSHOT_ORDER.prefix, "its bucket does not list"),
        (HISTORIES.prefix, "its history's row"),
        (RUNNING_TASKS.prefix, "running rollbacks"),
        (keys.INLINE, "which has no row"),
    ],
)
def test_audit_names_a_missing_row(closed, table, finding):
    assert audit_after(closed) == []
    assert finding in "".join(audit_after(closed, lambda t: t.pop(last_row(t, table)[0])))


@pytest.mark.parametrize(
    ("field", "finding"),
    [("retained_bytes", "retained_bytes of"), ("newest", "no bucket preserves")],
)
def test_audit_names_a_wrong_counter(closed, field, finding):
    def change(transaction):
        row_key, stored = last_row(transaction, keys.BUCKET)
        bucket = records.decode_bucket(row_key, stored)
        bucket = replace(bucket, history=replace(bucket.history, **{field: 1}))
        transaction.put(row_key, records.seal(row_key, records.encode_bucket(bucket)))

    assert finding in "".join(audit_after(closed, change))


def test_salvage_gives_up_a_corrupt_body_that_only_a_snapshot_holds(closed):
    def corrupt(transaction):
        row_key, stored = last_row(transaction, keys.INLINE)
        transaction.put(row_key, stored[:-1] + bytes([stored[-1] ^ 1]))

    assert audit_after(closed, corrupt)
    _, _, lost_count, _ = repair_catalog(closed.parent, [])
    assert lost_count == 1
    assert audit_after(closed.with_name("2")) == []


def test_rotation_rewraps_what_only_a_snapshot_holds(catalog):
    names = ["before", "during", "y" * 1024]
    for name in names:
        catalog.put(name, encryption=encrypted(b"data key"))
    catalog.do(SNAPSHOT)
    catalog.delete("before")
    catalog.put("y" * 1024)
    catalog.rotate()
    batch = catalog.batch()
    catalog.delete("during")  # The last batch of the pass does not know the new before-image.
    catalog.do(batch)
    catalog.finish()

    assert catalog.state().retired == (OLD,)
    with catalog.store.view() as view:
        bucket = view.bucket("bucket")
        past = view.objects_at(bucket.bucket_id, find_snapshot(view, bucket, "then").number)
        assert [record.encryption for _, record in past] == [encrypted(b"data key", NEW)] * 3


@pytest.mark.parametrize("target", ["bucket", "fork"])
def test_task_that_moves_a_key_behind_the_pass_delays_the_retirement(catalog, target):
    catalog.put("key", encryption=encrypted(b"data key"))
    catalog.do(SNAPSHOT)
    catalog.delete("key")
    catalog.rotate()
    batch = catalog.batch()
    fork = StartFork(access_key=ROOT, bucket="bucket", target="fork", snapshot="then", now_ms=2)
    catalog.do(fork if target == "fork" else ROLLBACK)
    while catalog.do(AdvanceTask(target=target, now_ms=3)).existed:
        pass
    catalog.do(batch)
    catalog.finish()
    with catalog.store.view() as view:
        record = view.object(view.bucket(target).bucket_id, "key")
    assert record.encryption == encrypted(b"data key", NEW)
