"""Rollbacks, forks and copies from a snapshot whose data a scrub has found to be lost."""

import json
import pickle
import secrets

import pytest
from click.testing import CliRunner

from sos.base.limits import KIB, MIB
from sos.catalog.schema.snapshots.bucket_tasks import LOST_NAMED_MAX
from sos.cli.commands import sos
from sos.client import Client, LostObject, RollbackIncomplete
from tests.support.cluster import backups, operator
from tests.support.cluster.losses import lose_objects
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import request
from tests.support.console_client import ConsoleClient

OLD = b"o" * 20 * KIB
LOST = [
    {"key": "changed", "is_kept": True},
    {"key": "deleted", "is_kept": False},
    {"key": "parts", "is_kept": True},
]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("lost"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


def run(node, *words, stdin=None):
    return CliRunner().invoke(
        sos, [*words, "--endpoint", node.endpoint], env=backups.environment(), input=stdin
    )


def changed_bucket(node, *, is_versioned=False):
    """Return a bucket in which every key has changed since the snapshot "good"."""
    s3 = operator.s3_client(node)
    bucket = f"b{secrets.token_hex(4)}"
    s3.create_bucket(Bucket=bucket)
    if is_versioned:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ("changed", "deleted", "intact"):
        s3.put_object(Bucket=bucket, Key=key, Body=OLD)
    s3.put_object(Bucket=bucket, Key="inline", Body=b"old")
    upload = {"Bucket": bucket, "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(**upload, PartNumber=number, Body=body)["ETag"],
        }
        for number, body in enumerate((bytes(5 * MIB), OLD), 1)
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    Client(s3).snapshots(bucket).create("good")
    for key in ("changed", "intact", "inline", "parts"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"new")
    s3.delete_object(Bucket=bucket, Key="deleted")
    return bucket


def damage(node, bucket):
    lose_objects(node, bucket, *(lost["key"] for lost in LOST), snapshot="good")
    return bucket


def bodies(node, bucket, *keys):
    return [request(node, "GET", f"/{bucket}/{key}").body for key in keys]


@pytest.mark.parametrize("is_versioned", [False, True])
def test_rollback_keeps_readable_objects_and_names_each_lost_key(node, is_versioned):
    bucket = damage(node, changed_bucket(node, is_versioned=is_versioned))

    done = run(node, "snapshot", "rollback", bucket, "good", "--yes", "--json")

    assert bodies(node, bucket, "changed", "parts") == [b"new", b"new"]
    assert bodies(node, bucket, "intact", "inline") == [OLD, b"old"]
    task = json.loads(done.stdout)
    assert (task["restored"], task["lost_count"], task["lost_objects"]) == (3, 3, LOST)
    assert done.exit_code == 1
    assert "the data of 3 object(s) in good is lost" in done.stderr
    assert run(node, "snapshot", "rollback", bucket, task["undo_snapshot"], "--yes").exit_code == 0
    assert bodies(node, bucket, "changed", "parts", "intact", "inline") == [b"new"] * 4


def test_preview_and_result_name_the_keys_and_a_backup_completes_the_rollback(node, tmp_path):
    bucket = changed_bucket(node)
    backups.run("backup", "create", tmp_path, *backups.admin(node))
    damage(node, bucket)
    kept = "lost in the snapshot, so the current object is kept: parts\n"
    unreadable = "lost in the snapshot, so the key is unreadable: deleted\n"

    difference = run(node, "snapshot", "diff", bucket, "good").stdout
    assert difference.count("(its data in good is lost)") == 3
    declined = run(node, "snapshot", "rollback", bucket, "good", stdin="n\n")
    for text in (kept, unreadable, "restores 1 deleted and 2 changed"):
        assert text in declined.output
    done = run(node, "snapshot", "rollback", bucket, "good", "--yes")
    assert (done.exit_code, kept in done.stdout, unreadable in done.stdout) == (1, True, True)

    backups.run("restore", tmp_path, "--missing", *backups.admin(node))
    assert run(node, "snapshot", "rollback", bucket, "good", "--yes").exit_code == 0
    expected = [OLD, OLD, bytes(5 * MIB) + OLD]
    assert bodies(node, bucket, "changed", "deleted", "parts") == expected


def test_more_lost_keys_than_a_task_names_are_all_reported(node):
    s3 = operator.s3_client(node)
    s3.create_bucket(Bucket="many")
    keys = [f"{number:03}" for number in range(LOST_NAMED_MAX + 2)]
    s3.put_object(Bucket="many", Key=keys[0], Body=OLD)
    for key in keys[1:]:
        s3.copy_object(Bucket="many", Key=key, CopySource=f"many/{keys[0]}")
    snapshots = Client(s3).snapshots("many")
    snapshots.create("good")
    for key in keys:
        request(node, "PUT", f"/many/{key}", body=b"new")
    lose_objects(node, "many", keys[0], snapshot="good")

    with pytest.raises(RollbackIncomplete) as raised:
        snapshots.rollback("good")
    done = run(node, "snapshot", "rollback", "many", "good", "--yes", "--json")

    task = pickle.loads(pickle.dumps(raised.value)).task
    assert task.lost_objects == tuple(LostObject(key=key, is_kept=True) for key in keys)
    assert [lost["key"] for lost in json.loads(done.stdout)["lost_objects"]] == keys


def test_copies_and_forks_replace_no_readable_object(node):
    bucket = damage(node, changed_bucket(node))

    for key in ("changed", "parts"):
        source = (("x-amz-copy-source", f"{bucket}--good-s3alias/{key}"),)
        assert b"InternalError" in request(node, "PUT", f"/{bucket}/{key}", headers=source).body
    assert run(node, "bucket", "fork", bucket, "fork", "--snapshot", "good").exit_code == 0

    assert bodies(node, bucket, "changed", "parts") == [b"new", b"new"]
    assert bodies(node, "fork", "intact") == [OLD]


def test_task_names_no_key_to_a_caller_who_may_not_list(node):
    bucket = damage(node, changed_bucket(node))
    done = run(node, "snapshot", "rollback", bucket, "good", "--yes", "--json")
    statement = {"Effect": "Allow", "Action": "sos:ReadSnapshot", "Resource": "*"}
    key = ConsoleClient(node).sign_in().new_user("watcher", statement)

    query = f"sos-task&id={json.loads(done.stdout)['id']}"
    task = ConsoleClient(node).sign_in(**key).s3("GET", bucket, query=query).json

    assert (task["lost_count"], task["lost_objects"]) == (3, [])
