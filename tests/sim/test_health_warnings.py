"""What goes wrong or takes long out of the leader's sight is told on every node. Times are virtual."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Any

import pytest

from sos.base.errors import Unavailable
from sos.base.limits import MIB
from sos.blob.reader import BlobReader
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.rpc.handshake import PeerAddress
from sos.cli.doctor import Severity, diagnose
from sos.workers.resync_pull import Puller
from tests.support.crash.calls import Run
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.status import status, warnings


def test_two_followers_that_do_not_reach_each_other_are_at_risk(run: Run) -> None:
    """All are in sync, and the leader's doctor found nothing; without that leader nobody would be elected."""
    cluster, (leader, one, two) = run.cluster, run.roles()
    cluster.streams.cut |= {(one.name, two.name), (two.name, one.name)}

    run.until(lambda: bool(warnings(leader)))

    (finding,) = diagnose(status(leader))
    assert finding.severity is Severity.AT_RISK
    assert f"{one.name} and {two.name} have had no connection" in finding.what
    cluster.heal()
    run.until(lambda: not diagnose(status(leader)))


def test_a_short_cut_is_no_warning(run: Run) -> None:
    """A member that comes back is with the leader before it is with the others."""
    cluster, (leader, away, third) = run.cluster, run.roles()
    cluster.streams.cut |= {(away.name, third.name), (third.name, away.name)}
    away.kill()

    assert not cluster.world.wait_for(lambda: bool(warnings(leader)), 6.0, step_s=0.05)
    cluster.heal()
    assert not cluster.world.wait_for(lambda: bool(warnings(leader)), 6.0, step_s=0.05)


def test_a_leader_whose_blob_port_is_closed_is_warned_of(run: Run) -> None:
    """It gets its blobs late, by asking for them, and so looks well at rest."""
    cluster, (leader, one, two) = run.cluster, run.roles()
    address = str(leader.config.node.blob_listen)
    listener = cluster.streams.listeners.pop(address)  # as behind a firewall
    leader.kill_gateway(0)  # with it go the connections that were open

    told = f"{one.name}, {two.name} cannot reach the blob port of {leader.name}, {address}"
    run.until(lambda: any(told in text for text in warnings(one)))

    cluster.streams.listeners[address] = listener
    run.until(lambda: not warnings(one))


@pytest.mark.parametrize("way", ["from it", "to it"])
def test_a_restart_shows_no_all_clear_before_the_blob_ports_are_tried(
    run: Run, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    """A new firewall takes effect at a restart. For 11 s the doctor found nothing, and a script stopped the next node."""
    cluster, (_, other, restarted) = run.cluster, run.roles()
    caller, called = (restarted, other) if way == "from it" else (other, restarted)
    connect = PeerClient._connect

    async def filtered(client: PeerClient, peer: PeerAddress) -> Any:
        ends = [node.partition("@")[0] for node in (client._identity.node, peer.node)]
        if ends == [caller.name, called.name]:
            raise PeerUnreachable("no answer")
        return await connect(client, peer)

    def is_warned() -> bool:
        if restarted.member is None:
            return False
        assert diagnose(status(restarted))
        return any(f"blob port of {called.name}" in text for text in warnings(restarted))

    with monkeypatch.context() as patch:
        patch.setattr(PeerClient, "_connect", filtered)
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
    """A member that comes back in a moment, and the other follower."""
    run.asked, away, other = run.roles()
    run.cluster.retire(away)
    run.put("missed", 2 * MIB)
    run.cluster.machines[away.name] = away
    return away, other


def test_a_resync_that_hangs_is_warned_of(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """The doctor said "wait" for ever."""
    monkeypatch.setattr("sos.cluster.schedulers.resync._SILENT_S", 8.0)
    away, other = _miss_a_blob(run)

    async def hang(*_: Any) -> None:
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr("sos.workers.resync.Resync._ask", hang)
        run.until(lambda: any(f"resync of {away.name} has not moved" in w for w in warnings(other)))

    away.kill()
    run.until(lambda: run.cluster.is_whole() and not warnings(other))


async def _refuse_all(*_: Any) -> AsyncGenerator[None, None]:
    raise Unavailable("no thread is to be had")
    yield


async def _refuse_one(*_: Any, **__: Any) -> None:
    raise Unavailable("no thread is to be had")


@pytest.mark.parametrize(
    ("puller", "refuse"), [(Puller, _refuse_all), (BlobReader, _refuse_one)], ids=["job", "blob"]
)
def test_a_resync_that_fails_again_and_again_is_warned_of(
    run: Run, monkeypatch: pytest.MonkeyPatch, puller: type, refuse: object
) -> None:
    """Only the logs knew."""
    away, other = _miss_a_blob(run)

    with monkeypatch.context() as patch:
        patch.setattr(puller, "pull", refuse)
        run.until(lambda: bool(warnings(other)))
        (text,) = warnings(other)

    assert f"resync of {away.name} has failed" in text
    run.until(lambda: run.cluster.is_whole() and not warnings(other))
