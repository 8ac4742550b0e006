"""The limit on requests that wait for events, which hold a connection and do no work."""

from __future__ import annotations

from typing import Final

from sos.base.limits import FEED_WAITERS_MAX
from sos.net.connection_limits import connection_limit
from sos.s3.errors import SlowDown

_DESCRIPTOR_SHARE: Final = 4  # Half of the descriptors that clients get.


class WaitingRequests:
    """Counts the waiting requests of a gateway."""

    def __init__(self) -> None:
        self.count = 0

    def add(self) -> None:
        """Count another request. Raises: SlowDown at the limit."""
        if self.count >= connection_limit(FEED_WAITERS_MAX, share=_DESCRIPTOR_SHARE):
            raise SlowDown(
                message="Too many requests are waiting for events. Please try again later, or ask"
                " another node.",
                close=True,
            )
        self.count += 1

    def remove(self) -> None:
        self.count -= 1
