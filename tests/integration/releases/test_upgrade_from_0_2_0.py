"""The features of level 7 during and after a rolling upgrade from 0.2.0."""

from sos.base.features import LEVEL
from tests.support.cluster.access_keys import rotate, run
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.releases import RELEASE_0_2_0, checkout
from tests.support.faults.dropping_proxy import DroppingProxy
from tests.support.release.upgrades import upgrade
from tests.support.s3.boto3_calls import connect, error_of, retried

BUCKET = "upgrade"


def test_conditional_writes_and_storage_classes_wait_for_the_last_member(tmp_path):
    (tmp_path / "old").mkdir()
    old = checkout(RELEASE_0_2_0, tmp_path / "old")
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.program = old
        cluster.start()
        first, second, last = cluster.nodes
        with DroppingProxy([first.s3_port]) as proxy, connect(proxy.endpoint) as s3:
            s3.create_bucket(Bucket=BUCKET)
            for node in (first, second):
                upgrade(cluster, node)
                create = {"Bucket": BUCKET, "Key": node.name, "Body": b"me", "IfNoneMatch": "*"}
                etag = s3.put_object(**create)["ETag"]
                assert error_of(s3.put_object, **create)["Code"] == "PreconditionFailed"
                s3.delete_object(Bucket=BUCKET, Key=node.name, IfMatch=etag)
                refused = error_of(s3.put_object, **create, StorageClass="STANDARD_IA")
                assert refused["Code"] == "InvalidStorageClass"
                assert first.status()["level"] < 7

            upgrade(cluster, last)
            cluster.wait(
                lambda: {row["level"] for row in first.status()["members"]} == {LEVEL},
                "every member reports the current level",
            )
            s3.put_object(Bucket=BUCKET, Key="cool", Body=b"data", StorageClass="STANDARD_IA")
            proxy.drop_next_response()
            retried(s3.put_object(Bucket=BUCKET, Key="lock", Body=b"me", IfNoneMatch="*"))

            assert first.status()["level"] == 7
            assert s3.head_object(Bucket=BUCKET, Key="cool")["StorageClass"] == "STANDARD_IA"


def test_lost_old_member_can_be_removed_while_root_is_revoked(tmp_path):
    (tmp_path / "old").mkdir()
    with Cluster(tmp_path) as cluster:
        node, _, lost = cluster.nodes
        lost.program = checkout(RELEASE_0_2_0, tmp_path / "old")
        cluster.start()
        cluster.wait_in_sync()
        assert run(node, f"key revoke {ROOT_ACCESS_KEY} --data {node.data}").exit_code == 0
        lost.kill()
        cluster.wait_ready(cluster.nodes[:2])
        assert run(node, f"key rotate-root --data {node.data}").exit_code == 1
        assert run(node, "member remove n3", SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY).exit_code == 1

        removed = run(node, f"member remove n3 --data {node.data}")

        assert removed.exit_code == 0, removed.output
        assert rotate(node, f"--data {node.data}").access_key != ROOT_ACCESS_KEY
