"""Tracks the memory of unauthenticated connections, and chooses which to evict. Pure.

A connection is unauthenticated until one of its requests is signed or allowed. Such connections are
evicted for a new one only while they hold over a quarter of the slots or of their memory budget.
Without that threshold, each new connection would evict the previous one, and none would be served.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from sos.base.limits import KIB

# A connection is charged this amount plus the bytes that it has sent, so that a burst of small
# requests is not evicted.
_CONNECTION_BYTES: Final = 12 * KIB
_CONNECTION_BYTES_MAX: Final = 32 * KIB  # a body can arrive before its signature is checked
_HANDSHAKE_BYTES: Final = 48 * KIB  # charged even if the client sends nothing
_HANDSHAKE_COPIES: Final = 2  # TLS keeps two copies of the handshake bytes
_EVICTION_SHARE: Final = 4  # eviction starts above a quarter of a limit
STALLED_AFTER_S: Final = 2.0  # a normal client has authenticated by then


class _Entry(Struct, kw_only=True):
    since_s: float
    size_bytes: int = 0


class UnauthenticatedConnections[T]:
    """The unauthenticated connections and TLS handshakes of a server.

    While their estimated memory exceeds ``bytes_max``, the oldest is passed to ``evict``.
    """

    def __init__(self, bytes_max: int, evict: Callable[[T], None]) -> None:
        self._bytes_max = bytes_max
        self._on_evict = evict
        self._size_bytes = 0
        # Both are ordered oldest first. ``_connections`` is the subset that is past the handshake.
        self._entries: OrderedDict[T, _Entry] = OrderedDict()
        self._connections: OrderedDict[T, None] = OrderedDict()

    def add_handshake(self, client: T, now_s: float) -> None:
        self._entries[client] = _Entry(since_s=now_s)
        self._count(client, _HANDSHAKE_BYTES)

    def add_connection(self, client: T, now_s: float) -> None:
        """Add ``client`` as the newest entry, even if it was already tracked as a handshake."""
        self.discard(client)
        self._entries[client] = _Entry(since_s=now_s)
        self._connections[client] = None
        self._count(client, _CONNECTION_BYTES)

    def note_received(self, client: T, size_bytes: int) -> None:
        """Charge received bytes to ``client``. Authenticated clients are ignored."""
        if client in self._connections:
            left_bytes = _CONNECTION_BYTES_MAX - self._entries[client].size_bytes
            self._count(client, min(size_bytes, left_bytes))
        elif client in self._entries:
            self._count(client, _HANDSHAKE_COPIES * size_bytes)

    def discard(self, client: T) -> None:
        """Stop tracking ``client``, because it has authenticated or closed."""
        if client in self._entries:
            self._size_bytes -= self._entries.pop(client).size_bytes
            self._connections.pop(client, None)

    @property
    def handshakes(self) -> int:
        return len(self._entries) - len(self._connections)

    def exceed_share_of(self, slots: int) -> bool:
        return len(self._entries) * _EVICTION_SHARE > slots

    def connections_exceed_share_of(self, slots: int) -> bool:
        return len(self._connections) * _EVICTION_SHARE > slots

    def exceed_memory_share(self) -> bool:
        """Whether these connections may cause a memory shortage. They can exceed their estimate."""
        return self._size_bytes * _EVICTION_SHARE > self._bytes_max

    def evict_oldest(self) -> None:
        self._evict(next(iter(self._entries)))

    def evict_oldest_connection(self) -> None:
        self._evict(next(iter(self._connections)))

    def evict_stalled(self, now_s: float, *, most: int) -> None:
        """While memory use is high, evict up to ``most`` stalled clients, oldest first."""
        for _ in range(most):
            if not self.exceed_memory_share():
                return
            client, entry = next(iter(self._entries.items()))
            if now_s - entry.since_s < STALLED_AFTER_S:
                return
            self._evict(client)

    def _count(self, client: T, size_bytes: int) -> None:
        self._entries[client].size_bytes += size_bytes
        self._size_bytes += size_bytes
        while self._size_bytes > self._bytes_max:
            self.evict_oldest()

    def _evict(self, client: T) -> None:
        self.discard(client)
        self._on_evict(client)
