"""Tracks the memory of unauthenticated connections, and chooses which to evict. Pure.

A connection is unauthenticated until one of its requests is signed or allowed. Such connections are
evicted for a new one only while they hold over a quarter of the slots or of their memory budget.
Without that threshold, each new connection would evict the previous one, and none would be served.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from sos.base.limits import KIB

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")

# A connection is charged this amount plus the bytes that it has sent, so that a burst of small
# requests is not evicted.
_CONNECTION_BYTES: Final = 12 * KIB
_CONNECTION_BYTES_MAX: Final = 32 * KIB  # a body can arrive before its signature is checked
_HANDSHAKE_BYTES: Final = 48 * KIB  # charged even if the client sends nothing
_HANDSHAKE_COPIES: Final = 2  # TLS keeps two copies of the handshake bytes
_MANY_SHARE: Final = 4  # eviction starts above a quarter of a limit
_STALLED_S: Final = 2.0  # a normal client has authenticated by then


@dataclass(slots=True, kw_only=True)
class _Stay:
    since_s: float
    size_bytes: int = 0


class Strangers(Generic[T]):
    """The unauthenticated connections and TLS handshakes of a server.

    While their estimated memory exceeds ``bytes_max``, the oldest is passed to ``evict``.
    """

    def __init__(self, bytes_max: int, cut_off: Callable[[T], None]) -> None:
        self._bytes_max = bytes_max
        self._cut_off = cut_off
        self._size_bytes = 0
        # Both are ordered oldest first. ``_connections`` is the subset that is past the handshake.
        self._stays: OrderedDict[T, _Stay] = OrderedDict()
        self._connections: OrderedDict[T, None] = OrderedDict()

    def add_handshake(self, client: T, now_s: float) -> None:
        self._stays[client] = _Stay(since_s=now_s)
        self._count(client, _HANDSHAKE_BYTES)

    def add_connection(self, client: T, now_s: float) -> None:
        """Add ``client`` as the newest entry, even if it was already tracked as a handshake."""
        self.discard(client)
        self._stays[client] = _Stay(since_s=now_s)
        self._connections[client] = None
        self._count(client, _CONNECTION_BYTES)

    def note_received(self, client: T, size_bytes: int) -> None:
        """Charge received bytes to ``client``. Authenticated clients are ignored."""
        if client in self._connections:
            left_bytes = _CONNECTION_BYTES_MAX - self._stays[client].size_bytes
            self._count(client, min(size_bytes, left_bytes))
        elif client in self._stays:
            self._count(client, _HANDSHAKE_COPIES * size_bytes)

    def discard(self, client: T) -> None:
        """Stop tracking ``client``, because it has authenticated or closed."""
        if client in self._stays:
            self._size_bytes -= self._stays.pop(client).size_bytes
            self._connections.pop(client, None)

    @property
    def handshakes(self) -> int:
        return len(self._stays) - len(self._connections)

    def are_many_of(self, places: int) -> bool:
        return len(self._stays) * _MANY_SHARE > places

    def are_many_connections_of(self, places: int) -> bool:
        return len(self._connections) * _MANY_SHARE > places

    def hold_much(self) -> bool:
        """Whether these connections may cause a memory shortage. They can exceed their estimate."""
        return self._size_bytes * _MANY_SHARE > self._bytes_max

    def end_oldest(self) -> None:
        self._end(next(iter(self._stays)))

    def end_oldest_connection(self) -> None:
        self._end(next(iter(self._connections)))

    def end_stalled(self, now_s: float, *, most: int) -> None:
        """Evict up to ``most`` of the oldest clients while memory use is high. Spare recent
        ones.
        """
        for _ in range(most):
            if not self.hold_much():
                return
            client, stay = next(iter(self._stays.items()))
            if now_s - stay.since_s < _STALLED_S:
                return
            self._end(client)

    def _count(self, client: T, size_bytes: int) -> None:
        self._stays[client].size_bytes += size_bytes
        self._size_bytes += size_bytes
        while self._size_bytes > self._bytes_max:
            self.end_oldest()

    def _end(self, client: T) -> None:
        self.discard(client)
        self._cut_off(client)
