"""Helpers for the tests of TLS between nodes."""


def tls_of(node):
    return node.status()["node_tls"]


def wait_required(cluster):
    def is_required():
        states = [(node.status() or {}).get("node_tls", {}).get("state") for node in cluster.nodes]
        return set(states) == {"required"}

    cluster.wait(is_required, "every node requires TLS", deadline_s=40)


def restart(cluster, node):
    assert cluster.stop_node(node) == 0
    cluster.start_node(node)
    cluster.wait_ready([node])


def exit_of(cluster, node):
    """Start ``node``, and return the code with which it exits by itself."""
    cluster.start_node(node)
    code = node.process.wait(timeout=40)
    node.process = None
    return code
