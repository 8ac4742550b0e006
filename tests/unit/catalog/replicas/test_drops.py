"""The rules for dropping replicas, and the fence against reports of dropped files."""

from copy import replace

import pytest

from sos.catalog.rules.replicas.drops import drop_progress
from sos.catalog.schema.codec import encode_members
from sos.catalog.schema.commands import RaiseGcWatermark, ReportHolders
from sos.catalog.schema.replicas.drop_tables import DropProgress
from sos.catalog.schema.replicas.drops import ClearDropped, DropReplicas, Surplus
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.catalog.store.reading.drops import list_dropped
from tests.support.catalog.missing_replicas import missing_replica_rows
from tests.support.samples.catalog import NODES, blob_body, blob_id, delete, member, put, run
from tests.support.samples.uploads import open_catalog

A, B, C, _ = NODES
BLOB = blob_id(1)


@pytest.fixture
def catalog(tmp_path):
    """Three members hold one blob, and R is 2."""
    with open_catalog(tmp_path) as catalog:
        catalog.do(put("key", blob_body(1, (A, B, C))))
        catalog.do(SetReplicas(replicas=2))
        yield catalog


def surplus(node, *keep, blob=BLOB):
    return Surplus(blob=blob, node=node, keep=keep)


def drop(catalog, *replicas):
    catalog.do(DropReplicas(replicas=replicas))


def gain(catalog, node, checked_index=None):
    index = catalog.log.index
    report = ReportHolders(node=node, sequence=index, gained=(BLOB,), lost=())
    catalog.do(replace(report, checked_index=index if checked_index is None else checked_index))


def clear(catalog, node, round_number):
    catalog.do(ClearDropped(node=node, round=round_number, blobs=(BLOB,)))


def set_members(catalog, *members):
    catalog.store.apply([catalog.log.payload(encode_members(members))])


def holders(catalog):
    with catalog.store.view() as view:
        return set(view.holders(BLOB))


def rows(catalog, node):
    with catalog.store.view() as view:
        return list(list_dropped(view, node, limit=1000))


@pytest.mark.parametrize("commands", [1, 2])
def test_competing_drops_leave_r_holders(catalog, commands):
    """P26: each drop is valid alone, as those of two leaders are."""
    both = [surplus(C, A, B), surplus(A, B, C)]
    for replicas in [both] if commands == 1 else [both[:1], both[1:]]:
        drop(catalog, *replicas)
    assert holders(catalog) == {A, B}, "P26: a drop left fewer than R holders"
    assert (rows(catalog, A), rows(catalog, C)) == ([], [BLOB])


@pytest.mark.parametrize("keep", [(), (A,), (A, A), (A, C), (A, NODES[3])])
def test_only_other_verified_holders_count(catalog, keep):
    drop(catalog, surplus(C, *keep), surplus(C, A, B, blob=blob_id(9)))
    assert holders(catalog) == {A, B, C}


def test_leaving_holder_does_not_count(catalog):
    set_members(catalog, replace(member(A), leaving=True), member(B), member(C))
    drop(catalog, surplus(C, A, B), surplus(A, B, C))
    assert holders(catalog) == {B, C}


@pytest.mark.parametrize("replicas", [3, None])
def test_drop_obeys_the_policy_at_its_index(catalog, replicas):
    catalog.do(SetReplicas(replicas=replicas))
    drop(catalog, surplus(C, A, B))
    assert holders(catalog) == {A, B, C}


def test_dropped_replica_is_not_listed_again_until_its_row_is_cleared(catalog):
    drop(catalog, surplus(C, A, B))
    gain(catalog, C)
    assert holders(catalog) == {A, B}, "P26: a file that will be unlinked is listed"
    clear(catalog, C, 0)
    gain(catalog, C)
    assert holders(catalog) == {A, B, C}


@pytest.mark.parametrize("has_index", [True, False])
def test_gain_from_before_a_cleared_drop_is_ignored(catalog, has_index):
    checked_index = catalog.log.index if has_index else 0
    drop(catalog, surplus(C, A, B))
    clear(catalog, C, 0)
    gain(catalog, C, checked_index)
    assert holders(catalog) == {A, B}


def test_refused_gain_is_a_missing_replica_under_full_replication(catalog):
    drop(catalog, surplus(C, A, B))
    catalog.do(SetReplicas(replicas=None))
    gain(catalog, C)
    with catalog.store.view() as view:
        assert BLOB in missing_replica_rows(view, C)


def test_late_clear_leaves_the_fence(catalog):
    drop(catalog, surplus(C, A, B))
    catalog.do(ClearDropped(node=C, round=0, blobs=()))
    clear(catalog, C, 0)
    assert rows(catalog, C) == [BLOB]


def test_row_of_a_deleted_blob_can_be_cleared(catalog):
    drop(catalog, surplus(C, A, B))
    catalog.do(delete("key"))
    clear(catalog, C, 0)
    assert rows(catalog, C) == []


def test_rows_of_a_removed_member_are_deleted(catalog):
    numbers = range(2, 302)
    run(catalog.store, catalog.log, *(put(f"k{n}", blob_body(n, (A, B, C))) for n in numbers))
    drop(catalog, *(surplus(C, A, B, blob=blob_id(n)) for n in numbers))
    clear(catalog, C, 0)
    assert len(rows(catalog, C)) == len(numbers)
    set_members(catalog, member(A), member(B))
    catalog.do(RaiseGcWatermark(watermark_index=0))
    drop(catalog, surplus(C, A, B))
    clear(catalog, C, 0)
    assert (rows(catalog, C), holders(catalog)) == ([], {A, B})
    with catalog.store.view() as view:
        assert drop_progress(view, C) == DropProgress()
