"""The commands that need no running store."""

import json

from tests.support.cluster.nodes import CLUSTER_KEY, ROOT_ACCESS_KEY, Cluster
from tests.support.release.interface.observer import Operator


def run(observer):
    observer.run("version")
    observer.run("help", "bucket")
    observer.run("completion", "bash")
    observer.run("config check", observer.directory / "data", SOS_ROOT_ACCESS_KEY=ROOT_ACCESS_KEY)
    with Cluster(observer.directory, count=1) as cluster:  # It only supplies the addresses.
        (node,) = cluster.nodes
        # Without this file, the demo would pick a node port outside the range of this test run.
        observer.file(
            "demo.json", json.dumps({"cluster_key": CLUSTER_KEY, "ports": [node.node_port]})
        )
        ports = ("--s3-port", node.s3_port, "--admin-port", node.admin_port)
        flags = ("--nodes=1", "--data", observer.directory, *ports)
        with observer.running("demo", *flags, SOS_ROOT_ACCESS_KEY=ROOT_ACCESS_KEY) as output:
            admin = Operator(observer, cluster, node)
            admin.wait(lambda: "secret key" in output.read_text(), "the demo prints its keys")
            admin.run_until_success("doctor")
