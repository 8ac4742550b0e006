"""A single node that runs with ``--https true``."""

from contextlib import contextmanager
from pathlib import Path

from sos.config.https_files import HttpsFiles
from tests.support.cluster.admin_https import HttpsNode
from tests.support.cluster.nodes import Cluster


@contextmanager
def generated_https_node(directory, *flags):
    with Cluster(directory, count=1, flags=["--https=true", *flags]) as cluster:
        node = cluster.nodes[0]
        ca, _, server = map(Path, HttpsFiles.of(str(node.data)))
        served = HttpsNode(node, ca, server, server)
        cluster.start_node(node)
        cluster.wait(
            lambda: ca.exists() and served.get("/readyz")[0] == 200, "readiness", deadline_s=60
        )
        yield served
