"""Nodes on which every call for one blob's file fails, as with a bad sector under its inode."""

import pytest

from tests.support.cluster.disks import disk_flags, run_sos, store_objects, wait_state
from tests.support.cluster.fragments import (
    QUICK_UNLINKS,
    files_of,
    holder_of,
    record_of,
    start_encoding,
    wait_encoded,
)
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    BUCKET,
    MIB,
    blob_file,
    blob_of,
    check_all,
    get,
    make_bucket,
    request,
    until,
)
from tests.support.faults.capabilities import needs
from tests.support.faults.strace import with_damaged_inodes

pytestmark = [needs("strace"), pytest.mark.timeout(300)]
WAIT_S = 45


def ask(cluster, node, *words):
    return run_sos(cluster, node, *words, "--admin", f"127.0.0.1:{node.admin_port}")


def test_single_node_reports_the_blob_and_serves_the_rest(tmp_path):
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        make_bucket(node)
        objects = store_objects(node, "key", 3)
        node.prefix = with_damaged_inodes(blob_file(node, blob_of(node, "key0")))
        node.kill()
        del objects["key0"]

        cluster.start()

        until(lambda: node.status()["damaged_blobs"] == 1, "the blob is reported", WAIT_S)
        assert node.status()["health"] != "healthy"
        assert "blobs-are-damaged" in ask(cluster, node, "doctor").stdout
        scrub = ask(cluster, node, "scrub", "--now")
        assert scrub.returncode == 1
        assert "key0" in scrub.stdout + scrub.stderr
        assert get(node, "key0").status == 500
        check_all(cluster, objects | store_objects(node, "new", 1))
        assert request(node, "DELETE", f"/{BUCKET}/key0").status == 204
        until(lambda: node.status()["health"] == "healthy", "the node is healthy", WAIT_S)
        assert cluster.stop_node(node) == 0


def test_replicas_and_fragments_are_repaired(tmp_path):
    disk = tmp_path / "disk"
    with Cluster(tmp_path, environment=QUICK_UNLINKS) as cluster:
        first, second, third = cluster.nodes
        second.flags = disk_flags(disk)
        cluster.start()
        make_bucket(first)
        objects = store_objects(first, "replicated", 1) | store_objects(first, "encoded", 1, MIB)
        start_encoding(first, "2+1")
        wait_encoded(cluster, "2+1")
        cluster.wait_in_sync()
        fragment = next(
            fragment
            for fragment in record_of(first, "encoded0").fragments
            if holder_of(cluster, fragment) is second
        )
        replicas = files_of(cluster, blob_of(first, "replicated0"))
        damaged = [
            *(path for path in replicas if not path.is_relative_to(third.data)),
            *files_of(cluster, fragment.blob),
        ]
        assert len(damaged) == 3
        for node in (first, second):
            cluster.stop_node(node)
            node.prefix = with_damaged_inodes(
                *(path for path in damaged if path.parents[1] in node.blob_directories)
            )
            cluster.start_node(node)
            cluster.wait_ready([node])

        check_all(cluster, objects)
        for node in (first, second):
            scrub = ask(cluster, node, "scrub", "--now")
            assert scrub.returncode == 0, scrub.stdout + scrub.stderr

        until(lambda: first.status()["health"] == "healthy", "the cluster is healthy", WAIT_S)
        wait_state(cluster, second, disk, "active")
        cluster.stop_node(third)
        check_all(cluster, objects)
        assert cluster.stop_node(first) == 0
        verified = run_sos(cluster, first, "verify", str(first.data))
        # The directory is intact, but has only one fragment of the encoded object.
        assert verified.returncode == 3, verified.stdout
        assert "not a valid blob name" not in verified.stdout
