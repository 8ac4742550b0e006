"""GC holds in the catalog, and their leases on the leader."""

from contextlib import closing

import pytest

from sos.catalog.schema.backups import HOLDS_MAX, CompletedBackup, GcHold
from sos.catalog.schema.commands import BeginHold, EndHold, RenewHold
from sos.catalog.schema.results import Done
from sos.cluster.schedulers.gc_watermark import HoldLeases
from tests.support.catalog.lifecycle import Harness
from tests.support.clock import ManualClock

FIRST, SECOND = b"1" * 16, b"2" * 16
UNCHANGED = Done(existed=False)


@pytest.fixture
def catalog(tmp_path):
    harness = Harness(tmp_path / "catalog")
    with closing(harness.store):
        yield harness


def hold_index(catalog):
    with catalog.store.view() as view:
        return view.hold_index()


def test_oldest_hold_decides_until_it_ends(catalog):
    catalog.do(BeginHold(hold=FIRST, lease_s=60))
    first = hold_index(catalog)
    catalog.do(BeginHold(hold=SECOND, lease_s=60))
    catalog.do(RenewHold(hold=FIRST))
    assert hold_index(catalog) == first

    catalog.do(EndHold(hold=FIRST))
    assert hold_index(catalog) == first + 1
    catalog.do(EndHold(hold=SECOND))
    assert hold_index(catalog) is None


def test_renewal_wins_over_a_late_expiry_but_cannot_undo_one(catalog):
    catalog.do(BeginHold(hold=FIRST, lease_s=60))
    assert catalog.do(RenewHold(hold=FIRST)) == Done()
    assert catalog.do(EndHold(hold=FIRST, if_renewals=0)) == UNCHANGED
    assert catalog.do(EndHold(hold=FIRST, if_renewals=1)) == Done()
    assert catalog.do(RenewHold(hold=FIRST)) == UNCHANGED
    assert hold_index(catalog) is None


def test_aborted_backup_keeps_the_last_successful_one(catalog):
    backup = CompletedBackup(finished_ms=5, index=3, size_bytes=7)
    for hold in (FIRST, SECOND):
        catalog.do(BeginHold(hold=hold, lease_s=60))
    catalog.do(EndHold(hold=FIRST, backup=backup))
    catalog.do(EndHold(hold=SECOND))
    with catalog.store.view() as view:
        assert view.backups().last == backup


def test_number_of_holds_is_limited(catalog):
    begun = [catalog.do(BeginHold(hold=bytes([n]) * 16, lease_s=1)) for n in range(HOLDS_MAX + 1)]
    assert begun == [Done()] * HOLDS_MAX + [UNCHANGED]


def test_renewal_and_new_leader_each_restart_the_lease():
    clock = ManualClock()
    leases = HoldLeases(clock)
    hold, renewed = (GcHold(hold=FIRST, index=2, lease_s=60, renewals=n) for n in (0, 1))

    def expired_after(seconds, current):
        clock.advance(seconds)
        return leases.expired([current])

    assert not expired_after(0, hold)
    assert not expired_after(61, renewed)
    assert not expired_after(59, renewed)
    leases.reset()
    assert not expired_after(59, renewed)
    assert expired_after(61, renewed) == [renewed]
