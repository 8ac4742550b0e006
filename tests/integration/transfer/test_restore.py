"""`sos restore --data` builds a new cluster from a backup."""

import json
import shutil
import signal
from types import SimpleNamespace

import pytest

from sos.base.limits import KIB
from sos.config.root_keys_file import read_file
from sos.tools.movers.restore.staging import TooLittleSpace
from sos.tools.movers.restore.target import Target
from tests.support.cluster.membership import address_of, join
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import catalog_view, check_disk, content
from tests.support.cluster.operator import run, run_json, s3_client
from tests.support.cluster.restores import (
    LARGE,
    LAST_PART,
    SMALL,
    admin_of,
    back_up,
    damaged_copy,
    fill,
    sos,
    sos_json,
    versions,
)


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """A running cluster of two nodes, and its backup."""
    directory = tmp_path_factory.mktemp("old")
    with Cluster(directory, count=2) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        s3 = s3_client(node)
        fill(s3, "data")
        s3.put_object(Bucket="data", Key="gone", Body=content("gone", 50 * KIB))
        s3.delete_object(
            Bucket="data",
            Key="gone",
            VersionId=s3.head_object(Bucket="data", Key="gone")["VersionId"],
        )
        upload = {"Bucket": "data", "Key": "unfinished"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        etag = s3.upload_part(**upload, PartNumber=1, Body=content("open", 40 * KIB))["ETag"]
        run_json(node, "account", "create", "team")
        run_json(node, "key", "create", "--account", "team")
        run_json(node, "bucket", "quota", "data", "--objects", "1000")
        back_up(node, directory / "backup")
        yield SimpleNamespace(
            cluster=cluster,
            backup=directory / "backup",
            versions=versions(s3, "data"),
            described=describe(node),
            upload=upload | {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}},
        )


def describe(node):
    bucket = run_json(node, "bucket", "show", "data")
    if bucket.pop("lifecycle_paused"):  # A restore pauses the rules, and their lines say so.
        (rules,) = (setting for setting in bucket["settings"] if setting["name"] == "lifecycle")
        assert rules["lines"].pop(0).startswith("paused: ")
    return bucket, run_json(node, "account", "list"), run_json(node, "key", "list")


def start(cluster):
    (node,) = cluster.nodes
    node.origin = ("--listen", address_of(node))
    cluster.start()
    return node


def files(path):
    return {file: file.is_file() and file.read_bytes() for file in path.rglob("*")}


def test_restored_node_never_advertises_a_guessed_s3_port(old, tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        sos_json("restore", old.backup, "--data", node.data)
        with catalog_view(node) as view:
            assert [member.s3_address for member in view.members()] == [""]
        (row,) = start(cluster).status()["members"]
        assert row["s3"] == f"{node.host}:{node.s3_port}"


def test_node_reports_its_s3_port_before_a_leader_records_it(tmp_path):
    with Cluster(tmp_path, count=2) as cluster:
        cluster.start()
        node, other = cluster.nodes
        for each in cluster.nodes:
            cluster.stop_node(each)
        node.s3_port = other.s3_port
        cluster.start_node(node)
        rows = cluster.wait(lambda: (node.status() or {}).get("members"), "members are shown")
        (row,) = (row for row in rows if row["name"] == node.name)
        assert row["s3"] == f"{node.host}:{node.s3_port}"


def test_restored_cluster_reports_only_what_its_pause_holds(tmp_path):
    with Cluster(tmp_path / "old", count=1) as cluster:
        cluster.start()
        run_json(cluster.nodes[0], "bucket", "create", "plain")
        back_up(cluster.nodes[0], tmp_path / "backup")
    with Cluster(tmp_path / "new", count=1) as cluster:
        text = sos("restore", tmp_path / "backup", "--data", cluster.nodes[0].data).stdout
        assert "No bucket has lifecycle rules" in text
        assert "are paused" not in text
        node = start(cluster)
        cluster.wait(lambda: run(node, "doctor").exit_code == 0, "the first checks end")

        def pauses():
            notes = [row["what"] for row in run_json(node, "doctor") if "paused" in row["what"]]
            lines = [line for line in run(node, "status").stdout.splitlines() if "paused" in line]
            assert lines == notes
            return notes

        assert pauses() == []
        assert "the cluster has no lifecycle rules" in run(node, "lifecycle", "show").stdout
        run_json(node, "bucket", "history", "plain", "--keep", "1d")
        assert pauses() == [
            "the expiry of history and scheduled snapshots is paused in the whole cluster"
        ]
        rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
        s3_client(node).put_bucket_lifecycle_configuration(
            Bucket="plain", LifecycleConfiguration={"Rules": [rule]}
        )
        assert pauses() == ["lifecycle rules are paused in the whole cluster"]


def test_restored_node_has_everything_and_grows_to_three(old, tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        data = cluster.nodes[0].data
        (data / "lost+found").mkdir(parents=True)
        done = sos("restore", old.backup, "--data", data)
        assert done.returncode == 0, done.stderr
        assert "sos lifecycle resume" in done.stdout
        assert "revoked" in done.stdout
        assert sos("verify", data).returncode == 0

        node = start(cluster)
        s3, status = s3_client(node), node.status()
        assert status["cluster_id"] != old.cluster.nodes[0].status()["cluster_id"]
        assert status["lifecycle_paused"]
        assert not status["backups_running"]
        assert versions(s3, "data") == old.versions
        assert describe(node) == old.described
        cluster.wait_in_sync()
        doctor = sos("doctor", *admin_of(node))
        assert doctor.returncode == 0, doctor.stdout

        s3.complete_multipart_upload(**old.upload)
        newest = s3.put_object(Bucket="data", Key="doc", Body=content("new", 30 * KIB))["VersionId"]
        expected = versions(s3, "data")
        assert expected["doc"][0]["id"] == newest
        assert expected["unfinished"][0]["body"] == content("open", 40 * KIB)

        join(cluster, "n2")
        third = join(cluster, "n3")
        cluster.wait_in_sync()
        assert check_disk(third) == check_disk(node)
        assert cluster.stop_node(node) == 0
        cluster.wait_ready([third])
        assert versions(s3_client(third), "data") == expected
        assert sos("verify", data).returncode == 0


def test_restored_node_at_an_old_members_address_disturbs_neither_cluster(old, tmp_path):
    """The restored node has the cluster key, the name, the ports and the seeds of the old n2."""
    first, second = old.cluster.nodes
    sos_json("restore", old.backup, "--data", tmp_path / "n2", "--name", "n2")
    before = first.status()
    assert old.cluster.stop_node(second) == 0
    original, second.data = second.data, tmp_path / "n2"
    try:
        old.cluster.start_node(second)
        old.cluster.wait_ready([second])
        s3_client(second).create_bucket(Bucket="only-in-new")
        old.cluster.wait(
            lambda: "another cluster" in json.dumps(first.status()) + first.log_path.read_text(),
            "the old n1 has met the restored node",
        )
        assert [row["name"] for row in second.status()["members"]] == ["n2"]
        assert versions(s3_client(second), "data") == old.versions
        assert old.cluster.stop_node(second) == 0
    finally:
        if second.process is not None:
            old.cluster.stop_node(second)
        second.data = original
        old.cluster.start_node(second)
    old.cluster.wait_ready()
    old.cluster.wait_in_sync()
    after = first.status()
    assert after["cluster_id"] == before["cluster_id"]
    assert [row["node"] for row in after["members"]] == [row["node"] for row in before["members"]]
    assert [row["Name"] for row in s3_client(first).list_buckets()["Buckets"]] == ["data"]


def test_region_rotated_root_and_version_order_survive_a_recovered_cluster(tmp_path):
    flags = ["--region", "eu-test-1", "--s3-any-region", "true"]
    with Cluster(tmp_path / "old", count=2, flags=flags) as cluster:
        node, lost = cluster.nodes
        cluster.start()
        s3 = s3_client(node)
        s3.create_bucket(Bucket="data")
        s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
        for each in (node, lost):
            assert cluster.stop_node(each) == 0
        recovered = sos("recover", node.data, "--only", "n1", "--yes")
        assert recovered.returncode == 0, recovered.stderr
        cluster.start_node(node)
        cluster.wait_ready([node])
        s3.put_object(Bucket="data", Key="doc", Body=b"1")
        run_json(node, "key", "rotate-root")
        cluster.wait(lambda: read_file(str(node.data)).access_key != "SOSTESTROOTKEY", "rotated")
        root = read_file(str(node.data))
        back_up(node, tmp_path / "backup", SOS_ROOT_SECRET_KEY=root.secret_key)
        s3 = s3_client(node, root.access_key, root.secret_key)
        later = s3.put_object(Bucket="data", Key="doc", Body=b"lost")["VersionId"]
    with Cluster(tmp_path / "new", count=1, flags=["--s3-any-region", "true"]) as cluster:
        result = sos_json("restore", tmp_path / "backup", "--data", cluster.nodes[0].data)
        assert (result["region"], result["root_access_key"]) == ("eu-test-1", root.access_key)
        s3 = s3_client(start(cluster), root.access_key, root.secret_key)
        assert s3.get_bucket_location(Bucket="data")["LocationConstraint"] == "eu-test-1"
        for body in (b"2", b"3"):
            s3.put_object(Bucket="data", Key="doc", Body=body)
        found = versions(s3, "data")["doc"]
        assert [version["body"] for version in found] == [b"3", b"2", b"1"]
        assert later not in [version["id"] for version in found]


def test_unfinished_restore_cannot_start_and_can_be_repeated(old, tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        command = ("restore", old.backup, "--data", node.data)
        full = sos(*command, SOS_FAILPOINTS="restore.blob.partial=enospc:2")
        assert full.returncode == 1
        assert "unfinished" in full.stderr
        killed = sos(*command, SOS_FAILPOINTS="restore.before_complete=kill")
        assert killed.returncode == -signal.SIGKILL
        for words in (cluster.arguments(node), ["verify", node.data]):
            refused = sos(*words, SOS_ROOT_SECRET_KEY="")
            assert refused.returncode != 0
            assert "unfinished restore" in refused.stderr

        assert sos_json(*command)["is_finished"]
        assert sos("verify", node.data).returncode == 0


def test_directory_that_is_not_empty_is_left_unchanged(old, tmp_path):
    (tmp_path / "blobs").mkdir()
    (tmp_path / "blobs" / "mine").write_text("mine")
    before = files(tmp_path)
    for data in (tmp_path, old.cluster.nodes[0].data):
        done = sos("restore", old.backup, "--data", data)
        assert done.returncode == 2
        assert "is not empty" in done.stderr
    assert files(tmp_path) == before


def test_too_little_space_is_refused_before_anything_is_written(tmp_path):
    target = Target(str(tmp_path / "data"), "000001-000000000000")
    with pytest.raises(TooLittleSpace, match="needs about"):
        target.check_space(shutil.disk_usage(tmp_path).total)
    assert not files(tmp_path)


def test_damaged_objects_are_named_and_the_rest_needs_a_flag(old, tmp_path):
    backup = damaged_copy(old.backup, tmp_path / "damaged", LARGE, SMALL, LAST_PART)
    with Cluster(tmp_path, count=1) as cluster:
        command = ("restore", backup, "--data", cluster.nodes[0].data)
        refused = sos_json(*command, code=1)
        assert not refused["is_finished"]
        named = {(row["key"], row["version_id"]) for row in refused["omitted"]}
        assert {key for key, _ in named} >= {"big", "doc", "parts"}
        assert ("big", old.versions["big"][1]["id"]) in named

        assert sos_json(*command, "--skip-damaged")["omitted"] == refused["omitted"]
        s3 = s3_client(start(cluster))
        for key, seen in old.versions.items():
            for version in (each for each in seen if isinstance(each, dict)):
                if (key, version["id"]) not in named:
                    reply = s3.get_object(Bucket="data", Key=key, VersionId=version["id"])
                    assert reply["Body"].read() == version["body"]
        s3.delete_object(Bucket="data", Key="big", VersionId=old.versions["big"][1]["id"])


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ((), "give --data"),
        (("--data", "DIR", "--prefix", "a"), "--prefix applies only"),
        (("--data", "DIR", "--name", "../x"), "node name"),
        (("--data", "DIR", "--backup", "../config"), "backup"),
        (("--bucket", "data"), "needs --into"),
        (("--missing", "--metadata-only"), "--metadata-only applies only"),
        (("--missing", "--bucket", "data"), "leave out --bucket"),
        (("--data", "DIR", "--blob-dir", "DIR"), "overlaps the data directory"),
        (("--data", "DIR", "--reuse-disks"), "needs a --blob-dir"),
    ],
)
def test_bad_arguments_change_nothing(old, tmp_path, words, message):
    done = sos("restore", old.backup, *(tmp_path / "new" if w == "DIR" else w for w in words))
    assert done.returncode == 2
    assert message in done.stderr
    assert not files(tmp_path)
