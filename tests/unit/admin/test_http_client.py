"""The connection of commands against a scripted server."""

import socket
import threading
from contextlib import closing, contextmanager

import pytest

from sos.admin.endpoint import AdminEndpoint
from sos.admin.http_client import AdminConnection, RequestFailed

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n"
SILENCE = None


@contextmanager
def scripted(*connections, timeout_s=30):
    """Yield a client, and a semaphore that counts the connections that the server has closed."""
    closed = threading.Semaphore(0)

    def serve():
        for replies in connections:
            with listener.accept()[0] as accepted, accepted.makefile("rb") as requests:
                for reply in replies:
                    while requests.readline().strip():
                        pass
                    requests.read() if reply is SILENCE else accepted.sendall(reply)
            closed.release()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        endpoint = AdminEndpoint(host="127.0.0.1", port=listener.getsockname()[1])
        threading.Thread(target=serve, daemon=True).start()
        with closing(AdminConnection(endpoint, timeout_s, connect_s=30)) as admin:
            yield admin, closed


def get(admin):
    return admin.request("GET", "/status", b"", {})


def test_connection_is_reused_until_the_server_closes_it():
    with scripted([OK, CHUNKED], [OK]) as (admin, closed):
        assert [get(admin), get(admin)] == [(200, b"ok")] * 2
        assert closed.acquire(timeout=30)
        assert get(admin) == (200, b"ok")


@pytest.mark.parametrize(
    ("reply", "cause"),
    [
        (b"", "closed without a complete response"),
        (b"HTTP/1.1 200", "closed without a complete response"),
        (b"HTTP/1.1 200 OK\r\n", "closed without a complete response"),
        (b"HTTP/1.1 200 OK\r\nContent-Le", "closed without a complete response"),
        (OK[:-1], "closed without a complete response"),
        (CHUNKED[:-5], "closed without a complete response"),
        (b"SSH-2.0\x1b[2J\r\n", "^the response is not valid HTTP$"),
    ],
)
def test_broken_response_fails_and_the_request_is_not_repeated(reply, cause):
    with scripted([reply], [OK]) as (admin, closed):
        with pytest.raises(RequestFailed, match=cause):
            get(admin)
        assert closed.acquire(timeout=30)
        assert get(admin) == (200, b"ok")


def test_silent_server_is_given_up_and_disconnected():
    with scripted([SILENCE], timeout_s=1) as (admin, closed):
        with pytest.raises(RequestFailed, match="none within 1 s"):
            get(admin)
        admin.close()
        assert closed.acquire(timeout=30)


def test_later_address_of_a_host_is_used_if_the_first_refuses(monkeypatch):
    def with_closed_port(*arguments, find=socket.getaddrinfo, **options):
        [found] = find(*arguments, **options)
        return [(*found[:4], unused.getsockname()), found]

    with socket.socket() as unused, scripted([OK]) as (admin, _):
        unused.bind(("127.0.0.1", 0))
        monkeypatch.setattr(socket, "getaddrinfo", with_closed_port)
        assert get(admin) == (200, b"ok")
