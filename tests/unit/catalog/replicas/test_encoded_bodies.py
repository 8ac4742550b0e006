"""Bodies that are committed as fragments. The fixture audits all rows and counters afterwards."""

from copy import replace

import pytest

from sos.base.packing import PackingError, pack, unpack
from sos.catalog.rules.replicas.blob import scheme_on_arrival
from sos.catalog.schema.codec import (
    command_level,
    command_weight,
    decode_command,
    encode_command,
    encode_members,
)
from sos.catalog.schema.commands import Idempotent, RaiseGcWatermark, RaiseLevel
from sos.catalog.schema.replicas.erasure import AbandonFragments, SetBucketErasure, SetErasure
from sos.catalog.schema.results import Rejection
from sos.catalog.store.reading.views import View
from sos.shared.redundancy import Scheme
from tests.support.samples.catalog import (
    CHECKSUM,
    NODES,
    blob_body,
    blob_id,
    delete,
    member,
    put,
    put_key,
    transact,
)
from tests.support.samples.erasure import (
    SCHEME,
    SIZE_BYTES,
    dropping,
    encoded_body,
    forgotten,
    read,
    set_members,
    sets,
    writes_of,
)
from tests.support.samples.uploads import open_catalog

A, B, C, D = NODES
BODY = encoded_body()
FIRST, SECOND, THIRD = BODY.fragments


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as catalog:
        set_members(catalog, *NODES)
        catalog.do(SetErasure(scheme=SCHEME))
        yield catalog


def check_refused(catalog, body=BODY):
    assert catalog.do(put("key", body)) is Rejection.HOLDERS_TOO_FEW
    assert read(catalog, View.counters).blob_count == 0


@pytest.mark.parametrize("kind", writes_of(None))
def test_one_entry_commits_an_encoded_body(catalog, kind):
    """P39: the blob has fragments, and no replica to drop, resync or encode."""
    write = writes_of(BODY)[kind]
    if kind == "part":
        write = replace(write, upload=catalog.create(write.key))
    elif kind == "copy":
        catalog.do(put("source", encoded_body(2)))
        write = replace(write, checksum=CHECKSUM)
    result = catalog.do(write)
    catalog.do(delete("source"))

    assert (sets(catalog), dropping(catalog)) == ([(SCHEME, (A, B, C))], []), result
    with catalog.store.view() as view:
        assert view.blob_file(BODY.blob).fragments == BODY.fragments
        assert view.encodable_ids() == []
        assert view.member_replicas(D).blobs_missing == 0
        assert (view.counters().blob_count, view.counters().blob_bytes) == (1, SIZE_BYTES)


@pytest.mark.parametrize("kind", writes_of(None))
def test_only_a_write_with_fragments_needs_level_16(kind):
    """P39: the leader keeps such a write from a member that cannot apply it."""
    assert command_level(encode_command(writes_of(BODY)[kind])) == 16
    assert command_level(encode_command(writes_of(blob_body(1))[kind])) <= 9


def test_uploads_are_not_encoded_before_the_level_is_raised(catalog):
    """P39: an upload never rules out a downgrade."""
    catalog.do(RaiseLevel(level=15))
    assert read(catalog, scheme_on_arrival, "bucket") is None
    catalog.do(RaiseLevel(level=16))
    assert read(catalog, scheme_on_arrival, "bucket") == SCHEME


@pytest.mark.parametrize(
    "change",
    [
        SetErasure(scheme=None),
        SetErasure(scheme=Scheme(2, 2)),
        SetBucketErasure(bucket="bucket", is_exempt=True),
        AbandonFragments(blobs=(THIRD.blob,)),
        RaiseGcWatermark(watermark_index=2),
    ],
    ids=["off", "new scheme", "exempt", "abandoned", "swept"],
)
def test_body_is_refused_after_a_change_during_the_upload(catalog, change):
    """P39: apply decides by the state at its own log index."""
    catalog.do(change)
    check_refused(catalog, replace(BODY, blob=blob_id(1, first_index=2)))


@pytest.mark.parametrize(
    "first",
    [replace(member(A), leaving=True), member(f"n1@{'f' * 16}")],
    ids=["leaving", "reincarnated"],
)
def test_body_is_refused_if_a_holder_does_not_stay(catalog, first):
    """P39: every fragment is on a member."""
    catalog.store.apply([catalog.log.payload(encode_members((first, *map(member, NODES[1:]))))])
    check_refused(catalog)


WRONG_FRAGMENTS = {
    "no parity": (FIRST, SECOND),
    "short": (replace(FIRST, size_bytes=FIRST.size_bytes - 1), SECOND, THIRD),
    "together": (FIRST, SECOND, replace(THIRD, holder=A)),
    "same id": (FIRST, SECOND, replace(THIRD, blob=FIRST.blob)),
    "id of the body": (FIRST, SECOND, replace(THIRD, blob=BODY.blob)),
}


@pytest.mark.parametrize("case", WRONG_FRAGMENTS)
def test_body_needs_all_fragments_apart(catalog, case):
    """P39: K+M distinct files on distinct members cover the body."""
    check_refused(catalog, replace(BODY, fragments=WRONG_FRAGMENTS[case]))


def test_retried_write_can_fall_back_to_replicas(catalog):
    catalog.do(SetErasure(scheme=None))
    assert catalog.do(writes_of(BODY)["retry"]) is Rejection.HOLDERS_TOO_FEW
    catalog.do(writes_of(blob_body(2))["retry"])
    assert sets(catalog) == [(None, (A, B, C))]


def test_deleted_body_forgets_its_fragments_for_good(catalog):
    catalog.do(put("key", BODY))
    catalog.do(delete("key"))
    assert forgotten(catalog) == [BODY.blob, FIRST.blob, SECOND.blob, THIRD.blob]
    assert catalog.do(put("key", BODY)) is Rejection.BLOB_ALREADY_NAMED


def test_bodies_of_a_transaction_cannot_share_a_fragment(catalog):
    first = put_key("a", BODY)
    catalog.do(transact(first, put_key("b", replace(BODY, blob=blob_id(2)))))
    assert read(catalog, View.counters).blob_count == 0
    catalog.do(transact(first, put_key("b", encoded_body(2)), put_key("c", blob_body(3))))
    assert read(catalog, View.counters).blob_count == 3


def test_wrapped_transaction_keeps_its_weight():
    write = Idempotent(fingerprint=b"f" * 32, now_ms=5, write=transact(put_key("a", BODY)))
    plain = transact(put_key("a", replace(BODY, scheme=None, fragments=())))
    assert command_weight(encode_command(write)) == command_weight(encode_command(plain))


@pytest.mark.parametrize("body", [None, blob_body(1), blob_body(2, ())])
def test_fragments_without_their_body_do_not_decode(body):
    tag, version, _, encodings = unpack(encode_command(put("key", BODY)))
    with pytest.raises(PackingError):
        decode_command(pack((tag, version, encode_command(put("key", body)), encodings)))
