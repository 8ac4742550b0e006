"""The index of blobs by holder set equals a recomputation, also during its backfill."""

import random
from collections import defaultdict
from contextlib import closing
from copy import replace

import pytest

from sos.catalog.integrity.audit import audit
from sos.catalog.schema import keys
from sos.catalog.schema.codec import encode_members
from sos.catalog.schema.commands import RaiseGcWatermark, RaiseLevel, ReportHolders
from sos.catalog.schema.replicas.drop_tables import DROPPED
from sos.catalog.schema.replicas.drops import DropReplicas, Surplus
from sos.catalog.schema.replicas.holder_sets import (
    HOLDER_SETS,
    indexed_prefix,
)
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import begin, open_writer
from sos.catalog.store.reading.views import View
from sos.catalog.store.writing import holder_index
from sos.catalog.store.writing.writer import RowWriter
from sos.cluster.recovery.excluded_blobs import count_excluded_blobs
from tests.support.catalog.missing_replicas import missing_replica_rows
from tests.support.samples.catalog import (
    NODES,
    blob_body,
    blob_id,
    copy,
    delete,
    formation,
    member,
    put,
    run,
)
from tests.support.samples.uploads import open_catalog

A, B, C, D = NODES
NO_OP = RaiseGcWatermark(watermark_index=0)


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as catalog:
        yield catalog


@pytest.fixture
def slow_backfill(monkeypatch):
    monkeypatch.setattr(holder_index, "BLOBS_INDEXED_MAX", 2)


def store(catalog, numbers, holders):
    puts = [put(f"k{number}", blob_body(number, holders, size=10)) for number in numbers]
    run(catalog.store, catalog.log, *puts)


def report(catalog, node, gained=(), lost=()):
    gained, lost = tuple(map(blob_id, gained)), tuple(map(blob_id, lost))
    catalog.do(ReportHolders(node=node, sequence=catalog.log.index, gained=gained, lost=lost))


def set_members(catalog, nodes):
    catalog.store.apply([catalog.log.payload(encode_members([member(node) for node in nodes]))])


def counters(catalog):
    with catalog.store.view() as view:
        return {one.holders: (one.blob_count, one.size_bytes) for one in view.holder_sets()}


def check_against_blobs(catalog):
    """Compare the index with the blob rows, and return whether the backfill has ended."""
    with catalog.store.view() as view:
        state, expected = view.holder_index(), defaultdict(list)
        for record in view.blobs():
            if state is not None and state.covers(record.blob):
                expected[record.holders].append(record)
        assert {holders: view.blobs_held_by(holders) for holders in expected} == expected
        assert counters(catalog) == {
            holders: (len(blobs), sum(blob.size_bytes for blob in blobs))
            for holders, blobs in expected.items()
        }
        return view.has_holder_index()


def test_level_10_replaces_the_missing_replica_rows_with_the_index(catalog):
    store(catalog, range(600), (A, B))

    catalog.do(RaiseLevel(level=10))
    for number in range(6):  # The backfill and the deletion of the rows take three entries each.
        report(catalog, C, gained=[number, 599 - number])
        catalog.check()
    set_members(catalog, NODES)

    assert check_against_blobs(catalog)
    with catalog.store.view() as view:
        assert list(view.scan_rows(keys.MISSING_REPLICA, keys.MISSING_REPLICA)) == []
        assert [view.member_replicas(node).blobs_missing for node in NODES] == [0, 0, 588, 600]


def test_full_replication_has_no_index_below_level_10(catalog):
    store(catalog, range(3), (A, B))
    catalog.do(SetReplicas(replicas=None))

    with catalog.store.view() as view:
        assert view.holder_index() is None
        assert len(missing_replica_rows(view, C)) == 3
    assert counters(catalog) == {}


def test_each_entry_indexes_a_bounded_number_of_blobs(catalog, slow_backfill):
    store(catalog, range(5), (A, B))

    catalog.do(SetReplicas(replicas=2))
    assert counters(catalog) == {(A, B): (2, 20)}
    catalog.do(NO_OP)
    assert not check_against_blobs(catalog)
    catalog.do(NO_OP)

    assert check_against_blobs(catalog)
    assert counters(catalog) == {(A, B): (5, 50)}


def test_blobs_and_holder_sets_are_read_in_pages(catalog):
    catalog.do(SetReplicas(replicas=2))
    for first, holders in enumerate([(A, B), (A, C), (B, C)]):
        store(catalog, range(first, 15, 3), holders)

    with catalog.store.view() as view:
        first, *rest = view.holder_sets()
        assert list(view.holder_sets(first.holders)) == rest
        page = view.blobs_held_by((A, B), blob_id(3), limit=2)
    assert [record.blob for record in page] == [blob_id(6), blob_id(9)]


def test_number_of_replicas_discards_the_lists_of_missing_replicas(catalog):
    store(catalog, range(900), (A, B))

    catalog.do(SetReplicas(replicas=2))
    report(catalog, A, lost=[1])
    catalog.do(delete("k899"))

    catalog.check()
    with catalog.store.view() as view:
        assert view.discarded_lists() == (C,), "the rows are deleted over several entries"
        assert missing_replica_rows(view, A) == missing_replica_rows(view, C) == {}
        assert view.member_replicas(C).blobs_missing == 0
    catalog.do(NO_OP)
    with catalog.store.view() as view:
        assert list(view.scan_rows(keys.MISSING_REPLICA, keys.MISSING_REPLICA)) == []


def test_return_to_all_starts_with_empty_lists(catalog):
    store(catalog, range(900), (A, B))
    catalog.do(SetReplicas(replicas=2))

    catalog.do(SetReplicas(replicas=None))
    store(catalog, [1000], (A, B))

    with catalog.store.view() as view:
        assert list(missing_replica_rows(view, C)) == [blob_id(1000)]
        assert view.member_replicas(C).blobs_missing == 1


def test_discarded_list_keeps_the_dropped_rows_of_its_member(catalog):
    """Without its row, the member could be listed again for a file that it is unlinking."""
    catalog.do(SetReplicas(replicas=2))
    store(catalog, [0], (A, B, C))
    catalog.do(DropReplicas(replicas=(Surplus(blob=blob_id(0), node=C, keep=(A, B)),)))
    catalog.do(SetReplicas(replicas=None))
    store(catalog, range(1, 300), (A, B))

    catalog.do(SetReplicas(replicas=2))
    catalog.do(NO_OP)

    with catalog.store.view() as view:
        assert view.discarded_lists() == ()
        assert view.get(DROPPED, (C, blob_id(0))) is not None


def test_repair_deletes_a_removed_member_from_the_holders(catalog):
    catalog.do(SetReplicas(replicas=2))
    store(catalog, range(2), (A, B))
    set_members(catalog, (A, C, D))

    report(catalog, C, gained=[0])

    assert counters(catalog) == {(A, B): (1, 10), (A, C): (1, 10)}


def test_replica_reports_below_level_10_keep_their_released_digest(catalog):
    """The digest is that of 0.5.0 for the same log."""
    store(catalog, range(600), (A, B))
    report(catalog, C, gained=[0, 1], lost=[2])
    catalog.do(SetReplicas(replicas=2))
    report(catalog, C, gained=[1, 3, 599])
    set_members(catalog, (A, C, D))
    report(catalog, D, gained=range(6))
    report(catalog, B, gained=[0, 7])
    catalog.do(SetReplicas(replicas=None))
    report(catalog, A, lost=[0, 9])
    report(catalog, A, gained=[9, 0, 1000])

    with catalog.store.view() as view:
        assert view.digests().chain.hex() == "a8f0fed77ff9ab114d3c99c2881863bc"


def test_recovery_counts_the_blobs_that_a_founder_never_held(catalog):
    catalog.do(SetReplicas(replicas=2))
    store(catalog, range(3), (A, B))
    store(catalog, range(3, 5), (B, C))

    with catalog.store.view() as view:
        assert count_excluded_blobs(view, (), {C}) == 3


@pytest.mark.parametrize("seed", range(10))
def test_index_equals_a_recomputation_after_a_random_history(
    catalog, slow_backfill, tmp_path, seed
):
    dice, numbers = random.Random(seed), list(range(0, 400, 10))
    store(catalog, numbers, (A, B))
    upload, steps_in_backfill = catalog.create(), 0

    def new_body():
        number = dice.choice([one for one in range(500) if one not in numbers])
        numbers.append(number)
        return blob_body(number, tuple(dice.sample(NODES, 3)), size=dice.randrange(1, 99))

    def key():
        return f"k{dice.choice(numbers)}"

    actions = [
        lambda: catalog.do(put(key(), new_body())),
        lambda: catalog.do(delete(key())),
        lambda: catalog.do(copy(key(), key())),
        lambda: catalog.part(upload, dice.randint(1, 3), new_body()),
        lambda: report(catalog, dice.choice(NODES), gained=dice.sample(numbers, 9)),
        lambda: report(catalog, dice.choice(NODES), *(dice.sample(numbers, 5) for _ in "ab")),
        lambda: catalog.do(SetReplicas(replicas=dice.choice([None, 1, 2, 3]))),
        lambda: set_members(catalog, sorted(dice.sample(NODES, dice.choice([3, 4])))),
    ]
    catalog.do(RaiseLevel(level=10) if seed % 2 else SetReplicas(replicas=2))
    for step in range(80):
        if step == 10 * seed:
            catalog.do(RaiseLevel(level=10))
        dice.choices(actions, [3, 2, 2, 2, 3, 3, 1, 0.3])[0]()
        catalog.check()
        steps_in_backfill += not check_against_blobs(catalog)
    catalog.abort(upload)

    assert check_against_blobs(catalog)
    assert steps_in_backfill > 5
    with closing(CatalogStore.create(tmp_path / "other", formation())) as other:
        other.apply(catalog.log.entries)  # In one transaction, unlike the first catalog.
        with other.view() as theirs, catalog.store.view() as ours:
            assert theirs.digests() == ours.digests()


def _delete_index_row(rows):
    rows.take(indexed_prefix((A, B)) + blob_id(1))


def _add_index_row(rows):
    rows.add(indexed_prefix((A, C)) + blob_id(1), b"")


def _change_counter(rows):
    wrong = replace(rows.get(HOLDER_SETS, (A, B)), size_bytes=1)
    rows.replace(HOLDER_SETS.row_key((A, B)), HOLDER_SETS.encode(wrong))


@pytest.mark.parametrize(
    ("damage", "problem"),
    [
        (_delete_index_row, "is not indexed under its holders"),
        (_add_index_row, "it has 4 rows for 3 blobs"),
        (_change_counter, "the rows give (3, 30), but the counter gives (3, 1)"),
    ],
)
def test_audit_finds_an_index_that_differs_from_the_blobs(catalog, tmp_path, damage, problem):
    catalog.do(SetReplicas(replicas=2))
    store(catalog, range(3), (A, B))
    (tmp_path / "copy").mkdir()
    catalog.store.copy_snapshot(tmp_path / "copy" / "data.mdb")
    problems = []

    with closing(open_writer(tmp_path / "copy", expected_bytes=1 << 20)) as environment:
        transaction = begin(environment, write=True)
        rows = RowWriter(transaction, View(transaction, 0).state())
        damage(rows)
        rows.finish()
        assert not audit(transaction, lambda _, what: problems.append(what), lambda _: None)
        transaction.abort()

    assert len(problems) == 1
    assert problem in problems[0]
