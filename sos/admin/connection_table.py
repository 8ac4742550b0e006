"""Limits the number of connections to the admin port."""

import asyncio
from operator import attrgetter
from typing import Final

from sos.net.connection_limits import choose_evictions, connection_limit

_CONNECTIONS_MAX: Final = 64
_DESCRIPTOR_SHARE: Final = 8  # connections take at most 1/8 of the process's file descriptors


class Slot:
    """What the table knows of one connection."""

    def __init__(self) -> None:
        self.host = ""
        # All connections of a host share this lock, so each host has one request in the queue of
        # the rate limit and hosts are served in turn.
        self.host_lock = asyncio.Lock()
        # Prevents eviction during a request that may change something, which must get its
        # response, and during a transfer of a signed-in user.
        self.is_protected = False
        self.is_draining = False  # The server is stopping, so the next response is the last.
        self.awaits_response = False  # The client has sent bytes since the last response.


class ConnectionTable:
    """The open connections with their tasks, least recently served first."""

    def __init__(self) -> None:
        self._tasks: dict[Slot, asyncio.Task[None]] = {}

    def add(self, slot: Slot, task: asyncio.Task[None]) -> None:
        """Add a connection. At the limit, evict another, so that a flood cannot lock probes out."""
        for other in self._tasks:
            if other.host == slot.host:
                slot.host_lock = other.host_lock
                break
        self._tasks[slot] = task
        evictable = [other for other in self._tasks if not other.is_protected]
        free_count = max(slot_count() - (len(self._tasks) - len(evictable)), 0)
        for evicted in choose_evictions(evictable, attrgetter("host"), most=free_count):
            self._tasks.pop(evicted).cancel()

    def protect_transfer(self, slot: Slot) -> None:
        """Exempt a transfer from eviction, unless half of the slots are exempt already."""
        if sum(other.is_protected for other in self._tasks) < slot_count() // 2:
            slot.is_protected = True

    def mark_served(self, slot: Slot) -> None:
        if slot in self._tasks:
            self._tasks[slot] = self._tasks.pop(slot)

    def remove(self, slot: Slot) -> None:
        self._tasks.pop(slot, None)

    def tasks(self) -> list[asyncio.Task[None]]:
        return [*self._tasks.values()]

    def start_draining(self) -> list[asyncio.Task[None]]:
        """Close each connection after its response, and return the tasks that owe a response."""
        for slot in self._tasks:
            slot.is_draining = True
        return [task for slot, task in self._tasks.items() if slot.awaits_response]


def slot_count() -> int:
    """The limit for open connections, and also for unfinished TLS handshakes."""
    return connection_limit(_CONNECTIONS_MAX, share=_DESCRIPTOR_SHARE)
