"""`sos serve` as a real process: startup, shutdown, startup errors and process crashes."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from copy import replace
from pathlib import Path

import pytest

from sos.base.errors import EXIT_DISK
from tests.support.cluster.nodes import (
    READY_S,
    ROOT_SECRET_KEY,
    Cluster,
    TestNode,
    child_pids,
    command_line,
    is_alive,
)

pytestmark = pytest.mark.new_interpreters


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A shared running cluster. Every test must leave it healthy."""
    with Cluster(tmp_path_factory.mktemp("cluster")) as running:
        running.start()
        yield running


def _startup_error(cluster: Cluster, node: TestNode, *, deadline_s: float = 30.0) -> str:
    """Start a node that must refuse to run, and return its one-line error."""
    log_size = node.log_path.stat().st_size if node.log_path.exists() else 0
    cluster.start_node(node)
    assert node.process is not None
    code = node.process.wait(timeout=deadline_s)
    node.process = None
    assert code != 0
    log = node.log_path.read_bytes()[log_size:].decode()
    assert "Traceback" not in log
    output = [line for line in log.splitlines() if line.startswith("sos: ")]
    assert len(output) == 1, log
    return output[0]


def test_every_node_is_ready_and_shows_the_same_cluster(cluster: Cluster) -> None:
    """/healthz and /readyz succeed, and /status describes the same cluster on every node."""
    statuses = [node.status() for node in cluster.nodes]

    assert all(node.admin("/healthz") == (200, "ok\n") for node in cluster.nodes)
    assert all(status is not None and status["ready"] for status in statuses)
    assert len({s["cluster_id"] for s in statuses if s}) == 1
    assert len({s["leader"] for s in statuses if s}) == 1
    for status in statuses:
        assert status is not None
        assert [m["name"] for m in status["members"]] == ["n1", "n2", "n3"]
        assert all(m["reachable"] and m["voter"] for m in status["members"])
        for field in (
            *("term", "commit_index", "applied_index"),
            *("blobs_at_risk", "unreachable_blobs", "quorum_impossible"),
        ):
            assert field in status


def test_metrics_show_every_process(cluster: Cluster) -> None:
    """/metrics uses the Prometheus format and includes the gateways."""
    with pytest.raises(urllib.error.HTTPError) as refused:
        # This unsigned request gets 403 and is counted.
        urllib.request.urlopen(cluster.nodes[0].endpoint)
    refused.value.close()
    code, text = cluster.nodes[0].admin("/metrics")
    assert code == 200
    assert 'sos_raft_term{process="core"}' in text
    assert 'process="gateway-0"' in text


def test_unknown_routes_and_methods_are_refused(cluster: Cluster) -> None:
    """The admin server rejects unknown routes and unsigned requests for protected routes."""
    node = cluster.nodes[0]
    assert node.admin("/nothing")[0] == 404
    assert node.admin("/keys")[0] == 403


def test_no_secret_is_visible_from_outside(cluster: Cluster) -> None:
    """Files have mode 0600 or 0700. Logs and child arguments and environments hold no secret."""
    node = cluster.nodes[0]
    assert node.process is not None
    secrets = [ROOT_SECRET_KEY.encode(), b"test-cluster-key"]
    for pid in child_pids(node.process.pid):
        for name in ("cmdline", "environ"):
            text = Path(f"/proc/{pid}/{name}").read_bytes()
            assert not any(secret in text for secret in secrets)
    assert node.log_path.exists()
    assert not any(secret in node.log_path.read_bytes() for secret in secrets)
    for path in node.data.rglob("*"):
        mode = path.lstat().st_mode & 0o777
        if not path.is_symlink():
            assert mode & 0o077 == 0, f"{path} has mode {mode:o}"


def test_dead_gateway_is_replaced_while_its_port_stays_bound(cluster: Cluster) -> None:
    """The supervisor restarts a killed gateway. The S3 port stays bound and the core keeps
    running.
    """
    node = cluster.nodes[1]
    before = node.children()
    os.kill(before["gateway-0"], signal.SIGKILL)

    def replaced() -> bool:
        now = node.children()
        return now.get("gateway-0") not in (None, before["gateway-0"])

    cluster.wait(replaced, "a new gateway runs", deadline_s=5)
    assert node.children()["core"] == before["core"]
    with pytest.raises(OSError, match="Address already in use"):
        _bind(node.s3_port)


def _bind(port: int) -> None:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", port))


def test_second_node_on_one_data_directory_is_refused(cluster: Cluster, tmp_path: Path) -> None:
    """A second node on the same data directory exits with an error, and the first keeps running."""
    first = cluster.nodes[0]
    with Cluster(tmp_path, count=1) as other:
        duplicate = other.nodes[0]
        duplicate.data = first.data
        moved = TestNode(
            name="n1",
            data=first.data,
            node_port=duplicate.node_port,
            s3_port=duplicate.s3_port,
            admin_port=duplicate.admin_port,
        )
        log_before = first.log_path.read_bytes()
        other.start_node(moved)
        assert moved.process is not None
        assert moved.process.wait(timeout=30) != 0
        output = first.log_path.read_bytes()[len(log_before) :].decode()
        assert "is in use by another process" in output
    assert first.is_ready()


def test_node_exits_if_join_names_the_wrong_ports(cluster: Cluster, tmp_path: Path) -> None:
    """If `--join` names the S3, admin and blob ports, the node exits instead of waiting forever."""
    first = cluster.nodes[0]
    ports = (first.s3_port, first.admin_port, first.node_port + 1)
    with Cluster(tmp_path, count=1) as other:
        new = other.new_node("n4", join=[replace(first, node_port=port) for port in ports])

        assert "--join takes the node ports" in _startup_error(other, new)


def test_no_process_outlives_its_parent(tmp_path: Path) -> None:
    """A SIGKILL of the supervisor ends the core and the gateways, even a suspended gateway."""
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        assert node.process is not None
        children = node.children()
        assert set(children) == {"core", "gateway-0", "admin"}
        os.kill(children["gateway-0"], signal.SIGSTOP)
        node.kill()  # This asserts that the children have exited.


def test_node_exits_with_the_code_of_its_dead_core(tmp_path: Path) -> None:
    """The supervisor exits instead of restarting a core. The node then starts normally."""
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        process = node.process
        assert process is not None
        children = node.children()
        os.kill(children["core"], signal.SIGKILL)
        assert process.wait(timeout=10) == 128 + signal.SIGKILL
        assert not any(is_alive(pid) for pid in children.values())
        node.process = None
        cluster.start()


@pytest.mark.long
def test_sigterm_stops_all_nodes_within_ten_seconds(tmp_path: Path) -> None:
    """After SIGTERM, all nodes drain and exit with code 0 within 10 s, and can start again."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        started = time.monotonic()
        for node in cluster.nodes:
            assert node.process is not None
            node.process.terminate()
        for node in cluster.nodes:
            assert node.process is not None
            assert node.process.wait(timeout=15) == 0
            node.process = None
        assert time.monotonic() - started < 10
        cluster.start()


def test_formation_waits_for_every_seed(tmp_path: Path) -> None:
    """Formation reports which node it is waiting for, and completes when that node starts."""
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes[:2]:
            cluster.start_node(node)

        def waits() -> bool:
            status = cluster.nodes[0].status()
            return bool(status and any("n3" in reason for reason in status.get("waiting", [])))

        cluster.wait(waits, "n1 reports that it is waiting for n3")
        assert not cluster.nodes[0].is_ready()
        cluster.start_node(cluster.nodes[2])
        cluster.wait_ready()


def test_a_wrong_cluster_key_is_refused_on_both_sides(tmp_path: Path) -> None:
    """A new node with the wrong cluster key exits with a one-line error, and its peers report
    it.
    """
    with Cluster(tmp_path) as cluster:
        misconfigured = cluster.nodes[2]
        misconfigured.environment["SOS_CLUSTER_KEY"] = "another-cluster-key-0123456789"
        # One rejecting peer does not make the node exit, so it is still running when n1 connects.
        for node in (cluster.nodes[0], misconfigured):
            cluster.start_node(node)

        def reports_key_mismatch() -> bool:
            status = cluster.nodes[0].status()
            return bool(
                status and any("n3" in line and "key" in line for line in status["waiting"])
            )

        cluster.wait(
            reports_key_mismatch, "n1 reports that n3 has a different key", deadline_s=READY_S
        )
        cluster.stop_node(misconfigured)
        shutil.rmtree(misconfigured.data)
        cluster.start_node(cluster.nodes[1])
        assert "key" in _startup_error(cluster, misconfigured)
        assert not misconfigured.data.exists(), "the rejected node created its data directory"


def test_damaged_and_foreign_directories_are_refused(tmp_path: Path) -> None:
    """A node refuses to start with a one-line error, and deletes nothing.

    The cases are a copied directory, a missing catalog, a truncated catalog and a different root
    access key.
    """
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        assert cluster.stop_node(node) == 0

        copy = tmp_path / "copy"
        shutil.copytree(node.data, copy, symlinks=True, ignore=shutil.ignore_patterns("*.sock"))
        original, node.data = node.data, copy
        assert "rejoin" in _startup_error(cluster, node)
        node.data = original

        catalog = node.data / "catalog"
        catalog.rename(tmp_path / "kept")
        line = _startup_error(cluster, node)
        assert "catalog" in line
        assert "rejoin" in line
        (tmp_path / "kept").rename(catalog)

        current = catalog / "current"
        pointer = current.read_bytes()
        (database,) = catalog.glob("*/data.mdb")
        whole = database.read_bytes()
        # Truncate within the used pages, because the end of the file is only preallocated space.
        os.truncate(database, 8192)
        assert "damaged" in _startup_error(cluster, node)
        database.write_bytes(whole)
        assert current.read_bytes() == pointer

        node.environment["SOS_ROOT_ACCESS_KEY"] = "ANOTHERROOTKEY"
        assert "differs from the cluster's" in _startup_error(cluster, node)
        del node.environment["SOS_ROOT_ACCESS_KEY"]
        cluster.start()


def test_process_names_show_their_roles(cluster: Cluster) -> None:
    """The processes share one command line, but `ps -o comm` shows the role of each."""
    pids = cluster.nodes[0].children()
    names = {name: command_line(pid)[-1] for name, pid in pids.items()}
    assert names == {"core": "sos.core", "gateway-0": "sos.gateway", "admin": "sos.admin"}


def test_child_module_refuses_to_run_without_a_supervisor() -> None:
    """Without a supervisor, `python -m sos.node.core_main` prints a one-line error."""
    done = subprocess.run(
        [sys.executable, "-m", "sos.node.core_main"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 2
    assert done.stderr == "this module is started by `sos serve`\n"


def test_node_exits_when_its_data_directory_is_replaced(tmp_path: Path) -> None:
    """The data directory is replaced, as when a disk is mounted late.

    A node that started in the empty mount point would overwrite the identity on that disk and
    garbage-collect its blobs.
    """
    with Cluster(tmp_path) as cluster:
        node = cluster.nodes[0]
        cluster.start_node(node)
        cluster.wait(node.status, "the node is waiting for its peers")
        assert node.process is not None
        (tmp_path / "disk" / "blobs").mkdir(parents=True)
        (tmp_path / "disk" / "blobs" / "scrub").touch()

        node.data.rename(tmp_path / "covered")
        (tmp_path / "disk").rename(node.data)

        assert node.process.wait(timeout=10) == EXIT_DISK
        assert "is another directory than at the start" in node.log_tail()
        # The exit is not recorded as a disk error. After two of those, the node would advise
        # replacing the disk.
        assert sorted(path.name for path in node.data.rglob("*")) == ["blobs", "scrub"]
