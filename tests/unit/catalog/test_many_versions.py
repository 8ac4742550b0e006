"""Operations on many versions of one key must not stall apply or a gateway."""

from contextlib import closing
from pathlib import Path

from sos.catalog.schema.commands import DeleteEntry, DeleteObjects, SetVersioning
from sos.catalog.schema.model import Stored, Versioning
from sos.catalog.store.catalog_store import CatalogStore
from tests.support.samples.catalog import (
    ROOT,
    Log,
    blob_body,
    blob_id,
    create_bucket,
    formation,
    put,
    run,
    with_calls,
)


def test_deleting_versions_newest_first_takes_linear_time(tmp_path: Path) -> None:
    """Tools empty a bucket in listing order, so deleting newest first must take linear time."""
    count, log = 300, Log()
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        enabled = SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED)
        run(store, log, create_bucket(), enabled)
        results = run(store, log, *[put("k")] * (count + 1))
        oldest, *newer = [one.version for one in results if isinstance(one, Stored)]
        entries = tuple(DeleteEntry(key="k", version=version) for version in reversed(newer))
        command = DeleteObjects(access_key=ROOT, bucket="bucket", entries=entries, modified_ms=5)

        _, calls = with_calls(lambda: run(store, log, command))

        with store.view() as view:
            bucket = view.bucket("bucket")
            assert bucket is not None
            current = view.object(bucket.bucket_id, "k")
    assert current is not None
    assert (current.version, current.older) == (oldest, 0)
    assert calls < 400 * count


def test_the_search_for_damaged_objects_pauses_within_a_key(tmp_path: Path) -> None:
    """Each version counts toward the page limit, so one key cannot block a gateway."""
    log, wanted = Log(), frozenset(map(blob_id, range(13)))
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        enabled = SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED)
        run(store, log, create_bucket(), enabled)
        run(store, log, *(put(key, blob_body(at)) for at, key in enumerate("abbbbbbbbbccd")))
        with store.view() as view:
            bucket = view.bucket("bucket")
            assert bucket is not None
            whole, _ = view.objects_of(bucket.bucket_id, wanted, ("", 0), 100)
            for limit in range(1, 6):
                found, after = view.objects_of(bucket.bucket_id, wanted, ("", 0), limit)
                while after is not None:
                    page, after = view.objects_of(bucket.bucket_id, wanted, after, limit)
                    assert len(page) <= limit
                    found += page
                assert (found, len(found)) == (whole, 13)
