"""Holds packets in a netfilter queue to add delay, jitter and reordering without netem.

The protocol is nfnetlink_queue (linux/netfilter/nfnetlink_queue.h) over a netlink socket. The
kernel reports the id of each queued packet, and releases the packet when it receives a verdict for
that id.
"""

import heapq
import random
import select
import socket
import struct
import threading
import time
from typing import Final

_NETLINK_NETFILTER: Final = 12
_QUEUE: Final = 3 << 8  # NFNL_SUBSYS_QUEUE
_PACKET, _VERDICT, _CONFIG = _QUEUE, _QUEUE | 1, _QUEUE | 2
_ERROR: Final = 2  # NLMSG_ERROR
_REQUEST, _ACKNOWLEDGE = 1, 4
_CONFIG_COMMAND, _CONFIG_PARAMETERS, _CONFIG_LENGTH = 1, 2, 3
_BIND: Final = 1
_COPY_META: Final = 1
_PACKET_HEADER: Final = 1
_VERDICT_HEADER: Final = 2
_ACCEPT: Final = 1
_HEAD: Final = struct.Struct("=IHHII")
_WAITING_MAX: Final = 16_384


class PacketHolder:
    """Delays a queue of the current network namespace. ``heal`` releases all held packets."""

    def __init__(self, queue: int, *, delay_s: float, jitter_s: float) -> None:
        self._queue = queue
        self._delay_s = delay_s
        self._jitter_s = jitter_s
        self._random = random.Random(queue)
        self._held = 0
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        self._configure(_attribute(_CONFIG_COMMAND, struct.pack(">BxH", _BIND, 0)))
        self._configure(_attribute(_CONFIG_PARAMETERS, struct.pack(">IB", 0, _COPY_META)))
        self._configure(_attribute(_CONFIG_LENGTH, struct.pack(">I", _WAITING_MAX)))
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"packets-{queue}", daemon=True)
        self._thread.start()

    def hits(self) -> int:
        return self._held

    def heal(self) -> None:
        if not self._ending.is_set():
            self._ending.set()
            self._thread.join()
            self._socket.close()

    def _run(self) -> None:
        waiting: list[tuple[float, int]] = []
        while not self._ending.is_set():
            now = time.monotonic()
            while waiting and waiting[0][0] <= now:
                self._release(heapq.heappop(waiting)[1])
            pause_s = min(0.05, waiting[0][0] - now) if waiting else 0.05
            if not select.select([self._socket], [], [], max(0.0, pause_s))[0]:
                continue
            due = time.monotonic() + self._delay_s
            for packet in self._arrived():
                self._held += 1
                heapq.heappush(waiting, (due + self._random.uniform(0, self._jitter_s), packet))
        for _, packet in sorted(waiting):
            self._release(packet)

    def _arrived(self) -> list[int]:
        """Return the ids of newly queued packets."""
        try:
            data = self._socket.recv(1 << 16)
        except OSError:
            return []  # The socket buffer overflowed, which amounts to ordinary packet loss.
        found = []
        at = 0
        while at + _HEAD.size <= len(data):
            length, kind, _, _, _ = _HEAD.unpack_from(data, at)
            attribute, stop = at + _HEAD.size + 4, at + length
            while kind == _PACKET and attribute + 4 <= stop:
                size, name = struct.unpack_from("=HH", data, attribute)
                if name & 0x7FFF == _PACKET_HEADER:
                    found.append(struct.unpack_from(">I", data, attribute + 4)[0])
                attribute += (size + 3) & ~3
            at += (length + 3) & ~3
        return found

    def _release(self, packet: int) -> None:
        verdict = _attribute(_VERDICT_HEADER, struct.pack(">II", _ACCEPT, packet))
        self._socket.send(self._message(_VERDICT, _REQUEST, verdict))

    def _configure(self, attributes: bytes) -> None:
        self._socket.send(self._message(_CONFIG, _REQUEST | _ACKNOWLEDGE, attributes))
        answer = self._socket.recv(4096)
        _, kind, _, _, _ = _HEAD.unpack_from(answer)
        (error,) = struct.unpack_from("=i", answer, _HEAD.size)
        if kind == _ERROR and error != 0:
            raise OSError(-error, "nfnetlink_queue rejected the configuration")

    def _message(self, kind: int, flags: int, attributes: bytes) -> bytes:
        body = struct.pack(">BBH", 0, 0, self._queue) + attributes
        return _HEAD.pack(_HEAD.size + len(body), kind, flags, 0, 0) + body


def _attribute(name: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), name) + value + bytes(-len(value) % 4)
