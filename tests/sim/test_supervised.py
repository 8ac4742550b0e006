"""Simulated nodes under the real supervisor, with failed syncs and killed gateways."""

import signal
from functools import partial
from typing import Any, Final

import pytest

from sos.base.errors import EXIT_DISK
from sos.catalog.store.environment import DATA_FILE, used_bytes
from sos.raft.log.vote import VOTE_NAME
from tests.support.crash.calls import Run, _read
from tests.support.faults.readers import reading
from tests.support.node_sim.cluster import Cluster
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.supervised import SupervisedCluster, SupervisedMachine

_BLOB_BYTES: Final = 20_000
_INLINE_BYTES: Final = 5_000
_SYNCS: Final = {
    "blob": ("fsync", "/blobs/tmp/"),
    "directory": ("fsync_directory", "/blobs/"),
    "journal": ("fdatasync", ".seg"),
    "vote": ("fsync", VOTE_NAME),
    "catalog": ("fdatasync", DATA_FILE),
}


@pytest.fixture
def cluster_type() -> type[Cluster]:
    return SupervisedCluster


def _fail_sync(run: Run, failing: Machine, place: str) -> None:
    """Make a sync of ``place`` fail on ``failing``, and run until it has failed."""
    operation, part = _SYNCS[place]
    fault = failing.disk.fail(operation, 1, "eio", part=part)
    failing.io_errors.append(fault)
    if part == DATA_FILE:  # LMDB does not write through the simulated disk
        assert failing.store is not None
        failing.store.sync_error = fault
    if part == VOTE_NAME:
        leader = run.cluster.leader()
        assert leader is not None
        leader.kill()
    else:
        run.put(f"struck-{failing.life}", _BLOB_BYTES)
    run.until(lambda: fault.hits > 0)


@pytest.mark.parametrize("place", _SYNCS)
def test_failed_sync_stops_its_process(run: Run, place: str) -> None:
    """P19, P1: the process exits at once with ``EXIT_DISK``. A power loss then loses nothing."""
    _, failing, run.asked = run.roles()

    _fail_sync(run, failing, place)

    assert run.cluster.world.counts[f"exit_{EXIT_DISK}"] == 1
    failing.kill(power=True)
    run.check_everywhere()


def _scrub(machine: Machine) -> dict[str, Any]:
    assert machine.member is not None
    return machine.member.replication.scrubs.own()


@pytest.mark.parametrize("place", _SYNCS)
def test_node_scrubs_after_one_failed_sync_and_stays_down_after_two(run: Run, place: str) -> None:
    """P19: the whole node stops, whichever process saw the error. The other nodes continue."""
    world, (_, failing, run.asked) = run.cluster.world, run.roles()
    assert isinstance(failing, SupervisedMachine)
    assert failing.member is not None
    failing.loops()[0].call_soon(failing.member.replication.scrubs.start_now)
    run.until(lambda: _scrub(failing).get("last_pass_ms") is not None)

    _fail_sync(run, failing, place)

    run.until(lambda: failing.exit_code == EXIT_DISK)
    run.until(run.cluster.is_whole)
    run.until(lambda: "last_pass_ms" in _scrub(failing))
    assert _scrub(failing)["last_pass_ms"] is None, "a scrub must be due at once"

    _fail_sync(run, failing, place)

    run.until(lambda: "failed twice in a row" in failing.refusal)
    world.run_for(10.0)
    assert not failing.loops()
    run.asked = None
    run.put("without it", _BLOB_BYTES)
    assert "without it" in run.stored
    run.check()


def _catalog_bytes(machine: Machine) -> int:
    assert machine.store is not None
    return used_bytes(machine.store.inner._environment)


def _kill_gateway(run: Run, machine: Machine) -> None:
    """Kill the gateway, and check that a new one serves within a second under the same core."""
    core, killed = machine.core, machine.gateways[0]
    machine.process_ends(killed.loop, -signal.SIGKILL)

    def serves() -> bool:
        return any(one.machine is machine for one in run.cluster.serving())

    assert run.cluster.world.wait_for(serves, 1.0, step_s=0.001)
    assert machine.core is core


@pytest.mark.long
def test_gateway_restarts_within_a_second_a_hundred_times(run: Run) -> None:
    """Repeated kills neither delay the restart nor lose a write."""
    _, run.asked, _ = run.roles()

    for number in range(100):
        _kill_gateway(run, run.asked)
        run.put("key", _BLOB_BYTES if number % 10 == 0 else _INLINE_BYTES)
        assert run.ask(partial(_read, "key")) == run.stored["key"]

    run.check_everywhere()


def test_a_gateway_that_is_killed_in_a_read_pins_no_pages(run: Run) -> None:
    """P18: an LMDB reader slot belongs to a real process, so one stands in for the gateway."""
    _, run.asked, _ = run.roles()

    def overwrite() -> int:
        for _ in range(20):
            run.put("key", _INLINE_BYTES)
            assert run.ask(partial(_read, "key")) == run.stored["key"]
        assert run.asked is not None
        return _catalog_bytes(run.asked)

    for number in range(100):
        run.put(f"stays-{number}", _INLINE_BYTES)
    before = overwrite()
    with reading(run.asked.catalog.directory) as reader:
        reader.kill()
    _kill_gateway(run, run.asked)
    run.cluster.world.run_for(1.0)

    assert overwrite() <= 1.05 * before
