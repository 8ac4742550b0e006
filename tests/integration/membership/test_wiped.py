"""A wiped or copied node counts towards no quorum until an operator or the leader admits it."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from sos.base.errors import EXIT_REMOVED, EXIT_USAGE
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    check_all,
    check_disk,
    content,
    get,
    make_bucket,
    put_ok,
    request,
)


def _refusal(cluster: Cluster, node: TestNode) -> tuple[int, str]:
    """Start a node that must refuse to run, and return its exit code and its one-line message."""
    log_offset = node.log_path.stat().st_size
    cluster.start_node(node)
    assert node.process is not None
    code = node.process.wait(timeout=30)
    node.process = None
    log = node.log_path.read_bytes()[log_offset:].decode()
    assert "Traceback" not in log
    messages = [line for line in log.splitlines() if line.startswith("sos: ")]
    assert len(messages) == 1, log
    return code, messages[0]


def _rows(node: TestNode) -> list[dict[str, Any]]:
    """Return the member rows of the node's status."""
    status = node.status()
    rows: list[dict[str, Any]] = [] if status is None else status["members"]
    return rows


def _is_healthy(node: TestNode, *, count: int = 3) -> bool:
    """Return whether ``node`` sees exactly ``count`` members, all voting and in sync."""
    rows = _rows(node)
    is_well = all(row["voter"] and row["in_sync"] and row["blobs_owed"] == 0 for row in rows)
    return len(rows) == count and is_well


def _lists(cluster: Cluster) -> list[list[str]]:
    """Return the committed member lists in log order, as names with incarnations."""
    found = {}
    for node in cluster.nodes:
        for line in node.log_path.read_text(errors="replace").splitlines():
            if '"core.members.committed"' in line:
                event = json.loads(line)
                found[event["index"]] = event["members"]
    return [found[index] for index in sorted(found)]


def test_wiped_node_is_rebuilt_automatically(tmp_path: Path) -> None:
    """P8, P12, P16: two log entries replace a wiped member. Its old incarnation is refused.

    The second part covers the dangerous case: A and B commit a write, B is wiped, and A goes down.
    B and C must elect no leader and serve nothing. When A returns, no write is lost.
    """
    environment = {"SOS_TEST_WIPED_AWAY_S": "3"}
    with Cluster(tmp_path, environment=environment) as cluster:
        cluster.start()
        first, _, third = cluster.nodes
        make_bucket(first)
        written = {f"k{n}": content(f"k{n}", size) for n, size in enumerate((100, 20 * KIB) * 3)}
        for key, body in written.items():
            put_ok(first, key, body)
        cluster.wait(lambda: _is_healthy(first), "all are in sync")
        old = {row["name"]: row["node"] for row in _rows(first)}
        third.kill()
        kept = tmp_path / "kept"
        third.data.rename(kept)

        cluster.start_node(third)
        # The node serves as soon as the leader replicates to it. It uses its peers' replicas for
        # both reads and writes.
        for number, size in enumerate((100, 20 * KIB)):
            put_ok(third, f"through-{number}", content(f"through-{number}", size), deadline_s=40)
            written[f"through-{number}"] = content(f"through-{number}", size)
        cluster.wait(
            lambda: _is_healthy(first), "the wiped node is a voter and in sync", deadline_s=40
        )
        new = {row["name"]: row["node"] for row in _rows(first)}
        assert (new["n1"], new["n2"]) == (old["n1"], old["n2"])
        assert new["n3"] != old["n3"]
        others = [old["n1"], old["n2"]]
        assert _lists(cluster) == [others, sorted([*others, new["n3"]])]
        check_all(cluster, written)
        assert check_disk(third) == 4

        _restart_old_incarnation(cluster, third, kept, old["n3"])
        assert [row["node"] for row in _rows(first)] == sorted([*others, new["n3"]])
        _wipe_a_member_of_the_write_quorum(cluster, written)


def _restart_old_incarnation(cluster: Cluster, node: TestNode, kept: Path, old: str) -> None:
    """Check that a removed incarnation exits with EXIT_REMOVED and causes no election."""
    assert cluster.stop_node(node) == 0
    rebuilt = kept.with_name("rebuilt")
    node.data.rename(rebuilt)
    kept.rename(node.data)
    term = status_of(cluster.nodes[0])["term"]
    cluster.start_node(node)
    assert node.process is not None
    assert node.process.wait(timeout=30) == EXIT_REMOVED
    node.process = None
    messages = [line for line in node.log_path.read_text().splitlines() if '"core.removed"' in line]
    assert len(messages) == 1
    assert f"this node ({old}) was removed from the cluster" in messages[0]
    cluster.wait_ready(cluster.nodes[:2])
    assert status_of(cluster.nodes[0])["term"] == term
    shutil.rmtree(node.data)
    rebuilt.rename(node.data)


def _wipe_a_member_of_the_write_quorum(cluster: Cluster, written: dict[str, bytes]) -> None:
    """Commit on n1 and n2 while n3 is down, wipe n2, and kill n1. Restart n1 after the others."""
    first, second, third = cluster.nodes
    for number, size in enumerate((100, 20 * KIB)):
        key = f"known-to-two-{number}"
        written[key] = content(key, size)
        put_ok(first, key, written[key])
    second.kill()
    shutil.rmtree(second.data)
    first.kill()
    cluster.start_node(second)
    cluster.start_node(third)

    cluster.wait(
        lambda: (second.status() or {}).get("cluster_id") is not None,
        "the wiped node has contacted n3",
        deadline_s=40,
    )
    # Each request waits for its full deadline, which spans several election timeouts.
    with ThreadPoolExecutor() as pool:
        answers = [
            *(pool.submit(request, node, "GET", f"/{BUCKET}/k0") for node in (second, third)),
            *(
                pool.submit(request, node, "PUT", f"/{BUCKET}/x", body=b"x")
                for node in (second, third)
            ),
        ]
        assert [answer.result().status for answer in answers] == [503] * 4
    for node in (second, third):
        assert not node.is_ready()
        assert status_of(node)["leader"] is None
    cluster.start_node(first)
    cluster.wait_ready()
    cluster.wait(lambda: _is_healthy(first), "all are members and in sync", deadline_s=40)
    check_all(cluster, written)
    for node in cluster.nodes:
        assert check_disk(node) == 5
        assert get(node, "x").status == 404


def status_of(node: TestNode) -> dict[str, Any]:
    status = node.status()
    assert status is not None
    return status


def test_a_node_that_lost_a_part_refuses_to_start(tmp_path: Path) -> None:
    """An incarnation consists of its log, catalog and blobs, and cannot run without any of them."""
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        make_bucket(node)
        assert cluster.stop_node(node) == 0
        for part in ("journal", "catalog", "blobs"):
            aside = tmp_path / part
            (node.data / part).rename(aside)

            code, line = _refusal(cluster, node)

            assert code not in (0, EXIT_USAGE)
            assert part in line
            assert "sos rejoin" in line
            aside.rename(node.data / part)


def test_copies_of_directories_are_refused(tmp_path: Path) -> None:
    """A restored backup, or another node's directory, may lack votes and acknowledged entries."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        first, _, third = cluster.nodes
        make_bucket(first)
        put_ok(first, "k", b"before the backup")
        assert cluster.stop_node(third) == 0
        backup, no_sockets = tmp_path / "backup", shutil.ignore_patterns("*.sock")
        shutil.copytree(third.data, backup, ignore=no_sockets)
        cluster.start_node(third)
        cluster.wait_ready([third])
        put_ok(third, "k", b"after the backup")
        assert cluster.stop_node(third) == 0
        kept = tmp_path / "kept"
        third.data.rename(kept)

        shutil.copytree(backup, third.data)
        restored = _refusal(cluster, third)
        shutil.rmtree(third.data)
        shutil.copytree(first.data, third.data, ignore=no_sockets)
        foreign = _refusal(cluster, third)

        for code, line in (restored, foreign):
            assert code != 0
            assert "sos rejoin" in line
        shutil.rmtree(third.data)
        kept.rename(third.data)  # A move keeps the directory's identity.
        cluster.start_node(third)
        cluster.wait_ready([third])
        check_all(cluster, {"k": b"after the backup"})
