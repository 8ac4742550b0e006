"""Whole nodes beside one that is not like them: a twin, a node of another cluster, an older release."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from unittest import mock

import pytest

from sos.base import features
from sos.base.errors import NotYet, Unavailable
from sos.base.limits import PEER_CONFLICT_S_MAX
from sos.catalog.schema.model import AccessKeyId, Versioning
from sos.catalog.schema.results import Done
from sos.config.model import parse_address
from sos.node.gateway import UseCases
from sos.node.periodic import Reporter
from sos.raft.epochs import next_epoch
from sos.raft.members import MemberList
from sos.raft.messages import encode_members
from sos.raft.transport.handshake import RefusalCode
from tests.support.crash.calls import PATHS, Run, _read
from tests.support.node_sim.checks import Watch
from tests.support.node_sim.clients import BUCKET
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.schedule import listening


@contextmanager
def _image_of(source: Machine, run: Run, host: str) -> Iterator[Machine]:
    """A machine at ``host`` in the network of ``run``, with an image of a stopped node's disk: even the inodes are the same."""
    cluster, old = run.cluster, source.config.node.data
    node = replace(
        source.config.node,
        data=f"{run.machine.config.node.data}-image",
        listen=parse_address(f"{host}:9300"),
        blob_listen=parse_address(f"{host}:9301"),
    )
    image = Machine(
        world=cluster.world,
        streams=cluster.streams,
        config=replace(source.config, node=node),
        watcher=Watch(cluster.world),
    )
    source.catalog.close()
    shutil.copytree(old, node.data, dirs_exist_ok=True)
    image.disk = source.disk.clone()
    if not image.disk.exists(str(cluster.home)):
        image.disk.mkdir(str(cluster.home))
    image.disk.rename(old, node.data)
    try:
        yield image
    finally:
        image.kill()
        image.catalog.close()


def _check_stays_outside(run: Run, stranger: Machine, why: RefusalCode) -> None:
    """The others go on under their leader; it is told why, gets no entry, and answers no client."""
    world, leader = run.cluster.world, run.cluster.leader()
    assert leader is not None
    assert leader.member is not None
    term = leader.member.raft.term
    stranger.start()
    run.until(lambda: stranger.member is not None)
    assert stranger.core is not None
    assert stranger.member is not None
    log_end = stranger.member.raft.log_end
    world.run_for(3.0)

    run.put("key", 20_000)

    assert "key" in run.stored
    run.check()
    links = stranger.core._transport.status()
    assert {link.name: link.refusal for link in links} == {"n1": why, "n2": why}
    assert stranger.member.raft.log_end == log_end
    assert (run.cluster.leader(), leader.member.raft.term) == (leader, term)
    gateway = stranger.gateways[0]
    answers = run.cluster.call(partial(_read, "key"), gateway)
    run.until(lambda: bool(answers) or gateway.loop.is_dead)
    assert all(isinstance(answer, Unavailable) for answer in answers)


@contextmanager
def _with_twin() -> Iterator[tuple[Run, Machine]]:
    """A whole cluster, and an image of one of its nodes before that one's last start; not started."""
    run = Run(PATHS["put_elsewhere"])
    with listening(run.cluster), closing(run.cluster):
        run.begin()
        run.put("key", 100)
        run.machine.kill()
        with _image_of(run.machine, run, "10.0.0.9") as twin:
            run.machine.start()
            run.until(run.cluster.is_whole)
            yield run, twin


def test_the_second_node_with_one_identity_stays_outside() -> None:
    """Scenario 56; P8, P9: an image of a stopped node is started beside it."""
    with _with_twin() as (run, twin):
        _check_stays_outside(run, twin, RefusalCode.DUPLICATE_IDENTITY)

        assert twin.node_id == run.machine.node_id
        run.until(run.cluster.is_whole)


def _ends(run: Run, twin: Machine) -> None:
    """With 77, which moves nothing in its directory."""
    twin.is_leaving = True  # until it ends with that code
    assert run.cluster.world.wait_for(lambda: not twin.is_leaving, PEER_CONFLICT_S_MAX + 3.0)


def test_an_image_of_a_running_node_ends_and_the_original_goes_on() -> None:
    """Scenario 56; P8: it counts one start more than the original, which must not pass for put back."""
    with _with_twin() as (run, twin):
        core = run.machine.core
        twin.start()
        twin.kill()  # with the start of the original it is now what an image of that would be

        twin.start()

        _ends(run, twin)
        run.check()
        assert run.machine.core is core
        assert run.cluster.is_whole()


def test_twins_that_have_found_one_member_each_do_not_stay() -> None:
    """Scenario 56; P9: each of them and its member are a majority."""
    run = Run(PATHS["put_elsewhere"])
    with listening(run.cluster), closing(run.cluster):
        run.begin()
        run.machine.kill()
        with _image_of(run.machine, run, "10.0.0.9") as twin:
            world, second = run.cluster.world, run.cluster.machines["n2"]
            second.kill()
            run.machine.start()
            world.run_for(0.5)
            assert run.machine.core is not None
            run.machine.core.loop.pause()  # for less than its link to the first member bears
            twin.start()
            second.start()
            world.run_for(1.0)
            run.machine.core.loop.resume()
            assert twin.core is not None
            assert twin.core._transport.connected() == (second.node_id,)

            _ends(run, twin)


def test_a_node_of_another_cluster_stays_outside() -> None:
    """Scenario 56; P8, P10: it has the cluster key, and name and address of a member that is away."""
    run, other = Run(PATHS["put_elsewhere"]), Run(PATHS["put_elsewhere"], seed=2)
    with listening(run.cluster), closing(run.cluster), closing(other.cluster):
        for one in (other, run):
            one.begin()
            one.put("key", 100)
            one.until(one.cluster.is_whole)
            one.machine.kill()
        run.until(lambda: run.cluster.leader() is not None)

        with _image_of(other.machine, run, "10.0.0.3") as stranger:
            _check_stays_outside(run, stranger, RefusalCode.OTHER_CLUSTER)


async def _keep_versions(cases: UseCases) -> object:
    """A command of the second level."""
    return await cases.buckets.set_versioning(
        cases.sessions.internal(), AccessKeyId(ACCESS_KEY), BUCKET, Versioning.ENABLED
    )


def _levels(run: Run) -> set[int]:
    """What the catalogs demand of a build."""
    members = [machine.member for machine in run.cluster.machines.values()]
    return {member.feature_gate.applied_level() for member in members if member is not None}


def _report_as_old(old: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is this build, and says that it is the first."""
    report = Reporter.report

    def report_as_old(reporter: Reporter) -> None:
        level = features.FIRST if reporter.member is old.member else features.LEVEL
        with mock.patch.object(features, "LEVEL", level):
            report(reporter)

    monkeypatch.setattr(Reporter, "report", report_as_old)


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_what_an_old_member_cannot_apply_waits_for_its_upgrade(
    node: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 60; P3, P11: whether it leads, follows or is away."""
    run = Run(PATHS["put_elsewhere"])
    old = run.cluster.machines[node]
    _report_as_old(old, monkeypatch)
    with listening(run.cluster), closing(run.cluster):
        run.begin()
        run.put("key", 20_000)
        assert isinstance(run.ask(_keep_versions), NotYet)
        old.kill()
        run.cluster.world.run_for(3.0)  # a write to a dead leader would be unknown
        assert isinstance(run.ask(_keep_versions), NotYet)
        run.put("later", 100)
        assert run.stored.keys() == {"key", "later"}
        assert _levels(run) == {features.FIRST}

        monkeypatch.undo()
        old.start()
        run.until(run.cluster.is_whole)
        run.cluster.world.run_for(1.0)  # all have heard its level

        assert isinstance(run.ask(_keep_versions), Done)
        run.until(run.cluster.is_whole)
        assert min(_levels(run)) >= features.SECOND
        run.check()


_RESTART_S = 5.0  # instead of ten minutes


@pytest.fixture
def mixed(monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    """Three nodes, of which n2 is of the first release."""
    monkeypatch.setattr("sos.cluster.peer_state.ABSENT_LEVEL_S", _RESTART_S)
    run = Run(PATHS["put_elsewhere"])
    _report_as_old(run.cluster.machines["n2"], monkeypatch)
    with listening(run.cluster), closing(run.cluster):
        run.begin()
        run.cluster.keep_up(lambda: 0.2)
        yield run


def _wipe_until_unlisted(run: Run) -> Machine:
    old = run.cluster.machines["n2"]
    old.wipe()
    assert run.cluster.world.wait_for(lambda: len(run.cluster.listed()) == 2, 60.0, step_s=0.001)
    run.asked = run.cluster.leader()
    return old


@pytest.mark.parametrize("goes_down", [False, True])
def test_an_old_member_that_heals_is_not_locked_out(mixed: Run, goes_down: bool) -> None:
    """Scenarios 54, 60: between its two entries it stands in no list. The others raised the level then, and nobody could go back."""
    cluster, old = mixed.cluster, _wipe_until_unlisted(mixed)
    if goes_down:
        cluster.retire(old)

    for _ in range(4):
        assert isinstance(mixed.ask(_keep_versions), NotYet)
        cluster.world.run_for(0.5)

    cluster.machines[old.name] = old
    mixed.until(lambda: len(cluster.listed()) == 3 and cluster.is_whole())
    assert _levels(mixed) == {features.FIRST}


def test_an_old_member_that_never_finishes_healing_holds_nobody_back_for_ever(mixed: Run) -> None:
    """It stands in no list, so no command could take it out."""
    mixed.cluster.retire(_wipe_until_unlisted(mixed))
    mixed.cluster.world.run_for(_RESTART_S + 1.0)

    assert isinstance(mixed.ask(_keep_versions), Done)


def test_an_old_node_that_a_recovery_left_out_does_not_hold_back_its_level(mixed: Run) -> None:
    """Without the fifth one, ids of lost versions come again (decision 106); and it is asked for only once."""
    cluster, survivor = mixed.cluster, mixed.cluster.machines["n1"]
    assert survivor.core is not None
    assert survivor.member is not None
    rows = survivor.member.raft.members.members[:1]
    alone = MemberList(members=rows, epoch=next_epoch(0, [survivor.node_id]))
    survivor.core._directory.write_recovered(epoch=alone.epoch, members=encode_members(alone))
    cluster.retire(survivor)
    cluster.retire(cluster.machines["n3"])
    cluster.machines["n2"].wipe()
    cluster.world.run_for(3.0)

    cluster.machines[survivor.name] = survivor
    mixed.until(lambda: survivor.member is not None and not survivor.member.raft.is_recovering)

    assert survivor.member.feature_gate.applied_level() == features.FIFTH
