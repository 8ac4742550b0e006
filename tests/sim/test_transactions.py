"""Bank transfers and consumers of the change feed, on whole nodes under faults."""

from collections import Counter

import pytest

from tests.support.node_sim.faults import Fault
from tests.support.node_sim.schedule import run_plain

_FAILOVERS = (
    Fault(1.5, "power_cut", "leader"),
    Fault(4.5, "isolate", "leader", "", 1.5),
    Fault(7.5, "blackout", "n1"),
)
_EXPECTED = ("transferred", "transfer_refused", "parts_shared", "feed_compared")


@pytest.mark.timeout(240)
def test_total_and_replay_survive_failovers_and_restarts():
    """P13, P24, P25: every LIST page has the bank's total, and the replay equals the bucket."""
    counts = Counter()
    for seed, faults in ((1, _FAILOVERS), (2, None)):
        report = run_plain(
            seed,
            seconds=10.0,
            faults=faults,
            transactions=True,
            feed=True,
            encryption=seed == 1,
            versioning=seed == 2,
        )
        assert not report.violations, f"{report.violations[0]}\nseed {seed}: {report.faults}"
        counts += report.counts

    assert [name for name in (*_EXPECTED, "leader_change", "power_loss") if not counts[name]] == []
