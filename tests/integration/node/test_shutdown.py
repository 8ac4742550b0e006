"""SIGTERM and Ctrl-C while requests are in progress."""

import os
import signal
import socket
import time
from pathlib import Path

import pytest

from sos.base.errors import EXIT_DISK
from tests.support.cluster.nodes import (
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
    TestNode,
    is_alive,
)
from tests.support.cluster.objects import MIB, content, get_settled
from tests.support.s3.raw_client import Credentials, Mode, RawClient

pytestmark = pytest.mark.new_interpreters

BUCKET = "return"  # The bucket that tests.support.cluster.objects uses.
LARGE = content("large", 32 * MIB)
BODY = content("body", 4 * MIB)
DRAIN_S = 10.0


def _client(node: TestNode) -> RawClient:
    credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    return RawClient(host="127.0.0.1", port=node.s3_port, credentials=credentials)


def _begin_upload(node: TestNode, key: str) -> tuple[RawClient, bytes]:
    """Send half of an upload, and return the client and the rest of the body."""
    client = _client(node)
    head, body = client.build("PUT", f"/{BUCKET}/{key}", body=BODY, mode=Mode.UNSIGNED)
    client.send(head + body[: 2 * MIB])
    return client, body[2 * MIB :]


def _begin_download(node: TestNode) -> RawClient:
    """Start a download that stalls, because it is larger than any buffer and is not read."""
    client = _client(node)
    client.connect().setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024)
    head, _ = client.build("GET", f"/{BUCKET}/large")
    client.send(head)
    assert client.connect().recv(1, socket.MSG_PEEK) == b"H"
    return client


def _has_temporary_files(node: TestNode) -> list[Path]:
    """Return the temporary blob files, without the lock files of running processes."""
    tmp = node.data / "blobs" / "tmp"
    return [path for path in tmp.rglob("*") if path.is_file() and path.suffix != ".lock"]


def _is_refused(node: TestNode) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", node.s3_port)) != 0


def _started(cluster: Cluster) -> TestNode:
    cluster.start()
    node = cluster.nodes[0]
    with _client(node) as client:
        assert client.request("PUT", f"/{BUCKET}").status == 200
        assert client.request("PUT", f"/{BUCKET}/large", body=LARGE).status == 200
    return node


def test_sigterm_drains_requests_and_cuts_off_stalled_ones(tmp_path: Path, mode_flags) -> None:
    """The node exits with 0 within 10 s. Requests finish in that time or leave nothing behind."""
    with Cluster(tmp_path, count=1, flags=mode_flags) as cluster:
        node = _started(cluster)
        assert node.process is not None
        good, rest = _begin_upload(node, "good")
        endless, _ = _begin_upload(node, "endless")
        reading, stalled = _begin_download(node), _begin_download(node)
        cluster.wait(lambda: len(_has_temporary_files(node)) == 2, "both uploads have started")

        node.process.terminate()
        started = time.monotonic()
        cluster.wait(lambda: _is_refused(node), "new connections are refused", deadline_s=5)
        good.send(rest)
        stored = good.receive("PUT")
        read = reading.receive("GET")
        code = node.process.wait(timeout=DRAIN_S + 5)
        took_s = time.monotonic() - started
        node.process = None

        assert code == 0
        assert took_s < DRAIN_S
        assert (stored.status, stored.closes) == (200, True)
        assert read.body == LARGE
        with pytest.raises((EOFError, ConnectionResetError)):
            endless.receive("PUT")
        with pytest.raises((EOFError, ConnectionResetError)):
            stalled.receive("GET")
        assert _has_temporary_files(node) == []
        assert "Traceback" not in node.log_path.read_text()
        for client in (good, endless, reading, stalled):
            client.close()
        cluster.start()
        assert get_settled(node, "good").body == BODY
        assert get_settled(node, "endless").status == 404


def test_io_error_during_the_drain_is_recorded(tmp_path: Path, mode_flags) -> None:
    """P19: the node must record the error and exit with its code, so that the next start scrubs."""
    with Cluster(tmp_path, count=1, flags=mode_flags) as cluster:
        trigger = tmp_path / "trigger"
        cluster.nodes[0].environment["SOS_FAILPOINTS"] = f"put.spool.written=eio@{trigger}"
        node = _started(cluster)
        assert node.process is not None
        upload, rest = _begin_upload(node, "struck")
        with upload:
            cluster.wait(lambda: _has_temporary_files(node), "the upload has started")
            node.process.terminate()
            cluster.wait(lambda: _is_refused(node), "the node is draining", deadline_s=5)
            trigger.touch()

            upload.send(rest)

            code = node.process.wait(timeout=DRAIN_S + 5)
        node.process = None
        assert code == EXIT_DISK
        assert (node.data / "blobs" / "disk-errors").exists()


def test_io_error_stops_a_node_that_cannot_write_its_log(tmp_path: Path, mode_flags) -> None:
    """P19: the log file may be on the same failing disk."""
    with Cluster(tmp_path, count=1, flags=mode_flags) as cluster:
        (node,), trigger = cluster.nodes, tmp_path / "trigger"
        node.prefix = ("sh", "-c", 'exec "$@" >/dev/full 2>&1', "sh")
        node.environment["PYTHONUNBUFFERED"] = ""  # Output is buffered, as in a service.
        node.environment["SOS_FAILPOINTS"] = f"journal.append.before_sync=eio@{trigger}"
        _started(cluster)
        assert node.process is not None
        trigger.touch()

        upload, rest = _begin_upload(node, "struck")
        with upload:
            upload.send(rest)
            code = node.process.wait(timeout=DRAIN_S + 5)

        node.process = None
        assert code == EXIT_DISK
        assert (node.data / "blobs" / "disk-errors").exists()


def test_ctrl_c_twice_ends_the_drain(tmp_path: Path, mode_flags) -> None:
    """A second Ctrl-C does not wait for clients. The node exits with 0 and loses no data."""
    with Cluster(tmp_path, count=1, flags=mode_flags) as cluster:
        node = _started(cluster)
        assert node.process is not None
        children = node.children()
        endless, _ = _begin_upload(node, "endless")
        cluster.wait(lambda: _has_temporary_files(node), "the upload has started")

        os.kill(node.process.pid, signal.SIGINT)
        started = time.monotonic()
        cluster.wait(lambda: _is_refused(node), "the node is draining", deadline_s=5)
        os.kill(node.process.pid, signal.SIGINT)
        code = node.process.wait(timeout=DRAIN_S + 5)
        took_s = time.monotonic() - started
        node.process = None

        assert code == 0
        assert took_s < 4  # A full drain of the gateway alone would take 5 s.
        assert not any(is_alive(pid) for pid in children.values())
        assert "Traceback" not in node.log_path.read_text()
        endless.close()
        cluster.start()
        assert _has_temporary_files(node) == []
        assert get_settled(node, "large").body == LARGE
        assert get_settled(node, "endless").status == 404
