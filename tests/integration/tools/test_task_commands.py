"""`sos task`, and the options of rollbacks and forks, against a node whose tasks stall halfway."""

import re

import pytest

from sos.cli.buckets.snapshot_api import SnapshotApi
from sos.client import Client
from tests.support.cluster import operator, shell
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.shell import output, refusal
from tests.support.cluster.shell import snapshot_names as names
from tests.support.cluster.stalled_tasks import NEW, OLD, spoil, stalling_program
from tests.support.s3.boto3_calls import contents


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("tasks"), count=1, environment={"SOS_MASTER_KEY": "ab" * 32}
    ) as cluster:
        (node,) = cluster.nodes
        node.program = stalling_program(tmp_path_factory.mktemp("program"))
        cluster.start()
        yield node


def interrupt(*_):
    raise KeyboardInterrupt


def test_interrupted_tasks_are_listed_and_cancelled(node, monkeypatch):
    s3, at = spoil(node, "stalled"), f"--data {node.data}"
    snapshots = Client(s3).snapshots("stalled")
    with monkeypatch.context() as patch:
        patch.setattr(SnapshotApi, "wait_for", interrupt)
        for name in ("fork-1", "fork-2"):
            refusal(f"bucket fork stalled {name} {at}")
        hint = refusal(f"snapshot rollback stalled old --yes {at}")
    until(lambda: all(task.restored == 2 for task in snapshots.status().tasks), "tasks stall", 60)
    ids = {row["target"]: row["id"] for row in output(f"task list --json {at}")}
    assert re.search(
        r"rollback +stalled +stalled +applying +2 of about 5", output(f"task list {at}")
    )

    output(re.search("`sos (task cancel .*)`", hint)[1])
    assert output(f"task cancel {ids['fork-1']} --json {at}")["state"] == "cancelled"
    snapshots.cancel(ids["fork-2"])

    assert (contents(s3, "stalled"), names(f"snapshot list stalled {at}")) == (NEW, ["old"])
    s3.put_object(Bucket="stalled", Key="a", Body=b"")
    for name in ("fork-1", "fork-2"):
        s3.create_bucket(Bucket=name)
        assert contents(s3, name) == {}
    until(lambda: "no tasks" in output(f"task list {at}"), "the cleanup ends", 60)


def test_only_a_running_task_can_be_cancelled(node):
    at = f"--data {node.data}"
    output(f"bucket create plain {at}")
    task = output(f"bucket fork plain plain-2 --strict --json {at}")
    assert task["protection_differences"] == []
    for way in ("", "--bucket plain"):
        assert "already ended" in refusal(f"task cancel {task['id']} {way} {at}")
    for unknown in ("7", "x", "9" * 19, "9" * 30):
        assert "there is no task" in refusal(f"task cancel {unknown} {at}")


def test_refusal_of_unencrypted_objects_names_the_way_around_it(node):
    s3, at = spoil(node, "clear"), f"--data {node.data}"
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    s3.put_bucket_encryption(Bucket="clear", ServerSideEncryptionConfiguration={"Rules": [rule]})
    rollback = f"snapshot rollback clear old --yes {at}"
    assert "--keep-encryption" in refusal(rollback)

    undo = output(f"{rollback} --keep-encryption").partition("undo: sos ")[2]
    assert contents(s3, "clear") == OLD
    assert "object_encryption (more open): 5 object" in refusal(f"{undo} --yes --strict")
    assert contents(s3, "clear") == NEW
    task = Client(s3).snapshots("clear").rollback("old", keep_encryption=True)
    assert [each.aspect for each in task.protection_differences] == ["object_encryption"]

    assert "x-amz-server-side-encryption: AES256" in task.protection_differences[0].message
    restored = {"Bucket": "clear", "Key": min(OLD)}
    assert "ServerSideEncryption" not in s3.head_object(**restored)
    s3.copy_object(**restored, CopySource=restored, ServerSideEncryption="AES256")
    assert s3.head_object(**restored)["ServerSideEncryption"] == "AES256"


def test_fork_of_a_snapshot_does_not_lack_snapshots(node):
    spoil(node, "seed")
    task = output(f"bucket fork seed seed-2 --snapshot old --strict --json --data {node.data}")
    assert task["protection_differences"] == []


def test_rollback_does_not_call_a_bucket_with_other_locks_unchanged(node):
    s3, where = operator.s3_client(node), {"Bucket": "held", "Key": "a"}
    s3.create_bucket(Bucket="held", ObjectLockEnabledForBucket=True)
    s3.put_object(**where, Body=b"", ObjectLockLegalHoldStatus="ON")
    Client(s3).snapshots("held").create("old")
    s3.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
    line = f"snapshot rollback held old --data {node.data}"
    assert "locks and ACLs were not compared" in output(line)
    done = shell.run(f"{line} --strict", default_port=node.admin_port, typed="y\n")
    assert (done.code, "object_locks (more deletable)" in done.err) == (1, True)
