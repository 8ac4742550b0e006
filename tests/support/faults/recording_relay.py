"""A TCP relay that keeps every byte that passes through it, as an eavesdropper would."""

import socket
import socketserver
import threading
from contextlib import suppress


class RecordingRelay(socketserver.ThreadingTCPServer):
    """Forwards ``port`` to ``target_port`` on loopback, for the duration of a ``with`` block."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target_port: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.port = self.server_address[1]
        self._target_port = target_port
        self._streams: list[bytearray] = []  # One for each direction of each connection.
        self._lock = threading.Lock()

    def __enter__(self) -> RecordingRelay:
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def take(self, *, overlap_bytes: int) -> list[bytes]:
        """Return the bytes of each stream since the last call, and ``overlap_bytes`` before."""
        with self._lock:
            taken = [bytes(stream) for stream in self._streams]
            for stream in self._streams:
                del stream[:-overlap_bytes]
        return taken

    def finish_request(self, request: socket.socket, client_address: object) -> None:
        with (
            suppress(OSError),  # The target node is down.
            socket.create_connection(("127.0.0.1", self._target_port)) as target,
        ):
            back = threading.Thread(target=self._pump, args=(target, request), daemon=True)
            back.start()
            self._pump(request, target)
            back.join()

    def _pump(self, source: socket.socket, sink: socket.socket) -> None:
        stream = bytearray()
        with self._lock:
            self._streams.append(stream)
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 18):
                with self._lock:
                    stream += data
                sink.sendall(data)
        for end in (source, sink):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
