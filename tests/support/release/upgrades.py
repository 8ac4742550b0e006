"""Starts clusters of the previous release, upgrades their nodes, and verifies them."""

import json
from contextlib import contextmanager
from types import SimpleNamespace

from sos import __version__
from tests.support.cluster import backups
from tests.support.cluster.fragments import QUICK_UNLINKS, WAIT_S
from tests.support.cluster.nodes import MASTER_KEY, REPOSITORY, Cluster, TestNode
from tests.support.cluster.objects import until


def check_release(node, program):
    status = until(node.status, f"{node.name} has a status", WAIT_S)
    assert status["version"] == (__version__ if program == REPOSITORY else "0.9.0")


@contextmanager
def running_cluster(directory, program, *, count=1, master_key=MASTER_KEY):
    environment = QUICK_UNLINKS | {"SOS_MASTER_KEY": master_key}
    with Cluster(directory, count=count, environment=environment) as cluster:
        for node in cluster.nodes:
            node.program = program
        cluster.start(ready_s=WAIT_S)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        for node in cluster.nodes:
            check_release(node, program)
        yield cluster


def stop(cluster, node):
    assert cluster.stop_node(node, deadline_s=WAIT_S) == 0


def stop_and_verify(cluster):
    for node in cluster.nodes:
        stop(cluster, node)
    for node in cluster.nodes:
        done = backups.run("verify", node.data, "--json")
        report = json.loads(done.stdout)
        assert (report["clean"], done.returncode) == (True, 3 if report["unavailable_blobs"] else 0)


def start_upgraded(cluster, node):
    node.program = REPOSITORY
    cluster.start_node(node)
    cluster.wait_ready(deadline_s=WAIT_S)
    cluster.wait_in_sync(deadline_s=WAIT_S)
    check_release(node, REPOSITORY)


@contextmanager
def running_drives(machine, *, ready=3):
    """Yield the drives as a cluster. All its nodes have the machine's common addresses."""
    machine.variables |= QUICK_UNLINKS
    ports = {"s3_port": machine.s3_port, "admin_port": machine.s3_port + 1, "node_port": 0}
    nodes = [TestNode(name=drive.name, data=drive, **ports) for drive in machine.drives]
    with machine.running():
        machine.wait_ready(ready)
        yield SimpleNamespace(nodes=nodes)


def wait_level(node, level):
    until(lambda: (node.status() or {}).get("level") == level, f"level {level}", WAIT_S)


@contextmanager
def site(directory, release=None):
    """Start a single node that runs ``release``."""
    with Cluster(directory, count=1) as cluster:
        cluster.nodes[0].program = release or REPOSITORY
        cluster.start()
        yield cluster
