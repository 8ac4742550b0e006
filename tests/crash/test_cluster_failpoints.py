"""Kills a real node at each failpoint of resync, join, log compaction and log reset.

Other failpoints of a running cluster are covered by ``test_member_kill`` (membership entries),
``test_catch_up`` (catalog snapshots, large blobs), ``test_scrub`` (repairs), ``test_rebuild_kill``
(wiped directories) and ``test_put_failpoints``.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from sos.base.failpoints import NAMES
from sos.catalog.schema.model import BlobId
from tests.support.cluster.membership import address_of, member_arguments
from tests.support.cluster.nodes import REPOSITORY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import (
    KIB,
    blob_file,
    blobs_on_disk,
    check_all,
    check_disk,
    content,
    get_settled,
    make_bucket,
    pulled_blobs,
    put_ok,
    temporary_files,
    until,
    wait_in_sync,
)

RESYNC = ("resync.bundle.synced", "resync.bundle.renamed", "resync.before_report")
COMPACTION = ("compact.before_unlink", "compact.after_unlink")
JOINING = ("join.before_formed", "join.after_formed")
RESET = "install.journal_half"
POINTS = (*RESYNC, *COMPACTION, RESET)
SMALL_JOURNAL = {
    "SOS_TEST_JOURNAL_KEPT_BYTES": str(64 * KIB),
    "SOS_TEST_JOURNAL_SEGMENT_BYTES": str(128 * KIB),
}
STORED: dict[str, bytes] = {}  # Every acknowledged write to this module's cluster.


def test_every_failpoint_has_a_case() -> None:
    """Fails if a failpoint in this area is added without a test case."""
    prefixes = ("resync.bundle.", "resync.before_report", "compact.", "join.", RESET)
    assert {*POINTS, *JOINING} == {name for name in NAMES if name.startswith(prefixes)}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes with the failpoints armed behind gates. Each test leaves them healthy."""
    with Cluster(tmp_path_factory.mktemp("points"), environment=SMALL_JOURNAL) as running:
        for node in running.nodes:
            node.environment["SOS_FAILPOINTS"] = ";".join(
                f"{point}=kill@{_gate(node, point)}" for point in POINTS
            )
        running.start()
        make_bucket(running.nodes[0])
        yield running


def _gate(node: TestNode, point: str) -> Path:
    return node.data.with_suffix(f".{point}")


def _follower(cluster: Cluster) -> tuple[TestNode, TestNode]:
    """Return a follower and the leader."""
    leader = cluster.leader()
    return next(node for node in cluster.nodes if node is not leader), leader


def _write(node: TestNode, name: str, *, count: int, size: int) -> dict[str, bytes]:
    written = {f"{name}-{n}": content(f"{name}-{n}", size) for n in range(count)}
    for key, body in written.items():
        put_ok(node, key, body)
    STORED.update(written)
    return written


def _segments(node: TestNode) -> set[str]:
    return {path.name for path in (node.data / "journal").glob("*.seg")}


def _restart_after_kill(cluster: Cluster, node: TestNode, point: str) -> None:
    """Wait until the node exits because its core died at ``point``, then restart it."""
    assert node.process is not None
    assert node.process.wait(timeout=60) != 0
    node.process = None
    _gate(node, point).unlink()
    cluster.start_node(node)


def _check_healthy(
    cluster: Cluster, node: TestNode, written: dict[str, bytes], *, members: int = 3
) -> None:
    """Check sync state, acknowledged objects, temporary files and the member list."""
    cluster.wait_in_sync()
    check_disk(node)
    check_all(cluster, written)
    until(lambda: temporary_files(node) == [], "no temporary file is left", 10.0)
    status = cluster.leader().status()
    assert status is not None
    assert {row["name"] for row in status["members"]} == {f"n{n + 1}" for n in range(members)}


@pytest.mark.parametrize("point", RESYNC)
def test_resync_resumes_after_a_kill_during_a_batch(cluster: Cluster, point: str) -> None:
    """P12, P14: after a kill around a batch sync, no blob is reported early or fetched twice."""
    follower, leader = _follower(cluster)
    follower.kill()
    written = _write(leader, point, count=24, size=20 * KIB)
    before = blobs_on_disk(follower)
    _gate(follower, point).touch()

    cluster.start_node(follower)
    gateway = cluster.wait(lambda: follower.children().get("gateway-0"), "the gateway runs")
    cluster.wait(
        lambda: follower.children().get("gateway-0") not in (None, gateway),
        "the gateway is restarted",
        deadline_s=40,
    )
    had = {blob: _inode(follower, blob) for blob in blobs_on_disk(follower) - before}
    assert bool(had) == (point != "resync.bundle.synced")
    _gate(follower, point).unlink()

    _check_healthy(cluster, follower, written)
    assert {blob: _inode(follower, blob) for blob in had} == had
    pulled = pulled_blobs(follower)  # This counts only pulls by the restarted gateway.
    # The interrupted batch was complete, whether renamed or not, and had at least two blobs.
    assert pulled <= len(written) - max(len(had), 2)


def _inode(node: TestNode, blob: BlobId) -> int:
    return blob_file(node, blob).stat().st_ino


@pytest.mark.parametrize("point", COMPACTION)
def test_node_recovers_from_a_kill_during_log_compaction(cluster: Cluster, point: str) -> None:
    """P1: the log has all entries that the catalog needs, with or without its oldest segment."""
    victim, leader = _follower(cluster)
    wait_in_sync(cluster, victim)
    _gate(victim, point).touch()
    written: dict[str, bytes] = {}
    for round_number in range(20):
        written |= _write(leader, f"{point}-{round_number}", count=10, size=15 * KIB)
        assert victim.process is not None
        if victim.process.poll() is not None:
            break

    _restart_after_kill(cluster, victim, point)

    _check_healthy(cluster, victim, written)


def test_node_recovers_from_a_kill_during_log_reset(cluster: Cluster) -> None:
    """The node dies after the snapshot is installed but before the old log is fully removed."""
    follower, leader = _follower(cluster)
    follower.kill()
    old = _segments(leader)
    written = _write(leader, "reset", count=40, size=15 * KIB)
    until(lambda: not old & _segments(leader), "the old log segments are deleted", 20.0)
    _gate(follower, RESET).touch()

    cluster.start_node(follower)
    _restart_after_kill(cluster, follower, RESET)

    _check_healthy(cluster, follower, written)


def test_new_node_joins_despite_two_kills(cluster: Cluster) -> None:
    """P16: a node killed before and after it records its cluster joins it as one member."""
    new = cluster.new_node("n4", join=cluster.nodes[:3])
    with _adding(cluster.nodes[0], new) as command:
        for point in JOINING:
            new.environment["SOS_FAILPOINTS"] = f"{point}=kill@{_gate(new, point)}"
            _gate(new, point).touch()
            cluster.start_node(new)
            assert new.process is not None
            assert new.process.wait(timeout=60) != 0
            new.process = None
            _gate(new, point).unlink()
        cluster.start_node(new)
        assert command.wait(timeout=60) == 0
    _check_healthy(cluster, new, {}, members=4)
    for key, body in STORED.items():
        assert get_settled(new, key).body == body


@contextmanager
def _adding(asked: TestNode, new: TestNode) -> Iterator[subprocess.Popen[bytes]]:
    """Run `sos member add` in the background. It exits once the new node is a member."""
    arguments = member_arguments(asked, "add", f"{new.name}={address_of(new)}")
    command = subprocess.Popen(
        [sys.executable, "-m", "sos", *arguments],
        cwd=REPOSITORY,
        env={**os.environ, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY},
        stdout=subprocess.DEVNULL,
    )
    try:
        yield command
    finally:
        command.kill()
        command.wait()
