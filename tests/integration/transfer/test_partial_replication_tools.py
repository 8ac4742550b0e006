"""Backup, restore, `sos verify` and `sos recover` while the replica count is a number."""

import pytest

from tests.support.cluster.balancing import is_balanced, replicas_by_name, set_replicas
from tests.support.cluster.membership import address_of
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    KIB,
    blobs_on_disk,
    catalog_view,
    check_all,
    check_disk,
    content,
    get_settled,
    make_bucket,
    put_ok,
    referenced_blobs,
    until,
)
from tests.support.cluster.operator import run_json
from tests.support.cluster.restores import back_up, sos

OBJECTS = {f"k{number}": content(f"k{number}", 20 * KIB) for number in range(30)}


def _has_two_replicas_of_all(node):
    records = referenced_blobs(node)
    return len(records) == len(OBJECTS) and all(len(one.holders) == 2 for one in records)


def _has_only_listed_files(node):
    listed = sum(
        any(holder.startswith(f"{node.name}@") for holder in record.holders)
        for record in referenced_blobs(node)
    )
    return len(list((node.data / "blobs").glob("??/*"))) == listed


def test_tools_work_with_two_replicas_on_three_nodes(tmp_path):
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    with Cluster(tmp_path / "old", environment={"SOS_TEST_UNLINK_DELAY_S": "0.2"}) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        make_bucket(node)
        cluster.wait_in_sync()
        run_json(node, "cluster", "set", "replicas", "2", "--yes")
        for key, body in OBJECTS.items():
            put_ok(node, key, body)
        until(lambda: _has_two_replicas_of_all(node), "each blob has two replicas", 60.0)
        # The first uploads may still get three replicas, and verify also counts a surplus file.
        until(lambda: _has_only_listed_files(node), "the surplus replicas are deleted", 60.0)
        back_up(node, tmp_path / "backup")
        for one in cluster.nodes:
            cluster.stop_node(one)

        verified = sos("verify", node.data)

        elsewhere = sum(
            not any(holder.startswith(f"{node.name}@") for holder in record.holders)
            for record in referenced_blobs(node)
        )
        assert verified.returncode == (3 if elsewhere else 0), verified.stdout
        recovered = sos("recover", node.data, "--only", node.name, "--yes")
        assert f"the bytes of {elsewhere} objects" in recovered.stdout + recovered.stderr
        cluster.start_node(node)
        cluster.wait_ready([node])
        put_ok(node, "after", OBJECTS["k0"])
        assert get_settled(node, "after").body == OBJECTS["k0"]
        until(lambda: node.status()["damaged_blobs"] == elsewhere, "losses are listed", 60.0)

    _check_restore(tmp_path / "backup", tmp_path / "new")


@pytest.mark.timeout(600)  # Five nodes start, and the drops wait for the backup's hold.
@pytest.mark.long
def test_backup_during_a_rebalancing_restores_every_object(tmp_path):
    """The backup begins as five nodes go from full replication to three replicas."""
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    environment = {"SOS_TEST_UNLINK_DELAY_S": "0.2", "SOS_TEST_COMPARE_PERIOD_S": "20"}
    with Cluster(tmp_path / "old", count=5, environment=environment) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        make_bucket(node)
        for key, body in OBJECTS.items():
            put_ok(node, key, body)
        cluster.wait_in_sync()
        set_replicas(node, 3)
        back_up(node, tmp_path / "backup")

        def has_three_files_of_all():
            return sum(len(blobs_on_disk(one)) for one in cluster.nodes) == 3 * len(OBJECTS)

        until(lambda: is_balanced(node), "each blob is on its targets", 120.0)
        until(has_three_files_of_all, "the surplus files are unlinked", 120.0)
        emptiest = min(cluster.nodes, key=lambda one: replicas_by_name(node)[one.name])
        back_up(emptiest, tmp_path / "settled")
        cluster.stop_node(emptiest)
        verified = sos("verify", emptiest.data)
        assert verified.returncode == 3, verified.stdout

    _check_restore(tmp_path / "backup", tmp_path / "new")
    checked = sos("backup", "verify", tmp_path / "settled")
    assert checked.returncode == 0, checked.stdout + checked.stderr


def _check_restore(backup, directory):
    with Cluster(directory, count=1) as cluster:
        (node,) = cluster.nodes
        restored = sos("restore", backup, "--data", node.data)
        assert restored.returncode == 0, restored.stderr
        node.origin = ("--listen", address_of(node))
        cluster.start()

        assert run_json(node, "cluster", "show")["replicas"] == "all"
        with catalog_view(node) as view:
            assert not view.holder_index().is_partial
        assert check_disk(node) == len(OBJECTS)
        check_all(cluster, OBJECTS)
