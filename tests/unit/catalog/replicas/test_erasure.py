"""Erasure coding in a real catalog. The fixture audits all rows and counters after each test."""

import asyncio
from contextlib import closing
from copy import replace
from random import Random

import pytest

from sos.base.packing import unpack
from sos.catalog.integrity.audit import audit
from sos.catalog.rules.replicas.drops import drop_progress
from sos.catalog.schema import keys, records
from sos.catalog.schema.commands import DeleteBucket, RaiseGcWatermark, ReportHolders, SetVersioning
from sos.catalog.schema.model import Versioning
from sos.catalog.schema.replicas.drops import ClearDropped, DropReplicas, Surplus
from sos.catalog.schema.replicas.erasure import (
    AbandonFragments,
    DecodeBlob,
    MarkExempt,
    SetBucketErasure,
    SetErasure,
)
from sos.catalog.schema.replicas.erasure_tables import ENCODABLE_BLOBS
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.catalog.schema.results import Rejection
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import begin, open_writer
from sos.catalog.store.reading.views import View
from sos.catalog.store.writing.writer import RowWriter
from sos.service.buckets.erasure_exemption import MarkBlobs, mark_blobs
from sos.shared.redundancy import Scheme
from tests.support.samples.catalog import (
    NODES,
    ROOT,
    Log,
    blob_body,
    blob_id,
    copy,
    create_bucket,
    delete,
    formation,
    put,
    run,
)
from tests.support.samples.erasure import (
    SCHEME,
    SIZE_BYTES,
    dropping,
    encoding,
    forgotten,
    read,
    replacement,
    set_members,
    sets,
)
from tests.support.samples.history import TWELFTH_COMMANDS
from tests.support.samples.uploads import open_catalog

A, B, C, D = NODES
BLOB = blob_id(1)
FIRST, SECOND, THIRD = encoding().fragments


@pytest.fixture
def catalog(tmp_path):
    """Three of four members hold one large blob, and the scheme is 2+1."""
    with open_catalog(tmp_path) as catalog:
        set_members(catalog, *NODES)
        catalog.do(put("key", large(1)))
        catalog.do(SetErasure(scheme=SCHEME))
        yield catalog


@pytest.fixture
def encoded(catalog):
    assert catalog.do(encoding()).existed
    return catalog


def large(number):
    return blob_body(number, size=SIZE_BYTES)


def report(catalog, node, gained=(), lost=()):
    index = catalog.log.index
    catalog.do(
        ReportHolders(node=node, sequence=index, gained=gained, lost=lost, checked_index=index)
    )


def test_encoding_drops_the_replicas_and_indexes_the_parent(encoded):
    assert (sets(encoded), dropping(encoded)) == ([(SCHEME, (A, B, C))], [A, B, C])
    with encoded.store.view() as view:
        assert view.ids_held_by((A, B, C), scheme=SCHEME) == [BLOB]
        assert view.encodable_ids() == []
        assert view.member_replicas(D).blobs_missing == 0
        assert (view.counters().blob_count, view.counters().blob_bytes) == (1, SIZE_BYTES)


def test_row_bytes_are_pinned(encoded):
    parent, fragment = (read(encoded, View.blob_file, blob) for blob in (BLOB, FIRST.blob))
    listed = [[blob_id(10 + at), 3 << 20, bytes([at]) * 8, NODES[at]] for at in range(3)]
    assert unpack(records.encode_blob(parent)) == [
        35,
        2,
        6 << 20,
        b"crc64crc",
        1,
        [],
        [2, 1],
        listed,
        None,
        False,
    ]
    assert unpack(records.encode_blob(fragment)) == [
        35,
        2,
        3 << 20,
        bytes(8),
        1,
        [A],
        None,
        [],
        BLOB,
        False,
    ]


@pytest.mark.parametrize(
    "command",
    [
        encoding((A, B)),
        encoding((A, B, B)),
        encoding(first=1),
        encoding(NODES, scheme=Scheme(2, 2)),
        replace(encoding(), blob=blob_id(2)),
        replace(encoding(), fragments=(replace(FIRST, size_bytes=1), SECOND, THIRD)),
        replace(encoding(), fragments=(replace(FIRST, blob=THIRD.blob), SECOND, THIRD)),
    ],
)
def test_unsafe_encoding_changes_nothing(catalog, command):
    assert not catalog.do(command).existed
    assert (sets(catalog), dropping(catalog)) == ([(None, (A, B, C))], [])


def test_scheme_must_be_valid_and_fit_the_members(catalog):
    assert catalog.do(SetErasure(scheme=Scheme(3, 2))) is Rejection.MEMBERS_TOO_FEW
    assert catalog.do(SetErasure(scheme=Scheme(3, 0))) is Rejection.UNKNOWN_COMMAND


def test_last_reference_forgets_the_fragments(encoded):
    encoded.do(copy("key", "other"))
    encoded.do(delete("key"))
    assert forgotten(encoded) == []
    encoded.do(delete("other"))
    assert forgotten(encoded) == [BLOB, FIRST.blob, SECOND.blob, THIRD.blob]


def test_only_the_first_of_two_repairs_counts(encoded):
    report(encoded, A, lost=(FIRST.blob, SECOND.blob))
    assert sets(encoded) == [(SCHEME, (B, C))]
    assert encoded.do(replacement(FIRST, D)).existed
    assert not encoded.do(replacement(FIRST, A, 21)).existed
    assert (sets(encoded), forgotten(encoded)) == ([(SCHEME, (B, C, D))], [FIRST.blob])


def test_node_gains_at_most_one_fragment_that_no_member_holds(encoded):
    report(encoded, D, gained=(FIRST.blob,))
    assert sets(encoded) == [(SCHEME, (A, B, C))]
    set_members(encoded, C, D)
    report(encoded, D, gained=(FIRST.blob, SECOND.blob))
    report(encoded, A, gained=(SECOND.blob,))
    assert sets(encoded) == [(SCHEME, (B, C, D))]


def test_cleared_drop_does_not_outdate_the_gain_of_a_fragment(encoded):
    report(encoded, A, lost=(FIRST.blob,))
    encoded.do(ClearDropped(node=A, round=0, blobs=(BLOB,)))
    encoded.do(ReportHolders(node=A, sequence=99, gained=(FIRST.blob,), lost=(), checked_index=1))
    assert sets(encoded) == [(SCHEME, (A, B, C))]


@pytest.mark.parametrize("is_lost", [False, True])
def test_late_replica_is_dropped_unless_it_is_the_last_copy(encoded, is_lost):
    if is_lost:
        set_members(encoded, C, D)
    report(encoded, D, gained=(BLOB,))
    assert read(encoded, View.holders, BLOB) == ()
    assert (D in dropping(encoded)) != is_lost


def test_decoding_waits_for_pending_drops(encoded):
    command = DecodeBlob(blob=BLOB, holders=NODES, checked_index=encoded.log.index)
    assert not encoded.do(command).existed
    for node in (A, B):
        encoded.do(ClearDropped(node=node, round=0, blobs=(BLOB,)))
    assert encoded.do(replace(command, checked_index=encoded.log.index)).existed
    assert sets(encoded) == [(None, (A, B, D))]
    assert read(encoded, View.member_replicas, C).blobs_missing == 1
    assert read(encoded, View.encodable_ids) == [BLOB]


@pytest.mark.parametrize("seed", range(3))
def test_any_order_of_commands_keeps_the_rows_consistent(catalog, seed):
    random, forms = Random(seed), set()
    for first in range(100, 1100, 10):
        record = read(catalog, View.blob_file, BLOB)
        forms.add(record.scheme)
        node, old = random.choice(NODES), random.choice(record.fragments or [FIRST])
        scheme, blobs = random.choice([SCHEME, Scheme(2, 2)]), (BLOB, old.blob)
        progress = read(catalog, drop_progress, node)
        commands = [
            SetErasure(scheme=scheme),
            SetReplicas(replicas=random.choice([None, 1, 2])),
            encoding(random.sample(NODES, scheme.total), scheme=scheme, first=first),
            replacement(old, node, first),
            DecodeBlob(blob=random.choice(blobs), holders=NODES, checked_index=first),
            DropReplicas(replicas=tuple(Surplus(blob=b, node=node, keep=NODES) for b in blobs)),
            ClearDropped(node=node, round=progress.round, blobs=blobs),
            ReportHolders(node=node, sequence=first, gained=blobs, lost=(), checked_index=first),
            ReportHolders(node=node, sequence=first, gained=(), lost=blobs),
        ]
        run(catalog.store, catalog.log, *random.sample(commands, 3))
        catalog.check()
    assert len(forms) == 3


def test_backfill_finds_older_blobs_however_entries_are_batched(tmp_path):
    log = Log()
    entries = [
        log.entry(create_bucket(), *(put(f"k{n}", large(n)) for n in range(1, 600))),
        log.entry(SetErasure(scheme=SCHEME), encoding(first=1000)),  # Too early to encode.
        log.entry(
            delete("k2"), delete("k599"), put("new", large(600)), put("small", blob_body(601))
        ),
        log.entry(RaiseGcWatermark(watermark_index=0)),
    ]
    digests = []
    for batches in ([entries], [[entry] for entry in entries]):
        with closing(CatalogStore.create(tmp_path / str(len(batches)), formation())) as store:
            for batch in batches:
                store.apply(batch)
            with store.view() as view:
                assert view.encodable_ids() == [blob_id(n) for n in (1, *range(3, 599), 600)]
                assert (view.encodable().blob_count, view.encodable().position) == (598, None)
                digests.append(view.digests())
    assert digests[0] == digests[1]


class LocalClient:
    """The part of ``CatalogClient`` that ``mark_blobs`` uses."""

    def __init__(self, catalog):
        self._catalog = catalog

    def peek(self, query):
        return read(self._catalog, query)

    async def read(self, query):
        return self.peek(query)

    async def propose(self, command):
        return self._catalog.do(command)


def opt_out(catalog, *, is_exempt):
    catalog.do(SetBucketErasure(bucket="bucket", is_exempt=is_exempt))
    asyncio.run(mark_blobs(LocalClient(catalog), MarkBlobs("bucket", is_exempt)))


def test_opt_out_covers_old_and_new_blobs_of_only_that_bucket(catalog, monkeypatch):
    monkeypatch.setattr("sos.service.buckets.erasure_exemption.MARKS_MAX", 2)
    catalog.do(replace(TWELFTH_COMMANDS["create_snapshot"], at_ms=None))
    catalog.do(put("key", large(2)))
    catalog.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED))
    catalog.do(put("key", large(3)))
    catalog.do(put("long" * 250, large(4)))
    catalog.part(catalog.create(), 1, large(5))
    catalog.part(upload := catalog.create(), 1, large(6))
    catalog.complete(upload, 1)
    catalog.do(create_bucket("other"))
    catalog.do(put("key", large(7), bucket="other"))

    opt_out(catalog, is_exempt=True)
    catalog.do(put("new", large(8)))
    assert read(catalog, View.encodable_ids) == [blob_id(7)]
    assert not catalog.do(encoding()).existed

    opt_out(catalog, is_exempt=False)
    catalog.do(MarkExempt(bucket="bucket", blobs=(BLOB,)))  # A late command of the first call.
    assert read(catalog, View.encodable_ids) == [blob_id(n) for n in range(1, 9)]


def test_opt_out_ends_with_its_bucket(catalog):
    catalog.do(SetBucketErasure(bucket="bucket", is_exempt=True))
    catalog.do(delete("key"))
    catalog.do(DeleteBucket(access_key=ROOT, bucket="bucket"))
    catalog.do(create_bucket())
    catalog.do(put("key", large(2)))
    assert read(catalog, View.encodable_ids) == [blob_id(2)]


@pytest.mark.parametrize(
    ("row_key", "body", "problem"),
    [
        (keys.blob_key(FIRST.blob), None, "lacks the row of a fragment"),
        (keys.blob_key(FIRST.blob), records.encode_blob(SECOND.record(BLOB)), "does not list"),
        (ENCODABLE_BLOBS + blob_id(2), None, "missing from the index"),
        (ENCODABLE_BLOBS + BLOB, b"", "the index has 2 rows"),
    ],
    ids=["no fragment", "other fragment", "not indexed", "wrongly indexed"],
)
def test_audit_finds_rows_that_disagree(encoded, tmp_path, row_key, body, problem):
    encoded.do(put("other", large(2)))
    (tmp_path / "copy").mkdir()
    encoded.store.copy_snapshot(tmp_path / "copy" / "data.mdb")
    problems = []
    with closing(open_writer(tmp_path / "copy", expected_bytes=1 << 20)) as environment:
        transaction = begin(environment, write=True)
        rows = RowWriter(transaction, View(transaction, 0).state())
        rows.take(row_key)
        if body is not None:
            rows.add(row_key, body)
        rows.finish()
        audit(transaction, lambda _, what: problems.append(what), lambda _: None)
        transaction.abort()
    assert problem in "\n".join(problems)


def test_abandoned_fragment_cannot_be_listed(catalog):
    """P13: its holder deletes the file, so the late command of its encoder must fail."""
    assert catalog.do(AbandonFragments(blobs=(FIRST.blob, FIRST.blob))).existed

    assert not catalog.do(encoding()).existed
    assert catalog.do(encoding(first=20)).existed


def test_listed_fragment_cannot_be_abandoned(encoded):
    assert not encoded.do(AbandonFragments(blobs=(FIRST.blob,))).existed
