"""The rules of bucket quotas."""

from copy import replace

import pytest

from sos.base.limits import PART_BYTES_MIN
from sos.catalog.rules.objects.versions import put_quota_refusal
from sos.catalog.schema.buckets.lifecycle import pack_rules
from sos.catalog.schema.commands import (
    DeleteBucket,
    DeleteEntry,
    DeleteObjects,
    DueUpload,
    DueVersion,
    Expire,
    Idempotent,
    PutBucketSetting,
    SetBucketQuota,
    SetVersioning,
)
from sos.catalog.schema.model import BucketSetting, Quota, Stored, Versioning, WriteCondition
from sos.catalog.schema.results import Deleted, Done, Rejection
from sos.shared.lifecycle_rule import LifecycleRule
from tests.support.samples.catalog import ROOT, copy, create_bucket, delete, put, run
from tests.support.samples.uploads import NOW, open_catalog

EXCEEDED = Rejection.QUOTA_EXCEEDED
MUCH_LATER = NOW * 2


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as catalog:
        yield catalog


def set_versioning(catalog, versioning):
    catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=versioning))


def test_bucket_fills_exactly_to_its_byte_limit(catalog):
    """P23: of several writes in one entry, only those that fit are stored."""
    catalog.limit(size_bytes=100)
    writes = [put(str(size), catalog.body(size)) for size in (60, 41, 40, 1)]

    results = run(catalog.store, catalog.log, *writes)

    assert [result is EXCEEDED for result in results] == [False, True, False, True], "P23"
    assert (catalog.usage().charged_bytes, catalog.blobs()) == (100, 2)


def test_overwrite_needs_room_only_for_the_difference(catalog):
    catalog.limit(size_bytes=100, object_count=1)
    catalog.put("a", 90)

    assert isinstance(catalog.put("a", 100), Stored)
    assert catalog.put("a", 101) is EXCEEDED
    assert catalog.put("b", 0) is EXCEEDED


def test_bucket_over_its_quota_accepts_writes_that_do_not_grow_it(catalog):
    catalog.put("a", 90)
    catalog.limit(size_bytes=10, object_count=0)

    assert isinstance(catalog.put("a", 80), Stored)
    assert isinstance(catalog.do(copy("a", "a")), Stored)
    assert catalog.put("a", 81) is EXCEEDED


@pytest.mark.parametrize("limit", [{"size_bytes": 100}, {"object_count": 2}])
def test_old_versions_count_until_they_are_deleted(catalog, limit):
    set_versioning(catalog, Versioning.ENABLED)
    catalog.limit(**limit)
    first = catalog.put("a", 50)
    catalog.put("a", 50)
    assert catalog.put("a", 50) is EXCEEDED

    catalog.do(replace(delete("a"), version=first.version))

    assert isinstance(catalog.put("a", 50), Stored)


def test_copy_is_charged_to_its_target_although_it_shares_the_bytes(catalog):
    catalog.do(create_bucket("other"))
    catalog.limit(size_bytes=100)
    catalog.put("a", 60)

    assert catalog.do(copy("a", "b")) is EXCEEDED
    assert isinstance(catalog.do(copy("a", "b", bucket="other")), Stored)


def test_parts_count_until_their_upload_ends(catalog):
    """P23: parts and objects share the byte limit."""
    catalog.limit(size_bytes=100)
    upload = catalog.create()
    catalog.part(upload, 1, catalog.body(60))

    assert catalog.part(upload, 2, catalog.body(41)) is EXCEEDED
    assert catalog.put("a", 41) is EXCEEDED
    assert isinstance(catalog.part(upload, 1, catalog.body(100)), Stored)
    catalog.abort(upload)
    assert isinstance(catalog.put("a", 100), Stored)


def test_completion_needs_no_more_bytes_and_frees_unlisted_parts(catalog):
    catalog.limit(size_bytes=PART_BYTES_MIN + 30)
    upload = catalog.create()
    for number, size in enumerate((PART_BYTES_MIN, 10, 20), 1):
        catalog.part(upload, number, catalog.body(size))

    assert isinstance(catalog.complete(upload, 1, 2), Stored)

    usage = catalog.usage()
    assert (usage.size_bytes, usage.part_bytes) == (PART_BYTES_MIN + 10, 0)


def test_completion_over_the_object_limit_keeps_the_upload(catalog):
    catalog.limit(object_count=1)
    upload = catalog.create()
    catalog.part(upload, 1, catalog.body(5))
    catalog.put("a", 1)

    assert catalog.complete(upload, 1) is EXCEEDED
    catalog.do(delete("a"))
    assert isinstance(catalog.complete(upload, 1), Stored)


def test_deletes_and_lifecycle_work_over_the_quota(catalog):
    set_versioning(catalog, Versioning.ENABLED)
    for key in "abc":
        catalog.put(key, 10)
    upload = catalog.create()
    catalog.part(upload, 1, catalog.body(5))
    rules = pack_rules((LifecycleRule(name="all", is_enabled=True, days=1, abort_days=1),))
    catalog.do(
        PutBucketSetting(
            access_key=ROOT, bucket="bucket", setting=BucketSetting.LIFECYCLE, document=rules
        )
    )
    catalog.limit(size_bytes=0, object_count=0)

    assert isinstance(catalog.do(replace(delete("a"), modified_ms=NOW)), Deleted)
    entries = (DeleteEntry(key="b"),)
    catalog.do(DeleteObjects(access_key=ROOT, bucket="bucket", entries=entries, modified_ms=NOW))
    due = {"versions": (DueVersion("c", 0),), "uploads": (DueUpload(upload, 0),)}
    catalog.do(Expire(bucket="bucket", now_ms=MUCH_LATER, **due))

    usage = catalog.usage()
    assert (usage.object_count, usage.version_count, usage.part_bytes) == (0, 6, 0)


def test_retry_of_the_write_that_filled_the_bucket_succeeds(catalog):
    catalog.limit(object_count=1)

    def attempt(key):
        write = put(key, catalog.body(5), condition=WriteCondition(if_none_match_any=True))
        return catalog.do(Idempotent(fingerprint=key.encode() * 32, now_ms=NOW, write=write))

    first = attempt("a")

    assert isinstance(first, Stored)
    assert attempt("a") == first
    assert attempt("b") is EXCEEDED


@pytest.mark.parametrize("versioning", [None, Versioning.ENABLED, Versioning.SUSPENDED])
def test_prediction_agrees_with_apply(catalog, versioning):
    catalog.put("a", 40)
    if versioning is not None:
        set_versioning(catalog, Versioning.ENABLED)
        catalog.put("a", 20)
        set_versioning(catalog, versioning)
    catalog.limit(size_bytes=100, object_count=3)

    for key, size in (("a", 101), ("a", 80), ("b", 30), ("a", 40), ("b", 0), ("c", 0), ("d", 0)):
        with catalog.store.view() as view:
            predicted = put_quota_refusal(view, view.bucket("bucket"), key, size)
        assert (catalog.put(key, size) is EXCEEDED) == (predicted is EXCEEDED), (key, size)


def test_quota_ends_when_it_is_cleared_or_its_bucket_is_deleted(catalog):
    catalog.limit(object_count=0)
    assert catalog.limit() == Done(existed=True)
    assert catalog.bucket().quota is None

    catalog.limit(object_count=0)
    catalog.do(DeleteBucket(access_key=ROOT, bucket="bucket"))
    assert catalog.do(SetBucketQuota(bucket="bucket", quota=Quota())) is Rejection.NO_SUCH_BUCKET
    catalog.do(create_bucket())
    assert isinstance(catalog.put("a", 1), Stored)
