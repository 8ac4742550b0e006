"""An HTTP proxy that spreads connections over nodes and can lose a response."""

import itertools
import select
import socket
import socketserver
import threading
from contextlib import suppress

_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


class DroppingProxy(socketserver.ThreadingTCPServer):
    """Sends each new connection to the next of ``ports`` on loopback. Use as a context manager."""

    daemon_threads = True

    def __init__(self, ports):
        super().__init__(("127.0.0.1", 0), _Relay)
        self.ports = itertools.cycle(ports)
        self.drops = []  # One callback for each response that is still to be dropped.
        self.endpoint = f"http://127.0.0.1:{self.server_address[1]}"

    def drop_next_response(self, meanwhile=lambda: None):
        """Close the connection in place of the next final response, after calling ``meanwhile``."""
        self.drops.append(meanwhile)

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *error):
        self.shutdown()
        self.server_close()


class _Relay(socketserver.BaseRequestHandler):
    def handle(self):
        client, proxy = self.request, self.server
        with socket.create_connection(("127.0.0.1", next(proxy.ports))) as node, suppress(OSError):
            while True:
                source = select.select([client, node], [], [])[0][0]
                data = source.recv(1 << 16)
                if not data:
                    return
                if source is node and data != _CONTINUE and proxy.drops:
                    proxy.drops.pop(0)()
                    return
                (node if source is client else client).sendall(data)
