"""Every disk call of a PUT, and some of a first start: killed there, power gone there, EIO, no space (``faults.md`` 3.4)."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.support.crash.calls import KINDS, PATHS, WRITE_KINDS, Run, run_path, sample, writes
from tests.support.node_sim.schedule import listening


@pytest.mark.timeout(240)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("path", "every"), [("put", 1), ("first_start", 11), ("multipart", 1)])
def test_nothing_is_lost_whichever_call_fails(path: str, every: int, kind: str) -> None:
    """P1 P19; scenarios 2 to 8, 15, 38, 40: the node comes back, and what it acknowledged is there."""
    calls = sample(path, 128)[::every]

    assert len(calls) >= 8
    for call in calls:
        run_path(path, call, kind)


@pytest.mark.parametrize("kind", WRITE_KINDS)
def test_nothing_is_lost_whichever_write_is_left_unfinished(kind: str) -> None:
    """P1 P19; scenario 43: each write of a PUT finds room for a half, or is told to come again (EAGAIN)."""
    calls = writes("put")

    assert len(calls) >= 4
    for call in calls:
        run_path("put", call, kind)


@pytest.mark.parametrize("call", ["rename", "unlink"])
def test_a_delete_gives_space_back_although_it_found_none(call: str) -> None:
    """P14, scenario 38: on a full disk a new name needs room, and where blocks are copied on write an unlink does."""
    run = Run(PATHS["delete"])
    disk = run.machine.disk
    with listening(run.cluster), closing(run.cluster):
        run.begin()
        run.put("blob", 200_000)
        run.until(run.cluster.is_whole)
        fault = disk.fail(call, 1, "enospc", part="/blobs/")

        run.delete("blob")
        run.cluster.world.run_for(8.0)  # long before a sweep would come by

        assert fault.hits
        files = [path for path in disk.names if not disk.is_directory(path)]
        assert not [path for path in files if disk.size(path) >= 200_000]


def test_a_coordinator_loses_power_ahead_of_slow_replicas() -> None:
    """P1, P12; scenario 2: at each call of a PUT whose other copies are sent long before they are durable."""
    for call in sample("put_ahead", 128):
        run_path("put_ahead", call, "power")


def test_lost_bytes_are_noticed() -> None:
    """The control: a row in the catalog is not enough."""
    run = Run(PATHS["put"])
    with listening(run.cluster), closing(run.cluster):
        run.begin()
        run.put("blob", 20_000)
        run.until(run.cluster.is_whole)
        for disk in (machine.disk for machine in run.cluster.machines.values()):
            for path in list(disk.names):
                if "/blobs/" in path and not disk.is_directory(path) and disk.size(path) >= 20_000:
                    disk.unlink(path)

        with pytest.raises(AssertionError, match="P1"):
            run.check()


@pytest.mark.parametrize("call", range(1, 12, 2))
def test_a_wiped_node_that_loses_power_in_its_start_elects_nobody(call: int) -> None:
    """P16, scenario 54: whatever is left of its new identity, it is not the voter that had the write."""
    run = Run(PATHS["member"])
    cluster, wiped = run.cluster, run.machine
    knowing, ignorant, _ = cluster.machines.values()
    with listening(cluster), closing(cluster):
        run.begin()
        ignorant.kill()
        run.until(lambda: cluster.leader() is not None)
        run.put("known to two", 100)
        knowing.kill()
        wiped.wipe()
        wiped.crash_in, wiped.crash_takes_power = call, True
        ignorant.start()
        wiped.start()
        run.until(lambda: not wiped.is_up)

        wiped.start()

        assert not cluster.world.wait_for(lambda: cluster.leader() is not None, 8.0)
        knowing.start()
        run.until(cluster.is_whole)
        assert run.stored
        run.check()
