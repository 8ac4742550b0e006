"""Snapshots through an upgrade, a lost disk, a key rotation, restores and a forced recovery."""

import pytest

from tests.support.cluster.backups import unstarted_node
from tests.support.cluster.balancing import set_replicas
from tests.support.cluster.disks import WAIT_S, blob_names, unmount, wait_state
from tests.support.cluster.encryption import SSE_S3
from tests.support.cluster.master_keys import NEW_ID, NEW_KEY, keys_of
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.objects import have_equal_digests, until
from tests.support.cluster.operator import s3_client
from tests.support.cluster.past_states import (
    run_task,
    state_of,
    take_snapshot,
    write_generation,
)
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.cluster.restores import admin_of, back_up, sos, sos_json
from tests.support.release.drills import (
    BUCKETS,
    check,
    check_rollbacks,
    configure,
    delete_everything,
    delete_versions,
    recover_without,
    restart,
    rotate,
)


def upgrade(cluster):
    """Fill the buckets under 0.9.0, and upgrade one node at a time."""
    first = cluster.nodes[0]
    set_replicas(first, 2)
    until(lambda: keys_of(first).get("current"), "the master key is in use", WAIT_S)
    s3 = s3_client(first)
    for bucket in BUCKETS:
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
    for bucket in BUCKETS:
        write_generation(s3, bucket, "released", **SSE_S3)
    for node in cluster.nodes:
        restart(cluster, node)


def make_history(node):
    """Leave the first objects to the snapshots alone. Return the state of each bucket and alias."""
    s3, expected = s3_client(node), {}
    for bucket in BUCKETS:
        expected[take_snapshot(node, bucket, "first")] = state_of(s3, bucket)
        delete_versions(s3, bucket)
        write_generation(s3, bucket, "upgraded", **SSE_S3)
        expected[bucket] = state_of(s3, bucket)
    run_task(node, "plain", "sos-fork=&target=fork")
    return expected | {"fork": expected["plain"]}


def lose_a_disk(cluster):
    """Take away the fullest disk, wait until its blobs have two files, and return its node."""
    disks = {disk: node for node in cluster.nodes for disk in node.blob_disks}
    disk = max(disks, key=lambda one: len(blob_names(one)))
    node, names = disks.pop(disk), blob_names(disk)
    assert names
    unmount(disk)
    wait_state(cluster, node, disk, "missing")

    def is_repaired():
        files = [blob_names(one) for one in disks]
        return all(sum(name in held for held in files) >= 2 for name in names)

    until(is_repaired, "the disk's blobs are back", WAIT_S)
    return node


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_snapshots_survive_every_maintenance_operation(tmp_path):
    (tmp_path / "old").mkdir()
    old, backup = checkout(RELEASE_0_9_0, tmp_path / "old"), tmp_path / "backup"
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.program = old
            configure(node, MASTER_KEY)
        cluster.start(ready_s=WAIT_S)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        upgrade(cluster)
        first = cluster.nodes[0]
        expected = make_history(first)
        rotate(cluster)
        weakest = lose_a_disk(cluster)
        for node in cluster.nodes:
            check(node, expected)
        back_up(first, backup)
        cluster.wait(lambda: have_equal_digests(cluster), "all members agree", deadline_s=WAIT_S)
        recover_without(cluster, weakest)
        check_rollbacks(cluster.nodes[0], expected)

    with unstarted_node(tmp_path / "new") as cluster:
        (node,) = cluster.nodes
        configure(node, NEW_KEY)
        result = sos_json("restore", backup, "--data", node.data, "--metadata-only", *node.flags)
        assert result["master_key_ids"] == [NEW_ID]
        cluster.start(ready_s=WAIT_S)
        sos_json("restore", backup, "--missing", *admin_of(node))
        check(node, expected)
        for bucket in BUCKETS:
            expected[f"{bucket}-copy"] = expected[f"{bucket}--first-s3alias"]
            words = ("--bucket", bucket, "--snapshot", "first", "--into", f"{bucket}-copy")
            sos_json("restore", backup, *words, *admin_of(node))
        check_rollbacks(node, expected)
        delete_everything(node)
        cluster.stop_node(node, deadline_s=WAIT_S)
        done = sos("verify", node.data)
        assert done.returncode == 0, done.stdout
