"""Small real disks fill up: to the reserve by S3 writes, or completely by an unrelated file."""

import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from sos.base.errors import EXIT_DISK
from sos.cli.operations.doctor import doctor
from tests.support.cluster.membership import address_of, start_member
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    Reply,
    blobs_on_disk,
    check_all,
    content,
    delete_ok,
    get,
    make_bucket,
    member_row,
    put,
    put_ok,
    request,
    until,
    wait_in_sync,
)
from tests.support.faults import gates, tmpfs
from tests.support.faults.capabilities import needs

pytestmark = needs("tmpfs")
_DISK_BYTES = 96 * MIB
_RESUME_S = 5.0  # Writes resume within this time (docs/operating/runbooks.md#disk-is-low).
_SLACK_S = 5.0  # Up to eight test runs may share two cores.
_ENVIRONMENT = {
    "SOS_TEST_UNLINK_DELAY_S": "0.2",
    "SOS_TEST_SWEEP_PERIOD_S": "0.5",
}
SMALL, LARGE = content("small", 12 * KIB), content("large", 1 * MIB)
MEDIUM = content("medium", 64 * KIB)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes, each on its own small disk."""
    directory = tmp_path_factory.mktemp("full-disk")
    with ExitStack() as stack:
        running = Cluster(directory, environment=_ENVIRONMENT)
        for node in running.nodes:
            node.data.mkdir()
            stack.enter_context(tmpfs.small_disk(node.data, _DISK_BYTES))
        stack.enter_context(running)
        running.start()
        make_bucket(running.nodes[0])
        yield running


def _pids(cluster: Cluster) -> list[dict[str, int]]:
    return [node.children() for node in cluster.nodes]


def _low(cluster: Cluster) -> list[str]:
    """Return the names of the nodes that status reports as low on disk space."""
    rows = {node.name: member_row(cluster, node.name) for node in cluster.nodes}
    return [name for name, row in rows.items() if row is not None and row["disk_low"]]


def _check_writes_resume(nodes: list[TestNode], name: str) -> dict[str, bytes]:
    """Check that each of ``nodes`` soon accepts a write after space was freed. Returns the
    objects.
    """
    freed = time.monotonic()
    for node in nodes:
        put_ok(node, f"{name}-{node.name}", LARGE)
    assert time.monotonic() - freed < _RESUME_S + _SLACK_S
    return {f"{name}-{node.name}": LARGE for node in nodes}


def _free_space(cluster: Cluster, keys: list[str]) -> None:
    """Delete ``keys`` and wait for their space, so that later tests start well above the
    reserve.
    """
    for key in keys:
        delete_ok(cluster.nodes[0], key)
    for node in cluster.nodes:
        until(lambda n=node: len(blobs_on_disk(n)) == 1, f"{node.name} has freed the space", 20.0)


def _fill(node: TestNode, body: bytes, stored: dict[str, bytes]) -> Reply:
    """Store ``body`` under new keys until a PUT fails, and return that response."""
    while True:
        key = f"fill-{len(stored)}"
        reply = request(node, "PUT", f"/{BUCKET}/{key}", body=body)
        if reply.status != 200:
            return reply
        stored[key] = body
        assert len(stored) < 1000, "the disk never fills"


def test_writes_stop_at_the_reserve_and_resume_when_space_is_freed(cluster: Cluster) -> None:
    """Every node rejects PUT but serves GET and DELETE. Writes resume without a restart."""
    processes = _pids(cluster)
    stored: dict[str, bytes] = {}
    for body in (LARGE, MEDIUM, SMALL):  # A small object may fit where a large one does not.
        reply = _fill(cluster.nodes[0], body, stored)
        assert reply.status == 503
        assert b"<Code>SlowDown</Code>" in reply.body
        assert b"disks" in reply.body
    assert len(stored) > 20
    for node in cluster.nodes:
        # Only the first node may be low so far. Use new keys, because an overwrite needs no extra
        # space.
        assert _fill(node, SMALL, stored).status == 503
        assert put(node, "refused", LARGE) == 503
        assert get(node, "fill-0").body == LARGE
    # Writes stop when two of three disks are low. The third may be a few blocks above its reserve.
    until(lambda: len(_low(cluster)) >= 2, "status names the disks that are low", 10.0)

    for number in range(20):
        delete_ok(cluster.nodes[number % 3], f"fill-{number}")
        del stored[f"fill-{number}"]
    stored |= _check_writes_resume(cluster.nodes, "back")
    assert _pids(cluster) == processes, "a process was restarted"
    check_all(cluster, stored)
    _free_space(cluster, [key for key in stored if key != "back-n1"])


def test_deleting_inline_objects_frees_space_for_blobs(
    tmp_path: Path,
) -> None:
    """Inline bodies are stored in the catalog file, which LMDB never shrinks by itself."""
    alone = Cluster(tmp_path, count=1, environment=_ENVIRONMENT)
    (node,) = alone.nodes
    node.data.mkdir()
    with tmpfs.small_disk(node.data, 20 * MIB), alone:
        alone.start()
        processes = _pids(alone)
        make_bucket(node)
        stored: dict[str, bytes] = {}

        def is_filled() -> bool:
            """Writes first fail because the log is not yet compacted to an eighth of the disk."""
            assert _fill(node, content("inline", 16 * KIB), stored).status == 503
            (catalog,) = node.data.glob("catalog/*/data.mdb")
            # The free space on a low disk and the log take up to 3.125 MiB each, so the catalog may
            # stop growing at 13.7 MiB.
            return catalog.stat().st_size > 13.5 * MIB

        until(is_filled, "the catalog fills the disk", 60.0)
        for key in list(stored)[1:]:
            delete_ok(node, key)
            del stored[key]

        stored |= _check_writes_resume([node], "back")
        for number in range(5):  # This needs more space than log compaction could free.
            stored |= _check_writes_resume([node], f"more-{number}")
        check_all(alone, stored)
        assert _pids(alone) == processes, "a process was restarted"


@pytest.mark.parametrize("who", ["follower", "leader", "all"])
def test_completely_full_disk_crashes_no_process(cluster: Cluster, who: str) -> None:
    """No process gets SIGBUS, no acknowledged write is lost, and the other nodes keep serving.

    The full nodes recover when space is freed.
    """
    processes = _pids(cluster)
    leader = cluster.leader()
    followers = [node for node in cluster.nodes if node is not leader]
    full = {"follower": followers[:1], "leader": [leader], "all": cluster.nodes}[who]
    put_ok(followers[1], f"before-{who}", SMALL)
    # An entry that is not yet applied would have to wait for space.
    check_all(cluster, {f"before-{who}": SMALL})
    for node in full:
        tmpfs.fill(node.data)

    expected = {f"before-{who}": SMALL}
    for node in full:
        until(lambda n=node: put(n, "refused", SMALL) == 503, f"{node.name} refuses", 15.0)
    if who == "all":
        for node in full:
            # An entry that was committed while the disks filled up cannot be applied, so a read may
            # have to wait for space.
            reply = get(node, "back-n1")
            assert reply.status == 503 or reply.body == LARGE
        assert request(leader, "DELETE", f"/{BUCKET}/none").status in (204, 503)
    else:
        if who == "leader":
            until(lambda: cluster.leader() is not leader, "another node is the leader", 20.0)
        for number in range(30):
            put_ok(followers[1], f"{who}-{number}", SMALL)
            expected[f"{who}-{number}"] = SMALL
        put_ok(followers[1], f"{who}-large", LARGE)
        expected[f"{who}-large"] = LARGE
        reply = get(full[0], f"{who}-29")
        assert reply.status == 503
        assert b"disk of this node is full" in reply.body
        delete_ok(followers[1], f"before-{who}")
        del expected[f"before-{who}"]

    for node in full:
        tmpfs.free(node.data)
    expected |= _check_writes_resume(full, f"after-{who}")
    assert _pids(cluster) == processes, "a process was restarted"
    for node in cluster.nodes:
        wait_in_sync(cluster, node)
    check_all(cluster, expected)


def test_a_disk_without_a_free_inode_is_full(cluster: Cluster) -> None:
    """`df` shows free space, but the log could not create its next segment."""
    node, other = cluster.nodes[:2]
    before = _pids(cluster)
    tmpfs.leave_inodes(node.data, 0)
    try:
        until(lambda: _low(cluster) == [node.name], "status reports the low disk", 20.0)
        put_ok(other, "inodes", SMALL)
    finally:
        tmpfs.leave_inodes(node.data, 100_000)
    until(lambda: _low(cluster) == [], "no disk is low", 20.0)
    wait_in_sync(cluster, node)

    assert get(node, "inodes").body == SMALL
    assert _pids(cluster) == before


def test_full_disk_at_startup_gives_a_message_and_an_exit_code(cluster: Cluster) -> None:
    """The node exits without a traceback or signal, and does not mistake the error for corruption.

    Once space is freed, the node starts with all its data.
    """
    node, other = cluster.nodes[0], cluster.nodes[1]
    put_ok(other, "kept", LARGE)
    assert cluster.stop_node(node) == 0
    tmpfs.fill(node.data)
    length = len(node.log_path.read_text())

    cluster.start_node(node)
    assert node.process is not None
    assert node.process.wait(timeout=20) == EXIT_DISK, node.log_tail()
    node.process = None
    output_text = node.log_path.read_text()[length:]
    assert "sos: " in output_text
    assert "space" in output_text
    assert "Traceback" not in output_text

    tmpfs.free(node.data)
    cluster.start_node(node)
    cluster.wait_ready()
    wait_in_sync(cluster, node)
    check_all(cluster, {"kept": LARGE})


def test_node_whose_disk_fills_during_a_write_restarts_when_space_is_freed(
    tmp_path: Path, mode_flags
) -> None:
    """The node waits for space and restarts, instead of exiting as it does for a failed disk."""
    alone, paused = Cluster(tmp_path, count=1, flags=mode_flags), tmp_path / "paused"
    (node,) = alone.nodes
    node.data.mkdir()
    gates.arm(node, ["journal.segment.switch"], f"pause:{paused}")
    with tmpfs.small_disk(node.data, 20 * MIB), alone, ThreadPoolExecutor(1) as pool:
        alone.start()
        make_bucket(node)
        gate = gates.gate_of(node, "journal.segment.switch")
        gate.touch()
        stored: dict[str, bytes] = {}
        writing = pool.submit(_fill, node, SMALL, stored)
        alone.wait(paused.exists, "the log starts a new segment")

        tmpfs.fill(node.data)
        gate.unlink()
        paused.unlink()
        alone.wait(lambda: "starts again by itself" in node.log_tail(), "the node waits for space")
        writing.exception()
        output_text = (
            CliRunner().invoke(doctor, ["--admin", f"{node.host}:{node.admin_port}"]).output
        )
        assert "n1 has stopped and waits for room" in output_text
        tmpfs.free(node.data)

        alone.wait_ready()
        assert stored
        check_all(alone, stored)
        assert not (node.data / "blobs" / "disk-errors").exists()


def test_replacement_waits_while_the_new_member_lacks_space(tmp_path: Path) -> None:
    """P12: the old member stays while it has the only replicas of blobs that the new one lacks."""
    large = content("large", 12 * MIB)
    with ExitStack() as stack:
        running = stack.enter_context(Cluster(tmp_path, count=1, environment=_ENVIRONMENT))
        running.start()
        old = running.nodes[0]
        make_bucket(old)
        for number in range(6):
            put_ok(old, f"large-{number}", large)
        new = running.new_node("n2", join=[old])
        new.data.mkdir()
        stack.enter_context(tmpfs.small_disk(new.data, 64 * MIB))
        running.start_node(new)
        command = ("replace", old.name, f"n2={address_of(new)}")
        process = stack.enter_context(start_member(old, *command))
        assert process.stderr is not None

        output_text = next(line for line in process.stderr if "blobs left" in line)
        row = member_row(running, "n2")
        process.send_signal(signal.SIGINT)
        output, _ = process.communicate(timeout=20)

        assert "n2 is a member and gets the blobs" in output_text
        assert row is not None
        assert not row["in_sync"]
        assert output == ""
        assert [get(old, f"large-{number}").body == large for number in range(6)] == [True] * 6
