"""Distinguishes a slow download from a stalled one, by the bytes that the client acknowledged.

The transport's write buffer does not show the difference. The kernel takes megabytes from it at
once, and accepts more only after a third of them has been sent. TLS also hides a second buffer
below its own.
"""

from typing import Final

from msgspec import Struct

from sos.base.limits import BODY_IDLE_S_MAX, CLIENT_BYTES_S_MIN, KIB

# A client reopens its TCP window only after it has read a good part of its receive buffer, so a
# steady reader acknowledges in bursts. That buffer grows with the traffic, and the period grows
# with it: by BODY_IDLE_S_MAX for each of these steps.
_STEP_BYTES: Final = 160 * KIB
STEPS_MAX: Final = 6  # the longest period, in multiples of BODY_IDLE_S_MAX


class Progress(Struct, frozen=True):
    delivered_bytes: int  # since the connection opened
    queued_bytes: int  # in the transport's write buffer


class DeliveryPeriod:
    """A period that starts now, in which a client must take ``CLIENT_BYTES_S_MIN`` on average."""

    __slots__ = ("_start", "length_s")

    def __init__(self, start: Progress) -> None:
        self._start = start
        steps = min(max(start.delivered_bytes / _STEP_BYTES, 1), STEPS_MAX)
        self.length_s = BODY_IDLE_S_MAX * steps

    def made_progress(self, end: Progress) -> bool:
        """Whether the client has taken enough for the whole period."""
        taken_bytes = max(
            end.delivered_bytes - self._start.delivered_bytes,
            self._start.queued_bytes - end.queued_bytes,
        )
        return taken_bytes >= CLIENT_BYTES_S_MIN * self.length_s
