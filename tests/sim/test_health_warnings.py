"""Every node reports the failures and delays that the leader cannot observe itself."""

import asyncio
import errno
from collections.abc import AsyncGenerator
from typing import Any

import pytest

from sos.base.errors import Unavailable
from sos.base.limits import MIB
from sos.blob.replica_pull import ReplicaPuller
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Severity
from sos.workers.resync.pull import Puller
from tests.support.crash.calls import Run
from tests.support.node_sim.loop import SimLoop
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.status import status, warnings


def test_partition_between_two_followers_is_reported_as_a_risk(run: Run) -> None:
    """All members are in sync, but no new leader could be elected if the leader failed."""
    cluster, (leader, one, two) = run.cluster, run.roles()
    cluster.streams.cut |= {(one.name, two.name), (two.name, one.name)}

    run.until(lambda: bool(warnings(leader)))

    (finding,) = diagnose(status(leader))
    assert finding.severity is Severity.AT_RISK
    assert f"{one.name} and {two.name} have had no connection" in finding.what
    cluster.heal()
    run.until(lambda: not diagnose(status(leader)))


def test_short_partition_causes_no_warning(run: Run) -> None:
    """A restarted member connects to the leader before it connects to the others."""
    cluster, (leader, away, third) = run.cluster, run.roles()
    cluster.streams.cut |= {(away.name, third.name), (third.name, away.name)}
    away.kill()

    assert not cluster.world.wait_for(lambda: bool(warnings(leader)), 6.0, step_s=0.05)
    cluster.heal()
    assert not cluster.world.wait_for(lambda: bool(warnings(leader)), 6.0, step_s=0.05)


def test_closed_blob_port_of_the_leader_causes_a_warning(run: Run) -> None:
    """The leader pulls its blobs by resync, so it looks healthy in an idle cluster."""
    cluster, (leader, one, two) = run.cluster, run.roles()
    address = str(leader.config.node.blob_listen)
    listener = cluster.streams.listeners.pop(address)  # as behind a firewall
    leader.kill_gateway(0)  # closes the open connections

    expected = f"{one.name}, {two.name} cannot reach the blob port of {leader.name}, {address}"
    run.until(lambda: any(expected in text for text in warnings(one)))

    cluster.streams.listeners[address] = listener
    run.until(lambda: not warnings(one))


@pytest.mark.parametrize("direction", ["outbound", "inbound"])
def test_restarted_node_is_not_healthy_before_blob_ports_are_probed(
    run: Run, monkeypatch: pytest.MonkeyPatch, direction: str
) -> None:
    """A new firewall rule takes effect at a restart. A rolling restart must stop there."""
    cluster, (_, other, restarted) = run.cluster, run.roles()
    caller, called = (restarted, other) if direction == "outbound" else (other, restarted)
    connect, blocked = cluster.streams.connect, (caller.name, str(called.config.node.blob_listen))

    async def filtered(loop: SimLoop, address: str) -> Any:
        if (loop.machine, address) == blocked:
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        return await connect(loop, address)

    def is_warned() -> bool:
        if restarted.member is None:
            return False
        assert diagnose(status(restarted))
        return any(f"blob port of {called.name}" in text for text in warnings(restarted))

    with monkeypatch.context() as patch:
        patch.setattr(cluster.streams, "connect", filtered)
        restarted.kill()
        assert cluster.world.wait_for(is_warned, 20.0, step_s=0.05)

    run.until(lambda: not diagnose(status(restarted)))


def test_after_a_restart_the_all_clear_comes_soon_and_stays(run: Run) -> None:
    world, (_, _, restarted) = run.cluster.world, run.roles()
    restarted.kill()
    run.until(lambda: restarted.member is not None and run.cluster.is_whole())

    assert world.wait_for(lambda: not diagnose(status(restarted)), 2.5, step_s=0.05)
    assert not world.wait_for(lambda: bool(diagnose(status(restarted))), 11.0, step_s=0.25)


def _miss_a_blob(run: Run) -> tuple[Machine, Machine]:
    """Make a follower miss a blob. Return it, about to restart, and the other follower."""
    run.asked, away, other = run.roles()
    run.cluster.retire(away)
    run.put("missed", 2 * MIB)
    run.cluster.machines[away.name] = away
    return away, other


def test_hung_resync_causes_a_warning(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the doctor would advise waiting forever."""
    monkeypatch.setattr("sos.cluster.schedulers.resync.STALLED_S", 8.0)
    away, other = _miss_a_blob(run)

    async def hang(*_: Any, **__: Any) -> None:
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr("sos.workers.repair.ranges.RangeWalk.run", hang)
        run.until(lambda: any(f"resync of {away.name} has not moved" in w for w in warnings(other)))

    away.kill()
    run.until(lambda: run.cluster.is_whole() and not warnings(other))


async def _refuse_all(*_: Any, **__: Any) -> AsyncGenerator[None]:
    raise Unavailable("no thread is available")
    yield


async def _refuse_one(*_: Any, **__: Any) -> None:
    raise Unavailable("no thread is available")


@pytest.mark.parametrize(
    ("puller", "refuse"), [(Puller, _refuse_all), (ReplicaPuller, _refuse_one)], ids=["job", "blob"]
)
def test_repeatedly_failing_resync_causes_a_warning(
    run: Run, monkeypatch: pytest.MonkeyPatch, puller: type, refuse: object
) -> None:
    """The failures show in the status of other nodes, not only in the log."""
    away, other = _miss_a_blob(run)

    with monkeypatch.context() as patch:
        patch.setattr(puller, "pull", refuse)
        run.until(lambda: bool(warnings(other)))
        (text,) = warnings(other)

    assert f"resync of {away.name} has failed" in text
    run.until(lambda: run.cluster.is_whole() and not warnings(other))
