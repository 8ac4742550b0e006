"""`add-access` and `remove-access` while a member still runs 0.7.0."""

from concurrent.futures import ThreadPoolExecutor

from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, post, refusal, run, run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_7_0, checkout


def test_concurrent_grants_through_two_nodes_extend_what_the_old_node_wrote(tmp_path):
    (tmp_path / "old").mkdir()
    with Cluster(tmp_path) as cluster:
        first, second, old = cluster.nodes
        old.program = checkout(RELEASE_0_7_0, tmp_path / "old")
        cluster.start()
        cluster.wait_in_sync()
        pair = run_json(old, "user", "create", "app")
        grant = ("app", "--bucket", "photos", "--access", "write")
        assert "older release" in run(old, "user", "set-access", *grant).stderr
        assert "ask an upgraded node" in refusal(old, "user", "add-access", *grant)
        deploy = ("app", "--bucket", "site", "--access", "deploy")
        assert "nothing was changed" in refusal(first, "user", "add-access", *deploy)
        run_json(first, "key", "create")  # Recording the creator would need level 20.
        run_json(first, "user", "key", "create", "app")

        def add(node, bucket):
            arguments = {"UserName": "app", "Access": "write", "Buckets": [bucket]}
            arguments["Prefixes"] = [f"{bucket}/"]
            post(node, "/iam", actions=[{"action": "AddUserAccess", "arguments": arguments}])

        buckets = [f"bucket-{number}" for number in range(6)]
        with ThreadPoolExecutor(len(buckets)) as pool:
            list(pool.map(add, [first, second] * 3, buckets))
        app = s3_client(old, pair["access_key"], pair["secret_key"])
        for bucket in ("photos", *buckets):
            app.create_bucket(Bucket=bucket)
            app.put_object(Bucket=bucket, Key=f"{bucket}/a")
        run_json(second, "user", "remove-access", "app", "--bucket", "photos")
        assert error_code(app.put_object, Bucket="photos", Key="a") == "AccessDenied"
