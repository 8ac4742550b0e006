"""What a source derives from its leases about the clusters that mirror it."""

import pytest

from sos.cluster.monitors.remote_mirrors import by_cluster, remote_mirrors
from sos.status.doctor.findings import Severity
from sos.status.doctor.mirrors import check_remote_mirrors
from tests.support.catalog.history import expire, lease, take
from tests.support.samples.catalog import put
from tests.support.samples.uploads import open_catalog

DAY_S = 86_400


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as catalog:
        yield catalog


def at(time_s, **fields):
    return {"now_ms": time_s * 1000, "lease_s": DAY_S, "records_progress": True} | fields


def remote(catalog, time_s):
    with catalog.store.view() as view:
        return remote_mirrors(view, view.buckets(), time_s * 1000)


def shown(catalog, time_s):
    return [(one.state, one.lag_s) for one in remote(catalog, time_s)]


def copy(catalog):
    base = take(catalog, **at(1))
    assert shown(catalog, 2) == [("copying", None)]
    catalog.do(lease(**at(2, base=base)))
    return base


def test_lag_starts_when_the_copy_was_last_known_to_be_current(catalog):
    base = copy(catalog)
    catalog.do(lease(**at(5000, base=base)))
    assert shown(catalog, 5100) == [("following", 0)]
    catalog.do(put("a", catalog.body(1)))
    assert shown(catalog, 5100) == [("following", 101)]
    for time_s in (5100, 7000):  # The mirror asks again, but applies nothing.
        newer = take(catalog, **at(time_s, base=base))
    assert shown(catalog, 7000) == [("behind", 2001)]
    catalog.do(lease(**at(7001, base=newer)))
    assert shown(catalog, 7002) == [("following", 0)]


def test_stopped_mirror_does_not_look_alive(catalog):
    copy(catalog)
    assert remote(catalog, 302)[0].describe().partition(": ")[2] == (
        "up to date, last recorded contact 5 min ago (recorded every 5 min)"
    )
    assert shown(catalog, 325) == [("following", 0)]  # A long poll can delay the renewal.
    assert ": overdue, up to date, last recorded contact" in remote(catalog, 340)[0].describe()


def test_silent_mirror_is_reported_for_a_week(catalog):
    copy(catalog)
    assert not any(check_remote_mirrors(remote(catalog, 900)))
    (finding,) = check_remote_mirrors(by_cluster(remote(catalog, 1000)))
    assert (finding.severity, finding.fails_strict) == (Severity.NOTE, True)
    assert expire(catalog, 2 * DAY_S * 1000)
    assert shown(catalog, 2 * DAY_S) == [("silent", 2 * DAY_S - 1)]
    assert shown(catalog, 8 * DAY_S) == []


def test_new_key_continues_the_mirror_and_can_end_it(catalog):
    take(catalog, **at(2000, base=copy(catalog), holder="new"))
    assert shown(catalog, 2000) == [("following", 0)]
    catalog.do(lease(**at(2001, holder="new", lease_s=0)))
    assert shown(catalog, 2001) == []
