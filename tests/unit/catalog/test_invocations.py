"""A retried call takes effect once and receives its first result."""

from copy import replace

import pytest

from sos.base.limits import INVOCATION_KEPT_MS
from sos.catalog.schema import keys
from sos.catalog.schema.commands import Idempotent, RevokeAccessKey, SetVersioning
from sos.catalog.schema.model import Stored, Versioning, WriteCondition
from sos.catalog.schema.results import Deleted, Done, Rejection
from sos.catalog.store.catalog_store import CatalogStore
from tests.support.samples.catalog import MD5, ROOT, Log, create_bucket, delete, formation, put, run

NOW_MS = 1_760_000_000_000
CREATE = put("lock", condition=WriteCondition(if_none_match_any=True))
EXISTS = Rejection.PRECONDITION_FAILED_IF_NONE_MATCH


class Catalog:
    def __init__(self, path):
        self.store, self.log = CatalogStore.create(path, formation()), Log()
        self.do(create_bucket())

    def do(self, command):
        return run(self.store, self.log, command)[0]

    def call(self, number, write, now_ms=NOW_MS):
        return self.do(Idempotent(fingerprint=number.to_bytes(32), now_ms=now_ms, write=write))

    def has_lock(self):
        with self.store.view() as view:
            return view.object(view.bucket("bucket").bucket_id, "lock") is not None

    def saved(self, numbers):
        with self.store.view() as view:
            return [number for number in numbers if view.invocation(number.to_bytes(32))]


@pytest.fixture
def catalog(tmp_path):
    catalog = Catalog(tmp_path)
    yield catalog
    catalog.store.close()


def test_retry_gets_the_first_result_and_writes_nothing(catalog):
    first = catalog.call(1, CREATE)
    assert isinstance(first, Stored)
    assert catalog.call(1, CREATE) == first
    assert catalog.call(2, CREATE) is EXISTS

    catalog.do(delete("lock"))
    assert catalog.call(1, CREATE) == first
    assert not catalog.has_lock()


def test_delayed_attempt_cannot_succeed_after_the_client_saw_a_rejection(catalog):
    catalog.do(CREATE)
    assert catalog.call(1, CREATE) is EXISTS
    catalog.do(delete("lock"))

    assert catalog.call(1, CREATE) is EXISTS
    assert not catalog.has_lock()


def test_rejection_that_the_gateway_corrects_is_not_saved(catalog):
    catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED))
    catalog.do(CREATE)
    undated = delete("lock", if_match=MD5.hex())

    assert catalog.call(1, undated) is Rejection.DELETE_NEEDS_TIME
    deleted = catalog.call(1, replace(undated, modified_ms=NOW_MS))
    assert isinstance(deleted, Deleted)
    assert catalog.call(1, undated) == deleted


def test_result_expires_after_the_documented_hour(catalog):
    first = catalog.call(1, CREATE)

    assert INVOCATION_KEPT_MS == 3_600_000
    assert catalog.call(1, CREATE, NOW_MS + INVOCATION_KEPT_MS - 1) == first
    assert catalog.call(1, CREATE, NOW_MS + INVOCATION_KEPT_MS) is EXISTS


def test_expired_results_are_deleted_faster_than_new_ones_are_saved(catalog):
    for number in range(10):
        catalog.call(number, CREATE)
    for number in range(10, 15):
        catalog.call(number, CREATE, NOW_MS + INVOCATION_KEPT_MS + 1)

    assert catalog.saved(range(15)) == list(range(10, 15))
    with catalog.store.view() as view:
        assert view.scan_digest() == view.digests().record_sum
        assert len(list(view.scan_rows(keys.INVOCATION_EXPIRY, keys.INVOCATION_EXPIRY))) == 5


def test_revoked_key_does_not_get_its_saved_result(catalog):
    catalog.call(1, CREATE)
    assert catalog.do(RevokeAccessKey(access_key=ROOT)) == Done()

    assert catalog.call(1, CREATE) is Rejection.INVALID_ACCESS_KEY
