"""The snapshots that mirrors hold on their source. The fixture audits the catalog afterwards."""

import random

import pytest

from sos.catalog.rules.history.leased_snapshots import leases_of
from sos.catalog.rules.history.reads import histories
from sos.catalog.schema.mirroring.mirror_leases import LEASES_MAX
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.snapshots.bucket_tasks import AdvanceTask, StartFork
from tests.support.catalog.history import (
    DELETE_BUCKET,
    assert_no_history,
    expire,
    lease,
    sizes,
    snapshots,
    take,
    trim,
)
from tests.support.samples.catalog import ROOT, delete, put
from tests.support.samples.history import create_snapshot, delete_snapshot
from tests.support.samples.uploads import open_catalog


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as catalog:
        yield catalog


def test_retries_keep_the_base_and_two_newer_snapshots(catalog):
    base = take(catalog)
    numbers = [take(catalog, base=base) for _ in range(5)]
    assert list(snapshots(catalog)) == [base, *numbers[-2:]]


def test_mirror_that_keeps_failing_loses_its_base(catalog):
    base = take(catalog)
    for now_ms in (50_000, 59_999):  # The idle time before the first change does not count.
        take(catalog, base=base, now_ms=now_ms)
        assert base in snapshots(catalog)
    newer = take(catalog, base=base, now_ms=60_000)
    assert base not in snapshots(catalog)
    take(catalog, base=newer, now_ms=99_000)
    assert newer in snapshots(catalog)


def test_abandoned_lease_frees_everything_and_its_mirror_can_return(catalog):
    for size in (1, 2, 3):
        base = take(catalog)
        catalog.do(put("a", catalog.body(size)))
    catalog.do(lease(now_ms=5000))
    assert not expire(catalog, 14_999)
    assert expire(catalog, 15_000)
    trim(catalog)
    assert_no_history(catalog)
    assert catalog.do(lease(base=base + 1, takes_snapshot=True)) is Rejection.NO_SUCH_SNAPSHOT
    assert take(catalog, base=base) > base


def test_only_an_ended_lease_makes_room(catalog):
    first, *_ = [take(catalog, mirror=str(number)) for number in range(LEASES_MAX)]
    assert catalog.do(lease(takes_snapshot=True)) is Rejection.SNAPSHOTS_TOO_MANY
    catalog.do(lease(mirror="0", lease_s=0))
    take(catalog)
    catalog.do(lease(lease_s=0))
    assert take(catalog, mirror="0", base=first) > first


def test_snapshot_that_a_user_has_replaced_leaves_the_lease(catalog):
    name = f"mirror-{take(catalog)}"
    catalog.do(delete_snapshot(name))
    catalog.do(create_snapshot(name))
    catalog.do(lease(lease_s=0))
    assert list(snapshots(catalog).values()) == [name]
    with catalog.store.view() as view:
        assert leases_of(view, view.bucket("bucket")).find("m", "h").snapshots == ()


def test_snapshot_expires_after_the_fork_that_reads_it(catalog):
    name = f"mirror-{take(catalog)}"
    catalog.do(StartFork(access_key=ROOT, bucket="bucket", target="fork", now_ms=0, snapshot=name))
    catalog.do(lease(lease_s=0))
    assert not expire(catalog, 1)
    assert catalog.do(DELETE_BUCKET) is Rejection.BUCKET_HAS_HISTORY
    while catalog.do(AdvanceTask(target="fork", now_ms=0)) == Done():
        pass
    assert expire(catalog, 1)


def test_empty_bucket_is_deleted_with_the_snapshots_of_its_mirrors(catalog):
    catalog.do(put("a", catalog.body(1)))
    take(catalog)
    catalog.do(delete("a"))
    assert catalog.do(DELETE_BUCKET) == Done()
    trim(catalog)
    with catalog.store.view() as view:
        assert not any(histories(view))
        assert not any(view.has_rows(bytes([table])) for table in (*range(0xA0, 0xA9), 0xBF))


def test_leases_never_change_what_other_snapshots_show(catalog):
    draw, shown, own = random.Random(1), {}, set()
    for step in range(1, 200):
        mirror = draw.choice("mn")
        catalog.do(put(draw.choice("abc"), catalog.body(step)))
        if draw.random() < 0.05:
            catalog.do(create_snapshot(f"own-{step}"))
            own.add(f"own-{step}")
        elif draw.random() < 0.2:
            catalog.do(lease(mirror=mirror, lease_s=0))
        else:
            take(catalog, mirror=mirror)
        trim(catalog)
        found = snapshots(catalog)
        assert own <= set(found.values())
        assert not found or catalog.bucket().history.newest == max(found)
        for name in found.values():
            assert sizes(catalog, name) == shown.setdefault(name, sizes(catalog))
