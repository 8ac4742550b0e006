"""A slow, steady transfer continues, and a stalled one is cut off. Timeouts are shortened."""

import socket
import ssl
import time

import pytest

from sos.base.limits import KIB, MIB
from sos.net.tls import tls_context
from sos.s3.settings import S3Settings
from tests.support.s3.endpoint import serve
from tests.support.s3.tls import make_certificate

SIZE = 12 * MIB  # more than the kernel's buffers hold
IDLE_S = 0.5


@pytest.fixture(scope="module", params=["http", "https"])
def site(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("node")
    tls = trust = None
    if request.param == "https":
        certificate, key = map(str, make_certificate(directory))
        tls, trust = tls_context(certificate, key), ssl.create_default_context(cafile=certificate)
    with serve(directory / "data", settings=S3Settings(scheme=request.param), tls=tls) as endpoint:
        with endpoint.client() as client:
            client.tls = trust
            assert client.request("PUT", "/slow").status == 200
            assert client.request("PUT", "/slow/big", body=bytes(SIZE)).status == 200
        yield endpoint, trust


@pytest.fixture
def client(site, monkeypatch):
    monkeypatch.setattr("sos.s3.http.delivery.BODY_IDLE_S_MAX", IDLE_S)
    monkeypatch.setattr("sos.s3.http.delivery.STEPS_MAX", 3)
    monkeypatch.setattr("sos.s3.http.request_body.BODY_IDLE_S_MAX", 2 * IDLE_S)
    monkeypatch.setattr("sos.s3.http.request_body.CLIENT_SLOW_S_MAX", IDLE_S)
    monkeypatch.setattr("sos.s3.http.request_body.GATHER_S_MAX", IDLE_S / 4)
    endpoint, trust = site
    with endpoint.client() as client:
        client.tls = trust
        # A fixed buffer keeps the acknowledgements as frequent as the short timeouts need.
        client.connect().setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * KIB)
        yield client


def test_slow_steady_download_is_completed(client):
    client.send(client.build("GET", "/slow/big")[0])
    with client.connect().makefile("rb") as stream:
        while stream.readline().strip():
            pass
        received = len(stream.read(2 * MIB))  # then the kernel holds megabytes for this client

        for _ in range(64):
            received += len(stream.read(16 * KIB))
            time.sleep(IDLE_S / 8)

        assert received + len(stream.read(SIZE - received)) == SIZE


@pytest.mark.parametrize("read_bytes", [1, 2 * MIB])
def test_client_that_stops_reading_is_cut_off(site, client, read_bytes):
    endpoint, _ = site
    client.send(client.build("GET", "/slow/big")[0])
    with client.connect().makefile("rb") as stream:
        assert len(stream.read(read_bytes)) == read_bytes

    deadline = time.monotonic() + 15
    while endpoint.server.connections():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_slow_steady_upload_is_stored(client):
    head, body = client.build("PUT", "/slow/up", body=bytes(24 * KIB))
    client.send(head)

    for start in range(0, len(body), KIB):
        client.send(body[start : start + KIB])
        time.sleep(IDLE_S / 8)

    assert client.receive().status == 200
