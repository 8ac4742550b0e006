"""A rolling upgrade from 0.9.0 under load, with every kind of S3 data.

The test sees only what users and other nodes see, so it does not depend on the source layout.
"""

import json
import sys
import time
from contextlib import closing

import pytest

from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import check_digests
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.release.features import Clients, Dataset, admin, run_sos
from tests.support.release.load import LOAD_BUCKET, under_load


def restart(cluster, node, tree):
    assert cluster.stop_node(node) == 0
    cluster.leader()
    node.program = tree
    cluster.start_node(node)
    cluster.wait_ready()
    cluster.wait_in_sync()


def check_answers(dataset, node, expected):
    for request, found in dataset.read(node).items():
        assert found == expected[request], (node.name, request)


def check_same_result(before, now):
    """The same requests store the same data, whichever release encodes and applies them."""
    (old_dataset, old_answers), (dataset, answers) = before, now
    for (request, found), expected in zip(answers.items(), old_answers.values(), strict=True):
        assert dataset.comparable(found) == old_dataset.comparable(expected), request


def check_admin_commands(cluster, tree, node):
    """The commands of one release work at a node of the other. ``Dataset.write`` runs the rest."""
    names = [member.name for member in cluster.nodes]
    assert admin(tree, node, "status", "--json")["node"] == node.status()["node"]
    assert node.name in admin(tree, node, "status")
    assert sorted(row["name"] for row in admin(tree, node, "member", "list", "--json")) == names
    assert "before" in admin(tree, node, "account", "list")
    assert "reader" in admin(tree, node, "key", "list")
    admin(tree, node, "scrub", "--now")
    for host in ("localhost", node.host):
        admin(tree, node, "member", "move", node.name, f"{host}:{node.node_port}")
    wait_for_doctor(cluster, tree, node)


def wait_for_doctor(cluster, tree, node):
    """After a restart, doctor fails until the members have probed each other's blob ports."""

    def is_healthy():
        done = run_sos(tree, "doctor", "--admin", f"{node.host}:{node.admin_port}")
        assert not done.stderr
        if done.returncode != 0:
            sys.stdout.write(done.stdout)
            time.sleep(2)
        return done.returncode == 0

    cluster.wait(is_healthy, "doctor finds no problem", deadline_s=60)


@pytest.mark.timeout(600)
def test_every_feature_survives_a_rolling_upgrade(tmp_path):
    (tmp_path / "old").mkdir()
    old = checkout(RELEASE_0_9_0, tmp_path / "old")
    with Cluster(tmp_path) as cluster, closing(Clients()) as clients:
        for node in cluster.nodes:
            node.program = old
        cluster.start()
        old_leader = cluster.leader()
        first, second = (node for node in cluster.nodes if node is not old_leader)
        root_clients = [clients.of(node) for node in cluster.nodes]
        root_clients[0].create_bucket(Bucket=LOAD_BUCKET)
        acknowledged, recorded = {}, []

        def store(name, node, tree):
            """Write through ``node``, and record what the last old node answers."""
            dataset = Dataset(name, clients)
            dataset.write(node, tree)
            recorded.append((dataset, dataset.read(old_leader)))
            check_same_result(recorded[0], recorded[-1])
            check_digests(cluster)

        store("before", first, old)

        with under_load(root_clients, acknowledged):
            restart(cluster, first, REPOSITORY)
        store("new-node-old-leader", first, old)
        check_answers(recorded[-1][0], first, recorded[-1][1])

        with under_load(root_clients, acknowledged):
            restart(cluster, second, REPOSITORY)
            restart(cluster, old_leader, old)  # A node of the new release takes the lead.
        store("old-node-new-leader", old_leader, REPOSITORY)
        store("new-node-new-leader", second, REPOSITORY)
        check_admin_commands(cluster, old, first)
        check_admin_commands(cluster, REPOSITORY, old_leader)
        listings = [(kind, "list", "--json") for kind in ("key", "account")]
        listed = [admin(old, old_leader, *command) for command in listings]

        with under_load(root_clients, acknowledged):
            restart(cluster, old_leader, REPOSITORY)
        for node, s3 in zip(cluster.nodes, root_clients, strict=True):
            for dataset, expected in recorded:
                check_answers(dataset, node, expected)
            for key, body in acknowledged.items():
                assert s3.get_object(Bucket=LOAD_BUCKET, Key=key)["Body"].read() == body, key
        for command, old_rows in zip(listings, listed, strict=True):
            new_rows = admin(REPOSITORY, old_leader, *command)
            for old_row, new_row in zip(old_rows, new_rows, strict=True):
                assert {name: new_row[name] for name in old_row} == old_row
        for dataset, _ in recorded:
            dataset.resume(first)
        check_digests(cluster)

        wait_for_doctor(cluster, REPOSITORY, first)
        assert cluster.stop_node(old_leader) == 0
        verified = run_sos(REPOSITORY, "verify", old_leader.data, "--json")
        assert verified.returncode == 0, verified.stdout + verified.stderr
        assert json.loads(verified.stdout)["clean"]
