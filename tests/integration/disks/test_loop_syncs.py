"""A serving node must not sync on an event loop, which would stop its heartbeats and requests."""

import os
import shutil

from tests.support.cluster import operator
from tests.support.cluster.disks import disk_ok, unmount, wait_state
from tests.support.cluster.membership import join
from tests.support.cluster.node_tls import wait_required
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import KIB, content, delete_ok, make_bucket, put_ok
from tests.support.faults import loop_syncs_site

EXEMPT = {
    "vote.save",  # No message may be sent before its term or vote is durable.
    # These run before the process serves.
    "lifecycle._become_member",
    "formation._advance",
    "components.open_gateway",
}


def test_serving_node_does_not_sync_on_its_event_loops(tmp_path):
    (site := tmp_path / "site").mkdir()
    (disk := tmp_path / "disk").mkdir()
    shutil.copy(loop_syncs_site.__file__, site / "sitecustomize.py")
    search_path = os.pathsep.join(filter(None, [str(site), os.environ.get("PYTHONPATH")]))
    with Cluster(tmp_path / "cluster", count=1) as cluster:
        (node,) = cluster.nodes
        node.prefix = ("env", f"PYTHONPATH={search_path}")
        cluster.start()
        make_bucket(node)
        for size_bytes in (KIB, 300 * KIB):
            put_ok(node, "key", content("key", size_bytes))
        delete_ok(node, "key")
        join(cluster, "n2")
        cluster.wait(lambda: not (node.data / "only-member").exists(), "n2 is a voter")
        wait_required(cluster)
        disk_ok(cluster, node, "add", str(disk))
        unmount(disk)
        wait_state(cluster, node, disk, "missing")
        operator.run_json(node, "key", "rotate-root", "--data", str(node.data))

        stacks = (site / "syncs").read_text().splitlines()
    assert any("vote.save" in stack for stack in stacks), "the core's syncs are not logged"
    assert {stack for stack in stacks if EXEMPT.isdisjoint(stack.split())} == set()
