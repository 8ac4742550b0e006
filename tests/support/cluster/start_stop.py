"""Starts and stops nodes, including storage nodes, and waits until they are ready."""

from tests.support.cluster.nodes import READY_S, Cluster
from tests.support.cluster.objects import until


def single_node(directory, bucket, **variables):
    with Cluster(directory, count=1, environment={"SOS_BUCKETS": bucket, **variables}) as cluster:
        (node,) = cluster.nodes
        cluster.start_node(node)
        until(lambda: '"core.ready"' in node.log_path.read_text(), "the node is ready", 60)
        yield node


def start_storage_node(cluster, name, *flags):
    node = cluster.new_node(name, join=cluster.nodes)
    node.flags = list(flags or ("--role", "storage"))
    cluster.start_node(node)
    return node


def rows_of(node):
    return {row["name"]: row for row in (node.status() or {}).get("members") or ()}


def wait_roles(cluster, node, **roles):
    def has_roles():
        return {name: row["role"] for name, row in rows_of(node).items()} == roles

    cluster.wait(has_roles, f"the roles are {roles}", deadline_s=READY_S)


def stop(cluster, *nodes):
    for node in nodes:
        assert cluster.stop_node(node) == 0


def start(cluster, *nodes):
    for node in nodes:
        cluster.start_node(node)
    cluster.wait_ready(nodes)
