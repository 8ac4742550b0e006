"""Cached rows are never older than the view that answers the request."""

from typing import Any, cast

from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord, BucketRecord
from sos.service.catalog_access.lookups import Lookups

KEY = AccessKeyId("key")


class FakeView:
    """A view at one index that counts its lookups."""

    def __init__(self, index: int, *, enabled: bool, has_bucket: bool, generation: int = 1) -> None:
        self.position = (generation, index)
        self.count = 0
        self._enabled = enabled
        self._has_bucket = has_bucket

    def access_key(self, access_key: AccessKeyId) -> AccessKeyRecord:
        self.count += 1
        return AccessKeyRecord(
            access_key=access_key, secret_key="s", root=False, enabled=self._enabled, created_ms=1
        )

    def bucket(self, name: str) -> BucketRecord | None:
        self.count += 1
        if not self._has_bucket:
            return None
        return BucketRecord(name=name, created_ms=1, object_count=0, size_bytes=0, bucket_id=1)


def test_rows_are_cached_while_the_catalog_is_unchanged() -> None:
    """While the catalog is unchanged, each row is read once. Missing buckets are cached too."""
    lookups = Lookups()
    view = FakeView(5, enabled=True, has_bucket=False)

    for _ in range(3):
        assert lookups.is_valid_key(cast("Any", view), KEY)
        assert lookups.bucket(cast("Any", view), "b") is None

    assert view.count == 2


def test_new_applied_index_invalidates_the_cache() -> None:
    """The first view that contains a revocation or a bucket deletion shows it."""
    lookups = Lookups()
    before = cast("Any", FakeView(5, enabled=True, has_bucket=True))
    assert lookups.is_valid_key(before, KEY)
    assert lookups.bucket(before, "b") is not None

    after = cast("Any", FakeView(6, enabled=False, has_bucket=False))

    assert not lookups.is_valid_key(after, KEY)
    assert lookups.bucket(after, "b") is None


def test_installed_snapshot_invalidates_the_cache() -> None:
    """A new generation at the same index invalidates the cache."""
    lookups = Lookups()
    assert lookups.is_valid_key(cast("Any", FakeView(5, enabled=True, has_bucket=True)), KEY)

    installed = FakeView(5, enabled=False, has_bucket=True, generation=2)

    assert not lookups.is_valid_key(cast("Any", installed), KEY)
