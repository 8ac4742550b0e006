"""`sos status`, `sos key` and `sos demo` against real nodes."""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.httpsession import DEFAULT_CA_BUNDLE
from rich.console import Console

from sos.base.errors import EXIT_FULL
from sos.cli.trials import demo_cluster
from sos.node.supervision.loop import SupervisorLoop
from sos.node.supervision.processes import NodePhase
from tests.support.cluster.nodes import (
    REPOSITORY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
    child_pids,
    command_line,
    free_demo_ports,
    is_alive,
)
from tests.support.cluster.objects import until
from tests.support.cluster.operator import clean_environment as _environment
from tests.support.cluster.operator import run_process as _sos
from tests.support.faults import tmpfs
from tests.support.faults.capabilities import needs


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster")) as running:
        running.start()
        yield running


def test_status_as_json_is_one_object(cluster: Cluster) -> None:
    """`sos status --json` prints the JSON of /status."""
    admin = f"127.0.0.1:{cluster.nodes[2].admin_port}"
    done = _sos(["status", "--admin", admin, "--json"])
    assert done.returncode == 0
    document = json.loads(done.stdout)
    assert [member["name"] for member in document["members"]] == ["n1", "n2", "n3"]
    assert {*document["members"][0]} >= {
        *("name", "address", "s3", "reachable", "voter"),
        *("applied_index", "in_sync", "blobs_owed", "bytes_owed", "eta_s"),
    }


def test_status_text_names_leader_and_members(cluster: Cluster) -> None:
    """Without a terminal, `sos status` prints one line for each member."""
    done = _sos(["status", "--admin", f"127.0.0.1:{cluster.nodes[0].admin_port}"])
    assert done.returncode == 0
    assert "leader n" in done.stdout
    for node in cluster.nodes:
        assert f"127.0.0.1:{node.s3_port}" in done.stdout


def test_access_keys_are_replicated(cluster: Cluster) -> None:
    """A key is created, listed and revoked on different nodes, using the root secret key."""
    admin = [["--admin", f"127.0.0.1:{node.admin_port}"] for node in cluster.nodes]
    root = {"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}

    created = _sos(["key", "create", *admin[0], "--json"], **root)
    access = json.loads(created.stdout)["access_key"]
    listed = _sos(["key", "list", *admin[1], "--data", str(cluster.nodes[0].data), "--json"])
    revoked = _sos(["key", "delete", *admin[2], access], **root)
    again = _sos(["key", "list", *admin[0], "--json"], **root)

    rows = {row["access_key"]: row for row in json.loads(listed.stdout)}
    assert rows[access].pop("rights")
    assert rows[access].pop("created")
    assert rows[access].pop("creator") == "root"
    assert rows[access] == {
        "access": "admin",
        "access_key": access,
        "root": False,
        "enabled": True,
        "name": "",
        "read_only": False,
        "buckets": [],
        "prefixes": [],
    }
    assert rows[ROOT_ACCESS_KEY]["root"]
    assert revoked.returncode == 0
    assert not {row["access_key"]: row for row in json.loads(again.stdout)}[access]["enabled"]


@pytest.mark.parametrize(
    ("arguments", "secret", "expected"),
    [
        (["key", "list"], "not-the-root-secret", "not signed with the root secret key"),
        (["key", "delete", "NOSUCHKEY"], ROOT_SECRET_KEY, "no such access key"),
    ],
)
def test_key_errors_are_one_line(
    cluster: Cluster, arguments: list[str], secret: str, expected: str
) -> None:
    """Every error is one line. The admin server rejects requests without the root secret key."""
    admin = ["--admin", f"127.0.0.1:{cluster.nodes[0].admin_port}"]
    done = _sos([*arguments[:2], *admin, *arguments[2:]], SOS_ROOT_SECRET_KEY=secret)
    assert done.returncode != 0
    assert len(done.stderr.splitlines()) == 1
    assert expected in done.stderr


class _Demo:
    """A running `sos demo` process whose output is read incrementally."""

    def __init__(self, *arguments: str) -> None:
        ports = free_demo_ports()
        self.process = subprocess.Popen(
            [
                *(sys.executable, "-m", "sos", "demo"),
                *("--s3-port", str(ports[0]), "--admin-port", str(ports[1]), *arguments),
            ],
            env=_environment(),
            cwd=REPOSITORY,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            bufsize=1,
        )
        self.output = ""

    def read_until(self, text: str) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.output += line
            if text in line:
                return
        raise AssertionError(f"the demo exited without printing {text!r}:\n{self.output}")

    def finish(self) -> int:
        assert self.process.stdout is not None
        self.output += self.process.stdout.read()
        self.process.stdout.close()
        return self.process.wait(timeout=30)


def test_demo_prints_working_commands_and_cleans_up() -> None:
    """The demo prints working endpoints, keys and commands, and restarts a crashed node.

    Ctrl-C stops every process and removes the temporary directory.
    """
    before = set(Path(tempfile.gettempdir()).glob("sos-demo-*"))
    demo = _Demo("--nodes", "3")
    try:
        demo.read_until("Ctrl-C stops all")
        assert "aws s3 mb" in demo.output
        assert "boto3.client" in demo.output
        urls = re.findall(r"curl (.*?)'(http[^']+)'", demo.output)
        assert len(urls) == 3
        _curl("PUT", urls[0][1], b"")
        _curl("PUT", urls[1][1], b"hello, world")
        assert _curl("GET", urls[2][1], None) == b"hello, world"

        status = re.findall(r"status: (.*)", demo.output)[2]
        assert (
            "n3"
            in subprocess.run(status.split(), cwd=REPOSITORY, capture_output=True, text=True).stdout
        )

        core = next(pid for pid in child_pids(demo.process.pid) if "sos.core" in command_line(pid))
        os.kill(core, signal.SIGKILL)
        demo.read_until("starting it again")
        children = child_pids(demo.process.pid)
        demo.process.send_signal(signal.SIGINT)
        assert demo.finish() == 0
        until(
            lambda: not any(is_alive(pid) for pid in children),
            "all child processes have exited",
            15.0,
        )
        assert set(Path(tempfile.gettempdir()).glob("sos-demo-*")) <= before
    finally:
        demo.process.kill()
        demo.process.wait()


def test_demo_exits_when_its_output_is_closed(tmp_path, monkeypatch) -> None:
    """With `sos demo | head`, the cluster stops when the pipe is closed."""
    authorities = tmp_path / "ca.pem"  # A thread that parsed these would still do so at the exit.
    authorities.write_bytes(Path(DEFAULT_CA_BUNDLE).read_bytes() * 50)
    monkeypatch.setenv("SSL_CERT_FILE", str(authorities))
    demo = _Demo("--nodes", "1")
    try:
        demo.read_until("starting 1 node")
        assert demo.process.stdout is not None
        demo.process.stdout.close()
        assert demo.process.wait(timeout=30) == 1
    finally:
        demo.process.kill()
        demo.process.wait()


@needs("tmpfs")
def test_demo_waits_for_disk_space(tmp_path: Path) -> None:
    """The demo waits for disk space instead of using up its restarts.

    The disk has space for everything except the Raft log.
    """
    with tmpfs.small_disk(tmp_path, 64 << 20):
        (tmp_path / "foreign").write_bytes(bytes((64 << 20) - 600_000))
        demo = _Demo("--nodes", "1", "--data", str(tmp_path / "demo"))
        try:
            demo.read_until("n1 waiting for room")
            (tmp_path / "foreign").unlink()
            demo.read_until("Ctrl-C stops all")
        finally:
            demo.process.terminate()
            assert demo.finish() == 0


def test_killing_a_demo_node_cancels_its_wait_for_disk_space(tmp_path: Path) -> None:
    """Killing a node cancels its wait for disk space.

    Otherwise ``restart_node`` would find the admin port in use, or start a node that is already
    running. Either error would end the demo.
    """
    (node,) = nodes = demo_cluster._open(1, str(tmp_path), *free_demo_ports())
    supervision = SupervisorLoop(nodes)
    control = demo_cluster.DemoControl(nodes, supervision, Console(quiet=True))
    node.launcher.close()
    node.phase, node.exit_code = NodePhase.DEAD, EXIT_FULL
    demo_cluster._Restarter(control, supervision)(node)

    def walk() -> None:
        control.kill(1)
        control.finish(0)

    with supervision._wake_writer, supervision._wake_reader, ThreadPoolExecutor(1) as pool:
        pool.submit(walk)
        supervision.run()

    node.launcher.open()
    node.launcher.close()


def test_a_node_without_standard_streams_serves(tmp_path: Path) -> None:
    """With `<&- >&- 2>&-`, no socket or file may reuse descriptors 0 to 2 and receive log lines."""
    with Cluster(tmp_path, count=1) as cluster:
        cluster.nodes[0].prefix = ("sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh")
        cluster.start()
        assert cluster.stop_node(cluster.nodes[0]) == 0


def _curl(method: str, url: str, body: bytes | None) -> bytes:
    request = urllib.request.Request(url, data=body, method=method)
    with urllib.request.urlopen(request, timeout=20) as response:
        data: bytes = response.read()
        return data


def test_demo_with_data_directory_persists_across_restarts(tmp_path: Path) -> None:
    """With --data, a restarted demo is the same cluster."""
    data = str(tmp_path / "demo")
    keys = []
    for _ in range(2):
        demo = _Demo("--nodes", "1", "--data", data)
        try:
            demo.read_until("Ctrl-C stops all")
            found = re.search(r"secret key (\S+)", demo.output)
            assert found is not None
            keys.append(found[1])
            demo.process.terminate()
            assert demo.finish() == 0
        finally:
            demo.process.kill()
            demo.process.wait()
    assert keys[0] == keys[1]
    wrong = _sos(["demo", "--nodes", "3", "--data", data])
    assert wrong.returncode != 0
    assert "holds a demo of 1 nodes" in wrong.stderr
