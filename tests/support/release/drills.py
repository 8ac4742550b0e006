"""Steps of the drills, which take one store through upgrades, key rotations and recoveries."""

from tests.support.cluster.disks import WAIT_S, disk_flags
from tests.support.cluster.master_keys import NEW_KEY, give_keys
from tests.support.cluster.nodes import MASTER_KEY, REPOSITORY
from tests.support.cluster.objects import referenced_blobs, until
from tests.support.cluster.operator import run, s3_client
from tests.support.cluster.past_states import call, run_task, state_of
from tests.support.cluster.restores import sos

BUCKETS = ("plain", "versioned")


def configure(node, *master_keys):
    """Give a node two disks and a file with these keys."""
    disks = [node.data.with_name(f"{node.name}-disk{number}") for number in (1, 2)]
    for disk in disks:
        disk.mkdir(exist_ok=True)
    give_keys(node, *master_keys)
    node.flags += disk_flags(*disks)


def restart(cluster, node):
    assert cluster.stop_node(node, deadline_s=WAIT_S) == 0
    node.program = REPOSITORY
    cluster.start_node(node)
    cluster.wait_ready(deadline_s=WAIT_S)
    cluster.wait_in_sync(deadline_s=WAIT_S)


def check(node, expected):
    s3 = s3_client(node)
    for bucket, state in expected.items():
        assert state_of(s3, bucket) == state, bucket


def delete_versions(s3, bucket):
    for row in s3.list_object_versions(Bucket=bucket)["Versions"]:
        s3.delete_object(Bucket=bucket, Key=row["Key"], VersionId=row["VersionId"])


def rotate(cluster):
    """Change the master key, and restart every node without the old key."""
    for node in cluster.nodes:
        configure(node, MASTER_KEY, NEW_KEY)
    done = run(cluster.leader(), "master-key", "rotate")
    assert "can be removed" in done.stdout, (done.output, done.exception)
    for node in cluster.nodes:
        configure(node, NEW_KEY)
        restart(cluster, node)


def recover_without(cluster, lost):
    for node in cluster.nodes:
        cluster.stop_node(node, deadline_s=WAIT_S)
    cluster.nodes.remove(lost)
    survivors = ",".join(node.name for node in cluster.nodes)
    for node in cluster.nodes:
        done = sos("recover", node.data, "--only", survivors, "--yes")
        assert done.returncode == 0, done.stderr
    cluster.start(ready_s=WAIT_S)


def check_rollbacks(node, before):
    """Roll back across a recovery or a restore, each of which renumbers the log."""
    expected = dict(before)
    for bucket in BUCKETS:
        run_task(node, bucket, "snapshot=first&sos-rollback=")
        target, undo = call(node, "GET", bucket, "sos-snapshots=")["snapshots"]
        expected |= {bucket: before[target["alias"]], undo["alias"]: before[bucket]}
    check(node, expected)


def delete_everything(node):
    s3 = s3_client(node)
    for bucket in (row["Name"] for row in s3.list_buckets()["Buckets"]):
        delete_versions(s3, bucket)
        for snapshot in call(node, "GET", bucket, "sos-snapshots=")["snapshots"]:
            call(node, "DELETE", bucket, f"name={snapshot['name']}&sos-snapshots=")
    until(lambda: not referenced_blobs(node), "no blob is referenced", WAIT_S)
