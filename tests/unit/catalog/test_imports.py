"""The rules of imported versions. The fixture audits the catalog after each test."""

from copy import replace

import pytest

from sos.base.limits import GIB, MULTIPART_BYTES_MAX, OBJECT_BYTES_MAX, PART_BYTES_MIN, PARTS_MAX
from sos.catalog.schema.commands import (
    DeleteImported,
    ImportVersion,
    ListedPart,
    PartsContent,
    SetVersioning,
    WholeContent,
)
from sos.catalog.schema.model import NULL_VERSION, Versioning
from sos.catalog.schema.results import Done, Rejection
from sos.service.ingest.messages import NewVersion
from sos.service.ingest.uploads import parts_of
from tests.support.samples.catalog import MD5, ROOT
from tests.support.samples.uploads import CRC, NOW, open_catalog


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as catalog:
        yield catalog


def origin(number):
    return bytes([number]) * 16


def imported(number, body=None, **fields):
    """Return the import of version ``number`` of a key, which follows the number before it."""
    defaults = {"is_null": True, "whole": WholeContent(body=body, md5=MD5, checksum=CRC)}
    return ImportVersion(
        bucket="bucket",
        key="k",
        origin=origin(number),
        follows=origin(number - 1) if number > 1 else None,
        modified_ms=number,
        now_ms=NOW,
        etag="kept",
        **defaults | fields,
    )


def test_replaced_and_deleted_imports_release_their_bytes_and_their_quota(catalog):
    catalog.limit(size_bytes=100)

    assert catalog.do(imported(1, catalog.body(90))) == Done()
    assert catalog.do(imported(2, catalog.body(101))) is Rejection.QUOTA_EXCEEDED
    assert catalog.do(imported(2, catalog.body(100))) == Done()
    assert (catalog.usage().charged_bytes, catalog.blobs()) == (100, 1)

    stale = DeleteImported(
        bucket="bucket", key="k", version=NULL_VERSION, origin=origin(1), now_ms=NOW
    )
    assert catalog.do(stale) == Done(existed=False)
    assert catalog.do(replace(stale, origin=origin(2))) == Done()
    assert (catalog.usage().charged_objects, catalog.blobs()) == (0, 0)


def test_null_version_replaces_only_the_earlier_null_version(catalog):
    catalog.do(imported(1, catalog.body(1)))
    catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED))
    catalog.do(imported(2, catalog.body(20), is_null=False))
    catalog.do(imported(3, whole=None))

    usage = catalog.usage()
    assert (usage.object_count, usage.version_count, usage.size_bytes) == (0, 2, 20)
    with catalog.store.view() as view:
        listed = view.list_versions(catalog.bucket().bucket_id, limit=9).versions
    assert [(one.modified_ms, one.version == NULL_VERSION) for one in listed] == [
        (3, True),
        (2, False),
    ]


def test_upload_becomes_an_import_only_with_exactly_its_parts(catalog):
    catalog.limit(size_bytes=PART_BYTES_MIN + 1)
    upload = catalog.create()
    catalog.part(upload, 1, catalog.body(PART_BYTES_MIN))
    catalog.part(upload, 3, catalog.body(1))
    parts = tuple(ListedPart(number=n, etag=n.to_bytes(16, "big").hex()) for n in (1, 3))

    def complete(listed):
        content = PartsContent(upload=upload, parts=listed, checksum=None)
        return catalog.do(imported(1, whole=None, in_parts=content))

    assert complete(parts[:1]) is Rejection.COMPLETE_SIZE_MISMATCH
    assert complete(parts) == Done()
    usage = catalog.usage()
    assert (usage.size_bytes, usage.part_bytes, usage.upload_count) == (PART_BYTES_MIN + 1, 0, 0)


@pytest.mark.parametrize("size_bytes", [5 * GIB + 1, MULTIPART_BYTES_MAX])
@pytest.mark.parametrize("part_bytes", [None, PART_BYTES_MIN])
def test_version_above_5_gib_is_split_into_valid_parts(size_bytes, part_bytes):
    version = NewVersion(
        key="k", origin=origin(1), follows=None, modified_ms=1, is_null=True, size_bytes=size_bytes
    )

    sizes = [part.size_bytes for part in parts_of(version, part_bytes)]

    assert sum(sizes) == size_bytes
    assert len(sizes) <= PARTS_MAX
    assert max(sizes) <= OBJECT_BYTES_MAX
