"""Erasure coding with a replica count, disks, encryption, snapshots, an upgrade and restores."""

import pytest

from tests.support.cluster.backups import unstarted_node
from tests.support.cluster.balancing import set_replicas
from tests.support.cluster.disks import blob_names, disk_ok, unmount, wait_state
from tests.support.cluster.fragments import (
    QUICK_UNLINKS,
    WAIT_S,
    files_of,
    start_encoding,
    wait_encoded,
)
from tests.support.cluster.master_keys import NEW_KEY, keys_of
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.objects import have_equal_digests, referenced_blobs, until
from tests.support.cluster.operator import run_json, s3_client
from tests.support.cluster.past_states import run_task, take_snapshot
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.cluster.restores import admin_of, back_up, sos_json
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
from tests.support.release.erasure_drills import (
    PLAINTEXT,
    fill,
    fragments_of,
    fullest_disk,
    stop_and_verify,
)


def upgrade(cluster):
    """Fill the buckets under 0.9.0, and upgrade one node at a time. Return the buckets' state."""
    first = cluster.nodes[0]
    set_replicas(first, 2)
    until(lambda: keys_of(first).get("current"), "the master key is in use", WAIT_S)
    s3 = s3_client(first)
    for bucket in BUCKETS:
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
    expected = {bucket: fill(s3, bucket, "released") for bucket in BUCKETS}
    for node in cluster.nodes:
        restart(cluster, node)
    return expected


def make_history(node, released):
    """Leave the released objects to the snapshots alone, and fork a bucket."""
    s3, expected = s3_client(node), {}
    for bucket in BUCKETS:
        expected[take_snapshot(node, bucket, "first")] = released[bucket]
        delete_versions(s3, bucket)
        expected[bucket] = fill(s3, bucket, "upgraded")
    run_task(node, "plain", "sos-fork=&target=fork")
    return expected | {"fork": expected["plain"]}


def drain_one_disk_and_lose_another(cluster, expected):
    first, second, third = cluster.nodes
    before, disk = fragments_of(first), fullest_disk(second)
    disk_ok(cluster, second, "drain", str(disk))
    at = second.flags.index(str(disk))
    del second.flags[at - 1 : at + 1]
    assert not blob_names(disk)
    assert fragments_of(first) == before, "a drain moves fragments without rebuilding them"
    disk = fullest_disk(third)
    unmount(disk)
    wait_state(cluster, third, disk, "missing")
    check(first, expected)
    wait_encoded(cluster, "2+1")
    assert fragments_of(first) != before


def lose_and_restore_a_snapshots_blob(cluster, backup):
    node = cluster.nodes[0]
    oldest = next(one for one in referenced_blobs(node) if one.scheme)
    for fragment in oldest.fragments[:2]:
        files_of(cluster, fragment.blob)[0].unlink()
    problems = sos_json("scrub", "--now", *admin_of(node), code=1)["problems"]
    assert "plain/whole (in the snapshot" in problems[0]
    assert sos_json("restore", backup, "--missing", *admin_of(node))["restored_count"] == 1
    wait_encoded(cluster, "2+1")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_encoded_blobs_survive_every_maintenance_operation(tmp_path):
    (tmp_path / "old").mkdir()
    old, backup = checkout(RELEASE_0_9_0, tmp_path / "old"), tmp_path / "backup"
    with Cluster(tmp_path, environment=QUICK_UNLINKS) as cluster:
        first = cluster.nodes[0]
        for node in cluster.nodes:
            node.program = old
            configure(node, MASTER_KEY)
        cluster.start(ready_s=WAIT_S)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        expected = make_history(first, upgrade(cluster))
        start_encoding(first, "2+1")
        back_up(first, tmp_path / "while-encoding")
        wait_encoded(cluster, "2+1")
        files = [path for blob in fragments_of(first) for path in files_of(cluster, blob)]
        assert len(files) == 12 * 3
        assert not any(PLAINTEXT in path.read_bytes() for path in files)
        rotate(cluster)
        lose_and_restore_a_snapshots_blob(cluster, tmp_path / "while-encoding")
        drain_one_disk_and_lose_another(cluster, expected)
        cluster.wait(lambda: have_equal_digests(cluster), "all members agree", deadline_s=WAIT_S)

        recover_without(cluster, cluster.nodes[2])
        back_up(first, backup)  # Each encoded blob now lacks a fragment.
        check_rollbacks(first, expected)
        run_json(first, "cluster", "set", "erasure", "off", "--yes")
        until(lambda: not fragments_of(first), "all blobs are whole", WAIT_S)
        check(cluster.nodes[1], {"fork": expected["fork"]})
        delete_everything(first)
        stop_and_verify(cluster)

    with unstarted_node(tmp_path / "new") as cluster:
        (node,) = cluster.nodes
        configure(node, NEW_KEY)
        result = sos_json("restore", backup, "--data", node.data, *node.flags)
        assert (result["backup_replicas"], result["backup_erasure"]) == (2, "2+1")
        cluster.start(ready_s=WAIT_S)
        words = ("--bucket", "plain", "--snapshot", "first", "--into", "copy")
        sos_json("restore", backup, *words, *admin_of(node))
        check(node, expected | {"copy": expected["plain--first-s3alias"]})
        stop_and_verify(cluster)
