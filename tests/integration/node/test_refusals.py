"""A cluster that cannot serve a request refuses it promptly and accurately, and later recovers."""

import os
import resource
import select
import signal
import socket
import ssl
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest

from sos.base.errors import EXIT_DISK, EXIT_SHORT, EXIT_USAGE
from sos.base.limits import COMMIT_S_MAX, READ_BARRIER_S_MAX
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    ROOT,
    Reply,
    blob_file,
    blob_of,
    check_all,
    content,
    get,
    make_bucket,
    member_row,
    put,
    put_ok,
    request,
    until,
    wait_in_sync,
)
from tests.support.faults.capabilities import needs
from tests.support.faults.strace import only_path
from tests.support.s3.load_client import UNSIGNED, signed_head
from tests.support.s3.raw_client import Credentials, RawClient
from tests.support.s3.tls import make_certificate

SMALL, LARGE = content("small", 2 * KIB), content("large", 2 * MIB)
SLACK_S = 5.0  # Eight test runs may share two cores.


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A running cluster with two objects. Every test leaves it healthy."""
    with Cluster(tmp_path_factory.mktemp("refusals")) as running:
        running.start()
        make_bucket(running.nodes[0])
        put_ok(running.nodes[0], "small", SMALL)
        put_ok(running.nodes[0], "large", LARGE)
        yield running


def _refused(node: TestNode, method: str, path: str, body: bytes, within_s: float) -> Reply:
    """Send a request that must get a timely 503 (not applied) or 500 (outcome unknown)."""
    started = time.monotonic()
    reply = request(node, method, path, body=body, timeout_s=within_s + SLACK_S)
    took_s = time.monotonic() - started
    assert took_s < within_s + SLACK_S, (method, path, took_s)
    assert reply.status in (500, 503), (method, path, reply.status)
    if reply.status == 503:
        assert reply.headers["retry-after"] == "1"
    if method != "HEAD":
        assert b"<Code>SlowDown" in reply.body or b"<Code>InternalError" in reply.body
    return reply


@pytest.mark.parametrize("survivor", ["leader", "follower"])
def test_without_a_majority_every_request_is_answered_in_time(
    cluster: Cluster, survivor: str
) -> None:
    """P15: with two of three nodes paused, a request gets 503, or 500 if its outcome is unknown."""
    leader = cluster.leader()
    node = leader if survivor == "leader" else next(n for n in cluster.nodes if n is not leader)
    with ExitStack() as stack:
        for other in cluster.nodes:
            if other is not node:
                stack.enter_context(cluster.paused(other))
        reads = (
            ("GET", f"/{BUCKET}/small"),
            ("GET", f"/{BUCKET}/large"),
            ("HEAD", f"/{BUCKET}/small"),
            ("GET", f"/{BUCKET}"),
            ("GET", "/"),
            ("GET", f"/{BUCKET}/no-such-key"),
        )
        writes = (
            ("PUT", f"/{BUCKET}/unknown-0", SMALL, 2 * COMMIT_S_MAX),
            ("PUT", f"/{BUCKET}/unknown-1", LARGE, 2 * COMMIT_S_MAX),
            ("DELETE", f"/{BUCKET}/no-such-key", b"", COMMIT_S_MAX),
        )
        with ThreadPoolExecutor() as pool:
            answers = [
                pool.submit(_refused, node, method, path, b"", READ_BARRIER_S_MAX)
                for method, path in reads
            ]
            unknown = [pool.submit(_refused, node, *write) for write in writes]
        for (method, path), answer in zip(reads, answers, strict=True):
            assert answer.result().status == 503, (method, path)
            if method != "HEAD":
                assert b"No majority" in answer.result().body
        for answer in unknown:
            answer.result()
        status = node.status()
        assert status is not None
        assert status["leader"] is None, "a node without a quorum must report no leader"
        # A write that is refused before it is proposed has a definite outcome.
        assert _refused(node, "PUT", "/no-such-bucket/k", SMALL, READ_BARRIER_S_MAX).status == 503

    cluster.wait_ready()
    put_ok(node, "after", SMALL)
    check_all(cluster, {"small": SMALL, "large": LARGE, "after": SMALL})


def _restart_with_reserve(cluster: Cluster, node: TestNode, reserve_bytes: int | None) -> None:
    assert cluster.stop_node(node) == 0
    if reserve_bytes is None:
        node.environment.pop("SOS_TEST_DISK_RESERVE_BYTES")
    else:
        node.environment["SOS_TEST_DISK_RESERVE_BYTES"] = str(reserve_bytes)
    cluster.start_node(node)
    cluster.wait_ready([node])


def _check_refuses_writes_only(node: TestNode) -> None:
    for body in (SMALL, LARGE):
        reply = request(node, "PUT", f"/{BUCKET}/refused", body=body)
        assert (reply.status, reply.headers["retry-after"]) == (503, "1")
        assert b"disks" in reply.body
    copy = (("x-amz-copy-source", f"/{BUCKET}/small"),)
    assert request(node, "PUT", f"/{BUCKET}/refused", headers=copy).status == 503
    assert get(node, "small").body == SMALL
    assert get(node, "large").body == LARGE
    assert request(node, "DELETE", f"/{BUCKET}/refused").status == 204


def _check_repairs(cluster: Cluster, node: TestNode) -> None:
    """Check that a node repairs a lost replica from peers that accept no new writes."""
    wait_in_sync(cluster, node)
    copy = blob_file(node, blob_of(node, "large"))
    assert cluster.stop_node(node) == 0
    copy.unlink()
    cluster.start_node(node)
    until(copy.exists, "the replica is repaired", 40)


def test_a_nearly_full_disk_refuses_writes_and_nothing_else(cluster: Cluster) -> None:
    """One low disk blocks writes through its own node. A majority blocks them through every node.

    Writes resume once space is available.
    """
    low, other = cluster.nodes[0], cluster.nodes[1]
    healthy = cluster.nodes[2]
    _restart_with_reserve(cluster, low, 1 << 60)

    _check_refuses_writes_only(low)
    put_ok(healthy, "on-two-disks", LARGE)  # A write quorum still has space.
    put_ok(healthy, "inline", SMALL)
    # The leader learns of the low disk from the node's next report.
    until(lambda: (member_row(cluster, low.name) or {}).get("disk_low"), "disk_low is set", 20)

    _restart_with_reserve(cluster, other, 1 << 60)
    for node in cluster.nodes:
        until(lambda n=node: put(n, "refused", SMALL) == 503, f"{node.name} refuses", 20)
        _check_refuses_writes_only(node)
    _check_repairs(cluster, healthy)

    for node in (low, other):
        _restart_with_reserve(cluster, node, None)
    expected = {"small": SMALL, "large": LARGE, "on-two-disks": LARGE, "inline": SMALL}
    for node in cluster.nodes:
        put_ok(node, f"from-{node.name}", LARGE)
        expected[f"from-{node.name}"] = LARGE
    for node in cluster.nodes:
        # Resync creates the replicas that were refused for lack of space.
        wait_in_sync(cluster, node)
    check_all(cluster, expected)


def _begin_upload(node: TestNode, key: str, stack: ExitStack) -> socket.socket:
    """Start an upload that sends half of ``LARGE`` and then waits."""
    connection = socket.create_connection(("127.0.0.1", node.s3_port), timeout=20.0)
    stack.callback(connection.close)
    head = signed_head(
        ROOT,
        method="PUT",
        host=f"127.0.0.1:{node.s3_port}",
        path=f"/{BUCKET}/{key}",
        payload=UNSIGNED,
        content_length=len(LARGE),
    )
    connection.sendall(head + LARGE[:MIB])
    return connection


@pytest.mark.long
def test_low_memory_refuses_new_uploads_and_finishes_running_ones(cluster: Cluster) -> None:
    """Clients get SlowDown long before an OOM kill, and peers can still send replicas."""
    node, other = cluster.nodes[0], cluster.nodes[1]
    assert cluster.stop_node(node) == 0
    node.environment["SOS_MEMORY_BYTES"] = "1"  # This gives the minimum budget: 32 MiB for uploads.
    cluster.start_node(node)
    cluster.wait_ready([node])
    gateway = node.children()["gateway-0"]
    with ExitStack() as stack:
        clients, sent = {}, {}
        for number in range(120):
            key = f"upload-{number}"
            clients[key], sent[key] = _begin_upload(node, key, stack), MIB
            # On a slow machine, the first uploads would otherwise time out as idle.
            for key, client in clients.items() if number % 30 == 29 else ():
                if not select.select([client], [], [], 0.0)[0]:
                    sent[key] += client.send(LARGE[sent[key] : sent[key] + 1])

        def refused() -> int:
            """Remove refused uploads from ``clients``, and return how many were refused so far."""
            answered, _, _ = select.select(clients.values(), [], [], 0.0)
            for key in [key for key, client in clients.items() if client in answered]:
                text = clients.pop(key).recv(4096)
                assert text.startswith(b"HTTP/1.1 503 ")
                assert b"<Code>SlowDown</Code>" in text
            return 120 - len(clients)

        # The last upload cannot fit. Once it is refused, all earlier ones have been admitted or
        # refused.
        until(lambda: refused() and "upload-119" not in clients, "uploads are refused", 20.0)
        put_ok(other, "while-short", LARGE)
        until(
            lambda: blob_file(node, blob_of(node, "while-short")).exists(), "it is replicated", 10.0
        )
        kept = {"while-short": LARGE}
        assert refused() <= 90
        for key, client in clients.items():
            client.sendall(LARGE[sent[key] :])
            response = client.recv(4096)
            assert response.startswith(b"HTTP/1.1 200 "), response.decode()
            kept[key] = LARGE
    put_ok(node, "after", SMALL)
    assert node.children()["gateway-0"] == gateway
    del node.environment["SOS_MEMORY_BYTES"]
    check_all(cluster, kept)


def _open_connections(node: TestNode, count: int, stack: ExitStack) -> list[bytes]:
    """Open ``count`` connections that stay open, and return what each one receives at first.

    An empty result means that the connection was accepted.
    """
    sockets = []
    for _ in range(count):
        connection = socket.create_connection(("127.0.0.1", node.s3_port), timeout=5.0)
        stack.callback(connection.close)
        sockets.append(connection)
    received: list[bytes] = []
    for connection in sockets:
        ready, _, _ = select.select([connection], [], [], 0.0 if received else 1.0)
        try:
            received.append(connection.recv(4096) or b"closed" if ready else b"")
        except ConnectionError:
            received.append(b"closed")
    return received


def test_descriptor_shortage_refuses_only_new_connections(cluster: Cluster) -> None:
    """New connections get 503. Peer links and running requests continue, and no restart is needed.

    Unauthenticated connections are evicted first. Otherwise idle ones could block all clients for
    five minutes.
    """
    credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    node, other = cluster.nodes[0], cluster.nodes[1]
    gateway = node.children()["gateway-0"]
    before = resource.prlimit(gateway, resource.RLIMIT_NOFILE)
    try:
        resource.prlimit(gateway, resource.RLIMIT_NOFILE, (200, before[1]))
        with ExitStack() as stack:
            _open_connections(node, 100, stack)
            for served in range(100):
                client = stack.enter_context(RawClient("127.0.0.1", node.s3_port, credentials))
                if client.request("GET", "/").status == 503:
                    assert 70 <= served <= 75
                    break
            received = _open_connections(node, 100, stack)
            refused = [text for text in received if text.startswith(b"HTTP/1.1 503 ")]
            assert refused
            assert all(b"<Code>SlowDown</Code>" in text for text in refused)
            put_ok(other, "while-crowded", LARGE)
            until(lambda: blob_of(node, "while-crowded"), "the entry is applied", 10.0)
        put_ok(node, "after-crowd", LARGE)

        used = len(os.listdir(f"/proc/{gateway}/fd"))
        resource.prlimit(gateway, resource.RLIMIT_NOFILE, (used + 2, before[1]))
        with ExitStack() as stack:
            _open_connections(node, 40, stack)  # Now accept() itself fails.
            put_ok(other, "while-exhausted", LARGE)
            until(lambda: blob_of(node, "while-exhausted"), "the entry is applied", 10.0)
    finally:
        resource.prlimit(gateway, resource.RLIMIT_NOFILE, before)
    put_ok(node, "after-exhaustion", LARGE)
    assert node.children()["gateway-0"] == gateway
    for each in cluster.nodes:
        wait_in_sync(cluster, each)
    keys = ("while-crowded", "after-crowd", "while-exhausted", "after-exhaustion")
    check_all(cluster, dict.fromkeys(keys, LARGE))


def test_stalled_tls_handshakes_leave_descriptors_for_blobs(tmp_path: Path) -> None:
    """A connection counts before its TLS handshake, or idle ones would take every descriptor."""
    certificate, key = make_certificate(tmp_path)
    flags = ["--s3-tls-cert", str(certificate), "--s3-tls-key", str(key)]
    with Cluster(tmp_path / "cluster", count=1, flags=flags) as alone, ExitStack() as stack:
        alone.start()
        (node,) = alone.nodes
        trusted = ssl.create_default_context(cafile=str(certificate))
        credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
        client = stack.enter_context(RawClient("127.0.0.1", node.s3_port, credentials, tls=trusted))
        assert client.request("PUT", "/bucket").status == 200
        gateway = node.children()["gateway-0"]
        resource.prlimit(gateway, resource.RLIMIT_NOFILE, (200, 200))

        with ExitStack() as flood:
            _open_connections(node, 300, flood)
            until(lambda: "s3.crowded" in node.log_path.read_text(), "it is logged", 5.0)
            assert client.request("PUT", "/bucket/blob", body=LARGE).status == 200

        until(lambda: len(os.listdir(f"/proc/{gateway}/fd")) < 60, "the sockets close", 5.0)
        with RawClient("127.0.0.1", node.s3_port, credentials, tls=trusted) as later:
            assert later.request("GET", "/bucket/blob").body == LARGE


def test_core_without_descriptors_restarts_without_a_disk_error(tmp_path: Path) -> None:
    """Unauthenticated connections leave the core enough descriptors to persist its vote.

    With no descriptors at all, the core exits with 75 (resource shortage) instead of 74 (disk
    error), and is restarted.
    """
    with Cluster(tmp_path) as three:
        three.start()
        leader = three.leader()
        node, other = (one for one in three.nodes if one is not leader)
        core = node.children()["core"]
        for pid in (core, node.children()["admin"]):
            resource.prlimit(pid, resource.RLIMIT_NOFILE, (64, 64))
        with ExitStack() as stack:
            for port in (node.node_port, node.admin_port):
                flood = [
                    stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=5.0))
                    for _ in range(70)
                ]
                until(partial(_are_closed, flood, 60), "most connections are evicted", 3.0)
            assert len(os.listdir(f"/proc/{core}/fd")) < 56
        resource.prlimit(core, resource.RLIMIT_NOFILE, (3, 3))

        leader.kill()

        until(lambda: '"exit_code": 75' in node.log_path.read_text(), "the core exits", 30.0)
        three.wait_ready([node, other])
        assert node.children()["core"] != core
        assert not (node.data / "blobs" / "disk-errors").exists()


def _are_closed(silent: list[socket.socket], count: int) -> bool:
    return len(select.select(silent, [], [], 0)[0]) >= count


def test_a_gateway_that_cannot_be_started_now_is_started_later(tmp_path: Path) -> None:
    """The supervisor must retry instead of exiting, which would also stop a healthy core."""
    with Cluster(tmp_path, count=1) as alone:
        alone.start()
        (node,) = alone.nodes
        assert node.process is not None
        before = node.children()
        limits = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (3, limits[1]))

        os.kill(before["gateway-0"], signal.SIGKILL)

        until(lambda: "cannot start a gateway" in node.log_path.read_text(), "it is logged", 10.0)
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, limits)
        make_bucket(node)
        assert node.children()["core"] == before["core"]


def _stopped_with_an_object(alone: Cluster) -> TestNode:
    """Start the single node, store the object "kept", and stop the node."""
    alone.start()
    (node,) = alone.nodes
    make_bucket(node)
    put_ok(node, "kept", LARGE)
    assert alone.stop_node(node) == 0
    return node


@pytest.mark.parametrize(
    "shortage", ["address space", pytest.param("killed", marks=needs("strace"))]
)
def test_start_without_memory_does_not_report_catalog_damage(
    tmp_path: Path, shortage: str, mode_flags
) -> None:
    """The catalog cannot be mapped, or the kernel kills the child process that checks it."""
    with Cluster(tmp_path, count=1, flags=mode_flags) as alone:
        node = _stopped_with_an_object(alone)
        node.prefix = ("prlimit", f"--as={256 << 20}")
        if shortage == "killed":
            only = ("-P", f"{node.data}/catalog/1/data.mdb", "-o", os.devnull)
            node.prefix = ("strace", "-D", "-f", *only, "-e", "inject=mmap:signal=SIGKILL")

        alone.start_node(node)

        assert node.process is not None
        assert node.process.wait(timeout=120) == EXIT_SHORT
        assert "Traceback" not in node.log_path.read_text()
        assert "twice within a minute" in node.log_tail()
        assert shortage == "killed" or "address space is exhausted" in node.log_path.read_text()
        node.process, node.prefix = None, ()
        alone.start()
        check_all(alone, {"kept": LARGE})


def test_start_does_not_treat_unreadable_files_as_lost(tmp_path: Path) -> None:
    """A restore can leave files with another owner, which must not trigger a rebuild."""
    with Cluster(tmp_path, count=1) as alone:
        node = _stopped_with_an_object(alone)
        if os.geteuid() == 0:
            node.prefix = ("setpriv", "--bounding-set=-dac_override,-dac_read_search")

        for part in (node.data / "blobs", node.data / "catalog" / "1" / "data.mdb"):
            mode = part.stat().st_mode
            part.chmod(0)
            alone.start_node(node)
            assert node.process is not None
            assert node.process.wait(timeout=30) == EXIT_DISK, node.log_tail()
            assert "Permission denied" in node.log_tail(3)
            node.process = None
            part.chmod(mode)

        alone.start()
        check_all(alone, {"kept": LARGE})


@needs("strace")
def test_start_reports_a_corrupt_inode_as_a_disk_error(tmp_path: Path) -> None:
    """A failed lookup is not a missing file, a bug, or a reason to retry forever.

    EBADMSG and EUCLEAN are the errors that ext4 and XFS return for a corrupt inode.
    """
    with Cluster(tmp_path, count=1) as alone:
        node = _stopped_with_an_object(alone)

        for name, calls, error in (
            ("journal/vote", "%%stat", "EIO"),
            ("catalog", "openat", "EBADMSG"),
            ("blobs/tmp", "openat", "EUCLEAN"),
        ):
            only = ("--seccomp-bpf", "-o", os.devnull, *only_path(node.data, name))
            rule = ("-e", f"trace={calls}", "-e", f"inject={calls}:error={error}")
            node.prefix = ("strace", "-D", "-f", *only, *rule)
            alone.start_node(node)
            assert node.process is not None
            assert node.process.wait(timeout=30) == EXIT_DISK, node.log_tail()
            node.process, node.prefix = None, ()
            (node.data / "blobs" / "disk-errors").unlink(missing_ok=True)

        assert "Traceback" not in node.log_path.read_text()
        alone.start()
        check_all(alone, {"kept": LARGE})


def test_start_reports_a_path_of_the_wrong_file_type(tmp_path: Path) -> None:
    """No such path causes a traceback, an endless gateway restart, or a reported disk error."""
    files = ("blobs/tmp", "catalog/7", "catalog/outgoing")
    directories = ("lock", "identity", "root-keys", "catalog/1/lock.mdb", "journal/vote.spare")
    with Cluster(tmp_path, count=1) as alone:
        node = _stopped_with_an_object(alone)

        for name in (*files, *directories):
            path, aside = node.data / name, tmp_path / "aside"
            with suppress(FileNotFoundError):
                path.rename(aside)
            (path.touch if name in files else path.mkdir)()
            alone.start_node(node)
            assert node.process is not None
            assert node.process.wait(timeout=30) == EXIT_USAGE, node.log_tail()
            assert node.log_path.read_text().count(f"{path} is ") == 1, node.log_tail()
            node.process = None
            (path.unlink if name in files else path.rmdir)()
            with suppress(FileNotFoundError):
                aside.rename(path)

        assert "Traceback" not in node.log_path.read_text()
        alone.start()
        check_all(alone, {"kept": LARGE})


def test_client_refused_early_can_send_its_body_and_read_the_error(tmp_path: Path) -> None:
    """Closing with unread data would send a reset instead of the response (RFC 9112, 9.6)."""
    with Cluster(tmp_path, count=1) as alone:
        alone.start()

        reply = request(alone.nodes[0], "PUT", "/no-such-bucket/key", body=bytes(8 * MIB))

        assert reply.status == 404
