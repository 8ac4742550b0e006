"""A node that was killed, stopped or paused catches up automatically.

The node first receives the log or a catalog snapshot, and then pulls every missing replica.
"""

import os
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from sos.catalog.schema.model import BlobId, NodeId
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    ROOT,
    blob_file,
    blob_of,
    blobs_on_disk,
    catalog_view,
    check_all,
    check_disk,
    content,
    delete_ok,
    get,
    get_settled,
    make_bucket,
    member_row,
    pulled_blobs,
    put_ok,
    referenced_blobs,
    temporary_files,
    until,
    wait_in_sync,
)
from tests.support.s3.load_client import signed_head

# An inline body, one block, many blocks, and both sides of the inline limit.
SIZES = (100, 20 * KIB, 3 * MIB, 16 * KIB, 16 * KIB + 1)
SMALL_JOURNAL = {
    "SOS_TEST_JOURNAL_KEPT_BYTES": str(64 * KIB),
    "SOS_TEST_JOURNAL_SEGMENT_BYTES": str(128 * KIB),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A shared running cluster. Every test must leave it healthy."""
    with Cluster(tmp_path_factory.mktemp("return")) as running:
        running.start()
        make_bucket(running.nodes[0])
        yield running


def _write(node: TestNode, name: str, count: int = 10) -> dict[str, bytes]:
    """Write objects of every size class, and return their bodies by key."""
    written = {}
    for number in range(count):
        key = f"{name}-{number}"
        written[key] = content(key, SIZES[number % len(SIZES)])
        put_ok(node, key, written[key])
    return written


def _write_blobs(node: TestNode, name: str, count: int) -> dict[str, bytes]:
    written = {
        f"{name}-{number}": content(f"{name}-{number}", 3 * MIB // 2) for number in range(count)
    }
    for key, body in written.items():
        put_ok(node, key, body)
    return written


def _check_caught_up(cluster: Cluster, node: TestNode, written: dict[str, bytes]) -> None:
    """Check that ``node`` is in sync, with intact replicas and no temporary files.

    Also read every key through every node.
    """
    wait_in_sync(cluster, node)
    check_disk(node)
    assert temporary_files(node) == []
    check_all(cluster, written)


def _wait_unreachable(cluster: Cluster, node: TestNode) -> None:
    """Wait until the leader drops its connections, whose buffered data would still reach
    ``node``.
    """

    def is_gone() -> bool:
        row = member_row(cluster, node.name)
        return row is not None and not row["reachable"]

    cluster.wait(is_gone, f"{node.name} is unreachable")


def _gateway(node: TestNode) -> int | None:
    return node.children().get("gateway-0")


# --- catching up from the log ---------------------------------------------------------------------
def test_killed_node_catches_up_on_log_and_blobs(cluster: Cluster) -> None:
    """P17: the node replays the log and then pulls every blob.

    ``blobs_missing`` is null, never 0, until the inventory comparison has finished.
    """
    away, other = cluster.nodes[2], cluster.nodes[0]
    before = _write(other, "before")
    away.kill()
    written = {**before, **_write(other, "away")}
    delete_ok(other, "before-2")
    del written["before-2"]
    blob_of(other, "away-9")  # A follower may apply the write just after responding.
    missing = {record.blob for record in referenced_blobs(other)} - blobs_on_disk(away)
    assert len(missing) >= 6

    cluster.start_node(away)
    seen: list[tuple[object, object]] = []

    def is_in_sync() -> bool:
        row = member_row(cluster, away.name)
        if row is None:
            return False
        seen.append((row["in_sync"], row["blobs_owed"]))
        return bool(row["in_sync"])

    cluster.wait(is_in_sync, "the node is in sync", deadline_s=60)

    assert seen[0] == (False, None)
    assert all(owed is not None for in_sync, owed in seen if in_sync)
    _check_caught_up(cluster, away, written)


def test_inventory_comparison_finds_unrecorded_missing_replicas(cluster: Cluster) -> None:
    """Replicas are restored even though the catalog does not record them as missing."""
    away, other = cluster.nodes[1], cluster.nodes[0]
    written = _write(other, "compare")
    wait_in_sync(cluster, away)
    status = away.status()
    assert status is not None
    node = NodeId(status["node"])
    assert cluster.stop_node(away) == 0
    removed = [record.blob for record in referenced_blobs(other)]
    for blob in removed:
        blob_file(away, blob).unlink()
    with catalog_view(other) as view:
        copies = view.member_replicas(node)
    assert copies is not None
    assert copies.blobs_missing == 0  # The catalog is unaware of the deleted files.
    assert len(removed) >= 6

    cluster.start_node(away)

    _check_caught_up(cluster, away, written)


def test_unreported_replicas_are_recorded_without_copying(cluster: Cluster) -> None:
    """A replica that is on disk but not in the catalog is recorded without being copied again."""
    away, other = cluster.nodes[2], cluster.nodes[0]
    away.kill()
    written = _write_blobs(other, "unreported", 3)
    inodes: dict[BlobId, int] = {}
    for key in written:
        blob = blob_of(other, key)
        target = blob_file(away, blob)
        target.write_bytes(blob_file(other, blob).read_bytes())
        inodes[blob] = target.stat().st_ino

    cluster.start_node(away)

    _check_caught_up(cluster, away, written)
    assert {blob: blob_file(away, blob).stat().st_ino for blob in inodes} == inodes


def test_a_paused_node_catches_up(cluster: Cluster) -> None:
    """A node that misses writes during a SIGSTOP gets back in sync after SIGCONT."""
    paused, other = cluster.nodes[2], cluster.nodes[0]
    with cluster.paused(paused):
        _wait_unreachable(cluster, paused)
        written = _write(other, "paused")

    _check_caught_up(cluster, paused, written)


def test_restarted_node_serves_while_replicas_are_missing(cluster: Cluster) -> None:
    """The node serves reads during its resync, using the replicas on other nodes."""
    away, other = cluster.nodes[2], cluster.nodes[0]
    away.kill()
    written = _write_blobs(other, "served", 6)

    cluster.start_node(away)

    for key, body in written.items():
        reply = get_settled(away, key)
        assert (reply.status, reply.body == body) == (200, True)
    _check_caught_up(cluster, away, written)


# --- crashes during a resync ----------------------------------------------------------------------
def test_resync_resumes_after_the_target_crashes(cluster: Cluster, tmp_path: Path) -> None:
    """The target's gateway dies in the middle of a blob. Finished blobs are not copied again."""
    away, other = cluster.nodes[2], cluster.nodes[0]
    away.kill()
    written = _write_blobs(other, "target", 12)
    gate = tmp_path / "gate"
    gate.touch()
    away.environment["SOS_FAILPOINTS"] = f"resync.blob.partial=kill:9@{gate}"
    before = blobs_on_disk(away)

    cluster.start_node(away)
    gateway = cluster.wait(lambda: _gateway(away), "the gateway runs")
    cluster.wait(lambda: _gateway(away) != gateway, "the gateway died in its resync", deadline_s=40)
    gate.unlink()
    had = {b: blob_file(away, b).stat().st_ino for b in blobs_on_disk(away) - before}

    _check_caught_up(cluster, away, written)
    assert had
    assert {blob: blob_file(away, blob).stat().st_ino for blob in had} == had
    missed = len(blobs_on_disk(away) - before)
    assert pulled_blobs(away) <= missed - len(had)  # The metric counts from the gateway's restart.
    away.environment.pop("SOS_FAILPOINTS")


@pytest.mark.parametrize("victim_leads", [True, False], ids=["leader", "source"])
def test_resync_continues_after_a_source_crashes(
    cluster: Cluster, tmp_path: Path, victim_leads: bool
) -> None:
    """The leader, or the other source node, dies in the middle of a resync."""
    leader = cluster.leader()
    away = next(node for node in cluster.nodes if node is not leader)
    source = next(node for node in cluster.nodes if node not in (leader, away))
    victim = leader if victim_leads else source
    away.kill()
    before = blobs_on_disk(away)
    written = _write_blobs(leader, f"died-{victim.name}", 12)
    wait_in_sync(cluster, source)
    gate, reached = tmp_path / "gate", tmp_path / "reached"
    gate.touch()
    away.environment["SOS_FAILPOINTS"] = f"resync.blob.partial=pause:{reached}:5@{gate}"

    cluster.start_node(away)
    cluster.wait(reached.exists, "the resync is in progress", deadline_s=40)
    victim.kill()
    gate.unlink()
    reached.unlink()
    cluster.wait_ready([node for node in cluster.nodes if node is not victim])
    wait_in_sync(cluster, away)
    check_disk(away)
    assert pulled_blobs(away) <= len(blobs_on_disk(away) - before) + 1
    cluster.start_node(victim)

    _check_caught_up(cluster, victim, written)
    _check_caught_up(cluster, away, written)
    away.environment.pop("SOS_FAILPOINTS")


# --- a blob without any replica -------------------------------------------------------------------
def test_lost_blob_does_not_block_resync_of_other_blobs(
    cluster: Cluster,
) -> None:
    """Resync restores all other blobs, and status reports the lost blob as a missing replica."""
    away, others = cluster.nodes[2], cluster.nodes[:2]
    away.kill()
    written = _write_blobs(others[0], "gone", 4)
    gone = blob_of(others[0], "gone-1")
    kept = {node.name: blob_file(node, gone).read_bytes() for node in others}
    for node in others:
        blob_file(node, gone).unlink()

    cluster.start_node(away)

    def is_compared() -> bool:
        row = member_row(cluster, away.name)
        return row is not None and row["blobs_owed"] == 1

    cluster.wait(is_compared, "status reports one missing replica", deadline_s=60)
    for key in written.keys() - {"gone-1"}:
        assert blob_of(away, key) in blobs_on_disk(away)
    for node in others:
        blob_file(node, gone).write_bytes(kept[node.name])
    others[1].kill()
    cluster.start_node(others[1])  # Resync retries at once when a member reconnects.

    _check_caught_up(cluster, away, written)


# --- catching up from a snapshot after log compaction ---------------------------------------------
def _installs(node: TestNode) -> int:
    return node.log_path.read_text().count('"core.snapshot.installed"')


def _fill_journal(node: TestNode, name: str) -> dict[str, bytes]:
    """Write inline objects and some blobs, and wait until the old log segments are compacted."""
    before = _segments(node)
    written = {f"{name}-{n}": content(f"{name}-{n}", 15 * KIB) for n in range(40)}
    for key, body in written.items():
        put_ok(node, key, body)
    written |= _write(node, f"{name}-all")
    until(lambda: not before & _segments(node), "the old log segments are compacted", 20.0)
    return written


def _segments(node: TestNode) -> set[str]:
    return {path.name for path in (node.data / "journal").glob("*.seg")}


FETCHING: Final = ("resync.catalog.half", "install.before_swap", "install.after_swap")
SERVING: Final = ("snapshot.before_rename", "snapshot.after_rename")
CRASH_POINTS: Final = (*FETCHING, *SERVING)


@pytest.fixture(scope="module")
def short_log(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster that retains very little of its log.

    Creating a file named after one of the ``CRASH_POINTS`` makes that failpoint kill its process.
    """
    directory = tmp_path_factory.mktemp("short-log")
    points = ";".join(f"{point}=kill@{directory / point}" for point in CRASH_POINTS)
    with Cluster(directory, environment={**SMALL_JOURNAL, "SOS_FAILPOINTS": points}) as running:
        running.start()
        make_bucket(running.nodes[0])
        yield running


def test_node_behind_the_compacted_log_gets_a_snapshot(short_log: Cluster) -> None:
    """The entries that the node needs are compacted, so it gets a snapshot and then the blobs."""
    leader = short_log.leader()
    away = next(node for node in short_log.nodes if node is not leader)
    away.kill()
    written = _fill_journal(leader, "long")

    short_log.start_node(away)

    _check_caught_up(short_log, away, written)
    assert _installs(away) == 1, away.log_tail()


def test_gateways_serve_during_snapshot_installation(short_log: Cluster) -> None:
    """A running download continues, new reads are correct or get 503, and no process exits."""
    leader = short_log.leader()
    paused = next(node for node in short_log.nodes if node is not leader)
    written = _write_blobs(leader, "stream", 1)
    large = content("large", 24 * MIB)
    put_ok(leader, "large", large)
    wait_in_sync(short_log, paused)
    processes = paused.children()
    installs = _installs(paused)
    head = signed_head(
        ROOT, method="GET", host=f"127.0.0.1:{paused.s3_port}", path=f"/{BUCKET}/large"
    )
    with socket.create_connection(("127.0.0.1", paused.s3_port), timeout=60) as stream:
        stream.sendall(head)
        received = stream.recv(64 * KIB)  # The rest of the body stays pending on the node.
        paused.signal_children(signal.SIGSTOP)
        _wait_unreachable(short_log, paused)
        written |= _fill_journal(leader, "meanwhile")
        paused.signal_children(signal.SIGCONT)
        stop = threading.Event()
        wrong: list[object] = []
        reader = threading.Thread(target=_read_continuously, args=(paused, written, stop, wrong))
        reader.start()
        try:
            wait_in_sync(short_log, paused)
        finally:
            stop.set()
            reader.join()
        while len(received.partition(b"\r\n\r\n")[2]) < len(large):
            piece = stream.recv(MIB)
            assert piece, "the download was truncated"
            received += piece

    assert received.partition(b"\r\n\r\n")[2] == large
    assert wrong == []
    assert _installs(paused) == installs + 1
    assert paused.children() == processes
    _check_caught_up(short_log, paused, written)


def _read_continuously(
    node: TestNode, written: dict[str, bytes], stop: threading.Event, wrong: list[object]
) -> None:
    while not stop.is_set():
        for key, body in written.items():
            if stop.is_set():
                return
            try:
                reply = get(node, key)
            except OSError as error:
                wrong.append((key, repr(error)))
                continue
            if reply.status != 503 and (reply.status != 200 or reply.body != body):
                wrong.append((key, reply.status, len(reply.body)))


@pytest.mark.parametrize("point", FETCHING)
def test_crash_during_snapshot_download_or_installation(short_log: Cluster, point: str) -> None:
    """After the crash, catalog and log are either old or new, never partial. The node catches
    up.
    """
    leader = short_log.leader()
    away = next(node for node in short_log.nodes if node is not leader)
    away.kill()
    written = _fill_journal(leader, point)
    gate = short_log.directory / point
    gate.touch()

    short_log.start_node(away)
    process = away.process
    assert process is not None
    # This failpoint kills only the gateway, which the supervisor restarts.
    if point == "resync.catalog.half":
        gateway = short_log.wait(lambda: _gateway(away), "the gateway runs")
        short_log.wait(lambda: _gateway(away) != gateway, "the gateway died", deadline_s=40)
        gate.unlink()
    else:
        assert process.wait(timeout=60) != 0
        away.process = None
        gate.unlink()
        short_log.start_node(away)

    _check_caught_up(short_log, away, written)
    assert not list(Path(away.data / "catalog").glob("*.part"))
    assert os.listdir(away.data / "catalog" / "incoming") == []


@pytest.mark.parametrize("point", SERVING)
def test_snapshot_is_retried_after_the_source_gateway_crashes(
    short_log: Cluster, point: str
) -> None:
    """The source crashes while creating a snapshot. The retry succeeds and leaves no files."""
    gate = short_log.directory / point
    leader = short_log.leader()
    away = next(node for node in short_log.nodes if node is not leader)
    away.kill()
    written = _fill_journal(leader, point)
    gateway = _gateway(leader)
    gate.touch()

    short_log.start_node(away)
    short_log.wait(lambda: _gateway(leader) != gateway, "the source died", deadline_s=40)
    gate.unlink()

    _check_caught_up(short_log, away, written)
    short_log.wait(
        lambda: not os.listdir(leader.data / "catalog" / "outgoing"), "no snapshot file is left"
    )


def test_snapshot_comes_from_the_new_leader_if_the_old_one_hangs(
    short_log: Cluster, tmp_path: Path
) -> None:
    """The leader hangs while creating a snapshot, and the follower does not wait for it."""
    nodes = short_log.nodes
    gate, reached = tmp_path / "gate", tmp_path / "reached"
    for node in nodes:
        assert node.process is not None
        node.process.terminate()  # Signal all nodes first, so that they drain in parallel.
    for node in nodes:
        short_log.stop_node(node)
        node.environment["SOS_FAILPOINTS"] = f"snapshot.before_rename=pause:{reached}@{gate}"
        short_log.start_node(node)
    short_log.wait_ready()
    paused = short_log.leader()
    away, other = (node for node in nodes if node is not paused)
    away.kill()
    written = _fill_journal(paused, "next")
    gate.touch()

    short_log.start_node(away)
    short_log.wait(reached.exists, "the snapshot is in progress", deadline_s=40)
    gate.unlink()
    with short_log.paused(paused):
        short_log.wait(lambda: member_row(short_log, away.name), "another node is the leader")
        wait_in_sync(short_log, away)
        check_disk(away)
        assert get_settled(other, "next-0").body == written["next-0"]
    reached.unlink()
    wait_in_sync(short_log, paused)
    for copy in (paused.data / "catalog" / "outgoing").iterdir():
        copy.unlink()  # This abandoned snapshot would expire only after ten minutes.

    _check_caught_up(short_log, paused, written)
    _check_caught_up(short_log, away, written)
    for node in nodes:
        node.environment.pop("SOS_FAILPOINTS")


def test_several_gateways_of_a_node_share_the_work(tmp_path: Path) -> None:
    """Any gateway of a node can serve a resync request or a snapshot request."""
    with Cluster(tmp_path, environment=SMALL_JOURNAL, flags=("--gateways", "2")) as cluster:
        cluster.start()
        leader = cluster.leader()
        away = next(node for node in cluster.nodes if node is not leader)
        make_bucket(leader)
        away.kill()
        written = _fill_journal(leader, "several")
        written |= _write_blobs(leader, "several-large", 12)

        cluster.start_node(away)

        _check_caught_up(cluster, away, written)
        assert _installs(away) == 1
