"""Reads and trims the history of the sample bucket, and takes mirrors' leases on its snapshots."""

import pytest

from sos.catalog.rules.history import reads
from sos.catalog.rules.history.reads import snapshots_of
from sos.catalog.schema import keys
from sos.catalog.schema.commands import DeleteBucket
from sos.catalog.schema.mirroring.mirror_leases import EndMirrorLeases, SetMirrorLease
from sos.catalog.schema.model import Switch
from sos.catalog.schema.results import Done
from sos.catalog.schema.snapshots.history import TrimHistory
from tests.support.samples.catalog import ROOT
from tests.support.samples.uploads import NOW

BUCKET_ID = 2 << 16
DELETE_BUCKET = DeleteBucket(access_key=ROOT, bucket="bucket")


def number_of(view, name):
    return reads.find_snapshot(view, view.bucket("bucket"), name).number


def sizes(catalog, name=None):
    """List a snapshot or the bucket in pages of two keys."""
    found, after = {}, ""
    with catalog.store.view() as view:
        switch = name and Switch("", number_of(view, name))
        while True:
            page = view.list_keys(BUCKET_ID, after=after, limit=2, switch=switch)
            found |= {listed.key: listed.size_bytes for listed in page.objects}
            if not page.truncated:
                assert list(found) == sorted(found)
                return found
            after = page.last


def trim(catalog, now_ms=NOW):
    for _ in range(1000):
        if not catalog.do(TrimHistory(bucket_id=BUCKET_ID, now_ms=now_ms)).existed:
            return
    pytest.fail("trimming does not end")


def assert_no_history(catalog):
    assert catalog.bucket().history is None
    with catalog.store.view() as view:
        assert [
            keys.TABLES[n] for n in (*range(0xA0, 0xAA), 0xAF) if view.has_rows(bytes([n]))
        ] == []


def lease(**fields):
    defaults = {"mirror": "m", "holder": "h", "now_ms": 0, "lease_s": 10}
    return SetMirrorLease(access_key=ROOT, bucket="bucket", **defaults | fields)


def snapshots(catalog):
    with catalog.store.view() as view:
        return {one.number: one.name for one in snapshots_of(view, BUCKET_ID)}


def take(catalog, **fields):
    assert catalog.do(lease(takes_snapshot=True, **fields)) == Done()
    return max(snapshots(catalog))


def expire(catalog, now_ms):
    return catalog.do(EndMirrorLeases(bucket="bucket", now_ms=now_ms)).existed
