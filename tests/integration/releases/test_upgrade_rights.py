"""Rights in listings, and `--access`, while a member still runs 0.6.0."""

from tests.support.cluster.identity import aws_client
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import refusal, run, run_json
from tests.support.cluster.releases import RELEASE_0_6_0, checkout


def test_only_the_new_builtin_policy_waits_for_the_last_member(tmp_path):
    (tmp_path / "old").mkdir()
    with Cluster(tmp_path) as cluster:
        node, _, old = cluster.nodes
        old.program = checkout(RELEASE_0_6_0, tmp_path / "old")
        cluster.start()
        cluster.wait_in_sync()
        pair = run_json(node, "user", "create", "app", "--bucket", "photos", "--access", "write")
        key = {"AccessKeyId": pair["access_key"], "SecretAccessKey": pair["secret_key"]}
        s3 = aws_client(old, "s3", key)
        s3.create_bucket(Bucket="photos")
        s3.put_object(Bucket="photos", Key="a")

        assert "policies of user app" in run(old, "key", "list").stdout
        listing = run(old, "user", "key", "list", "app")
        assert pair["access_key"] in listing.stdout
        assert listing.stderr == ""
        grant = ("--bucket", "photos", "--access", "write")
        assert "ask an upgraded node" in refusal(old, "user", "create", "other", *grant)
        for name in ("SOSAdministrator", "SOSOwnKeysAccess", "SOSSnapshotReadAccess"):
            assert "every member" in refusal(node, "user", "create", "dana", "--policy", name)
