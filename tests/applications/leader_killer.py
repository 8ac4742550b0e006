"""Relays between a proxy and the nodes, which kill the leader while it serves a request."""

import re
import select
import socket
import threading
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

from sos.base.limits import MIB
from tests.support.cluster.nodes import free_ports

_REQUEST_LINE = re.compile(rb"[A-Z]+ /\S* HTTP/1\.1(?=\r\n)")


@dataclass
class Exchange:
    """What a relay has read of one request and its response."""

    line: str = ""
    request_bytes: int = 0
    response_bytes: int = 0
    has_succeeded: bool = False


def in_upload(exchange):
    return exchange.line.startswith("PUT ") and exchange.request_bytes > MIB


def in_download(exchange):
    return exchange.line.startswith("GET ") and exchange.response_bytes > MIB


def before_completion_is_answered(exchange):
    return exchange.has_succeeded and re.match(r"POST \S+[?&]uploadId=", exchange.line)


def before_deletion_is_answered(exchange):
    return exchange.has_succeeded and re.match(r"DELETE |POST \S+\?delete", exchange.line)


class LeaderKiller:
    """Has a relay for each of three nodes. The relay of a dead node refuses connections."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._lock = threading.Lock()
        self._victim = None
        self._is_due = None
        self._listeners = {}
        self.ports = dict(zip((node.name for node in cluster.nodes), free_ports(3), strict=True))
        for node in cluster.nodes:
            self._listen(node)

    def close(self):
        for name in list(self._listeners):
            self._stop_listening(name)

    @contextmanager
    def killing(self, is_due):
        """Send every request to the leader, and kill it once ``is_due(exchange)``.

        That request never gets its whole response. The node stays down until the block ends.
        """
        leader = self._cluster.leader()
        self._is_due = is_due
        self._victim = leader
        yield
        with self._lock:
            assert leader.process is None, f"the leader was not killed {is_due.__name__}"
        self._cluster.start_node(leader)
        self._cluster.wait_ready()
        self._listen(leader)
        self._cluster.wait_in_sync()

    def _listen(self, node):
        listener = socket.create_server(("127.0.0.1", self.ports[node.name]))
        self._listeners[node.name] = listener

        def accept():
            with listener, suppress(OSError):
                while True:
                    proxy, _ = listener.accept()
                    threading.Thread(target=self._relay, args=(proxy, node), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()

    def _stop_listening(self, name):
        self._listeners.pop(name).shutdown(socket.SHUT_RDWR)

    def _relay(self, proxy, own_node):
        with proxy, ExitStack() as connections, suppress(OSError):

            def connect(node):
                connections.close()
                connection = socket.create_connection((node.host, node.s3_port))
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return node, connections.enter_context(connection)

            proxy.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            node, upstream = connect(own_node)
            exchange = Exchange()
            while True:
                source = select.select([proxy, upstream], [], [])[0][0]
                data = source.recv(MIB // 4)
                if source is proxy:
                    if line := _REQUEST_LINE.match(data):
                        exchange = Exchange(line[0].decode())
                        if (wanted := self._victim or own_node) is not node:
                            node, upstream = connect(wanted)
                    exchange.request_bytes += len(data)
                else:
                    exchange.response_bytes += len(data)
                    exchange.has_succeeded |= data.startswith(b"HTTP/1.1 20")
                if not data or self._kill_if_due(node, exchange):
                    return
                (upstream if source is proxy else proxy).sendall(data)

    def _kill_if_due(self, node, exchange):
        with self._lock:
            if node is not self._victim or not self._is_due(exchange):
                return False
            assert node.is_leader(), "the leader changed before the kill"
            self._victim = None
            self._stop_listening(node.name)
            node.kill()
            return True
