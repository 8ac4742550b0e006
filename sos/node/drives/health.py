"""Decides which drives accept clients on the listening sockets that all of them share.

Each gateway publishes when it last passed a health check, and accepts clients unless another drive
passed one clearly later. Some drive therefore always accepts: without a majority, clients get the
usual 503. One drive serves the admin address, because logins and challenges are local to a node.
"""

from __future__ import annotations

import asyncio
import mmap
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from sos.base.errors import Unavailable
from sos.config.drive_paths import DRIVES_MAX

if TYPE_CHECKING:
    from sos.link import CoreLink
    from sos.s3.http.server import HttpServer

TICK_S: Final = 0.1
_CHECK_S: Final = 0.5
_LAG_S_MAX: Final = 1.5  # Below the read barrier's deadline, so that a retry reaches another drive.
_DISK_WAIT_S_MAX: Final = 5.0
_ABORT_AFTER_S: Final = 10.0


class DriveHealth:
    """Memory that all processes share. The times are monotonic, and 0 means never."""

    def __init__(self, descriptor: int) -> None:
        numbers = memoryview(mmap.mmap(descriptor, mmap.PAGESIZE)).cast("d")
        self.alive_at = numbers[:DRIVES_MAX]  # When a gateway's event loop last ran.
        self.healthy_at = numbers[DRIVES_MAX : 2 * DRIVES_MAX]
        self._admin = numbers[2 * DRIVES_MAX :]

    def lag_s(self, healthy_at: float) -> float:
        """How much later than ``healthy_at`` any running drive was healthy."""
        recent = time.monotonic() - _LAG_S_MAX
        pairs = zip(self.alive_at, self.healthy_at, strict=True)
        return max((healthy for alive, healthy in pairs if alive > recent), default=0) - healthy_at

    def serves_admin(self, index: int) -> bool:
        return self._admin[0] == index

    def choose_admin(self, running: list[int]) -> None:
        """Move the admin address only from a failed drive, because that ends console sessions."""
        current = int(self._admin[0])
        has_failed = current not in running or self.lag_s(self.healthy_at[current]) > 2 * _LAG_S_MAX
        if running and has_failed:
            self._admin[0] = max(running, key=lambda index: self.healthy_at[index])


class GatewayHealth:
    """One gateway's part in ``DriveHealth``."""

    def __init__(self, shared: DriveHealth, index: int) -> None:
        self._shared = shared
        self._index = index
        self._healthy_at = 0.0

    def may_accept(self) -> bool:
        return self._shared.lag_s(self._healthy_at) <= _LAG_S_MAX

    async def check_forever(self, link: CoreLink, is_disk_behind: Callable[[float], bool]) -> None:
        while True:
            with suppress(Unavailable):
                await link.barrier()
                state = link.state
                is_member = any(member.node == state.node for member in state.members)
                if is_member and not state.is_disk_low and not is_disk_behind(_DISK_WAIT_S_MAX):
                    self._healthy_at = self._shared.healthy_at[self._index] = time.monotonic()
            await asyncio.sleep(_CHECK_S)

    async def shed_clients_forever(self, server: HttpServer) -> None:
        """Close connections while this drive lags, so that their clients reach another drive."""
        accepted_at = time.monotonic()
        while True:
            now = self._shared.alive_at[self._index] = time.monotonic()
            if self.may_accept():
                accepted_at = now
            else:
                for connection in (one for one in server.connections() if not one.is_private):
                    connection.start_draining()
                    if now - accepted_at > _ABORT_AFTER_S:
                        connection.abort()
            await asyncio.sleep(TICK_S)
