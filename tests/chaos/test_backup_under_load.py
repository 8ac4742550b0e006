"""A backup that is taken under writes, GC and leader kills equals the history at its index."""

import pytest

from sos.base.limits import KIB
from tests.support.checkers.point_in_time import differences
from tests.support.cluster import backups
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import referenced_blobs
from tests.support.cluster.recorded_load import PLAIN, VERSIONED, RecordedLoad, read_state

# Without the backup's hold, a blob would be gone right after its deletion.
EAGER_GC = {"SOS_TEST_UNLINK_DELAY_S": "0.2", "SOS_TEST_SWEEP_PERIOD_S": "0.5"}


def kill_and_restart(cluster, load, node):
    node.kill()
    load.wait_for_writes(15)
    cluster.start_node(node)
    cluster.wait_ready([node])


def back_up_across_a_kill(cluster, load, destination, *, is_through_leader):
    """Pause a backup after its snapshot, while blobs are deleted and the leader is killed."""
    leader, paused = cluster.leader(), destination.with_name("paused")
    node = next(node for node in cluster.nodes if (node is leader) == is_through_leader)
    create = ("backup", "create", destination, "--json", *backups.admin(node))
    with backups.started(*create, failpoint=f"backup.snapshot.taken=pause:{paused}") as process:
        cluster.wait(
            lambda: paused.exists() or process.poll() is not None, "it pauses", deadline_s=120
        )
        assert paused.exists(), backups.finished(process)
        before = {record.blob for record in referenced_blobs(node)}
        cluster.wait(
            lambda: len(before - {record.blob for record in referenced_blobs(node)}) >= 3,
            "blobs of the snapshot are deleted",
            deadline_s=120,
        )
        kill_and_restart(cluster, load, cluster.leader())
        paused.unlink()
        return backups.output_of(backups.finished(process))


def back_up_while_leaders_die(cluster, load, destination):
    """Kill one leader after another during a slow backup, at no particular step."""
    admins = [word for node in cluster.nodes for word in backups.admin(node)]
    create = ("backup", "create", destination, "--json", "--bytes-s", 2048 * KIB, *admins)
    with backups.started(*create) as process:
        for _ in range(3):
            load.wait_for_writes(10)
            kill_and_restart(cluster, load, cluster.leader())
            if process.poll() is not None:
                break
        return backups.output_of(backups.finished(process))


@pytest.mark.timeout(600)
@pytest.mark.long
def test_each_backup_equals_the_history_at_its_index(tmp_path):
    destination = tmp_path / "backups"
    with Cluster(tmp_path, environment=EAGER_GC) as cluster:
        cluster.start()
        load = RecordedLoad(cluster, seed=1)
        with load.running():
            load.wait_for_writes(60)
            results = [
                back_up_across_a_kill(cluster, load, destination, is_through_leader=False),
                back_up_across_a_kill(cluster, load, destination, is_through_leader=True),
                back_up_while_leaders_die(cluster, load, destination),
            ]
            load.wait_for_writes(20)
        leader = cluster.leader()
        live = read_state(leader, PLAIN, VERSIONED)
        assert differences(load.history, live, 2**62) == []
        cluster.wait(lambda: leader.status()["backups_running"] == 0, "the holds have ended")

    backups.succeed("backup", "verify", destination)
    indexes = [result["index"] for result in results]
    for backup_id, index in zip(backups.backup_ids(destination), indexes, strict=True):
        with backups.restored(destination, tmp_path / backup_id, "--backup", backup_id) as node:
            state = read_state(node, PLAIN, VERSIONED)
        assert differences(load.history, state, index) == []

        # The check can fail: on another index, on the later state, and on one missing object.
        for other in {*indexes} - {index}:
            assert differences(load.history, state, other)
        assert differences(load.history, live, index)
        assert any(differences(load.history, {**state, key: []}, index) for key in state)
