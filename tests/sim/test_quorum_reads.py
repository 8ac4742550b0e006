"""Quorum reads between simulated gateways, under directed and random faults.

A slow clock keeps a node's timeouts from ending a dangerous state, because no clock may affect
safety.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from copy import replace
from functools import partial
from typing import Any, Final

import pytest

from sos.base.errors import Unavailable
from sos.catalog.schema.commands import RaiseGcWatermark
from sos.cluster.requests.read_barrier import Barriers
from sos.link.position import Position, PositionReader
from sos.service.quorum_read.connections import Reply
from sos.service.services import Services
from tests.support.crash.calls import PATHS, Run, _read
from tests.support.crash.calls import Path as Workload
from tests.support.node_sim.barriers import checking_barriers, pass_barrier
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.schedule import capturing_logs, run_plain

_INLINE_BYTES: Final = 300
_SLOW_RATE: Final = 0.001


def _running(workload: Workload) -> Iterator[Run]:
    run = Run(workload)
    with capturing_logs(run.cluster), checking_barriers(run.cluster), closing(run.cluster):
        run.begin()
        yield run


@pytest.fixture
def run() -> Iterator[Run]:
    yield from _running(PATHS["put"])


@pytest.fixture
def alone() -> Iterator[Run]:
    yield from _running(PATHS["first_start"])


def _await_quorum_reads(run: Run, machine: Machine) -> None:
    """Read through ``machine`` until a read passes without its core."""
    counts = run.cluster.world.counts
    run.asked, served = machine, counts["quorum_read"]
    for _ in range(200):
        run.ask(pass_barrier)
        if counts["quorum_read"] > served:
            return
    raise AssertionError(f"{machine.name} serves no quorum read: {counts}")


def _overwrite(run: Run, machine: Machine) -> None:
    run.asked = machine
    run.put("before", _INLINE_BYTES)
    assert "before" in run.stored


def _start_write(run: Run, machine: Machine) -> list[Any]:
    """Propose a command that takes a log entry, and does not change the key."""

    async def propose(services: Services) -> object:
        return await services.sessions.internal().propose(RaiseGcWatermark(watermark_index=1))

    return run.cluster.call(propose, machine.gateways[0])


def _position(machine: Machine) -> Position:
    position = PositionReader(machine.position_page).read()
    assert position is not None
    return position


def _start_read(run: Run, machine: Machine) -> list[Any]:
    answers = run.cluster.call(partial(_read, "before"), machine.gateways[0])
    run.cluster.world.run_for(0.1)
    return answers


def _check_after_healing(run: Run, answers: list[Any]) -> None:
    """End the faults, and check that the read returned the last write or was refused."""
    run.cluster.heal()
    assert run.cluster.world.wait_for(partial(bool, answers), 1 / _SLOW_RATE * 30, step_s=0.5)
    is_fresh = answers[0] == run.stored["before"] or isinstance(answers[0], Unavailable)
    assert is_fresh, f"P8: the read returned {answers[0]!r}"
    run.cluster.watch.check()


def _freeze_core(machine: Machine) -> None:
    """Pause the core, and keep its published position from expiring."""
    machine.clock.set_rate(_SLOW_RATE)
    machine.loops()[0].pause()


def _depose(run: Run, old: Machine) -> None:
    """Overwrite the key under a new leader, while ``old`` still publishes that it leads."""
    cluster = run.cluster
    others = [machine for machine in cluster.machines.values() if machine is not old]
    _freeze_core(old)
    run.until(lambda: cluster.leader() in others)
    _overwrite(run, others[0])


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_reads_pass_without_any_core(run, role):
    machines = run.roles()
    _await_quorum_reads(run, machines[role])
    for machine in machines:
        _freeze_core(machine)

    assert _start_read(run, machines[role]) == [run.stored["before"]]


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_reads_do_not_wait_for_an_uncommitted_write(run, role):
    machines = leader, *followers = run.roles()
    _await_quorum_reads(run, machines[role])
    for machine in followers:
        _freeze_core(machine)
    _start_write(run, leader)
    run.cluster.world.run_for(0.05)
    assert _position(leader).last_index > _position(leader).commit_index

    assert _start_read(run, machines[role]) == [run.stored["before"]]


def _commit_unannounced(run: Run, leader: Machine, follower: Machine) -> int:
    """Commit an entry, and freeze the leader's core before ``follower`` learns of the commit."""
    answers = _start_write(run, leader)
    assert run.cluster.world.wait_for(partial(bool, answers), 5, step_s=0.0005)
    _freeze_core(leader)
    run.cluster.world.run_for(0.1)
    index = _position(leader).commit_index
    assert _position(follower).applied_index < index <= _position(follower).last_index
    return index


def test_follower_learns_a_commit_from_the_gateway_of_the_leader(run):
    """P8: no read index can pass, and the leader's own catalog does not show the write yet."""
    leader, follower, _ = run.roles()
    _await_quorum_reads(run, follower)
    index = _commit_unannounced(run, leader, follower)

    answers = _start_read(run, follower)

    run.cluster.watch.check()
    assert answers == [run.stored["before"]]
    assert _position(follower).applied_index == index


def test_new_leader_does_not_answer_with_an_outdated_commit_index(run):
    """P8: it learns of its predecessor's last commit only by committing an entry of its term."""
    leader, *others = run.roles()
    for machine in others:
        _await_quorum_reads(run, machine)
    index = _commit_unannounced(run, leader, others[0])
    pages = [PositionReader(machine.position_page) for machine in others]

    def leaders() -> list[Position]:
        return [own for page in pages if (own := page.read()) and own.is_leader]

    assert run.cluster.world.wait_for(lambda: bool(leaders()), 30, step_s=0.0002)
    assert Reply.of(1, leaders()[0]).log_index >= index, "P8: the reply misses a write"


def test_catch_up_that_fails_does_not_pass_the_read(run, monkeypatch):
    """P8: the core ends a catch-up without the entry, as it does if its read index fails."""
    leader, follower, _ = run.roles()
    _await_quorum_reads(run, follower)
    _commit_unannounced(run, leader, follower)
    monkeypatch.setattr(Barriers, "catch_up", lambda _self, _term, _index, done: done(None))

    _check_after_healing(run, _start_read(run, follower))
    assert run.cluster.world.counts["fallback_writes"]


def test_last_index_of_a_leader_is_not_taken_for_a_commit(run, monkeypatch):
    """P8, P12: a new leader publishes no commit index, and its log may be uncommitted."""
    reply_of, counts = Reply.of, run.cluster.world.counts
    monkeypatch.setattr(
        Reply, "of", lambda number, own: reply_of(number, own and replace(own, commit_index=0))
    )
    leader, follower, _ = run.roles()
    _await_quorum_reads(run, follower)
    index = _commit_unannounced(run, leader, follower)

    answers = _start_read(run, follower)

    assert _position(follower).applied_index < index, "P12: a last index was committed"
    assert counts["fallback_writes"]
    _check_after_healing(run, answers)


def test_follower_that_missed_a_write_does_not_serve_its_old_catalog(run):
    """P8: the follower's own position looks current, and only the leader's shows the write."""
    leader, behind, _ = run.roles()
    _await_quorum_reads(run, behind)
    _freeze_core(behind)
    _overwrite(run, leader)

    _check_after_healing(run, _start_read(run, behind))


def test_deposed_leader_does_not_serve_its_old_catalog(run):
    """P8, P15: its gateway reaches the others, which are in a later term."""
    leader, _, _ = run.roles()
    _await_quorum_reads(run, leader)
    _depose(run, leader)

    _check_after_healing(run, _start_read(run, leader))


def test_read_does_not_share_a_round_that_began_before_it(run):
    """P8: the leader's reply to the first read is older than the write, and arrives after it."""
    leader, behind, _ = run.roles()
    streams, replies = run.cluster.streams, {(leader.name, behind.name)}
    _await_quorum_reads(run, behind)
    _freeze_core(behind)
    streams.cut |= replies
    _start_read(run, behind)
    _overwrite(run, leader)
    answers = _start_read(run, behind)

    streams.heal_pairs(replies)
    run.cluster.world.run_for(0.1)

    _check_after_healing(run, answers)


def test_single_node_that_has_grown_needs_the_new_majority(alone):
    """P8, P15: the gateway has served reads while its own position was a majority."""
    cluster, first = alone.cluster, alone.machine
    _overwrite(alone, first)
    _await_quorum_reads(alone, first)
    for number in (2, 3):
        machine = cluster.add(f"n{number}", f"10.0.0.{number}")
        machine.start()
        request = {"action": "add", "name": machine.name, "address": f"10.0.0.{number}:9300"}
        assert cluster.change(request)["state"] == "done"
    alone.until(cluster.is_whole)
    assert cluster.leader() is first
    _await_quorum_reads(alone, first)
    _depose(alone, first)

    _check_after_healing(alone, _start_read(alone, first))


@pytest.mark.timeout(240)
def test_frequent_reads_are_never_stale_under_random_faults():
    """P8: every barrier is checked, and many of them pass as quorum reads during a fault."""
    counts = Counter()
    for seed, destroys in enumerate(("disks", "replicas")):
        # Without TLS, gateways do not exchange positions, and only a sole voter has quorum reads.
        report = run_plain(seed, tls=True, seconds=8.0, destroys=destroys, reads_every_s=0.02)
        assert not report.violations, f"seed {seed}: {report.violations[0]}"
        counts += report.counts
    expected = ("quorum_read", "quorum_read_during_fault", "quorum_catch_up", "fallback_core")
    assert [name for name in expected if not counts[name]] == []
    assert counts["quorum_read_during_fault"] >= 20
