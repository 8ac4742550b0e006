"""The rules for parts and copies that reference the stored bytes of their source."""

from copy import replace

import pytest

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.limits import COMMAND_BYTES_MAX, PART_BYTES_MIN, PART_EXTENTS_MAX, PARTS_RELEASED_MAX
from sos.base.packing import unpack
from sos.catalog.integrity.repair import repair_catalog
from sos.catalog.rules import decide
from sos.catalog.rules.history.lost_objects import Losses
from sos.catalog.schema import keys
from sos.catalog.schema.codec import decode_command, encode_command
from sos.catalog.schema.commands import (
    Position,
    RaiseGcWatermark,
    RaiseLevel,
    ReportHolders,
    SharedParts,
)
from sos.catalog.schema.extents import extents_of, overlaps
from sos.catalog.schema.model import Stored, UploadId
from sos.catalog.schema.results import Rejection
from tests.support.catalog.integrity import audit_after, last_row
from tests.support.samples.catalog import blob_body, copy, delete, inline_body, put
from tests.support.samples.uploads import CRC, extent_of, open_catalog, shared_part

A = blob_body(1, size=PART_BYTES_MIN)
B = blob_body(2, size=PART_BYTES_MIN)
SMALL = inline_body(3)
MD5 = b"m" * 16


@pytest.fixture
def catalog(tmp_path):
    """A catalog with the objects "a", "b" and "small"."""
    with open_catalog(tmp_path) as catalog:
        catalog.do(RaiseLevel(level=LEVEL_SAFE_DEFAULTS))
        for key, body in (("a", A), ("b", B), ("small", SMALL)):
            catalog.do(put(key, body))
        yield catalog


def counts(catalog):
    catalog.check()
    with catalog.store.view() as view:
        records = [view.blob(body.blob) for body in (A, B, SMALL)]
    return [record.reference_count if record else 0 for record in records]


def record_of(catalog, key):
    with catalog.store.view() as view:
        return view.object(catalog.bucket().bucket_id, key)


def put_multipart(catalog):
    """Store "k" in two parts, and return a copy of it that shares them."""
    upload = catalog.create()
    catalog.do(shared_part(upload, 1, extent_of(A)))
    catalog.do(shared_part(upload, 2, extent_of(B)))
    catalog.complete(upload, 1, 2)
    return replace(copy("k", "copy"), checksum=CRC, shared_parts=SharedParts(upload, MD5))


def test_each_extent_is_one_reference_until_its_part_is_released(catalog):
    upload = catalog.create()
    catalog.do(shared_part(upload, 1, extent_of(A), extent_of(A, 5, 9), extent_of(SMALL)))
    catalog.do(shared_part(upload, 2, extent_of(B)))
    catalog.do(shared_part(upload, 3, extent_of(SMALL), extent_of(B, 1)))
    assert counts(catalog) == [3, 3, 3]

    catalog.do(shared_part(upload, 2, extent_of(A)))
    assert counts(catalog) == [4, 2, 3]
    catalog.complete(upload, 1, 2)
    assert counts(catalog) == [4, 1, 2]
    assert record_of(catalog, "k").size_bytes == 2 * PART_BYTES_MIN + 4 + len(SMALL.data)
    catalog.do(delete("k"))
    assert counts(catalog) == [1, 1, 1]


def test_part_can_replace_the_last_reference_to_its_own_bytes(catalog):
    upload = catalog.create()
    catalog.do(shared_part(upload, 1, extent_of(A)))
    catalog.do(delete("a"))

    assert isinstance(catalog.do(shared_part(upload, 1, extent_of(A))), Stored)
    assert counts(catalog) == [1, 1, 1]
    catalog.abort(upload)
    assert counts(catalog) == [0, 1, 1]


@pytest.mark.parametrize(("key", "body"), [("b", B), ("small", SMALL)])
def test_body_without_references_is_not_shared(catalog, key, body):
    """P13: its files may already be unlinked."""
    upload = catalog.create()
    catalog.do(delete(key))
    before = counts(catalog)

    command = shared_part(upload, 1, extent_of(A), extent_of(body))
    with catalog.store.view() as view:
        decision = decide(view, command, Position(index=view.applied_index + 1, ordinal=0))

    assert decision.result is catalog.do(command) is Rejection.SOURCE_CHANGED
    assert counts(catalog) == before


@pytest.mark.parametrize(
    "wrong", [{"stop": PART_BYTES_MIN + 1}, {"stop": 0}, {"inline": True}, {"size_bytes": 1 << 40}]
)
def test_extent_that_misdescribes_its_body_is_rejected(catalog, wrong):
    command = shared_part(catalog.create(), 1, extent_of(A)._replace(**wrong))

    assert catalog.do(command) is Rejection.SOURCE_CHANGED


def test_quota_counts_the_extents_of_a_part(catalog):
    upload = catalog.create()
    catalog.limit(size_bytes=catalog.usage().charged_bytes + 10)

    assert catalog.do(shared_part(upload, 1, extent_of(A, 0, 11))) is Rejection.QUOTA_EXCEEDED
    assert isinstance(catalog.do(shared_part(upload, 1, extent_of(A, 1, 11))), Stored)


def test_release_of_many_extents_is_spread_over_entries(catalog):
    upload = catalog.create()
    for number in (1, 2, 3):
        catalog.do(shared_part(upload, number, *[extent_of(A)] * PARTS_RELEASED_MAX))

    catalog.abort(upload)

    for parts_left in (2, 1, 0):
        assert counts(catalog)[0] == 1 + parts_left * PARTS_RELEASED_MAX
        catalog.do(RaiseGcWatermark(watermark_index=0))


def test_copy_shares_the_manifest_and_shows_no_parts(catalog):
    catalog.do(put_multipart(catalog))
    catalog.do(copy("copy", "again"))
    catalog.do(copy("again", "again"))
    for key in ("a", "b", "k", "copy"):
        catalog.do(delete(key))

    again = record_of(catalog, "again")
    assert (again.etag, again.part_count, again.composite) == (MD5.hex(), 0, False)
    assert counts(catalog) == [1, 1, 1]
    catalog.do(delete("again"))
    assert counts(catalog) == [0, 0, 1]


def test_copy_needs_the_digests_of_the_current_parts(catalog):
    stale = put_multipart(catalog)
    current = put_multipart(catalog)

    assert catalog.do(stale) is Rejection.SOURCE_CHANGED
    assert catalog.do(replace(current, checksum=None)) is Rejection.SOURCE_IN_PARTS
    assert catalog.do(replace(current, shared_parts=None)) is Rejection.SOURCE_IN_PARTS


def test_lost_body_is_traced_to_the_object_that_has_it_as_an_extent(catalog):
    upload = catalog.create()
    catalog.do(shared_part(upload, 1, extent_of(A), extent_of(B, 1)))
    catalog.complete(upload, 1)
    for node in B.holders:
        catalog.do(ReportHolders(node=node, sequence=1, gained=(), lost=(B.blob,)))

    with catalog.store.view() as view:
        assert view.uploads_with({B.blob}, b"", 10) == ({upload}, None)
        assert Losses(view).of_rollback("k", current=None, restored=record_of(catalog, "k"))


def test_repair_counts_each_extent_of_a_corrupt_inline_body(tmp_path):
    with open_catalog(tmp_path) as catalog:
        catalog.do(RaiseLevel(level=LEVEL_SAFE_DEFAULTS))
        catalog.do(put("small", SMALL))
        catalog.do(shared_part(catalog.create(), 1, extent_of(SMALL), extent_of(SMALL, 2)))
    path = tmp_path / "catalog" / "1"

    def corrupt(transaction):
        row_key, stored = last_row(transaction, keys.INLINE)
        transaction.put(row_key, stored[:-1] + bytes([stored[-1] ^ 1]))

    assert audit_after(path, corrupt)
    _, _, lost_count, _ = repair_catalog(path.parent, [])
    assert lost_count == 1
    assert audit_after(path.with_name("2")) == []


def test_sharing_commands_need_the_new_level_and_fit_an_entry():
    upload = UploadId(bytes(16))
    part = shared_part(upload, 1, *[extent_of(A)] * PART_EXTENTS_MAX)
    whole = replace(copy("k", "copy"), shared_parts=SharedParts(upload, MD5))

    for command in (part, whole):
        data = encode_command(command)
        assert decode_command(data) == command
        assert unpack(data)[:2] == [0, LEVEL_SAFE_DEFAULTS]
        assert len(data) < COMMAND_BYTES_MAX // 16


def test_stored_extents_keep_their_bytes(catalog):
    upload = catalog.create()
    extents = [extent_of(SMALL, 1, 3), extent_of(A)]
    catalog.do(shared_part(upload, 1, *extents))
    with catalog.store.view() as view:
        part = view.part(upload, 1)

    assert extents_of(part) == extents
    numbers = b"".join(number.to_bytes(8) for number in (6, 1, 3))
    assert part.packed_extents.startswith(SMALL.blob + b"\x01" + numbers + b"crc64crc")
    assert [span for _, *span in overlaps(extents, 1, 5)] == [[2, 3], [0, 3]]
