"""After the permanent loss of a majority, `sos recover` continues with only the survivors."""

import os
import re
import shutil
from pathlib import Path

from sos.base.errors import EXIT_REMOVED, EXIT_USAGE
from tests.support.cluster.membership import address_of, member_arguments, run_sos
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    content,
    enable_versioning,
    get,
    make_bucket,
    put,
    put_ok,
    request,
    until,
    wait_in_sync,
)

_USER = 12345  # Any user other than root.
OBJECTS = {f"k{n}": content(f"k{n}", size) for n, size in enumerate((100, 20 * KIB) * 3)}


def _sos(*arguments: str) -> tuple[int, str]:
    """Run a command, and return its exit code and its combined output."""
    done = run_sos(*arguments)
    return done.returncode, done.stdout + done.stderr


def _sos_by_root(node: TestNode, command: str, *arguments: str) -> tuple[int, str]:
    """Run a command on another user's directory, as with `sudo`. File ownership must not change."""
    paths = [node.data, *node.data.rglob("*")]
    if os.geteuid() == 0:
        for path in paths:
            os.chown(path, _USER, _USER)
    result = _sos(command, str(node.data), *arguments)
    assert {path.stat().st_uid for path in node.data.rglob("*")} == {node.data.stat().st_uid}
    return result


def _recover_alone(cluster: Cluster, node: TestNode) -> None:
    """Recover a stopped node as the only survivor, and wait until it is ready."""
    code, text = _sos("recover", str(node.data), "--only", node.name, "--yes")
    assert code == 0, text
    cluster.start_node(node)
    cluster.wait_ready([node])


def _wait_excluded(node: TestNode) -> str:
    """Wait until a node exits because the cluster excluded it, and return its last log line."""
    assert node.process is not None
    assert node.process.wait(timeout=20) == EXIT_REMOVED, node.log_tail()
    node.process = None
    return node.log_tail(1)


def _check_accepts_no_write(node: TestNode) -> None:
    """Check that the node exits without acknowledging a write, which the cluster would lose."""
    process, answers = node.process, set[int | None]()
    assert process is not None

    def has_ended() -> bool:
        answers.add(put(node, "lost", b"x"))
        return process.poll() is not None

    until(has_ended, f"{node.name} exits", 40.0)
    assert 200 not in answers


def test_nodes_excluded_from_a_recovery_never_serve_again(tmp_path: Path) -> None:
    """P10: a majority from the old epoch exits on learning of the recovery.

    These nodes also refuse to start while the survivor is down. They serve again only after the
    operator declares the recovery a mistake.
    """
    with Cluster(tmp_path) as cluster:
        cluster.start()
        first, *others = cluster.nodes
        make_bucket(first)
        put_ok(first, "k", b"before")
        cluster.wait_in_sync()
        for node in cluster.nodes:
            assert cluster.stop_node(node) == 0
        _recover_alone(cluster, first)
        put_ok(first, "k", b"after")
        # The log shows the same epoch number that the command printed.
        assert '"epoch": 1}' in first.log_path.read_text()

        for node in others:
            cluster.start_node(node)
        _check_accepts_no_write(others[0])
        for node in others:
            _wait_excluded(node)
        assert get(first, "k").body == b"after"
        assert cluster.stop_node(first) == 0
        for node in others:
            cluster.start_node(node)
        for node in others:
            assert f"`sos rejoin {node.data}`" in _wait_excluded(node)

        code, text = _sos("recover", str(others[0].data), "--only", "n2,n3", "--yes")
        assert (code, text.count("\n")) == (EXIT_USAGE, 1), text
        for node in others:
            code, text = _sos("rejoin", str(node.data), "--moved", "--yes")
            assert code == 0, text
            cluster.start_node(node)
        cluster.wait_ready(others)
        assert get(others[0], "k").body == b"before"


def _put_versions(node: TestNode, body: bytes) -> list[str]:
    replies = [request(node, "PUT", f"/{BUCKET}/k", body=body) for _ in range(12)]
    assert {reply.status for reply in replies} == {200}
    return [reply.headers["x-amz-version-id"] for reply in replies]


def test_id_of_a_lost_version_is_not_reused(tmp_path: Path) -> None:
    """P1: recovery reuses log indexes, but deleting a lost version must not delete a new one."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        first, second, survivor = cluster.nodes
        make_bucket(first)
        enable_versioning(first)
        kept = _put_versions(first, b"kept")
        cluster.wait_in_sync()
        assert cluster.stop_node(survivor) == 0
        cluster.wait_ready([first, second])
        lost = _put_versions(first, b"lost")
        first.kill()
        second.kill()

        _recover_alone(cluster, survivor)
        new = _put_versions(survivor, b"new")

        for version in lost:
            reply = request(survivor, "GET", f"/{BUCKET}/k", query=f"versionId={version}")
            assert reply.status == 404
        listed = request(survivor, "GET", f"/{BUCKET}", query="versions=").body.decode()
        assert re.findall("<VersionId>(.*?)<", listed) == [*kept, *new][::-1]


def test_survivors_recover_and_other_nodes_rejoin(tmp_path: Path) -> None:
    """P1: two survivors of three wait for each other and lose nothing. One serves all that it has.

    A node that missed a recovery exits, and only `sos rejoin` brings it back.
    """
    with Cluster(tmp_path) as cluster:
        cluster.start()
        first, second, third = cluster.nodes
        make_bucket(first)
        for key, body in OBJECTS.items():
            put_ok(first, key, body)
        wait_in_sync(cluster, second)
        code, text = _sos("recover", str(first.data), "--only", "n1", "--yes")
        assert (code, "in use by another process" in text) == (EXIT_USAGE, True)
        third.kill()
        assert cluster.stop_node(first) == 0
        for only in ("n1", "n1,n2"):
            code, text = _sos("recover", str(first.data), "--only", only, "--yes")
            assert (code, text.count("\n")) == (1, 1), text
            assert f"n2 at 127.0.0.1:{second.node_port} answers, and would stay behind" in text
        assert cluster.stop_node(second) == 0
        shutil.rmtree(third.data)
        code, text = _sos("recover", str(first.data), "--only", "n1,n4", "--yes")
        assert (code, text.count("\n")) == (EXIT_USAGE, 1), text

        code, text = _sos_by_root(first, "recover", "--only", "n1,n2", "--yes")
        assert code == 0, text
        assert "nothing that was acknowledged is lost" in text
        command = next(line.split() for line in text.splitlines() if "sos recover DIR" in line)
        cluster.start_node(first)
        cluster.start_node(second)
        _wait_excluded(second)
        code, text = _sos("recover", str(second.data), "--yes", *command[3:])
        assert code == 0, text
        cluster.start_node(second)
        cluster.wait_ready([first, second])
        for node in (first, second):
            for key, body in OBJECTS.items():
                assert get(node, key).body == body

        assert cluster.stop_node(first) == 0
        code, text = _sos("recover", str(first.data), *command[3:])
        assert (code, "is already in epoch 1" in text) == (0, True), text
        assert cluster.stop_node(second) == 0
        _recover_alone(cluster, second)
        put_ok(second, "after", b"recovered")
        cluster.start_node(first)
        _wait_excluded(first)
        code, text = _sos_by_root(first, "rejoin", "--yes")
        assert (code, text.count("\n")) == (0, 1), text
        cluster.start_node(first)
        cluster.wait_ready([first])
        arguments = member_arguments(second, "add", f"n1={address_of(first)}")
        code, text = _sos(*arguments, "--data", str(second.data))
        assert code == 0, text
        for key, body in {**OBJECTS, "after": b"recovered"}.items():
            assert get(first, key).body == body
