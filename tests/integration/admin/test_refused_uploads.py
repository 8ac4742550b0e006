"""Doctor names a real node that refuses all uploads, whichever node is asked."""

import json
from contextlib import ExitStack, contextmanager

from sos.base.limits import KIB
from tests.support.cluster import operator
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import blobs_on_disk, content, make_bucket, put, put_ok, until
from tests.support.faults.budget_probes import WAIT_S, without_collector

BODY = content("body", 300 * KIB)
SHORT_WAITS = (
    ("sos.s3.upload_health", "DURATION_S_MIN", 1),
    ("sos.s3.upload_health", "CHECK_S", 0.3),
    ("sos.blob.upload_memory", "BODY_IDLE_S_MAX", 0.1),
)


def findings(node):
    done = operator.run(node, "doctor", "--json")
    return [row for row in json.loads(done.stdout) if "upload" in row["what"]]


@contextmanager
def refusing(probes, node, *fault):
    """Let one client fail and give up. Inline bodies still succeed."""
    with ExitStack() as stack:
        for constant in SHORT_WAITS:
            stack.enter_context(probes.constant([node], *constant))
        stack.enter_context(probes.fault([node], *fault))
        assert put(node, "large", BODY) == 503
        put_ok(node, "inline", b"small")
        yield


def test_every_node_names_the_refusing_one_until_it_recovers(tmp_path):
    with Cluster(tmp_path) as cluster, without_collector(cluster) as probes:
        cluster.start()
        leader = cluster.leader()
        make_bucket(leader)
        stuck = next(node for node in cluster.nodes if node is not leader)

        with refusing(probes, stuck, "exhaust_upload_memory"):
            for node in cluster.nodes:
                (finding,) = until(lambda node=node: findings(node), "doctor sees it", WAIT_S)
                assert (finding["severity"], finding["code"]) == ("broken", "node-refuses-uploads")
                assert f"{stuck.name} has refused every upload above 16 KiB" in finding["what"]
                assert "timed out waiting for disks" in finding["what"]
                assert node.status()["health"] == "degraded"

        until(lambda: not any(map(findings, cluster.nodes)), "the finding ends", WAIT_S)
        until(lambda: not any(map(blobs_on_disk, cluster.nodes)), "trials leave nothing", WAIT_S)
        assert put(stuck, "large", BODY) == 200
