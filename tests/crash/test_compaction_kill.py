"""Kills a real node at each failpoint of catalog compaction, on a nearly full disk."""

import signal
from pathlib import Path

from sos.host.storage.disk import free_bytes
from tests.support.cluster.nodes import READY_S, Cluster, TestNode
from tests.support.cluster.objects import (
    KIB,
    MIB,
    check_all,
    content,
    delete_ok,
    make_bucket,
    put_ok,
)
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs

pytestmark = needs("tmpfs")
POINTS = ("catalog.compact.copied", "install.before_swap", "install.after_swap")


def _catalog_bytes(node: TestNode) -> int:
    return sum(path.stat().st_size for path in node.data.glob("catalog/**/*.mdb"))


def _leave_free_pages(cluster: Cluster, node: TestNode) -> dict[str, bytes]:
    """Write inline objects, delete most of them, stop the node and return the remaining ones."""
    cluster.start()
    make_bucket(node)
    stored = {f"k{n}": content(f"k{n}", 16 * KIB) for n in range(300)}
    for key, body in stored.items():
        put_ok(node, key, body)
    for key in list(stored)[3:]:
        delete_ok(node, key)
        del stored[key]
    assert cluster.stop_node(node) == 0
    return stored


def test_catalog_compaction_resumes_after_each_kill(tmp_path: Path) -> None:
    """P1: each start finds a complete catalog, and the old and partial files are freed."""
    cluster = Cluster(tmp_path, count=1)
    (node,) = cluster.nodes
    node.data.mkdir()
    with tmpfs.small_disk(node.data, 32 * MIB), cluster:
        stored = _leave_free_pages(cluster, node)
        before_bytes = _catalog_bytes(node)
        (node.data / "foreign").write_bytes(bytes(free_bytes(node.data) - 3 * MIB))

        for point in POINTS:
            node.environment["SOS_FAILPOINTS"] = f"{point}=kill"
            cluster.start_node(node)
            assert node.process is not None
            assert node.process.wait(timeout=READY_S) == 128 + signal.SIGKILL, point
            node.process = None
        del node.environment["SOS_FAILPOINTS"]
        cluster.start()

        check_all(cluster, stored)
        assert _catalog_bytes(node) < before_bytes / 2
        put_ok(node, "large", content("large", MIB))
