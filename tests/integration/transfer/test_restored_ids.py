"""A store that returns to an earlier state issues no id twice, and its ids keep ascending."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster import backups
from tests.support.cluster.drives import Machine
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import request
from tests.support.cluster.operator import run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.cluster.restores import back_up, sos
from tests.support.cluster.webhooks import Receiver, notify
from tests.support.release.upgrades import stop

WRITES = 8  # More than the number of log entries by which two starts can differ.


def copy_image(source, target):
    """Copy as a file system snapshot does: the identity file keeps its inode."""
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)
    (target / "identity").unlink()
    os.link(source / "identity", target / "identity")


def make_versioned(s3):
    s3.create_bucket(Bucket="data")
    s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})


def write_versions(s3, body):
    return [s3.put_object(Bucket="data", Key="k", Body=body)["VersionId"] for _ in range(WRITES)]


def assert_unknown(s3, version_ids):
    for version_id in version_ids:
        with pytest.raises(ClientError, match="NoSuchVersion"):
            s3.get_object(Bucket="data", Key="k", VersionId=version_id)


def listed_versions(s3):
    return [row["VersionId"] for row in s3.list_object_versions(Bucket="data")["Versions"]][::-1]


def changes(node, after):
    return request(node, "GET", "/data", query=f"after={after}&sos-changes=")


@contextmanager
def running(cluster):
    (node,) = cluster.nodes
    cluster.start()
    yield s3_client(node)
    stop(cluster, node)


def test_a_snapshot_that_is_rolled_back_twice_reuses_no_id(tmp_path):
    with Cluster(tmp_path / "site", count=1) as cluster, Receiver() as receiver:
        (node,) = cluster.nodes
        with running(cluster) as s3:
            make_versioned(s3)
            run_json(node, "bucket", "changes", "enable", "data")
            run_json(node, "webhook", "create", "hook", receiver.url)
            notify(s3, "data", "hook")
            kept = write_versions(s3, b"kept")
            kept_cursor = json.loads(changes(node, "now").body)["cursor"]
        copy_image(node.data, tmp_path / "image")
        lost = []
        lost_cursors = []
        for life in ("first", "second", "third"):
            copy_image(tmp_path / "image", node.data)
            with running(cluster) as s3:
                written = write_versions(s3, life.encode())
                assert_unknown(s3, lost)
                assert listed_versions(s3) == kept + written
                page = json.loads(changes(node, kept_cursor).body)
                assert [event["version_id"] for event in page["events"]] == written
                assert all(changes(node, cursor).status == 410 for cursor in lost_cursors)
                s3.put_object(Bucket="data", Key=life, Body=b"")
                receiver.wait_for(life)
            lost += written
            lost_cursors.append(page["cursor"])

    # A repeated delivery has the same id and the same event.
    events = {(sent.headers["webhook-id"], sent.body): sent for sent in receiver.requests}
    assert len({event_id for event_id, _ in events}) == len(events) == 4 * WRITES + 3
    sequencers = [sent.record["s3"]["object"]["sequencer"] for sent in events.values()]
    assert sequencers == sorted(set(sequencers))


def test_the_first_change_after_a_restart_can_be_undone(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        with running(cluster) as s3:
            make_versioned(s3)
            s3.create_bucket(Bucket="window")
            assert request(node, "PUT", "/window", query="keep-s=3600&sos-history=").status == 204
        with running(cluster) as s3:
            for bucket in ("window", "data"):
                asking = (("x-sos-change", "true"),)
                reply = request(node, "PUT", f"/{bucket}/k", body=b"new", headers=asking)
                for expected in (0, 1):  # The second round undoes the undo.
                    undo = {"op": "undo", "key": "k", "change": reply.headers["x-sos-change"]}
                    body = json.dumps({"operations": [undo]}).encode()
                    query = "sos-transaction="
                    reply = request(
                        node, "POST", f"/{bucket}", query=query, body=body, headers=asking
                    )
                    assert reply.status == 200, reply.body
                    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == expected
                    if bucket == "data":
                        break


def test_restores_of_one_backup_continue_after_every_earlier_id(tmp_path):
    def write_and_read_sequence(node, s3):
        write_versions(s3, b"")
        reply = request(node, "PUT", "/data/k", headers=(("x-sos-change", "true"),))
        return int(reply.headers["x-sos-change"])

    with Cluster(tmp_path / "site", count=1) as cluster:
        (node,) = cluster.nodes
        with running(cluster) as s3:
            make_versioned(s3)
        with running(cluster) as s3:
            kept = write_versions(s3, b"kept")
            back_up(node, tmp_path / "backup")
            sequence = [write_and_read_sequence(node, s3)]
    for name in ("first", "second", "third"):
        with backups.unstarted_node(tmp_path / name) as cluster:
            (node,) = cluster.nodes
            done = sos("restore", tmp_path / "backup", "--data", node.data, "--name", node.name)
            assert done.returncode == 0, done.stderr
            with running(cluster) as s3:
                sequence.append(write_and_read_sequence(node, s3))
                assert listed_versions(s3)[:WRITES] == kept
    assert sequence == sorted(set(sequence))


def test_drives_that_are_rolled_back_together_reuse_no_id(tmp_path):
    machine = Machine(tmp_path, 2)

    @contextmanager
    def serving():
        with machine.running():
            machine.wait_ready(len(machine.drives))
            yield machine.client(attempts=10)

    with serving() as s3:
        make_versioned(s3)
    for drive in machine.drives:
        copy_image(drive, drive.with_suffix(".image"))
    with serving() as s3:
        lost = write_versions(s3, b"lost")
    for drive in machine.drives:
        copy_image(drive.with_suffix(".image"), drive)
    with serving() as s3:
        write_versions(s3, b"new")
        assert_unknown(s3, lost)


def test_a_copy_at_the_level_of_0_9_0_reuses_no_id_and_can_be_downgraded(tmp_path):
    released = checkout(RELEASE_0_9_0, tmp_path)
    with Cluster(tmp_path / "site", count=1) as cluster:
        (node,) = cluster.nodes
        node.program = released
        cluster.start()
        s3 = s3_client(node)
        make_versioned(s3)
        run_json(node, "bucket", "changes", "enable", "data")
        cursor = json.loads(changes(node, "now").body)["cursor"]
        kept = write_versions(s3, b"kept")
        node.kill()
        copy_image(node.data, tmp_path / "image")
        node.program = REPOSITORY
        with running(cluster) as s3:
            lost = write_versions(s3, b"lost")
        for node.program in (REPOSITORY, released):
            shutil.rmtree(node.data)
            subprocess.run(["cp", "-a", tmp_path / "image", node.data], check=True)
            done = sos("rejoin", node.data, "--moved", "--yes")
            assert done.returncode == 0, done.stderr
            assert backups.succeed("verify", node.data)["clean"]
            with running(cluster) as s3:
                written = write_versions(s3, b"new")
                assert_unknown(s3, lost)
                assert listed_versions(s3) == kept + written
                events = json.loads(changes(node, cursor).body)["events"]
                assert [event["version_id"] for event in events] == kept + written
            lost += written
