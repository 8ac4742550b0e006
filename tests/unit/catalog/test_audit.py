"""The audit finds what checksums miss. Scans verify rows and map blobs to their objects."""

from collections.abc import Callable
from pathlib import Path

import pytest

from sos.base.errors import Corruption
from sos.base.features import LEVEL_PAGED_INLINE
from sos.catalog.schema import keys, records
from sos.catalog.schema.commands import (
    CompleteUpload,
    CreateUpload,
    ListedPart,
    RaiseLevel,
    SetVersioning,
    UploadPart,
)
from sos.catalog.schema.model import BlobId, Stored, UploadId, Versioning
from sos.catalog.schema.records import CatalogState, seal
from sos.catalog.schema.results import UploadCreated
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import Transaction, begin, open_writer
from sos.catalog.store.reading.row_reader import RowReader
from sos.catalog.store.reading.views import View
from tests.support.catalog.integrity import audit_after as _audit
from tests.support.samples.catalog import (
    CHECKSUM,
    MD5,
    PLAIN,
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
)

LONG = "d" * 900


@pytest.fixture
def environment_path(tmp_path: Path) -> Path:
    """A closed catalog with objects of every kind."""
    store, log = CatalogStore.create(tmp_path / "catalog", formation()), Log()
    run(store, log, create_bucket())
    for number, key in enumerate(("a", "b", LONG, LONG + "e")):
        run(store, log, put(key, inline_body(number)))
    run(store, log, put("large", blob_body(50)), put("other", blob_body(51)))
    run(store, log, put("gone", blob_body(52)), delete("gone"))
    store.close()
    return tmp_path / "catalog" / "1"


def test_intact_catalog_passes_the_audit(environment_path: Path) -> None:
    """All counters, sums and references match the rows, with long keys and forgotten blobs too."""
    assert _audit(environment_path) == []


def _state(transaction: Transaction, change: Callable[[CatalogState], None]) -> None:
    state = records.decode_state(keys.STATE_KEY, transaction.get(keys.STATE_KEY) or b"")
    change(state)
    transaction.put(keys.STATE_KEY, seal(keys.STATE_KEY, records.encode_state(state)))


def _object_key(transaction: Transaction) -> bytes:
    bucket = RowReader(transaction).bucket("bucket")
    assert bucket is not None
    return keys.object_key(bucket.bucket_id, b"a")


def _count(state: CatalogState) -> None:
    state.object_count += 1


CHANGES: dict[str, tuple[Callable[[Transaction], object], str]] = {
    "a body is gone": (
        lambda t: t.pop(keys.inline_key(blob_id(0))),
        "which has no row",
    ),
    "a body is there twice": (
        lambda t: t.put(
            keys.inline_key(blob_id(99)),
            seal(keys.inline_key(blob_id(99)), records.encode_inline(1, b"x")),
        ),
        "references to blobs",
    ),
    "a counter is wrong": (lambda t: _state(t, _count), "number of objects"),
    "an object is gone": (lambda t: t.pop(_object_key(t)), "number of objects"),
    "a row of another version": (
        lambda t: t.put(b"\x77row", seal(b"\x77row", b"x")),
        "no table of this version",
    ),
    "the state is gone": (lambda t: t.pop(keys.STATE_KEY), "the state row"),
    "a row is damaged": (
        lambda t: t.put(keys.inline_key(blob_id(1)), b"12345678damaged"),
        "checksum does not match",
    ),
}


@pytest.mark.parametrize("name", CHANGES)
def test_audit_reports_inconsistent_rows(environment_path: Path, name: str) -> None:
    """Missing or stale rows pass their checksums, but break sums, counters and references."""
    change, expected = CHANGES[name]
    assert any(expected in line for line in _audit(environment_path, change))


def test_rows_in_slices_and_objects_of_blobs(tmp_path: Path) -> None:
    """Each row is checked once for any page size, and a blob leads to all of its objects."""
    store, log = CatalogStore.create(tmp_path / "catalog", formation()), Log()
    run(store, log, create_bucket(), put("a", blob_body(1)), put(LONG, blob_body(2)))
    run(store, log, put("z", inline_body(3)))
    with store.view() as view:
        whole = view.check_rows(b"", 10_000)
        after: bytes | None = b""
        total = 0
        while after is not None:
            after, size_bytes = view.check_rows(after, 3)
            total += size_bytes
        assert whole == (None, total)
        bucket = view.bucket("bucket")
        assert bucket is not None
        wanted = frozenset({blob_id(2), blob_id(3)})
        found: list[str] = []
        key: tuple[str, int] | None = ("", 0)
        while key is not None:
            page, key = view.objects_of(bucket.bucket_id, wanted, key, 1)
            found += [name for name, _ in page]
        assert found == [LONG, "z"]
        assert view.objects_of(bucket.bucket_id, frozenset({BlobId(bytes(16))}), ("", 0), 100) == (
            [],
            None,
        )
    store.close()


def test_blobs_lead_to_older_versions_and_objects_in_parts(tmp_path: Path) -> None:
    """A lost blob is traced to its key, also through a noncurrent version or a part."""
    store, log = CatalogStore.create(tmp_path / "catalog", formation()), Log()
    enabled = SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED)
    run(store, log, create_bucket(), enabled, put("old", blob_body(1)), put("old", blob_body(2)))
    create = CreateUpload(
        access_key=ROOT,
        bucket="bucket",
        key="parts",
        random=b"rrrrrrrr",
        initiated_ms=1,
        headers=PLAIN,
    )
    (created,) = run(store, log, create)
    assert isinstance(created, UploadCreated)
    upload = created.upload
    part = UploadPart(
        access_key=ROOT,
        bucket="bucket",
        key="parts",
        upload=upload,
        number=1,
        body=blob_body(3),
        md5=MD5,
        modified_ms=3,
        sent=None,
        whole=CHECKSUM,
    )
    complete = CompleteUpload(
        access_key=ROOT,
        bucket="bucket",
        key="parts",
        upload=upload,
        parts=(ListedPart(number=1, etag=MD5.hex()),),
        modified_ms=4,
    )
    results = run(store, log, part, complete)
    assert all(isinstance(result, Stored) for result in results)
    with store.view() as view:
        bucket = view.bucket("bucket")
        assert bucket is not None
        uploads, after = view.uploads_with(frozenset({blob_id(3)}), b"", 9)
        assert (uploads, after) == ({upload}, None)
        wanted: frozenset[BlobId | UploadId] = frozenset({blob_id(1), upload})
        versions, last = view.objects_of(bucket.bucket_id, wanted, ("", 0), 9)
        assert ([key for key, _ in versions], last) == (["old", "parts"], None)
    store.close()


def test_a_damaged_row_ends_its_slice(environment_path: Path) -> None:
    """The catalog scrub finds a corrupt row at any position."""
    _audit(environment_path, CHANGES["a row is damaged"][0])
    environment = open_writer(environment_path)
    with View(begin(environment), 1) as view, pytest.raises(Corruption, match="inline_bodies"):
        view.check_rows(b"", 10_000)
    environment.close()


@pytest.mark.parametrize("size", [0, 1, 4060, 4061, 4062, 4090, 4096, 4125, 4126, 8192, 16384])
def test_a_body_as_long_as_pages_takes_no_more_of_them(tmp_path: Path, size: int) -> None:
    """From level 4 on, bodies are cut to whole pages. Rows from earlier releases still work."""
    store, log = CatalogStore.create(tmp_path / "catalog", formation()), Log()
    data = bytes(number % 251 for number in range(size))
    run(store, log, create_bucket(), put("old", inline_body(1, data)))
    run(store, log, RaiseLevel(), put("new", inline_body(2, data)))
    run(store, log, copy("old", "old-2"), copy("new", "new-2"))

    with store.view() as view:
        assert view.level() == LEVEL_PAGED_INLINE
        for number in (1, 2):
            assert view.inline_body(blob_id(number)) == data
            record = view.blob(blob_id(number))
            assert record is not None
            assert (record.size_bytes, record.reference_count) == (size, 2)
        row = view.inline_row(blob_id(2))
        assert row is not None
        if size % 4096 == 0 and size:
            assert len(row[1]) + 16 <= size, "with the header of its first page"
    store.close()
    assert _audit(tmp_path / "catalog" / "1") == []

    store = CatalogStore.open(tmp_path / "catalog")
    run(store, log, *(delete(key) for key in ("old", "old-2", "new", "new-2")))
    with store.view() as view:
        assert view.blob(blob_id(1)) is view.blob(blob_id(2)) is None
    store.close()
