"""A cluster meets a clone of a member, a node of another cluster, or an older release."""

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from copy import replace
from functools import partial
from unittest import mock

import pytest

from sos.base import features
from sos.base.errors import FeatureNotEnabled, Unavailable
from sos.base.limits import PEER_CONFLICT_S_MAX
from sos.catalog.schema.commands import RaiseLevel
from sos.catalog.schema.results import Done
from sos.net.address import parse_address
from sos.node.core.periodic import Reporter
from sos.peer.refusals import RefusalCode
from tests.support.crash.calls import PATHS, Run, _read
from tests.support.node_sim.checks import Watch
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.processes import SimCore
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.status import ask_core


@contextmanager
def _image_of(source: Machine, run: Run, host: str) -> Iterator[Machine]:
    """Yield a machine at ``host`` in the network of ``run``, with a disk image of ``source``.

    ``source`` must be stopped. The image is exact, down to the inode numbers.
    """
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


def _check_is_refused(run: Run, foreign: Machine, why: RefusalCode) -> None:
    """Check that ``foreign`` is refused with ``why``, gets no entry and serves no client.

    The cluster must keep its leader and its term.
    """
    world, leader = run.cluster.world, run.cluster.leader()
    assert leader is not None
    assert leader.member is not None
    term = leader.member.raft.term
    foreign.start()
    run.until(lambda: foreign.member is not None)
    assert foreign.core is not None
    assert foreign.member is not None
    log_end = foreign.member.raft.log_end
    world.run_for(3.0)

    run.put("key", 20_000)

    assert "key" in run.stored
    run.check()
    links = foreign.core._transport.status()
    assert {link.name: link.refusal for link in links} == {"n1": why, "n2": why}
    assert foreign.member.raft.log_end == log_end
    assert (run.cluster.leader(), leader.member.raft.term) == (leader, term)
    gateway = foreign.gateways[0]
    answers = run.cluster.call(partial(_read, "key"), gateway)
    run.until(lambda: bool(answers) or gateway.loop.is_dead)
    assert all(isinstance(answer, Unavailable) for answer in answers)


@contextmanager
def _with_clone() -> Iterator[tuple[Run, Machine]]:
    """Yield a healthy cluster and a stopped clone of one node, taken before that node's last
    start.
    """
    run = Run(PATHS["put_elsewhere"])
    with capturing_logs(run.cluster), closing(run.cluster):
        run.begin()
        run.put("key", 100)
        run.machine.kill()
        with _image_of(run.machine, run, "10.0.0.9") as clone:
            run.machine.start()
            run.until(run.cluster.is_whole)
            yield run, clone


def test_second_node_with_the_same_identity_is_refused() -> None:
    """P8, P9: an image of a stopped node is started beside the original."""
    with _with_clone() as (run, clone):
        _check_is_refused(run, clone, RefusalCode.DUPLICATE_IDENTITY)

        assert clone.node_id == run.machine.node_id
        run.until(run.cluster.is_whole)


def _check_exits(run: Run, clone: Machine) -> None:
    """Check that ``clone`` exits with code 77, which leaves its data directory untouched."""
    clone.is_leaving = True  # cleared when the node exits with that code
    assert run.cluster.world.wait_for(lambda: not clone.is_leaving, PEER_CONFLICT_S_MAX + 3.0)


def test_clone_of_a_running_node_exits_and_the_original_continues() -> None:
    """P8: the clone has a higher boot number, but the original must not look rolled back."""
    with _with_clone() as (run, clone):
        core = run.machine.core
        clone.start()
        clone.kill()  # now its boot number equals that of the running original

        clone.start()

        _check_exits(run, clone)
        run.check()
        assert run.machine.core is core
        assert run.cluster.is_whole()


def test_clone_exits_when_clone_and_original_each_reach_one_member() -> None:
    """P9: the clone and the original would each form a majority with their peer."""
    run = Run(PATHS["put_elsewhere"])
    with capturing_logs(run.cluster), closing(run.cluster):
        run.begin()
        run.machine.kill()
        with _image_of(run.machine, run, "10.0.0.9") as clone:
            world, second = run.cluster.world, run.cluster.machines["n2"]
            second.kill()
            run.machine.start()
            world.run_for(0.5)
            assert run.machine.core is not None
            run.machine.core.loop.pause()  # for less than the timeout of its connection to n1
            clone.start()
            second.start()
            world.run_for(1.0)
            run.machine.core.loop.resume()
            assert clone.core is not None
            assert clone.core._transport.connected() == (second.node_id,)

            _check_exits(run, clone)


def test_node_of_another_cluster_is_refused() -> None:
    """P8, P10: the node has the cluster key, and the name and address of a stopped member."""
    run, other = Run(PATHS["put_elsewhere"]), Run(PATHS["put_elsewhere"], seed=2)
    with capturing_logs(run.cluster), closing(run.cluster), closing(other.cluster):
        for one in (other, run):
            one.begin()
            one.put("key", 100)
            one.until(one.cluster.is_whole)
            one.machine.kill()
        run.until(lambda: run.cluster.leader() is not None)

        with _image_of(other.machine, run, "10.0.0.3") as foreign:
            _check_is_refused(run, foreign, RefusalCode.OTHER_CLUSTER)


def _raise_level(run: Run) -> object:
    """Propose this release's level, and return the result or the refusal."""

    async def propose(core: SimCore) -> object:
        try:
            return await core.member.propose(RaiseLevel(level=features.LEVEL))
        except FeatureNotEnabled as error:
            return error

    run.until(lambda: run.cluster.leader() is not None)
    answers = ask_core(run.cluster.leader(), propose)
    run.until(lambda: bool(answers))
    return answers[0]


def _levels(run: Run) -> set[int]:
    """Return the feature levels that the members' catalogs require of a build."""
    members = [machine.member for machine in run.cluster.machines.values()]
    return {
        member.consensus.feature_gate.applied_level() for member in members if member is not None
    }


def _report_as_old(old: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make ``old``, which runs this build, report the feature level of 0.9.0."""
    report = Reporter.report

    def report_as_old(reporter: Reporter) -> None:
        level = features.LEVEL_SERVED_MIN if reporter.member is old.member else features.LEVEL
        with mock.patch.object(features, "LEVEL", level):
            report(reporter)

    monkeypatch.setattr(Reporter, "report", report_as_old)
    monkeypatch.setattr("sos.cluster.bootstrap.formation_record.LEVEL", features.LEVEL_SERVED_MIN)


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_new_features_wait_until_an_old_member_is_upgraded(
    node: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P3, P11: this holds whether the old member leads, follows or is down."""
    run = Run(PATHS["put_elsewhere"])
    old = run.cluster.machines[node]
    _report_as_old(old, monkeypatch)
    with capturing_logs(run.cluster), closing(run.cluster):
        run.begin()
        run.put("key", 20_000)
        assert isinstance(_raise_level(run), FeatureNotEnabled)
        old.kill()
        run.cluster.world.run_for(3.0)  # a write to a dead leader has an unknown outcome
        assert isinstance(_raise_level(run), FeatureNotEnabled)
        run.put("later", 100)
        assert run.stored.keys() == {"key", "later"}
        assert _levels(run) == {features.LEVEL_SERVED_MIN}

        monkeypatch.undo()
        old.start()
        run.until(run.cluster.is_whole)
        run.cluster.world.run_for(1.0)  # until every member knows the new level

        assert isinstance(_raise_level(run), Done)
        run.until(run.cluster.is_whole)
        assert _levels(run) == {features.LEVEL}
        run.check()


_RESTART_S = 5.0  # instead of ten minutes


@pytest.fixture
def mixed(monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    """Three nodes, of which n2 reports the feature level of 0.9.0."""
    monkeypatch.setattr("sos.cluster.peers.state.ABSENT_LEVEL_S", _RESTART_S)
    run = Run(PATHS["put_elsewhere"])
    _report_as_old(run.cluster.machines["n2"], monkeypatch)
    with capturing_logs(run.cluster), closing(run.cluster):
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
def test_rebuilding_old_member_is_not_locked_out(mixed: Run, goes_down: bool) -> None:
    """A rebuilding member is in no member list between its removal and its readmission.

    The others must not raise the feature level then, because the level never goes down.
    """
    cluster, old = mixed.cluster, _wipe_until_unlisted(mixed)
    if goes_down:
        cluster.retire(old)

    for _ in range(4):
        assert isinstance(_raise_level(mixed), FeatureNotEnabled)
        cluster.world.run_for(0.5)

    cluster.machines[old.name] = old
    mixed.until(lambda: len(cluster.listed()) == 3 and cluster.is_whole())
    assert _levels(mixed) == {features.LEVEL_SERVED_MIN}


def test_abandoned_rebuild_does_not_block_feature_upgrades_forever(mixed: Run) -> None:
    """The node is in no member list, so no command could remove it."""
    mixed.cluster.retire(_wipe_until_unlisted(mixed))
    mixed.cluster.world.run_for(_RESTART_S + 1.0)

    assert isinstance(_raise_level(mixed), Done)
