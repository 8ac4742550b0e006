"""The fallback server waits for a request without the kernel's help, which only Linux offers."""

import select
import socket
from contextlib import closing

from sos.admin.fallback_server import FallbackServer


class PlainListener(socket.socket):
    def setsockopt(self, *option):
        """Ignore TCP_DEFER_ACCEPT."""


def test_request_that_arrives_after_the_accept_is_answered():
    listener = PlainListener(fileno=socket.create_server(("127.0.0.1", 0)).detach())
    with (
        closing(FallbackServer(listener, bytes.upper)) as server,
        socket.create_connection(listener.getsockname()) as client,
    ):
        select.select([listener], [], [])
        server.answer()
        client.sendall(b"late")
        while not select.select([client], [], [], 0.01)[0]:
            server.answer()
        assert client.recv(100) == b"LATE"
