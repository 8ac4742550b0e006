"""The rules and rows of multipart uploads, including that no rows are leaked."""

import hashlib
from collections.abc import Iterator
from copy import replace
from pathlib import Path

import pytest

from sos.base.limits import (
    FINISHED_UPLOAD_MS,
    PART_BYTES_MIN,
    PARTS_RELEASED_MAX,
    UPLOADS_DROPPED_MAX,
)
from sos.catalog.schema.commands import (
    AbortUpload,
    DeleteBucket,
)
from sos.catalog.schema.model import (
    Body,
    Stored,
    UploadId,
)
from sos.catalog.schema.results import (
    Done,
    PartFault,
    PartRefused,
    Rejection,
)
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.writing.apply import PAGE_BYTES
from tests.support.samples.catalog import (
    ROOT,
    Log,
    blob_body,
    blob_id,
    copy,
    create_bucket,
    delete,
    formation,
    inline_body,
    put,
    run,
    with_calls,
)
from tests.support.samples.uploads import CRC, NOW, Catalog


@pytest.fixture
def catalog(tmp_path: Path) -> Iterator[Catalog]:
    """A catalog that is audited after the test."""
    store = CatalogStore.create(tmp_path / "catalog", formation())
    catalog = Catalog(store, Log())
    run(store, catalog.log, create_bucket())
    yield catalog
    catalog.check()
    store.close()


def big(number: int) -> Body:
    return blob_body(number, size=PART_BYTES_MIN)


def test_complete_makes_one_object_of_the_listed_parts(catalog: Catalog) -> None:
    """P5, P14: no bytes move, and unlisted parts are released."""
    upload = catalog.create()
    for number in (1, 3, 7):
        assert isinstance(catalog.part(upload, number, big(number)), Stored)
    catalog.part(upload, 8, inline_body(8, b"tail"))
    assert catalog.bucket().upload_count == 1

    stored = catalog.complete(upload, 1, 7, 8)

    assert isinstance(stored, Stored)
    assert stored.etag.endswith("-3")
    with catalog.store.view() as view:
        record = view.object(catalog.bucket().bucket_id, "k")
        assert record is not None
        assert (record.manifest, record.part_count) == (upload, 3)
        assert record.size_bytes == 2 * PART_BYTES_MIN + 4
        assert view.manifest(upload).numbers == (1, 7, 8)
        assert view.manifest(upload).ends == (
            PART_BYTES_MIN,
            2 * PART_BYTES_MIN,
            2 * PART_BYTES_MIN + 4,
        )
        assert view.was_forgotten(blob_id(3))
    assert catalog.blobs() == 2
    assert catalog.bucket().upload_count == 0
    assert catalog.bucket().size_bytes == record.size_bytes


def test_parts_stand_in_the_order_of_their_numbers(catalog: Catalog) -> None:
    """P5: the part list defines the object, regardless of the order of arrival."""
    upload = catalog.create()
    catalog.part(upload, 2, inline_body(2, b"tail"))
    catalog.part(upload, 1, big(1))

    stored = catalog.complete(upload, 1, 2)

    assert isinstance(stored, Stored)
    md5s = b"".join(number.to_bytes(16, "big") for number in (1, 2))
    assert stored.etag == f"{hashlib.md5(md5s).hexdigest()}-2"
    with catalog.store.view() as view:
        assert view.manifest(upload).ends == (PART_BYTES_MIN, PART_BYTES_MIN + 4)


@pytest.mark.parametrize("ends_by", ["overwrite", "copy", "delete", "abort", "bucket"])
def test_parts_are_released_with_their_last_reference(catalog: Catalog, ends_by: str) -> None:
    """P14: no part, manifest or reference is left behind."""
    upload = catalog.create()
    catalog.part(upload, 1, big(1))
    catalog.part(upload, 1, big(2))  # the same part again
    catalog.part(upload, 2, big(3))
    assert catalog.blobs() == 2
    if ends_by not in ("abort", "bucket"):
        catalog.complete(upload, 1, 2)
    match ends_by:
        case "overwrite":
            catalog.do(put("k", None))
        case "copy":
            catalog.do(put("other", inline_body(9)))
            catalog.do(copy("other", "k"))
        case "delete":
            catalog.do(delete("k"))
        case "abort":
            assert catalog.abort(upload) == Done()
        case _:
            access = DeleteBucket(access_key=ROOT, bucket="bucket")
            assert catalog.do(access) == Done()
            catalog.do(create_bucket())

    assert catalog.blobs() == 0
    with catalog.store.view() as view:
        assert view.parts(upload) == {}
        assert not view.has_manifest(upload)
        assert view.upload(upload) is None


def test_many_parts_are_released_incrementally(catalog: Catalog) -> None:
    """Releasing 10,000 parts in one entry would stall every node, so each entry releases some."""
    upload, count = catalog.create(), PARTS_RELEASED_MAX * 2 + 10
    for number in range(1, count + 1):
        catalog.part(upload, number, big(number))

    catalog.abort(upload)
    left = [catalog.blobs()]
    for _ in range(3):
        catalog.do(put("another", None))
        left.append(catalog.blobs())

    assert left == [count - PARTS_RELEASED_MAX, 10, 0, 0]


def test_finished_upload_repeats_its_result_for_a_day(catalog: Catalog) -> None:
    """A repeated Complete or Abort gets the same result. After a day, the upload is unknown."""
    upload = catalog.create()
    catalog.part(upload, 1, None)
    first = catalog.complete(upload, 1)
    later = NOW + FINISHED_UPLOAD_MS

    assert catalog.complete(upload, 1, now_ms=later - 1) == first
    assert catalog.complete(upload, 1, 2) is Rejection.NO_SUCH_UPLOAD
    assert catalog.abort(upload) == Done(existed=False)
    assert catalog.complete(upload, 1, now_ms=later) is Rejection.NO_SUCH_UPLOAD
    assert catalog.abort(upload, now_ms=later) is Rejection.NO_SUCH_UPLOAD
    for _ in range(2):
        other = catalog.create()
        catalog.abort(other, now_ms=later + 1)
    with catalog.store.view() as view:
        assert view.finished_upload(upload) is None, "the record eventually expires"


def test_a_part_of_another_upload_or_key_changes_nothing(catalog: Catalog) -> None:
    """An upload id is bound to bucket and key."""
    upload = catalog.create()
    assert catalog.part(upload, 1, None, key="other") is Rejection.NO_SUCH_UPLOAD
    unknown = UploadId(bytes(16))
    assert catalog.part(unknown, 1, big(1)) is Rejection.NO_SUCH_UPLOAD
    assert catalog.complete(upload, 1, key="other") is Rejection.NO_SUCH_UPLOAD
    assert catalog.blobs() == 0


def test_a_refused_list_leaves_the_upload_as_it_was(catalog: Catalog) -> None:
    """Each rejection names the faulty part."""
    upload = catalog.create()
    catalog.part(upload, 1, inline_body(1, b"small"))
    catalog.part(upload, 2, big(2))

    assert catalog.complete(upload, 2, 1) == PartRefused(fault=PartFault.ORDER, number=1)
    assert catalog.complete(upload, 1, 3) == PartRefused(fault=PartFault.INVALID, number=3)
    assert catalog.complete(upload, 1, 2) == PartRefused(
        fault=PartFault.TOO_SMALL, number=1, size_bytes=5
    )
    assert catalog.complete(upload) == PartRefused(fault=PartFault.INVALID, number=0)
    assert isinstance(catalog.complete(upload, 2), Stored)


def test_a_copy_of_parts_brings_its_own_bytes(catalog: Catalog) -> None:
    """Parts are never shared, so a copy without its own body is rejected."""
    upload = catalog.create()
    catalog.part(upload, 1, big(1))
    catalog.complete(upload, 1)
    assert catalog.do(copy("k", "copy")) is Rejection.SOURCE_IN_PARTS
    too_short = replace(copy("k", "copy"), checksum=CRC)
    assert catalog.do(too_short) is Rejection.SOURCE_IN_PARTS


def test_uploads_of_long_keys_are_listed_in_order(catalog: Catalog) -> None:
    """As for objects, keys longer than a piece are stored in deeper nodes."""
    keys = sorted(["a", "k" * 400, "k" * 401, "k" * 1024, "k" * 800 + "z", "z"])
    uploads = {key: catalog.create(key) for key in keys}
    with catalog.store.view() as view:
        page = view.list_uploads(catalog.bucket().bucket_id, limit=100)
        assert [upload.key for upload in page.uploads] == keys
        assert not page.truncated
        some = view.list_uploads(
            catalog.bucket().bucket_id, after_key=keys[2], after_upload=None, limit=2
        )
        assert [upload.key for upload in some.uploads] == keys[3:5]
        assert some.truncated
        assert (some.last_key, some.last_upload) == (keys[4], uploads[keys[4]])


def test_removing_many_uploads_of_one_key_takes_linear_time(catalog: Catalog) -> None:
    """Removing thousands of uploads of one key must take linear time."""
    count = 300
    for _ in range(count):
        catalog.create()

    result, calls = with_calls(lambda: catalog.do(DeleteBucket(access_key=ROOT, bucket="bucket")))

    assert result == Done()
    assert calls < 200 * count


def test_abandoned_uploads_end_at_once_and_are_removed_incrementally(
    catalog: Catalog,
) -> None:
    """Removing them in one entry would stall apply. A recreated bucket does not inherit them."""
    keys = ["a"] * UPLOADS_DROPPED_MAX + ["a", "k" * 900, "k"]
    uploads = [catalog.create(key) for key in keys]
    catalog.part(uploads[0], 1, big(1), key="a")
    catalog.part(uploads[-1], 1, big(2))

    def state() -> tuple[int, int, bool]:
        catalog.check()
        with catalog.store.view() as view:
            left = sum(view.upload(upload) is not None for upload in uploads)
            return left, view.counters().blob_count, view.is_releasing()

    assert (
        catalog.do(DeleteBucket(access_key=ROOT, bucket="bucket", abandons_uploads=True)) == Done()
    )
    assert state() == (len(uploads), 2, True)
    abort = AbortUpload(
        access_key=ROOT, bucket="bucket", key="k", upload=uploads[-1], aborted_ms=NOW
    )
    assert run(catalog.store, catalog.log, create_bucket(), abort)[1] is Rejection.NO_SUCH_UPLOAD
    assert state() == (3, 1, True)
    own = catalog.create()
    assert state() == (0, 0, False)
    with catalog.store.view() as view:
        page = view.list_uploads(catalog.bucket().bucket_id, limit=10)
    assert [record.upload for record in page.uploads] == [own]


def test_abandoned_uploads_of_one_key_cost_one_write_of_its_row(catalog: Catalog) -> None:
    """That row lists all uploads of the key, so rewriting it for each one would stall apply."""
    for _ in range(UPLOADS_DROPPED_MAX + 1):
        catalog.create()
    catalog.do(DeleteBucket(access_key=ROOT, bucket="bucket", abandons_uploads=True))

    catalog.store.apply([catalog.log.payload(b"")], hold=True)

    rows_written = catalog.store.held_bytes // PAGE_BYTES
    catalog.store.commit()
    # That row is deleted and then written in a shorter form.
    assert rows_written == UPLOADS_DROPPED_MAX + 2


def test_a_complete_that_is_refused_reads_no_more_parts_than_it_lists(catalog: Catalog) -> None:
    """A client can resend a short list indefinitely, so its cost must not depend on all parts."""
    count, upload = 500, catalog.create()
    for number in range(1, count + 1):
        catalog.part(upload, number, None)

    result, calls = with_calls(lambda: catalog.complete(upload, count, 2**16))

    assert result == PartRefused(fault=PartFault.INVALID, number=2**16)
    assert calls < 2 * count
    assert isinstance(catalog.complete(upload, count), Stored)
    with catalog.store.view() as view:
        assert list(view.parts(upload)) == [count]
