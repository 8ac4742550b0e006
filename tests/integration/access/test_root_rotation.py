"""Revoking and rotating the root key on real nodes."""

import shutil

from sos.config import root_keys_file
from tests.support.cluster.access_keys import FIRST, client, rotate, run
from tests.support.cluster.admin_requests import post
from tests.support.cluster.nodes import CLUSTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import run_process
from tests.support.s3.boto3_calls import denied


def give(node, pair):
    node.environment["SOS_ROOT_ACCESS_KEY"] = pair.access_key
    node.environment["SOS_ROOT_SECRET_KEY"] = pair.secret_key


def wait_for_file(cluster, nodes, pair):
    def all_match():
        return all(root_keys_file.read_file(str(node.data)) == pair for node in nodes)

    cluster.wait(all_match, "root-keys to be rewritten")


def test_single_node_recovers_from_a_revoked_root(tmp_path):
    with Cluster(tmp_path, count=1, environment={"SOS_CLUSTER_KEY": ""}) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        client(cluster, 0, FIRST.access_key, FIRST.secret_key).create_bucket(Bucket="kept")
        assert run(node, f"key delete {FIRST.access_key} --data {node.data}").exit_code == 0
        assert post(node, "/keys", FIRST).status == 403

        cluster.stop_node(node)
        cluster.start()
        assert post(node, "/keys", FIRST).status == 403
        assert post(node, "/keys/rotate-root", FIRST).status == 403
        assert "sos key rotate-root" in run(node, "doctor").stdout.replace("\n", " ")

        pair = rotate(node, f"--data {node.data}")

        assert root_keys_file.read_file(str(node.data)) == pair
        assert post(node, "/keys", pair).status == 200
        assert post(node, "/keys", FIRST).status == 403
        buckets = client(cluster, 0, pair.access_key, pair.secret_key).list_buckets()["Buckets"]
        assert [bucket["Name"] for bucket in buckets] == ["kept"]
        assert node.status()["warnings"] == []
        assert pair.secret_key not in node.log_path.read_text()


def test_root_keys_follows_a_restore_that_loses_the_rotation(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        cluster.stop_node(node)
        backup = shutil.copytree(node.data, tmp_path / "backup", ignore=lambda *_: ["link.sock"])
        cluster.start()
        give(node, rotate(node, f"--data {node.data}"))
        cluster.stop_node(node)
        shutil.copy(node.data / "root-keys", backup)
        node.data = backup
        assert run_process(["rejoin", str(backup), "--moved", "--yes"]).returncode == 0

        cluster.start()

        wait_for_file(cluster, [node], FIRST)


def test_rotation_reaches_stopped_wiped_and_joining_nodes(tmp_path):
    with Cluster(tmp_path) as cluster:
        n1, n2, n3 = cluster.nodes
        cluster.start()
        cluster.wait_in_sync()
        cluster.stop_node(n3)

        second = rotate(n1, SOS_ROOT_SECRET_KEY=FIRST.secret_key)
        assert post(n2, "/keys", FIRST).status == 403
        old_client = client(cluster, 1, FIRST.access_key, FIRST.secret_key)
        assert denied(old_client.list_buckets) == "InvalidAccessKeyId"
        third = rotate(n2, SOS_CLUSTER_KEY=CLUSTER_KEY)

        give(n3, third)  # its catalog has seen neither rotation
        cluster.start_node(n3)
        cluster.wait_ready()
        wait_for_file(cluster, cluster.nodes, third)
        assert "core.root_keys.former" not in n3.log_path.read_text()

        # A node that waits for admission gets no log, so only the leader knows of the rotation.
        n4 = cluster.new_node("n4", join=[n1])
        n4.flags += ["--membership-admit", "manual"]
        give(n4, second)
        cluster.start_node(n4)
        add = {"action": "add", "name": "n4", "address": f"127.0.0.1:{n4.node_port}"}
        cluster.wait(lambda: (n4.status() or {}).get("cluster_id"), "n4 to join")
        cluster.wait(
            lambda: "is revoked" in str(post(n4, "/member", FIRST, **add).field("reason")),
            "the leader to refuse the first root key",
        )
        n4.kill()
        cluster.nodes.remove(n4)

        cluster.stop_node(n2)
        shutil.rmtree(n2.data)
        give(n2, second)
        cluster.start_node(n2)
        cluster.wait_ready(deadline_s=60)
        wait_for_file(cluster, [n2], third)
        assert "core.root_keys.former" in n2.log_path.read_text()


def test_lost_member_can_be_removed_while_root_is_revoked(tmp_path):
    with Cluster(tmp_path) as cluster:
        node, _, lost = cluster.nodes
        cluster.start()
        cluster.wait_in_sync()
        assert run(node, f"key delete {ROOT_ACCESS_KEY} --yes --data {node.data}").exit_code == 0
        lost.kill()
        cluster.wait_ready(cluster.nodes[:2])
        assert run(node, "member remove n3", SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY).exit_code == 1

        removed = run(node, f"member remove n3 --data {node.data}")

        assert removed.exit_code == 0, removed.output
        assert rotate(node, f"--data {node.data}").access_key != ROOT_ACCESS_KEY
