"""Injects a kill, power loss, EIO or ENOSPC at each disk call of a PUT.

The calls of a first start are sampled.
"""

from contextlib import closing

import pytest

from tests.support.crash.calls import KINDS, PATHS, WRITE_KINDS, Run, run_path, sample, writes
from tests.support.node_sim.schedule import capturing_logs


@pytest.mark.timeout(240)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("path", "every"), [("put", 1), ("first_start", 11), ("multipart", 1)])
@pytest.mark.long_except("put-1-power", "put-1-eio")
def test_nothing_is_lost_whichever_call_fails(path: str, every: int, kind: str) -> None:
    """P1, P19: the node recovers with every write that it acknowledged."""
    calls = sample(path, 128)[::every]

    assert len(calls) >= 8
    for call in calls:
        run_path(path, call, kind)


@pytest.mark.long
@pytest.mark.timeout(480)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("path", ["encode", "rebuild", "decode"])
def test_erasure_coding_completes_whichever_call_fails(path: str, kind: str) -> None:
    """P1, P31: only durable files are committed, and the work resumes after the fault."""
    calls = sample(path, 128)

    assert len(calls) >= 8
    for call in calls:
        run_path(path, call, kind)


@pytest.mark.timeout(480)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("path", ["arrival_coordinator", "arrival_target"])
@pytest.mark.long_except("arrival_coordinator-power")
def test_encoding_on_arrival_is_all_or_nothing_whichever_call_fails(path: str, kind: str) -> None:
    """P1, P14, P39: a committed body has K+M durable fragments, and the sweep removes any other."""
    calls = sample(path, 128)

    assert len(calls) >= 8
    for call in calls:
        run_path(path, call, kind)


@pytest.mark.parametrize("kind", WRITE_KINDS)
@pytest.mark.long_except("short")
def test_incomplete_write_call_loses_nothing(kind: str) -> None:
    """P1, P19: each write call of an upload runs out of space halfway, or fails with EAGAIN."""
    calls = writes("multipart")  # One part is streamed, and the other is committed as a group.

    assert len(calls) >= 4
    for call in calls:
        run_path("multipart", call, kind)


@pytest.mark.parametrize("call", ["rename", "unlink"])
def test_delete_frees_space_despite_enospc(call: str) -> None:
    """P14: on a full disk a rename can fail, and so can an unlink on a copy-on-write disk."""
    run = Run(PATHS["delete"])
    disk = run.machine.disk
    with capturing_logs(run.cluster), closing(run.cluster):
        run.begin()
        run.put("blob", 200_000)
        run.until(run.cluster.is_whole)
        fault = disk.fail(call, 1, "enospc", part="/blobs/")

        run.delete("blob")
        # GC polls every second: once to see the deletion, and after each of two delays of 3 s.
        run.cluster.world.run_for(9.1)

        assert fault.hits
        files = [path for path in disk.names if not disk.is_directory(path)]
        assert not [path for path in files if disk.size(path) >= 200_000]


@pytest.mark.long
def test_a_coordinator_loses_power_ahead_of_slow_replicas() -> None:
    """P1, P12: power fails at each call of a PUT whose other replicas are not yet durable."""
    for call in sample("put_ahead", 128):
        run_path("put_ahead", call, "power")


def test_write_of_a_bare_majority_survives_a_power_cut() -> None:
    """P1, P12: one follower is down, so the leader's own copy must be durable."""
    run = Run(PATHS["put"])
    with capturing_logs(run.cluster), closing(run.cluster):
        run.begin()
        leader, follower, away = run.roles()
        away.kill()
        run.put("inline", 300)
        assert "inline" in run.stored

        leader.kill(power=True)
        follower.kill(power=True)
        run.cluster.heal()

        run.check_everywhere()


def test_check_detects_a_lost_blob() -> None:
    """Control: the check fails if the catalog row exists but the blob is gone."""
    run = Run(PATHS["put"])
    with capturing_logs(run.cluster), closing(run.cluster):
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
def test_wiped_node_cannot_elect_a_stale_leader_after_power_loss(call: int) -> None:
    """P16: however much of its new identity survives, the node cannot vote as its old self."""
    run = Run(PATHS["member"])
    cluster, wiped = run.cluster, run.machine
    current, stale, _ = cluster.machines.values()
    with capturing_logs(cluster), closing(cluster):
        run.begin()
        stale.kill()
        run.until(lambda: cluster.leader() is not None)
        run.put("known to two", 100)
        current.kill()
        wiped.wipe()
        wiped.crash_in, wiped.crash_takes_power = call, True
        stale.start()
        wiped.start()
        run.until(lambda: not wiped.is_up)

        wiped.start()

        assert not cluster.world.wait_for(lambda: cluster.leader() is not None, 8.0)
        current.start()
        run.until(cluster.is_whole)
        assert run.stored
        run.check()
