"""A cluster on small real file systems, and a client that fills it."""

from contextlib import ExitStack, contextmanager

from sos.base.features import LEVEL
from tests.support.cluster.drives import WAIT_S
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import MIB, content, make_bucket, put, until
from tests.support.faults import tmpfs

DISK_BYTES = 48 * MIB  # The reserve is 6 MiB.


@contextmanager
def small_cluster(directory, nodes=3, disk_bytes=DISK_BYTES):
    cluster = Cluster(directory, count=nodes, environment={"SOS_TEST_UNLINK_DELAY_S": "0.5"})
    with ExitStack() as stack:
        for node in cluster.nodes:
            node.data.mkdir()
            stack.enter_context(tmpfs.small_disk(node.data, disk_bytes))
        stack.enter_context(cluster).start()
        # These disks can fill before a new cluster adopts the level that keeps room for encoding.
        until(lambda: cluster.nodes[0].status()["level"] == LEVEL, "the newest level", WAIT_S)
        make_bucket(cluster.nodes[0])
        yield cluster


def fill(node, *sizes):
    """Store objects of each size until one is refused, and return them."""
    stored = {}
    for size in sizes:
        body = content("fill", size)
        while put(node, key := f"fill-{len(stored)}", body) == 200:
            stored[key] = body
    return stored
