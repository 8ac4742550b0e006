"""Whole nodes whose disks are slow, full, or fail a sync. Times are virtual."""

from __future__ import annotations

from functools import partial
from typing import Final

import pytest

from sos.errors import EXIT_DISK, Unavailable
from sos.limits import KIB
from sos.raft.vote import VOTE_NAME
from tests.crash.calls import Run, _read
from tests.sim.nodes.machine import SYNC_S, Machine

_BLOB_BYTES: Final = 20_000
_LOW_BYTES: Final = 512 * KIB
_STALLED_S: Final = (0.2, 0.2)


def _put_s(run: Run, key: str) -> float:
    """How long a PUT of a blob takes that is acknowledged."""
    began = run.cluster.world.now
    run.put(key, _BLOB_BYTES)
    assert key in run.stored
    return run.answered_at - began


def _owed(run: Run, machine: Machine) -> int:
    assert machine.store is not None
    with machine.store.view() as view:
        copies = view.member_copies(machine.node_id)
    return 0 if copies is None else copies.blobs_owed


def test_a_stalled_follower_costs_the_others_nothing(run: Run) -> None:
    """Scenario 34: the majority sets the pace, and it is caught up later."""
    run.asked, stalled, _ = run.roles()
    calm_s = max(_put_s(run, f"calm-{number}") for number in range(20))
    stalled.sync_range_s = _STALLED_S

    took_s = [_put_s(run, f"stalled-{number}") for number in range(30)]

    # Until its first late copy is done, each write gives it a moment.
    assert max(took_s[:10]) < _STALLED_S[0] / 4
    assert max(took_s[10:]) <= 1.5 * calm_s
    stalled.sync_range_s = SYNC_S
    run.check_everywhere()


def test_a_stalled_leader_hands_over(run: Run) -> None:
    """Scenario 35: right and slow until then, and as fast as before within seconds."""
    world, (stalled, run.asked, _) = run.cluster.world, run.roles()
    stalled.sync_range_s, began = _STALLED_S, world.now

    while run.cluster.leader() in (stalled, None) and world.now < began + 10.0:
        _put_s(run, f"slow-{world.now}")

    assert run.cluster.leader() not in (stalled, None)
    assert world.counts["core.leader.hands_over"]
    assert _put_s(run, "after") < _STALLED_S[0]
    stalled.sync_range_s = SYNC_S
    run.check_everywhere()


def test_a_follower_below_its_reserve_votes_and_comes_back(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Scenario 37: it takes no blob, the others go on, and without it there would be no new leader."""
    cluster, (leader, low, run.asked) = run.cluster, run.roles()
    free_bytes[low.name] = _LOW_BYTES
    _put_s(run, "owed")
    cluster.world.run_for(3.0)
    assert _owed(run, low) == 1

    cluster.heal(cluster.machines.keys() - {leader.name})
    run.until(lambda: cluster.leader() not in (leader, None))
    run.delete("before")
    assert run.stored["before"] == ""

    free_bytes.clear()
    cluster.heal()
    run.check_everywhere()
    assert _owed(run, low) == 0


@pytest.mark.parametrize("low", [2, 3])
def test_below_the_reserve_only_new_writes_are_refused(
    run: Run, free_bytes: dict[str, int], low: int
) -> None:
    """Scenario 38: by every node, also one that has room; within 5 s after space is freed, by none."""
    cluster, machines = run.cluster, run.roles()
    run.put("to delete", _BLOB_BYTES)
    lives = [machine.life for machine in machines]
    free_bytes |= {machine.name: _LOW_BYTES for machine in machines[:low]}
    cluster.world.run_for(2.0)

    for run.asked in machines:
        for size in (100, _BLOB_BYTES):
            refusal = run.put("refused", size)
            assert isinstance(refusal, Unavailable)
            assert "full" in str(refusal)
        assert run.ask(partial(_read, "before")) == run.stored["before"]
    run.delete("to delete")
    assert run.stored["to delete"] == ""

    free_bytes.clear()
    cluster.world.run_for(5.0)
    for run.asked in machines:
        _put_s(run, f"after-{run.asked.name}")
    assert [machine.life for machine in machines] == lives


@pytest.mark.parametrize(
    ("operation", "part"),
    [
        ("fsync", "/blobs/tmp/"),
        ("fsync_directory", "/blobs/"),
        ("fdatasync", ".seg"),
        ("fsync", VOTE_NAME),
    ],
    ids=["blob", "directory", "journal", "vote"],
)
def test_a_failed_sync_ends_its_process(run: Run, operation: str, part: str) -> None:
    """Scenario 40; P19, P1: with the code of disks, at once; the power goes before anything is written again."""
    cluster, (leader, failing, run.asked) = run.cluster, run.roles()
    fault = failing.disk.fail(operation, 1, "eio", part=part)
    failing.io_errors.append(fault)
    if part == VOTE_NAME:
        leader.kill()
    else:
        run.put("struck", _BLOB_BYTES)

    run.until(lambda: fault.hits > 0)

    assert cluster.world.counts[f"exit_{EXIT_DISK}"] == 1
    failing.kill(power=True)
    run.check_everywhere()
