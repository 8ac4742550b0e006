"""The admin process of a real node, and the private sockets through which it reaches the others."""

import hashlib
import http.client
import json
import os
import signal
import socket
import stat
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from sos.admin.client import request_json
from sos.net.address import Address
from sos.tools.checkers.prove.client import signed_head
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import MIB, ROOT, content, until
from tests.support.s3.tls import make_certificate


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestNode]:
    """A node with TLS, a virtual-host domain, and a data path too long for a Unix socket."""
    directory = tmp_path_factory.mktemp("admin") / ("long" * 40)
    directory.mkdir()
    certificate, key = make_certificate(directory)
    flags = ["--s3-tls-cert", str(certificate), "--s3-tls-key", str(key)]
    flags += ["--s3-domain", "s3.test"]
    # Without a temporary directory, the sockets are created in the data directory.
    environment = {"TMPDIR": str(directory / "missing")}
    with Cluster(directory, count=1, flags=flags, environment=environment) as cluster:
        cluster.start()
        yield cluster.nodes[0]


def _private_sockets(node: TestNode) -> list[Path]:
    """Return the addresses of the S3 socket and the core's socket, in that order."""
    descriptors = sorted(
        Path(f"/proc/{node.children()['admin']}/fd").iterdir(), key=lambda path: int(path.name)
    )
    return [path for path in descriptors if os.path.realpath(path).endswith(".sock (deleted)")]


def _private_s3(node, method, path, *, query="", body=b"", forwarded=(), is_signed=True):
    head = signed_head(
        ROOT,
        method=method,
        host="localhost",
        path=path,
        query=query,
        headers=forwarded,
        payload=hashlib.sha256(body).hexdigest(),
        content_length=len(body),
    )
    if not is_signed:
        lines = head.split(b"\r\n")
        head = b"\r\n".join(one for one in lines if not one.lower().startswith(b"authorization"))
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(30)
        connection.connect(str(_private_sockets(node)[0]))
        connection.sendall(head + body)
        with http.client.HTTPResponse(connection, method=method) as response:
            response.begin()
            return response.status, response.read()


def test_private_sockets_have_no_name_and_admit_only_their_owner(node: TestNode) -> None:
    modes = [stat.S_IMODE(path.stat().st_mode) for path in _private_sockets(node)]
    assert modes == [0o600, 0o600, 0o600]
    assert not list(node.data.glob(".sos-*"))


def test_private_socket_serves_large_objects_without_tls(node: TestNode) -> None:
    body = content("large", 20 * MIB)
    assert _private_s3(node, "PUT", "/large")[0] == 200
    assert _private_s3(node, "PUT", "/large/key", body=body)[0] == 200
    assert _private_s3(node, "GET", "/large/key") == (200, body)


def test_policies_see_the_client_behind_the_private_socket(node: TestNode) -> None:
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": "s3:ListBucket",
        "Resource": "arn:aws:s3:::office",
        "Condition": {
            "IpAddress": {"aws:SourceIp": "192.0.2.0/24"},
            "Bool": {"aws:SecureTransport": "true"},
        },
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
    assert _private_s3(node, "PUT", "/office")[0] == 200
    assert _private_s3(node, "PUT", "/office", query="policy=", body=policy)[0] == 204

    def status(address: str, scheme: str) -> int:
        forwarded = (("x-forwarded-for", address), ("x-forwarded-proto", scheme))
        return _private_s3(node, "GET", "/office", forwarded=forwarded, is_signed=False)[0]

    assert status("192.0.2.7", "https") == 200
    assert status("192.0.2.7", "http") == 403
    assert status("198.51.100.7", "https") == 403


def test_audit_log_names_the_client(node: TestNode) -> None:
    address = Address(host=node.host, port=node.admin_port)
    request_json(address, "POST", "/keys", body={"name": "ci"}, root_secret_key=ROOT_SECRET_KEY)

    def audited():
        lines = node.log_path.read_text().splitlines()
        return next((json.loads(line) for line in lines if "key.create" in line), None)

    line = until(audited, "the request is logged", 10.0)
    assert (line["process"], line["client"]) == ("core", "127.0.0.1")


def test_root_path_redirects_to_the_console(node: TestNode) -> None:
    with closing(http.client.HTTPConnection(node.host, node.admin_port, timeout=30)) as connection:
        connection.request("GET", "/")
        response = connection.getresponse()
        assert (response.status, response.getheader("Location")) == (302, "/console/")


def test_stopped_core_does_not_look_healthy(node: TestNode) -> None:
    core = node.children()["core"]
    os.kill(core, signal.SIGSTOP)
    try:
        assert node.admin("/healthz", timeout_s=0.5)[0] == 0
    finally:
        os.kill(core, signal.SIGCONT)
    assert node.admin("/healthz") == (200, "ok\n")


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_admin_process_is_replaced_without_disturbing_the_others(node: TestNode, number) -> None:
    before = node.children()
    killed = before.pop("admin")
    os.kill(killed, number)
    until(lambda: node.children().get("admin", killed) != killed, "a new process runs", 10.0)
    assert node.admin("/healthz") == (200, "ok\n")
    assert before.items() < node.children().items()
