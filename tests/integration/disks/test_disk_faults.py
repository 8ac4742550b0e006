"""Disks fail or stall in a running cluster. strace injects the faults into real processes."""

import json
import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from sos.admin.client import send_request
from sos.base.errors import EXIT_DISK
from sos.net.address import Address
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import (
    KIB,
    MIB,
    check_all,
    content,
    get,
    make_bucket,
    metric,
    put,
    put_ok,
    until,
    wait_in_sync,
)
from tests.support.faults.capabilities import needs
from tests.support.faults.strace import injected, only_path

pytestmark = needs("strace")
SMALL, LARGE = content("small", 2 * KIB), content("large", 1 * MIB)
_FAILED_ONCE = "error=EIO:when=1"
_DISK_EVENTS = ("core.fatal", "gateway.disk.failed")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A shared running cluster. Every test must leave it healthy."""
    with Cluster(tmp_path_factory.mktemp("disk-faults")) as running:
        running.start()
        make_bucket(running.nodes[0])
        for node in running.nodes:
            put_ok(node, "kept", SMALL)
        yield running


def _followers(cluster: Cluster) -> list[TestNode]:
    leader = cluster.leader()
    return [node for node in cluster.nodes if node is not leader]


@contextmanager
def _load(node: TestNode) -> Iterator[list[str]]:
    """Send sequential small writes through ``node``, and yield the list of acknowledged keys."""
    done = threading.Event()
    acknowledged: list[str] = []

    def run() -> None:
        number = 0
        while not done.is_set():
            number += 1
            if put(node, f"load-{number}", SMALL) == 200:
                acknowledged.append(f"load-{number}")

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield acknowledged
    finally:
        done.set()
        thread.join()


def _failure_reason(node: TestNode) -> str:
    """Return the reason of the last disk failure event in the node's log."""
    for text in reversed(node.log_path.read_text(errors="replace").splitlines()):
        line = json.loads(text) if text.startswith("{") else {}
        if line.get("event") in _DISK_EVENTS:
            return str(line.get("why", line.get("reason")))
    return ""


def _newest_segment(node: TestNode) -> Path:
    return max((node.data / "journal").glob("*.seg"))


def _catalog_file(node: TestNode) -> Path:
    generation = (node.data / "catalog" / "current").read_text().strip()
    return node.data / "catalog" / generation / "data.mdb"


def _fail(node: TestNode, cluster: Cluster, place: str) -> None:
    """Make the next sync of ``place`` fail on ``node``, and trigger that sync."""
    processes = node.children()
    core, gateway = processes["core"], processes["gateway-0"]
    match place:
        case "journal":
            with injected(core, f"fdatasync:{_FAILED_ONCE}", path=_newest_segment(node)):
                assert put(node, "failed", SMALL) != 200
                _wait_for_exit(node)
        case "vote":
            vote = node.data / "journal" / "vote.spare"
            with (
                injected(core, f"fsync:{_FAILED_ONCE}", path=vote),
                cluster.paused(cluster.leader()),
            ):
                # The follower persists a vote for itself or for another candidate.
                _wait_for_exit(node)
        case "catalog":
            # The write may be acknowledged before the failure, because it is then in a majority of
            # the logs.
            with injected(core, f"fdatasync:{_FAILED_ONCE}", path=_catalog_file(node)):
                put(node, "unknown", SMALL)
                _wait_for_exit(node)
        case "blob file":
            with injected(gateway, f"fsync:{_FAILED_ONCE}"):
                _put_with_a_failing_disk(node, cluster)
        case _:
            with injected(gateway, "fsync:error=EIO:when=2"):
                _put_with_a_failing_disk(node, cluster)


def _put_with_a_failing_disk(node: TestNode, cluster: Cluster) -> None:
    """The PUT may succeed if the other two disks were faster. Both nodes must then serve it."""
    status = put(node, "failed", LARGE)
    _wait_for_exit(node)
    if status == 200:
        others = [other for other in cluster.nodes if other is not node]
        assert [get(other, "failed").body == LARGE for other in others] == [True, True]


def _wait_for_exit(node: TestNode) -> None:
    assert node.process is not None
    node.process.wait(timeout=15)


@pytest.mark.parametrize("place", ["journal", "vote", "catalog", "blob file", "blob directory"])
def test_failed_sync_stops_the_node_with_the_disk_exit_code(cluster: Cluster, place: str) -> None:
    """P19: the node acknowledges nothing after the failure, and the other nodes keep serving.

    The node checks its data when it restarts.
    """
    node, other = _followers(cluster)
    put_ok(other, f"before {place}".replace(" ", "-"), LARGE)

    _fail(node, cluster, place)

    assert node.process is not None
    assert node.process.returncode == EXIT_DISK, (place, node.log_tail())
    node.process = None
    marks = {
        "journal": ".seg",
        "vote": "vote",
        "catalog": "catalog",
        "blob file": "/blobs/tmp/",
        "blob directory": "/blobs/",
    }
    assert marks[place] in _failure_reason(node), _failure_reason(node)
    put_ok(other, "meanwhile", LARGE)
    cluster.start_node(node)
    cluster.wait_ready()
    wait_in_sync(cluster, node)
    check_all(cluster, {"kept": SMALL, "meanwhile": LARGE})


def test_node_scrubs_after_one_disk_error_and_stays_down_after_two(tmp_path: Path) -> None:
    """P19: after a second error, the node refuses to start for ten minutes unless overridden."""
    with Cluster(tmp_path, count=1, test_mode=False) as alone:
        (node,) = alone.nodes

        def last_pass() -> object:
            def running_rows() -> list[dict[str, object]]:
                return [
                    row
                    for row in json.loads(node.admin("/scrub")[1])["nodes"]
                    if row.get("running")
                ]

            return alone.wait(running_rows, "the scrub reports its progress")[0]["last_pass_ms"]

        def fail() -> None:
            _fail(node, alone, "journal")
            node.process = None
            alone.start_node(node)

        alone.start()
        make_bucket(node)
        put_ok(node, "kept", LARGE)
        admin = Address(host=node.host, port=node.admin_port)
        send_request(admin, "POST", "/scrub", body={}, root_secret_key=ROOT_SECRET_KEY)
        alone.wait(last_pass, "a scrub pass has finished")

        fail()
        alone.wait_ready()
        assert last_pass() is None, "a scrub must be due at once after a disk error"

        fail()
        assert node.process is not None
        assert node.process.wait(timeout=15) == EXIT_DISK
        reported = node.log_tail(1)
        assert "failed twice in a row" in reported
        node.process = None
        Path(reported.rpartition("remove ")[2]).unlink()
        alone.start()
        check_all(alone, {"kept": LARGE})


def test_leader_does_not_count_an_entry_that_it_failed_to_sync(cluster: Cluster) -> None:
    """P12: one follower is paused, so the entry is durable only on the other follower."""
    leader, (away, _) = cluster.leader(), _followers(cluster)

    with cluster.paused(away):
        _fail(leader, cluster, "journal")

    assert ".seg" in _failure_reason(leader)
    leader.process = None
    cluster.start_node(leader)
    cluster.wait_ready()
    cluster.wait_in_sync()


def test_leader_with_a_slow_disk_is_replaced(cluster: Cluster) -> None:
    """When each sync takes 200 ms, another node becomes leader within seconds and writes continue.

    The leader usually transfers leadership, which ``sim/test_slow_and_full_disks.py`` requires. On
    a busy machine, two consecutive syncs can exceed an election timeout first.
    """
    leader = cluster.leader()
    other = _followers(cluster)[0]
    with ExitStack() as stack:
        for pid in leader.children().values():
            stack.enter_context(injected(pid, "fdatasync,fsync:delay_enter=200000"))
        with _load(other) as acknowledged:
            until(lambda: cluster.leader() is not leader, "another node is the leader", 15.0)
            before = len(acknowledged)
            until(lambda: len(acknowledged) > before + 1, "the new leader accepts writes", 15.0)
    check_all(cluster, dict.fromkeys(acknowledged[:3] + acknowledged[-3:], SMALL))


def test_writes_succeed_while_the_leader_is_starved_of_cpu(cluster: Cluster) -> None:
    """Writes succeed while the leader's core runs 10% of the time, with or without an election."""
    leader = cluster.leader()
    other = _followers(cluster)[0]
    core = leader.children()["core"]
    starving = threading.Event()

    def starve() -> None:
        while not starving.wait(0.01):
            os.kill(core, signal.SIGSTOP)
            time.sleep(0.09)
            os.kill(core, signal.SIGCONT)

    lag_s = metric(leader, "sos_core_tick_lag_seconds")
    thread = threading.Thread(target=starve)
    thread.start()
    try:
        for number in range(10):
            put_ok(other, f"starved-{number}", SMALL, deadline_s=30.0)
    finally:
        starving.set()
        thread.join()
    assert metric(leader, "sos_core_tick_lag_seconds") > lag_s + 0.05
    check_all(cluster, {f"starved-{number}": SMALL for number in range(10)})


def test_a_leader_whose_sync_hangs_is_replaced_and_steps_down(cluster: Cluster) -> None:
    """P8, P15: the hung sync stops the heartbeats, so the other nodes elect a new leader.

    The old leader becomes a follower when the sync returns.
    """
    leader = cluster.leader()
    other = _followers(cluster)[0]
    with injected(leader.children()["core"], "fdatasync:delay_enter=4000000:when=1"):
        started = time.monotonic()
        until(lambda: put(other, "hangs", SMALL) == 200, "a write succeeds", 20.0)
        until(lambda: cluster.leader() is not leader, "another node is the leader", 20.0)
        assert time.monotonic() - started < 4.0 + 5.0
        new = cluster.leader()
        put_ok(other, "went-on", SMALL)

        def has_stepped_down() -> bool:
            status = leader.status()
            reported = new.status()
            return (
                status is not None and reported is not None and status["leader"] == reported["node"]
            )

        until(has_stepped_down, "the old leader follows", 20.0)
    check_all(cluster, {"hangs": SMALL, "went-on": SMALL})


@pytest.mark.parametrize(
    ("name", "error"), [("", "ENOSPC"), ("lock", "ENOSPC"), ("lock", "EIO"), ("journal", "EIO")]
)
def test_disk_error_at_first_start_is_not_a_usage_error(
    tmp_path: Path, name: str, error: str
) -> None:
    """P19, P21: the node exits with the disk error code, whichever path it could not create."""
    with Cluster(tmp_path, count=1) as alone:
        (node,) = alone.nodes
        calls = "?mkdir,mkdirat,openat"
        node.prefix = (
            *("strace", "-f", "--seccomp-bpf", "-o", os.devnull, *only_path(node.data, name)),
            *("-e", f"trace={calls}", "-e", f"inject={calls}:error={error}"),
        )

        alone.start_node(node)

        assert node.process is not None
        assert node.process.wait(timeout=40) == EXIT_DISK, node.log_tail()
        assert "Traceback" not in node.log_path.read_text()


def test_disk_error_during_gateway_startup_stops_the_node(tmp_path: Path) -> None:
    """P19: the node exits, instead of restarting gateways forever while its core keeps voting."""
    with Cluster(tmp_path, count=1) as alone:
        (node,) = alone.nodes
        node.prefix = (
            *("strace", "-f", "--seccomp-bpf", "-o", os.devnull),
            *("-P", str(node.data / "blobs" / "tmp")),
            *("-e", "trace=getdents64", "-e", "inject=getdents64:error=EIO"),
        )

        alone.start_node(node)

        assert node.process is not None
        assert node.process.wait(timeout=30) == EXIT_DISK, node.log_tail()
        assert "gateway.disk.failed" in node.log_path.read_text()
        assert "Traceback" not in node.log_path.read_text()
