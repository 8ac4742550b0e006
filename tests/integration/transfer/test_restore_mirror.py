"""A backup of a mirror's target can be restored, and the restored mirror can be promoted."""

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster.backups import unstarted_node
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.operator import s3_client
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
        assert "sos mirror remove data" in refused.stderr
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
