"""The socket options and probes that differ between systems.

Only Linux is asked about a socket's queues. Elsewhere, callers rely on the transport's buffers.
"""

import os
import socket
import struct
import sys
from contextlib import suppress
from typing import Final
lazy import asyncio  # Most commands do not need it.

if sys.platform == "linux":
    import fcntl
    import termios

if sys.platform == "darwin":
    TCP_KEEPIDLE: Final = socket.TCP_KEEPALIVE
else:
    TCP_KEEPIDLE: Final = socket.TCP_KEEPIDLE
_TCP_NOTSENT_LOWAT: Final = 25  # linux/tcp.h; the `socket` of conda's Python lacks the name
_BYTES_ACKED: Final = struct.Struct("=120xQ")  # linux/tcp.h: tcp_info.tcpi_bytes_acked


def is_unix(sock: socket.socket | None) -> bool:
    return sys.platform != "win32" and getattr(sock, "family", None) == socket.AF_UNIX


def defer_accept(listener: socket.socket, seconds: int) -> None:
    """Have the kernel hold a new connection for up to ``seconds``, until the client sends."""
    if sys.platform == "linux":
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, seconds)


def limit_unsent(sock: socket.socket, bytes_max: int) -> None:
    if sys.platform == "linux":
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, bytes_max)


def has_unsent(sock: socket.socket) -> bool:
    """Whether the kernel's send queue is known to hold bytes (tcp(7), SIOCOUTQ)."""
    return sys.platform == "linux" and any(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)))


def unread_bytes(sock: socket.socket) -> int:
    """How many bytes ``receive_into`` can take now."""
    if sys.platform == "linux":
        return int.from_bytes(fcntl.ioctl(sock.fileno(), termios.FIONREAD, bytes(4)), sys.byteorder)
    return 0


async def wait_for_unread(sock: socket.socket, count: int, timeout_s: float) -> None:
    """Wait until ``count`` bytes are unread, with one wake-up instead of one for each packet.

    The socket's transport must be paused. The wait may end early, as at the end of the stream, or
    where the kernel cannot buffer that much (socket(7), SO_RCVLOWAT).
    """
    if sys.platform != "linux":
        return
    loop = asyncio.get_running_loop()
    is_readable = asyncio.Event()
    # The loop refuses to watch a transport's own descriptor.
    with suppress(OSError, TimeoutError), socket.socket(fileno=os.dup(sock.fileno())) as own:
        own.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, count)
        try:
            # Since Linux 4.18, the mark enlarges the buffer. A smaller buffer would block the peer.
            if own.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) >= count:
                loop.add_reader(own.fileno(), is_readable.set)
                async with asyncio.timeout(timeout_s):
                    await _wait_while_growing(own, count, is_readable)
        finally:
            loop.remove_reader(own.fileno())
            own.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)


async def _wait_while_growing(sock: socket.socket, count: int, is_readable: asyncio.Event) -> None:
    # The kernel also reports a full receive window as readable, and then widens it. Only a wake-up
    # without new bytes shows that the count will not be reached.
    previous = -1
    await is_readable.wait()
    while previous < (unread := unread_bytes(sock)) < count:
        previous = unread
        is_readable.clear()
        await is_readable.wait()


def receive_into(sock: socket.socket, space: memoryview) -> int:
    """Read from a transport's socket, which has no ``recv_into``. Raises: OSError."""
    if sys.platform != "linux":
        raise AssertionError("unread_bytes reported no bytes")
    return os.readv(sock.fileno(), (space,))


def acknowledged_bytes(sock: socket.socket) -> int | None:
    """The total that the peer acknowledged: 0 in some sandboxes, and None outside Linux."""
    if sys.platform != "linux":
        return None
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BYTES_ACKED.size)
    except OSError, ValueError:  # ValueError: the socket is closed already
        return 0
    return int(_BYTES_ACKED.unpack(info)[0]) if len(info) == _BYTES_ACKED.size else 0
