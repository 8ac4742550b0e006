"""P18: a gateway stays within its memory budget and frees the memory of finished requests."""

import json
import socket
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

import pytest

from sos.base.limits import KIB, MIB
from sos.host.resources import raise_open_files_limit
from tests.support.chaos.final_checks import usage
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    ROOT,
    blob_file,
    blob_of,
    get,
    make_bucket,
    put,
    put_ok,
    request,
    until,
)
from tests.support.s3.load_client import signed_head
from tests.support.s3.tls import make_certificate

_GROWN_BYTES_MAX: Final = 24 * MIB
_SMALL: Final = f"--memory-bytes={192 * MIB}"


def _held_bytes(node: TestNode) -> int:
    return usage([node])[f"{node.name} gateway-0"].memory_bytes


def _connect(node: TestNode) -> socket.socket:
    return socket.create_connection((node.host, node.s3_port), timeout=30)


def _tls(directory: Path) -> tuple[list[str], ssl.SSLContext]:
    """Return the TLS flags for a node, and a client context that trusts its certificate."""
    certificate, key = make_certificate(directory)
    flags = [f"--s3-tls-cert={certificate}", f"--s3-tls-key={key}"]
    return flags, ssl.create_default_context(cafile=str(certificate))


@pytest.mark.parametrize("is_tls", [False, True], ids=["HTTP", "HTTPS"])
def test_refused_request_leaks_no_memory(tmp_path: Path, is_tls: bool) -> None:
    """A reference cycle would keep each body in memory until the next garbage collection.

    A few hundred unauthenticated requests in sequence could then exhaust a small node's memory.
    """
    flags, trust = _tls(tmp_path)
    head = (
        b"PUT /bucket/k HTTP/1.1\r\nHost: h\r\nContent-Length: 500000\r\nConnection: close\r\n\r\n"
    )
    upload = head + bytes(500_000)
    with Cluster(tmp_path / "cluster", count=1, flags=flags if is_tls else []) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        before, refused = _held_bytes(node), 0

        for _ in range(300):
            raw = _connect(node)
            client = trust.wrap_socket(raw, server_hostname=node.host) if is_tls else raw
            # TLS has no half-close, so a client that is still sending may be reset before it reads
            # the response.
            with client, suppress(OSError):
                client.sendall(upload)
                refused += client.recv(100).startswith(b"HTTP/1.1 40")

        assert refused
        assert _held_bytes(node) - before < _GROWN_BYTES_MAX


@pytest.fixture
def small(tmp_path: Path) -> Iterator[TestNode]:
    """A node whose gateway is low on memory once it uses 112 MiB."""
    with Cluster(tmp_path, count=1, flags=[_SMALL]) as cluster:
        cluster.start()
        make_bucket(cluster.nodes[0])
        yield cluster.nodes[0]


def _is_refused(client: socket.socket, data: bytes) -> bool:
    """Send ``data``, and return whether a 503 has already arrived."""
    with suppress(ConnectionError):
        client.sendall(data)
    client.setblocking(False)
    with suppress(BlockingIOError, ConnectionError):
        return client.recv(100, socket.MSG_PEEK).startswith(b"HTTP/1.1 503")
    return False


def test_documents_get_503_while_memory_is_short(small: TestNode) -> None:
    """Each request document can take 8 MiB. The gateway recovers once the clients are gone."""
    head = signed_head(
        ROOT,
        method="POST",
        host=f"{small.host}:{small.s3_port}",
        path=f"/{BUCKET}",
        query="delete=",
        payload="UNSIGNED-PAYLOAD",
        content_length=8 * MIB,
        headers=(("content-md5", "A" * 22 + "=="),),
    )
    with ExitStack() as stack:
        clients = [stack.enter_context(_connect(small)) for _ in range(30)]
        # Send all heads first, because the gateway closes idle connections once memory is low.
        for client in clients:
            client.sendall(head)
        for client in clients:
            _is_refused(client, bytes(7 * MIB))

        assert _held_bytes(small) < 120 * MIB
        assert 10 < sum(_is_refused(client, b"") for client in clients) < 30

    until(lambda: put(small, "k", bytes(MIB)) == 200, "uploads are accepted again", 20.0)


def test_connections_get_503_while_memory_is_short(small: TestNode) -> None:
    """The descriptor limit is not enough: 8,000 unfinished request heads exhaust the memory."""
    raise_open_files_limit()
    host = f"{small.host}:{small.s3_port}"
    # Each connection first sends a signed request, because an unauthenticated connection would be
    # evicted.
    begun = signed_head(
        ROOT, method="GET", host=host, path="/", payload="UNSIGNED-PAYLOAD", content_length=None
    )
    begun += b"GET /" + b"a" * (15 * KIB) + b" HTTP/1.1\r\nX: " + b"b" * (7 * KIB)
    with ExitStack() as stack:
        for count in range(4000):
            _is_refused(stack.enter_context(_connect(small)), begun)
            if count % 100 == 0 and _is_overloaded(small):
                break
        else:
            pytest.fail(f"no connection is refused at {_held_bytes(small) // MIB} MiB")

        assert _held_bytes(small) < 120 * MIB

    until(lambda: put(small, "k", bytes(MIB)) == 200, "clients are served again", 20.0)
    assert 'operation="None",process="gateway-0",status="503"' in small.admin("/metrics")[1]


def test_idle_connection_does_not_retain_a_refused_body(small: TestNode) -> None:
    """Otherwise 1,800 unauthenticated connections would use up the memory for all other clients."""
    upload = b"PUT /bucket/k HTTP/1.1\r\nHost: h\r\nContent-Length: 60000\r\n\r\n" + bytes(60_000)
    before = _held_bytes(small)
    with ExitStack() as stack:
        for _ in range(700):
            client = stack.enter_context(_connect(small))
            client.sendall(upload)
            assert client.recv(100).startswith(b"HTTP/1.1 40")

        assert _held_bytes(small) - before < _GROWN_BYTES_MAX


def test_reads_of_a_corrupt_object_leak_no_memory(small: TestNode) -> None:
    """Clients retry after a 500, so a 4 MiB leak per read would soon exhaust the memory."""
    put_ok(small, "k", bytes(6 * MIB))
    with blob_file(small, blob_of(small, "k")).open("r+b") as file:
        file.seek(3 * MIB)
        file.write(b"x")
    before, peak = _held_bytes(small), 0

    for _ in range(15):
        # The first response is cut off, and the others are 500.
        assert len(get(small, "k").body) < 6 * MIB
        peak = max(peak, _held_bytes(small))

    assert peak - before < _GROWN_BYTES_MAX


def test_concurrent_copies_are_limited(small: TestNode) -> None:
    """Each CopyObject holds 4 MiB, so 50 at once would exhaust the memory."""
    put_ok(small, "k", bytes(8 * MIB))
    headers = (("x-amz-copy-source", f"/{BUCKET}/k"), ("x-amz-checksum-algorithm", "SHA256"))
    before = _peak_bytes(small)

    with ThreadPoolExecutor(40) as pool:
        replies = pool.map(
            lambda n: request(small, "PUT", f"/{BUCKET}/{n}", headers=headers), range(40)
        )
        assert {reply.status for reply in replies} == {200}

    assert _peak_bytes(small) - before < _GROWN_BYTES_MAX


def _peak_bytes(node: TestNode) -> int:
    """Return the gateway's peak resident memory, including mapped files."""
    status = Path(f"/proc/{node.children()['gateway-0']}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * KIB


def _is_overloaded(node: TestNode) -> bool:
    try:
        return request(node, "GET", "/").status == 503
    # The gateway sends only a limited number of 503s at a time, and closes the other connections.
    except ConnectionError:
        return True


def test_large_uploads_over_tls_are_counted_from_their_heads(tmp_path: Path) -> None:
    """TLS reads a megabyte ahead for each upload, so 80 at once would exhaust the memory.

    An upload's slot is released when its client disconnects.
    """
    flags, trust = _tls(tmp_path)
    with Cluster(tmp_path / "cluster", count=1, flags=[*flags, _SMALL]) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        host = f"{node.host}:{node.s3_port}"

        def begin(stack: ExitStack, path: str, size_bytes: int) -> bytes:
            client = stack.enter_context(
                trust.wrap_socket(_connect(node), server_hostname=node.host)
            )
            expects = (("expect", "100-continue"),) if size_bytes else ()
            client.sendall(
                signed_head(
                    ROOT, method="PUT", host=host, path=path, headers=expects,
                    payload="UNSIGNED-PAYLOAD", content_length=size_bytes,
                )
            )  # fmt: skip
            return client.recv(100).split()[1]

        def statuses(size_bytes: int = MIB) -> list[bytes]:
            with ExitStack() as stack:
                return [begin(stack, f"/{BUCKET}/k", size) for size in [size_bytes] * 18 + [KIB]]

        with ExitStack() as stack:
            assert begin(stack, f"/{BUCKET}", 0) == b"200"
        expected = [b"100"] * 16 + [b"503"] * 2 + [b"100"]

        assert statuses() == expected
        until(lambda: statuses() == expected, "the slots are released", 20.0)
        until(lambda: set(statuses(200 * KIB)) == {b"100"}, "small uploads count less", 20.0)


class _TlsNode:
    """A single node with HTTPS and little memory. Connections stay open until ``stack`` closes."""

    def __init__(self, tmp_path: Path, stack: ExitStack) -> None:
        flags, self._trust = _tls(tmp_path)
        self._stack = stack
        self.cluster = stack.enter_context(
            Cluster(tmp_path / "cluster", count=1, flags=[*flags, _SMALL])
        )
        self.cluster.start()
        (self.node,) = self.cluster.nodes

    def connect(self) -> ssl.SSLSocket:
        client = self._trust.wrap_socket(_connect(self.node), server_hostname=self.node.host)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self._stack.enter_context(client)

    def send(self, data: bytes) -> ssl.SSLSocket:
        """Send ``data`` on a new connection."""
        client = self.connect()
        client.sendall(data)
        return client

    def begin(self, head: bytes) -> bytes:
        """Send ``head`` on a new connection, and return the first status code."""
        return self.send(head).recv(100).split()[1]

    def open_for_uploads(self, path: str) -> None:
        """Allow anonymous writes to ``path``, and nothing else in its bucket."""
        allowed = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject"}
        statement = allowed | {"Resource": f"arn:aws:s3:::{path[1:]}"}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
        no_block = (
            b"<PublicAccessBlockConfiguration><BlockPublicPolicy>false</BlockPublicPolicy>"
            b"</PublicAccessBlockConfiguration>"
        )
        for query, body in (("publicAccessBlock=", no_block), ("policy=", policy)):
            status = self.begin(self.put_head("/bucket", len(body), query=query) + body)
            assert status.startswith(b"20")

    def put_head(
        self, path: str, size_bytes: int, *headers: tuple[str, str], query: str = ""
    ) -> bytes:
        return signed_head(
            ROOT, method="PUT", host=f"{self.node.host}:{self.node.s3_port}", path=path,
            query=query, headers=headers, payload="UNSIGNED-PAYLOAD", content_length=size_bytes,
        )  # fmt: skip


@pytest.fixture
def https(tmp_path: Path) -> Iterator[_TlsNode]:
    with ExitStack() as stack:
        yield _TlsNode(tmp_path, stack)


@pytest.mark.parametrize("is_form", [False, True], ids=["PUT", "form"])
def test_simultaneous_tls_uploads_use_little_memory_before_refusal(
    https: _TlsNode, is_form: bool
) -> None:
    """Reading a megabyte of each upload ahead would let 400 uploads exhaust the memory."""
    head = b"PUT /bucket/k HTTP/1.1\r\nHost: h\r\nContent-Length: 8000000\r\n\r\n"
    upload = (_form(b"k" * 19_000) if is_form else head) + bytes(MIB)
    clients = [https.connect() for _ in range(100)]
    before = _peak_bytes(https.node)
    with https.cluster.paused(https.node):
        for client in clients:
            client.setblocking(False)
            with suppress(ssl.SSLWantWriteError):
                client.send(upload)
    for client in clients:
        client.settimeout(30)
        assert client.recv(100).startswith((b"HTTP/1.1 40", b"HTTP/1.1 503"))

    assert _peak_bytes(https.node) - before < 100 * 128 * KIB


def _form(key: bytes) -> bytes:
    """Return the start of a large, unsigned form upload, up to the first byte of its file."""
    part = b'--b\r\nContent-Disposition: form-data; name="%s"\r\n\r\n'
    return (
        b"POST /bucket HTTP/1.1\r\nHost: h\r\nContent-Type: multipart/form-data; boundary=b\r\n"
        b"Content-Length: 8000000\r\n\r\n" + part % b"key" + key + b"\r\n" + part % b"file"
    )


def test_tls_form_counts_as_an_upload_only_once_authorized(https: _TlsNode) -> None:
    """Otherwise 16 unauthenticated forms that stall in their fields would block all large forms."""
    upload = https.put_head("/bucket/k", 8 * MIB, ("expect", "100-continue"))
    denied = _form(b"k")
    assert https.begin(https.put_head("/bucket", 0)) == b"200"
    https.open_for_uploads("/bucket/open")
    assert [https.begin(upload) for _ in range(15)] == [b"100"] * 15

    for _ in range(20):
        https.send(denied[:-10])

    assert https.begin(denied) == b"403"
    https.send(_form(b"open"))
    assert https.begin(_form(b"open")) == https.begin(upload) == b"503"


def test_unauthenticated_tls_connections_are_evicted(https: _TlsNode) -> None:
    """Connections that send one byte, or one denied request, must not occupy every slot."""
    upload = b"PUT /bucket/%s HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n%s\r\n"
    signed = https.send(https.put_head("/bucket", 0))
    assert signed.recv(4 * KIB).startswith(b"HTTP/1.1 200")
    signed.sendall(https.put_head("/bucket/k", 1))
    https.open_for_uploads("/bucket/open")
    allowed = https.send(upload % (b"open", b"Expect: 100-continue\r\n"))
    assert allowed.recv(100).split()[1] == b"100"

    assert {https.begin(upload % (b"k", b"") + b"aG") for _ in range(255)} == {b"403"}

    assert https.begin(https.put_head("/bucket/k", 0)) == b"200"
    for oldest in (signed, allowed):
        oldest.sendall(b"a")
        assert oldest.recv(100).split()[1] == b"200"
