"""Further seeds of the random simulations. They are fixed, except in `check.py --all`.

Every seed of whole nodes draws all of its features. ``scripts/simulate.py`` explores new seeds.
"""

from functools import partial
from typing import Final

import pytest

from tests.support.node_sim import schedule as nodes
from tests.support.raft_sim import schedule as engines
from tests.support.raft_sim.reports import check_runs
from tests.support.raft_sim.wiping import run_wiping_seed
from tests.support.seeds import seed_of

pytestmark = pytest.mark.timeout(600)


@pytest.mark.parametrize("case", range(100, 130))
def test_nodes_in_a_random_configuration(case, record_property):
    """P1-P15 P17 P19 P22 P24-P32 P36 P37: most of these seeds draw a light load."""
    check_runs([nodes.run_seed(seed_of(case))], record_property)


@pytest.mark.parametrize("case", range(200, 218))
def test_nodes_under_medium_load(case, record_property):
    """P1-P15 P17 P19 P22 P24-P32 P36 P37: requests race with each other and with the faults."""
    check_runs([nodes.run_seed(seed_of(case), load="medium", seconds=8.0)], record_property)


@pytest.mark.parametrize("case", range(300, 304))
def test_nodes_under_heavy_load(case, record_property):
    """P1-P15 P17 P19 P22 P24-P32 P36 P37: Raft also ticks at its real rate."""
    check_runs(
        [nodes.run_seed(seed_of(case), load="heavy", timers="long", seconds=8.0)], record_property
    )


_RAFT_EVENTS: Final = (
    *("leader_change", "election", "transfer_started", "snapshot_install", "truncation"),
    *("crash", "crash_inside", "power_cut_in_write", "power_loss", "fault_disks_fill"),
    *("barrier_ok", "barrier_refused", "late_frame"),
    *("write_applied", "write_unknown", "refused_not_leader", "refused_discarded"),
)
# Each mode has its function, its least number of seeds, and the events that must occur.
_RAFT_MODES: Final = {
    # The other modes keep more log, and need few snapshots.
    "map": (engines.run_seed, 40, (*_RAFT_EVENTS, "snapshot_newer_term", "torn_tail")),
    # Only the catalog deduplicates requests.
    "catalog": (partial(engines.run_seed, catalog=True), 10, (*_RAFT_EVENTS, "resend")),
    "members": (partial(engines.run_seed, members=True), 16, _RAFT_EVENTS),
    "threads": (
        partial(engines.run_seed, threads=True),
        16,
        (*_RAFT_EVENTS, "disk_overdue", "call_interrupted", "torn_tail", "loop_waited_for_call"),
    ),
    "wipes": (run_wiping_seed, 10, ("disk_lost", "list_proposed", "snapshot_install", "election")),
}
_RAFT_SEEDS: Final = range(seed_of(5), seed_of(500))  # About one seed in 55 has the rarest event.


@pytest.mark.parametrize("mode", _RAFT_MODES)
def test_raft_keeps_its_promises_through_the_rare_events(mode, record_property):
    """P1-P4 P8-P12 P15-P17 P22: seeds run in order until each event has occurred."""
    run, seeds_min, events = _RAFT_MODES[mode]

    check_runs(map(run, _RAFT_SEEDS), record_property, events, seeds_min=seeds_min)
