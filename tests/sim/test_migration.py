"""A store of a lower feature level is migrated through the log before any node serves it."""

from contextlib import closing, contextmanager
from unittest import mock

import pytest
from msgspec.structs import replace

from sos.base import features
from sos.base.features import LEVEL_SERVED_MIN
from sos.catalog.schema.codec import encode_command, encode_entry
from sos.catalog.schema.commands import CreateBucket, Operation
from sos.catalog.schema.tables import TRUSTED_TIME
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.cluster.migration import Migration
from sos.node.core.periodic import Reporter
from sos.raft.epochs import next_epoch
from sos.raft.member_list import MemberList
from sos.raft.messages import encode_members
from sos.shared.lifecycle_rule import DAY_MS
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.runbooks import Runbook
from tests.support.crash.calls import PATHS, Run
from tests.support.node_sim.cluster import ACCESS_KEY
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.status import ask_core, ask_statuses
from tests.support.node_sim.workloads.clients import BUCKET
from tests.support.samples.catalog import blob_body, put

BLOBS = 200  # The index takes one blob for each entry here.


def catalogs(run, query):
    """Return what ``query`` reads from the catalog of each running node."""
    found = []
    for machine in run.cluster.machines.values():
        if machine.member is not None:
            with machine.store.view() as view:
                found.append(query(view))
    return found


def indexed_count(view):
    return sum(holder_set.blob_count for holder_set in view.holder_sets())


@contextmanager
def stopped_old_cluster(monkeypatch, seed=1):
    """Yield three stopped nodes whose catalogs have level 1. The blobs have no files."""
    monkeypatch.setattr("sos.cluster.bootstrap.formation_record.LEVEL", features.LEVEL_BASE)
    monkeypatch.setattr("sos.catalog.store.writing.holder_index.BLOBS_INDEXED_MAX", 1)
    run = Run(PATHS["put_elsewhere"], seed=seed)
    cluster = run.cluster
    cluster.watch.is_static = False
    with capturing_logs(cluster), closing(cluster):
        with mock.patch.object(Migration, "_may_propose", return_value=False):
            cluster.start()
            run.until(lambda: cluster.leader() is not None)
            holders = tuple(machine.node_id for machine in cluster.machines.values())
            commands = [CreateBucket(access_key=ACCESS_KEY, bucket=BUCKET, created_ms=1)]
            commands += [
                put(f"k{number}", blob_body(number, holders), bucket=BUCKET, access_key=ACCESS_KEY)
                for number in range(BLOBS)
            ]
            entry = encode_entry(
                [
                    Operation(request_id=n.to_bytes(16), first_index=1, command=encode_command(row))
                    for n, row in enumerate(commands)
                ]
            )

            async def propose(core):
                core.member.raft.propose(entry, lambda _: None)

            ask_core(cluster.leader(), propose)
            run.until(lambda: catalogs(run, lambda view: view.counters().blob_count) == [BLOBS] * 3)
            for machine in cluster.machines.values():
                machine.kill()
        yield run


@pytest.fixture
def old(monkeypatch):
    with stopped_old_cluster(monkeypatch) as run:
        yield run


def start(run, *names):
    for name in names:
        run.cluster.machines[name].start()


def wait_serving(run, count):
    """No gateway serves before its own catalog is complete."""

    def is_serving():
        for gateway in run.cluster.serving():
            if gateway.machine.member is not None:
                with gateway.machine.store.view() as view:
                    assert (view.level(), indexed_count(view) >= BLOBS) == (LEVEL_SERVED_MIN, True)
        return len(run.cluster.serving()) == count

    assert run.cluster.world.wait_for(is_serving, 60.0, step_s=0.005), run.cluster.describe_state()
    run.put("new", 100)
    assert "new" in run.stored
    run.check()


def report_release(monkeypatch, machine, level):
    """Make ``machine`` report the highest level of an older release."""
    node_report = Reporter._node_report

    def report_as_old(reporter):
        report = node_report(reporter)
        return replace(report, level=level) if reporter.member is machine.member else report

    monkeypatch.setattr(Reporter, "_node_report", report_as_old)


def test_majority_migrates_and_the_third_member_follows_later(old):
    start(old, "n1", "n2")
    wait_serving(old, 2)

    start(old, "n3")

    wait_serving(old, 3)


def test_minority_waits_and_says_why(old):
    start(old, "n1")
    old.cluster.world.run_for(20.0)

    status = ask_statuses(old.cluster)["n1"]

    assert (status["ready"], status["level"], old.cluster.serving()) == (False, 1, [])
    assert "waits for a majority" in status["migration"]["text"]
    assert old.cluster.world.counts["migration.waiting"] == 1
    migration, quorum = diagnose(status)
    assert "sos recover" not in migration.what
    assert quorum.what == "no majority is possible without: n2, n3"
    assert "only if their disks are lost for good" in quorum.do


def test_connected_majority_is_not_reported_as_missing(old):
    with mock.patch.object(Migration, "may_elect", return_value=False):
        start(old, "n1", "n2")
        old.cluster.world.run_for(5.0)
        status = ask_statuses(old.cluster)["n1"]

    assert status["migration"]["text"].endswith("waits for the election of a leader")
    wait_serving(old, 2)


def test_full_disks_are_named_as_the_reason_to_wait(old):
    with (
        mock.patch.object(DiskSpaceMonitor, "is_full", True),
        mock.patch.object(DiskSpaceMonitor, "room_bytes", return_value=0),
    ):
        start(old, "n1", "n2", "n3")
        old.cluster.world.run_for(10.0)
        status = ask_statuses(old.cluster)["n1"]

    assert status["leader"] is None
    assert "waits for disk space" in status["migration"]["text"]
    assert not any("sos recover" in finding.what + finding.do for finding in diagnose(status))
    old.cluster.world.run_for(5.0)  # Each node measures its disk, and reports it to the others.
    wait_serving(old, 3)


def test_status_and_doctor_show_the_progress(old):
    start(old, "n1", "n2", "n3")
    with mock.patch.object(Migration, "_may_propose", lambda self: self._level() == 1):
        old.until(lambda: catalogs(old, lambda view: view.level()) == [LEVEL_SERVED_MIN] * 3)
        old.cluster.world.run_for(2.0)
        statuses = ask_statuses(old.cluster)

    (done,) = set(catalogs(old, indexed_count))
    assert 0 < done < BLOBS
    assert len(statuses) == 3
    for status in statuses.values():
        assert (status["ready"], status["migration"]["step"]) == (False, "index")
        (finding,) = diagnose(status)
        assert finding.runbook is Runbook.MIGRATION
        assert finding.what.endswith(f"{done} of {BLOBS} blobs are indexed")
        assert status["warnings"][0] == finding.what
    wait_serving(old, 3)
    assert all(status["migration"] is None for status in ask_statuses(old.cluster).values())


@pytest.mark.parametrize("seed", range(4))
def test_migration_survives_kills_and_power_cuts(monkeypatch, seed):
    with stopped_old_cluster(monkeypatch, seed) as run:
        cluster, random = run.cluster, run.cluster.world.load
        cluster.keep_up(lambda: 0.1)
        for indexed in (0, 1, 40, 80):

            def has_advanced(indexed=indexed):
                return cluster.leader() and max(catalogs(run, indexed_count)) >= indexed

            assert cluster.world.wait_for(has_advanced, 60.0, step_s=0.001)
            assert not cluster.serving()
            for machine in random.choice([[cluster.leader()], cluster.machines.values()]):
                if machine.is_up:
                    machine.kill(power=random.random() < 0.5)

        wait_serving(run, 3)


def test_survivor_of_a_forced_recovery_migrates_alone(old):
    cluster, survivor = old.cluster, old.cluster.machines["n1"]
    start(old, "n1")
    old.until(lambda: survivor.member is not None)
    rows = survivor.member.raft.members.members[:1]
    alone = MemberList(members=rows, epoch=next_epoch(0, [survivor.node_id]))
    survivor.core._directory.write_recovered(epoch=alone.epoch, members=encode_members(alone))
    survivor.kill()

    start(old, "n1")

    wait_serving(old, 1)
    assert cluster.listed() == {"n1"}


def test_first_trusted_time_is_recorded_after_the_migration(old):
    """A clock that is corrected meanwhile leaves no jump behind."""
    machines = old.cluster.machines.values()
    for machine in machines:
        machine.set_wall_clock(3650 * DAY_MS)
    start(old, "n1", "n2", "n3")
    with mock.patch.object(Migration, "_may_propose", lambda self: self._level() == 1):
        old.until(lambda: catalogs(old, lambda view: view.level()) == [LEVEL_SERVED_MIN] * 3)
        old.cluster.world.run_for(5.0)
        for machine in machines:
            machine.set_wall_clock(0)
        old.cluster.world.run_for(5.0)

    wait_serving(old, 3)

    old.until(lambda: all(catalogs(old, lambda view: view.get(TRUSTED_TIME, None))))
    for time in catalogs(old, lambda view: view.get(TRUSTED_TIME, None)):
        assert (time.jumps, time.wrong_dates) == ((), ())
        assert abs(time.trusted_ms - old.machine.clock.wall_ms()) < DAY_MS


@pytest.mark.parametrize("level", [LEVEL_SERVED_MIN - 1, LEVEL_SERVED_MIN])
def test_majority_waits_until_the_older_peer_stops(old, monkeypatch, level):
    cluster = old.cluster
    report_release(monkeypatch, cluster.machines["n3"], level)
    start(old, "n3", "n1", "n2")
    old.until(lambda: all(machine.member for machine in cluster.machines.values()))

    def log_ends():
        rafts = [cluster.machines[name].member.raft for name in ("n1", "n2")]
        return [(raft.term, raft.log_end) for raft in rafts]

    before = log_ends()
    for _ in range(12):
        cluster.world.run_for(2.5)
        assert ask_statuses(cluster)["n1"]["migration"]["older"] == ["n3"]
    assert log_ends() == before
    advice = ask_statuses(cluster)["n1"]["migration"]["text"]
    assert ("raise-level" in advice) == (level == LEVEL_SERVED_MIN)

    cluster.machines["n3"].kill()

    wait_serving(old, 2)


def test_serving_cluster_refuses_a_peer_older_than_0_9_0(run, monkeypatch):
    leader, older, _ = run.roles()
    with monkeypatch.context() as patches:
        report_release(patches, older, LEVEL_SERVED_MIN - 1)
        run.cluster.world.run_for(15.0)

        assert older.node_id not in leader.member.connected()
        for machine in (leader, older):
            texts = [warning.text for warning in machine.core.connection_warnings()]
            assert any("needs 0.9.0 or later on every node" in text for text in texts)
        older.kill()

    run.until(run.cluster.is_whole)
