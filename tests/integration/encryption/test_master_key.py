"""The master key on real nodes: adoption, wrong keys, sealed secrets and rotation."""

import json
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from sos.config import root_keys_file
from tests.support.cluster.access_keys import FIRST, client, rotate, run
from tests.support.cluster.admin_requests import post
from tests.support.cluster.master_keys import (
    NEW_ID,
    NEW_KEY,
    OLD_ID,
    files_with,
    give_keys,
    keys_of,
)
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.operator import run_process
from tests.support.console_client import ConsoleClient

ROOT = {"SOS_ROOT_SECRET_KEY": FIRST.secret_key}
SSE = {"Bucket": "bucket", "ServerSideEncryption": "AES256"}


def root_client(cluster, number=0):
    return client(cluster, number, FIRST.access_key, FIRST.secret_key)


def refused_start(cluster, node):
    """Start ``node``, expect exit code 2, and return what it logged."""
    before = len(node.log_path.read_text()) if node.log_path.exists() else 0
    cluster.start_node(node)
    assert node.process.wait(timeout=60) == 2
    node.process = None
    return node.log_path.read_text()[before:]


def test_new_cluster_stores_no_secret_and_starts_only_with_its_key(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        node.environment["SOS_MASTER_KEY"] = MASTER_KEY
        cluster.start()
        assert keys_of(node)["current"] == OLD_ID
        root_client(cluster).create_bucket(Bucket="bucket")
        root_client(cluster).put_object(Key="key", Body=b"body", **SSE)
        for pid in node.children().values():
            assert MASTER_KEY.encode() not in Path(f"/proc/{pid}/environ").read_bytes()
        created = post(node, "/keys", FIRST).body
        (tmp_path / "secret").write_text("an-imported-secret")
        words = f"key create --access-key IMPORTED --secret-key-file {tmp_path}/secret"
        assert run(node, f"{words} --data {node.data}").exit_code == 0
        assert files_with(node, FIRST.secret_key) == []

        (node.data / "root-keys").unlink()
        assert "If it was deleted" in run(node, f"key list --data {node.data}").stderr
        assert run(node, f"key list --data {node.data}", **ROOT).exit_code == 0
        root = rotate(node, f"--data {node.data}")
        cluster.stop_node(node)
        assert run_process(["verify", str(node.data)]).returncode == 0
        assert "cluster.level.raised" not in node.log_path.read_text()

        node.environment["SOS_MASTER_KEY"] = NEW_KEY
        assert f"needs master key {OLD_ID}, but this node has only" in refused_start(cluster, node)
        del node.environment["SOS_MASTER_KEY"]
        assert "has no master key" in refused_start(cluster, node)
        node.environment["SOS_MASTER_KEY"] = MASTER_KEY[1:]
        assert "64 hex digits" in refused_start(cluster, node)
        node.environment["SOS_MASTER_KEY"] = MASTER_KEY
        cluster.start()

        pairs = [
            (root.access_key, root.secret_key),
            (created["access_key"], created["secret_key"]),
            ("IMPORTED", "an-imported-secret"),
        ]
        for pair in pairs:
            found = client(cluster, 0, *pair).get_object(Bucket="bucket", Key="key")
            assert found["Body"].read() == b"body"
        for secret in (MASTER_KEY, FIRST.secret_key, *dict(pairs).values()):
            assert files_with(node, secret) == []
        assert node.status()["warnings"] == []


def test_interrupted_first_start_still_writes_the_root_keys_once(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        give_keys(node, MASTER_KEY)
        node.environment["SOS_FAILPOINTS"] = "join.after_formed=kill"
        cluster.start_node(node)
        assert node.process.wait(timeout=60) != 0
        node.process = None
        assert not (node.data / "root-keys").exists()

        del node.environment["SOS_FAILPOINTS"]
        cluster.start()
        assert root_keys_file.read_file(str(node.data)) == FIRST

        cluster.stop_node(node)
        (node.data / "root-keys").unlink()
        cluster.start()
        assert not (node.data / "root-keys").is_symlink()


def test_root_keys_are_only_in_memory_and_only_while_the_node_runs(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        give_keys(node, MASTER_KEY)
        cluster.start()
        link = node.data / "root-keys"
        first = link.resolve()
        assert [path.stat().st_mode & 0o077 for path in (first, first.parent)] == [0, 0]

        pair = rotate(node, f"--data {node.data}")
        assert root_keys_file.read_file(str(node.data)) == pair
        assert not first.parent.exists()
        shutil.rmtree(link.resolve().parent)  # As systemd does when the user logs out.
        cluster.wait(link.exists, "the file is written again")
        assert run(node, f"key list --data {node.data}").exit_code == 0

        last = link.resolve()
        cluster.stop_node(node)
        assert not last.parent.exists()
        assert files_with(node, pair.secret_key) == []
        assert "in memory" in run(node, f"key list --data {node.data}").stderr


def test_formation_rejoin_and_recovery_with_a_master_key(tmp_path):
    with Cluster(tmp_path, count=2) as cluster:
        n1, n2 = cluster.nodes
        give_keys(n1, MASTER_KEY)
        give_keys(n2, NEW_KEY)
        cluster.start_node(n1)
        assert f"creates the cluster, has master key {OLD_ID}" in refused_start(cluster, n2)
        give_keys(n2, MASTER_KEY)
        cluster.start_node(n2)
        cluster.wait_ready()
        assert keys_of(n2)["current"] == OLD_ID
        root_client(cluster).create_bucket(Bucket="bucket")
        root_client(cluster).put_object(Key="key", Body=b"body", **SSE)
        cluster.wait_in_sync()

        for node in cluster.nodes:
            cluster.stop_node(node)
            (node.data / "root-keys").unlink()
        assert run_process(["recover", str(n1.data), "--only", "n1", "--yes"]).returncode == 0
        assert run_process(["rejoin", str(n2.data), "--yes", "--force"]).returncode == 0
        cluster.start()

        console = ConsoleClient(n2).sign_in()
        assert console.s3("GET", "bucket", "key").body == b"body"
        assert [files_with(node, FIRST.secret_key) for node in cluster.nodes] == [[], []]


def test_existing_cluster_adopts_a_key_once_every_member_has_it(tmp_path):
    with Cluster(tmp_path, count=2) as cluster:
        n1, n2 = cluster.nodes
        cluster.start()
        root_client(cluster).create_bucket(Bucket="bucket")
        created = post(n1, "/keys", FIRST).body

        def restart_with_key(node):
            cluster.stop_node(node)
            give_keys(node, MASTER_KEY)
            cluster.start_node(node)
            cluster.wait_ready()

        restart_with_key(n1)
        cluster.wait(lambda: "n2 has none" in run(n1, "master-key show").stdout, "n2's report")
        assert "master-key-needs-attention" in run(n1, "doctor --json").stdout
        with pytest.raises(ClientError, match="NotImplemented"):
            root_client(cluster).put_object(Key="key", Body=b"body", **SSE)

        restart_with_key(n2)
        cluster.wait(lambda: keys_of(n1).get("rows_rewrapped") == 2, "both secrets are sealed")
        s3 = client(cluster, 1, created["access_key"], created["secret_key"])
        s3.put_object(Key="key", Body=b"body", **SSE)
        assert "sos key rotate-root" in run(n1, "master-key show").stdout

        n3 = cluster.new_node("n3", join=[n1, n2])
        give_keys(n3, NEW_KEY)
        assert f"needs master key {OLD_ID}" in refused_start(cluster, n3)
        assert [row["name"] for row in n1.status()["members"] if row["voter"]] == ["n1", "n2"]


def test_rotation_never_goes_back_to_an_older_key_in_the_file(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        give_keys(node, MASTER_KEY, NEW_KEY)  # The first is kept to restore an old backup.
        cluster.start()
        refusal = str(run(node, "master-key rotate", **ROOT).exception)
        assert keys_of(node)["current"] == NEW_ID
        assert f"key {OLD_ID} is listed before the current key" in refusal

        give_keys(node, NEW_KEY, MASTER_KEY)
        assert f"key {NEW_ID} can be removed" in run(node, "master-key rotate", **ROOT).stdout


def test_rotation_survives_writes_and_a_killed_leader(tmp_path):
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            give_keys(node, MASTER_KEY)
        cluster.start()
        cluster.wait_in_sync()
        leader = cluster.leader()
        asked, other = (node for node in cluster.nodes if node is not leader)
        s3 = root_client(cluster, cluster.nodes.index(asked))
        s3.create_bucket(Bucket="bucket")
        s3.put_bucket_versioning(Bucket="bucket", VersioningConfiguration={"Status": "Enabled"})
        bodies = {}

        def write(key, body):
            bodies[key, s3.put_object(Key=key, Body=body, **SSE)["VersionId"]] = body

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda n: write(f"m{n % 150}", b"body %d" % n), range(250)))
        write("z", b"large" * 20_000)
        upload = {"Bucket": "bucket", "Key": "parts"}
        upload["UploadId"] = s3.create_multipart_upload(Key="parts", **SSE)["UploadId"]
        etag = s3.upload_part(PartNumber=1, Body=b"part", **upload)["ETag"]

        assert "has no new master key" in run(asked, "master-key rotate", **ROOT).stderr
        for node in (asked, leader):
            give_keys(node, MASTER_KEY, NEW_KEY)
        refusal = str(run(asked, "master-key rotate", **ROOT).exception)
        assert f"{other.name} does not have key {NEW_ID}" in refusal
        give_keys(other, MASTER_KEY, NEW_KEY)

        stop = threading.Event()

        def keep_copying():
            while not stop.is_set():
                try:
                    copied = s3.copy_object(Key="a", CopySource="bucket/z", **SSE)
                    bodies["a", copied["VersionId"]] = b"large" * 20_000
                    write("b", b"during the rotation")
                except ClientError as error:
                    if error.response["ResponseMetadata"]["HTTPStatusCode"] < 500:
                        raise

        with ThreadPoolExecutor(1) as pool:
            copying = pool.submit(keep_copying)
            try:
                assert post(leader, "/master-key/rotate", FIRST).body == {"changed": True}
                leader.kill()
                cluster.start_node(leader)
                cluster.wait_ready()
                done = run(asked, "master-key rotate", **ROOT)
            finally:
                stop.set()
            copying.result()
        assert f"key {OLD_ID} can be removed" in done.stdout, done.output

        for node in cluster.nodes:
            cluster.stop_node(node)
            give_keys(node, NEW_KEY)
        cluster.start()
        n4 = cluster.new_node("n4", join=cluster.nodes)
        give_keys(n4, NEW_KEY)  # Its formation record still names the old key.
        cluster.start_node(n4)
        cluster.wait_ready()
        s3 = root_client(cluster, 3)
        parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
        completed = s3.complete_multipart_upload(MultipartUpload=parts, **upload)
        bodies["parts", completed["VersionId"]] = b"part"
        for (key, version), body in bodies.items():
            assert s3.get_object(Bucket="bucket", Key=key, VersionId=version)["Body"].read() == body
        cluster.wait((n4.data / "root-keys").exists, "the new node writes root-keys")
        status = json.loads(run(n4, "master-key show --json").stdout)
        assert (status["current"], status["retired"]) == (NEW_ID, [OLD_ID])
