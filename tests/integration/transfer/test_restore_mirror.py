"""A backup of a mirror's target can be restored, and the restored mirror can be promoted."""

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster.backups import unstarted_node
from tests.support.cluster.encryption import SSE_S3
from tests.support.cluster.master_keys import NEW_KEY, give_keys
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.nodes import MASTER_KEY
from tests.support.cluster.operator import run, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos, sos_json

BODY = b"held" * 10_000


@pytest.mark.long
def test_mirror_with_a_locked_object_is_restored(tmp_path):
    backup = tmp_path / "backup"
    with two_sites(tmp_path, source_environment={}, target_environment={}) as sites:
        (node,) = sites.target.nodes
        sites.source_s3.create_bucket(Bucket="data", ObjectLockEnabledForBucket=True)
        sites.source_s3.put_object(
            Bucket="data", Key="k", Body=BODY, ObjectLockLegalHoldStatus="ON"
        )
        sites.add("data")
        sites.wait_equal("data")
        refused = sos("bucket", "delete", "data", "--force", *admin_of(node))
        assert "sos mirror delete data" in refused.stderr
        back_up(node, backup)

        sos_json("restore", backup, "--bucket", "data", "--into", "plain", *admin_of(node))
        assert sites.target_s3.get_object(Bucket="plain", Key="k")["Body"].read() == BODY

        with unstarted_node(tmp_path / "new") as cluster:
            (node,) = cluster.nodes
            done = sos("restore", backup, "--data", node.data)
            assert "mirrors are paused" in done.stdout + done.stderr
            cluster.start()
            s3 = s3_client(node)
            assert "paused" in sites.mirror("list", node=node).output
            with pytest.raises(ClientError, match="read-only mirror"):
                s3.delete_object(Bucket="data", Key="k")
            assert sites.mirror("promote", "data", "--yes", node=node).exit_code == 0
            with pytest.raises(ClientError, match="object lock"):
                s3.delete_object(Bucket="data", Key="k", VersionId="null")
            assert s3.get_object(Bucket="data", Key="k")["Body"].read() == BODY


@pytest.mark.long
def test_open_round_survives_new_master_keys_on_both_sides_and_a_restore(tmp_path):
    with two_sites(tmp_path, source_environment={}, target_environment={}) as sites:
        for cluster in (sites.source, sites.target):
            cluster.stop_node(cluster.nodes[0])
            give_keys(cluster.nodes[0], MASTER_KEY)
            cluster.start()
        (source,), (target,) = sites.source.nodes, sites.target.nodes
        sites.source_s3.create_bucket(Bucket="data")
        for key in "abcd":
            sites.source_s3.put_object(Bucket="data", Key=key, Body=BODY, **SSE_S3)
        sites.link.cut_at_bytes = 3 * len(BODY)
        sites.add("data", "--bandwidth", "200KiB")
        sites.target.wait(
            lambda: sites.link.is_cut and target.status()["mirrors"][0]["staged_objects"],
            "a part of the round is staged",
        )
        for key in "abcd":  # Only the round's snapshot keeps the old records.
            sites.source_s3.put_object_tagging(Bucket="data", Key=key, Tagging={"TagSet": []})
        for name, node in {"source": source, "target": target}.items():
            give_keys(node, MASTER_KEY, NEW_KEY)
            done = run(node, "master-key", "rotate")
            assert done.exit_code == 0, done.output
            back_up(node, tmp_path / name)
            sos_json("backup", "verify", tmp_path / name)
        sites.link.heal()
        sites.wait_equal("data")

        with unstarted_node(tmp_path / "new") as cluster:
            (node,) = cluster.nodes
            sos_json("restore", tmp_path / "target", "--data", node.data)
            node.environment["SOS_MASTER_KEY"] = NEW_KEY
            cluster.start()
            for words in (["resume"], ["wait", "--timeout", "90s"]):
                assert sites.mirror(*words, "data", node=node).exit_code == 0
            for s3 in (sites.target_s3, s3_client(node)):
                bodies = {s3.get_object(Bucket="data", Key=key)["Body"].read() for key in "abcd"}
                assert bodies == {BODY}
