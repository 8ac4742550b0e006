"""Starts clusters of earlier releases, upgrades their nodes, and mirrors between releases."""

import json
from contextlib import ExitStack, chdir, contextmanager
from types import SimpleNamespace

from sos import __version__
from tests.support.cluster import backups
from tests.support.cluster.fragments import QUICK_UNLINKS, WAIT_S
from tests.support.cluster.nodes import MASTER_KEY, REPOSITORY, Cluster, TestNode
from tests.support.cluster.objects import until
from tests.support.cluster.operator import run_json


def check_release(node, program):
    status = until(node.status, f"{node.name} has a status", WAIT_S)
    assert status["version"] == (__version__ if program == REPOSITORY else "0.6.0")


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
def running_drives(machine, program, *, ready=3):
    """Yield the drives as a cluster. All its nodes have the machine's common addresses."""
    machine.variables |= QUICK_UNLINKS
    ports = {"s3_port": machine.s3_port, "admin_port": machine.s3_port + 1, "node_port": 0}
    nodes = [TestNode(name=drive.name, data=drive, **ports) for drive in machine.drives]
    with ExitStack() as stack:
        with chdir(program):
            prefix = () if program == REPOSITORY else ("env", "--unset=SOS_ALLOW_SHARED_DISKS")
            stack.enter_context(machine.running(prefix=prefix))  # 0.6.0 lacks that setting.
        machine.wait_ready(ready)
        check_release(nodes[0], program)
        yield SimpleNamespace(nodes=nodes)


def wait_mirrored(target, bucket):
    run_json(target, "mirror", "wait", bucket, "--timeout", f"{WAIT_S:.0f}s")


def add_mirror(target, bucket, url):
    backups.succeed("mirror", "create", bucket, "--from", url, *backups.admin(target))


def upgrade(cluster, node):
    assert cluster.stop_node(node) == 0
    node.program = REPOSITORY
    node.environment["SOS_NODE_TLS"] = "off"  # Requiring TLS would raise the level.
    cluster.start_node(node)
    cluster.wait_ready()
    cluster.wait_in_sync()


def wait_level(node, level):
    until(lambda: (node.status() or {}).get("level") == level, f"level {level}", WAIT_S)


@contextmanager
def site(directory, release=None):
    """Start a single node that runs ``release``."""
    with Cluster(directory, count=1) as cluster:
        cluster.nodes[0].program = release or REPOSITORY
        cluster.start()
        yield cluster
