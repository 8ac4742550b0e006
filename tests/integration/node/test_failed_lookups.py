"""A disk error in the lookup of a node's file is reported as such, never as the file's absence."""

import json
import os
import subprocess

import pytest

from sos.base.errors import EXIT_DISK
from sos.config.drive_paths import RECORD_NAME, STORE_NAME, UNFINISHED_CONVERSION
from tests.support.cluster.membership import run_sos
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import MIB, check_all, content, make_bucket, put_ok
from tests.support.faults.capabilities import needs
from tests.support.faults.strace import only_path, with_damaged_inodes

pytestmark = needs("strace")
NAMES = ["catalog/current", "journal/vote", "identity"]
KEPT = content("kept", 2 * MIB)


@pytest.fixture
def stopped(tmp_path):
    """A stopped single node, whose object must still be there after the test."""
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        make_bucket(node)
        put_ok(node, "kept", KEPT)
        assert cluster.stop_node(node) == 0
        yield cluster
        if node.process is not None and node.process.poll() is None:  # It has not refused.
            cluster.stop_node(node)
        node.process = None
        node.prefix = ()
        cluster.start()
        check_all(cluster, {"kept": KEPT})


def failing_lookups(node, name, *, first=1):
    """Return a command prefix under which each process fails its lookups from the ``first`` on."""
    only = ("--seccomp-bpf", "-o", os.devnull, *only_path(node.data, name))
    rule = ("-e", "trace=%%stat", "-e", f"inject=%%stat:error=EIO:when={first}+")
    return ("strace", "-D", "-f", *only, *rule)


@pytest.mark.parametrize("name", NAMES)
def test_start_reports_a_disk_that_fails_after_the_check_of_the_inodes(stopped, name):
    (node,) = stopped.nodes
    node.prefix = failing_lookups(node, name, first=2)

    stopped.start_node(node)

    assert node.process.wait(timeout=30) == EXIT_DISK, node.log_tail()
    assert "Traceback" not in node.log_path.read_text()


def test_start_does_not_overlook_an_unfinished_conversion(stopped):
    (node,) = stopped.nodes
    marker = node.data / UNFINISHED_CONVERSION
    marker.parent.mkdir()
    marker.touch()
    node.prefix = failing_lookups(node, UNFINISHED_CONVERSION)

    stopped.start_node(node)

    assert node.process.wait(timeout=30) == EXIT_DISK, node.log_tail()
    assert "Traceback" not in node.log_path.read_text()
    marker.unlink()


@pytest.mark.parametrize("name", NAMES)
def test_recover_changes_nothing_after_a_disk_error(stopped, name):
    (node,) = stopped.nodes
    prefix = failing_lookups(node, name)

    done = run_sos("recover", str(node.data), "--only", node.name, "--yes", prefix=prefix)

    assert done.returncode != 0, done.stdout
    assert "Input/output error" in done.stderr
    assert "Traceback" not in done.stderr
    assert not (node.data / "quarantine").exists()


@pytest.mark.parametrize("name", NAMES)
def test_verify_names_the_disk_error(stopped, name):
    (node,) = stopped.nodes

    done = run_sos("verify", str(node.data), prefix=failing_lookups(node, name))

    assert done.returncode != 0
    assert "Input/output error" in done.stdout + done.stderr
    assert "missing" not in done.stdout
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize(
    ("name", "code"), [("identity", 1), (RECORD_NAME, 1), (STORE_NAME, 2), ("", 2)]
)
def test_verify_reports_a_failing_drive_and_checks_the_others(stopped, tmp_path, name, code):
    (node,) = stopped.nodes
    failing = tmp_path / "failing"
    if name == STORE_NAME:
        (failing / name).mkdir(parents=True)
    else:
        subprocess.run(["cp", "-a", node.data, failing], check=True)
    prefix = with_damaged_inodes(failing / name)

    done = run_sos("verify", "--json", str(failing), str(node.data), prefix=prefix)

    assert done.returncode == code, done.stderr
    first, second = json.loads(done.stdout)["directories"]
    assert "Input/output error" in str(first)
    assert second["clean"]


def test_commands_name_the_error_of_a_damaged_inode(stopped):
    (node,) = stopped.nodes
    (segment, *_) = (node.data / "journal").glob("*.seg")

    prefix = with_damaged_inodes(node.data / "identity")
    served = run_sos("config", "check", str(node.data), prefix=prefix)
    verified = run_sos("verify", str(node.data), prefix=with_damaged_inodes(segment))

    assert (served.returncode, "I/O errors" in served.stderr) == (EXIT_DISK, True), served.stderr
    assert verified.returncode == 1, verified.stderr
    assert "Input/output error" in verified.stdout
    assert "Traceback" not in verified.stderr
