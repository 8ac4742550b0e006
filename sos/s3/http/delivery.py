"""Distinguishes a slow download from a stalled one, by the bytes that the client acknowledged.

The transport's write buffer does not show the difference. The kernel takes megabytes from it at
once, and accepts more only after a third of them has been sent. TLS also hides a second buffer
below its own.
"""

from __future__ import annotations

import socket
import struct
from typing import TYPE_CHECKING, Final

from sos.base.limits import BODY_IDLE_S_MAX, CLIENT_BYTES_S_MIN, KIB

if TYPE_CHECKING:
    import asyncio

_BYTES_ACKED: Final = struct.Struct("=120xQ")  # linux/tcp.h: tcp_info.tcpi_bytes_acked
# A client reopens its TCP window only after it has read a good part of its receive buffer, so a
# steady reader acknowledges in bursts. That buffer grows with the traffic, and the period grows
# with it: by BODY_IDLE_S_MAX for each of these steps.
_STEP_BYTES: Final = 160 * KIB
STEPS_MAX: Final = 6  # the longest period, in multiples of BODY_IDLE_S_MAX


class DeliveryPeriod:
    """A period that starts now, in which a client must take ``CLIENT_BYTES_S_MIN`` on average."""

    __slots__ = ("_acknowledged_bytes", "_queued_bytes", "length_s")

    def __init__(self, transport: asyncio.Transport) -> None:
        self._acknowledged_bytes = _acknowledged_bytes(transport)
        self._queued_bytes = transport.get_write_buffer_size()
        steps = min(max(self._acknowledged_bytes / _STEP_BYTES, 1), STEPS_MAX)
        self.length_s = BODY_IDLE_S_MAX * steps

    def made_progress(self, transport: asyncio.Transport) -> bool:
        """Whether the client has taken enough for the whole period."""
        taken_bytes = max(
            _acknowledged_bytes(transport) - self._acknowledged_bytes,
            self._queued_bytes - transport.get_write_buffer_size(),
        )
        return taken_bytes >= CLIENT_BYTES_S_MIN * self.length_s


def _acknowledged_bytes(transport: asyncio.Transport) -> int:
    """The total for the connection; 0 if the kernel does not report it, as in some sandboxes."""
    raw = transport.get_extra_info("socket")
    if raw is None:
        return 0
    try:
        info = raw.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BYTES_ACKED.size)
    except (OSError, ValueError):  # ValueError: the socket is closed already
        return 0
    return int(_BYTES_ACKED.unpack(info)[0]) if len(info) == _BYTES_ACKED.size else 0
