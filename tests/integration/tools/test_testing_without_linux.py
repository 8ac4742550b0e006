"""The fixtures and the demo where the supervisor cannot run, on the stand-in for macOS."""

import os
import re
import signal
import socket

import pytest

from sos.host.process.running import is_alive
from tests.support.cluster.nodes import REPOSITORY, free_ports
from tests.support.platforms.macos import MacOs
from tests.support.user_project import Project, descendants
from tests.support.waiting import wait

ONE_NODE = """
import pytest
from sos.testing import Cluster, ClusterError

def test_data_survives_a_kill(sos_s3, sos_node):
    sos_s3.create_bucket(Bucket="data")
    sos_s3.put_object(Bucket="data", Key="key", Body=bytes(300_000))
    sos_node.kill(0)
    sos_node.start(0)
    assert sos_s3.get_object(Bucket="data", Key="key")["Body"].read() == bytes(300_000)

def test_faults_are_refused(sos_s3, sos_node):
    for fault in (sos_node.pause, sos_node.resume, sos_node.drop_next_response):
        with pytest.raises(ClusterError, match="^fault injection needs Linux"):
            fault(0)
    with pytest.raises(ClusterError, match="several nodes needs Linux"), Cluster():
        pass
    assert sos_s3.list_buckets()["Buckets"] == []

def test_cluster(sos_cluster):
    pass
"""

PRINTS_FINAL_LOG = """
import glob
from sos.testing import Cluster

with Cluster(1) as cluster:
    cluster._replace_single_node()
    log = open(*glob.glob("sos-testing-*/*.log"))
print(log.read())
"""

HANGS = """
import pathlib, threading

def test_hangs(sos_s3):
    pathlib.Path("ready").touch()
    threading.Event().wait(100)
"""


@pytest.fixture
def macos(tmp_path):
    return MacOs(tmp_path)


@pytest.mark.parametrize("arguments", [(), ("-n", "2")], ids=["serial", "xdist"])
def test_one_node_runs_and_clusters_are_skipped(macos, tmp_path, arguments):
    project = Project(tmp_path)
    output = project.run(ONE_NODE, "-rsfE", *arguments, **macos.variables)
    assert re.search(r"^2 passed, 1 skipped in", output, re.MULTILINE), output
    assert "sos_cluster needs Linux" in output
    assert not project.leftovers()


def test_node_closes_its_catalog_before_its_files_are_removed(macos, tmp_path):
    """On macOS, only that releases LMDB's named semaphores."""
    macos.variables["TMPDIR"] = str(tmp_path)
    done = macos.python("-c", PRINTS_FINAL_LOG)
    assert done.stdout.count('"core.stopped"') == 2, done.stderr


def test_killed_pytest_leaves_no_process_or_file(macos, tmp_path):
    project = Project(tmp_path)
    with project.start(HANGS, **macos.variables) as process:
        try:
            wait(lambda: (tmp_path / "ready").exists() or process.poll() is not None)
            assert process.poll() is None, process.stdout.read()
            pids = descendants(process.pid)
            assert pids
            assert project.leftovers()
        finally:
            os.killpg(process.pid, signal.SIGKILL)
    wait(lambda: not any(map(is_alive, pids)))
    assert not project.leftovers()


def test_walkthrough_passes_on_one_node(macos):
    program = (
        "import sys, demo; from sos.cli.trials.demo import run_demo; "
        "sys.exit(run_demo(s3_port={}, admin_port={}, walk=demo.Walkthrough(once=True)))"
    )
    done = macos.python("-c", program.format(*free_ports(2)), cwd=REPOSITORY / "scripts")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "every file is still there" in done.stdout
    assert not os.path.exists(re.search("data in (.*)", done.stdout)[1])


@pytest.mark.parametrize(("nodes", "advice"), [(1, "--s3-port"), (3, "needs Linux")])
def test_refused_demo_gives_advice_and_leaves_nothing(macos, tmp_path, nodes, advice):
    s3, admin = free_ports(2)
    with socket.create_server(("127.0.0.1", s3)):
        ports = ("--s3-port", s3, "--admin-port", admin)
        done = macos.run("demo", "--nodes", nodes, "--data", "demo", *ports)
    assert re.fullmatch(f"sos: .*{advice}.*\n", done.stderr)
    assert (done.returncode, (tmp_path / "demo").exists()) == (2, False)
