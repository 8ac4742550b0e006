"""Clients of the S3 port of which no request was signed or allowed: what each counts, and who gives way (docs/decisions/0115). Pure.

Every client is a stranger at first. They give way to a newcomer only while they are many: were they few, each would
push out the one before it, and none be served.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from sos.base.limits import KIB

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")

# A connection counts this, and what it has sent: a crowd that asks little must not be cut off.
_CONNECTION_BYTES: Final = 12 * KIB
_CONNECTION_BYTES_MAX: Final = 32 * KIB  # a body comes along before its signature is looked at
_HANDSHAKE_BYTES: Final = 48 * KIB  # also a silent one
_HANDSHAKE_COPIES: Final = 2  # of what it has sent
_MANY_SHARE: Final = 4  # they are many with over one part in four
_STALLED_S: Final = 2.0  # a client has made itself known by then


@dataclass(slots=True, kw_only=True)
class _Stay:
    since_s: float
    size_bytes: int = 0


class Strangers(Generic[T]):
    """Connections and TLS handshakes that count ``bytes_max`` at most: beyond it the oldest are given to ``cut_off``."""

    def __init__(self, bytes_max: int, cut_off: Callable[[T], None]) -> None:
        self._bytes_max = bytes_max
        self._cut_off = cut_off
        self._size_bytes = 0
        # Both the oldest first; the second has those of the first that are past their handshake.
        self._stays: OrderedDict[T, _Stay] = OrderedDict()
        self._connections: OrderedDict[T, None] = OrderedDict()

    def add_handshake(self, client: T, now_s: float) -> None:
        self._stays[client] = _Stay(since_s=now_s)
        self._count(client, _HANDSHAKE_BYTES)

    def add_connection(self, client: T, now_s: float) -> None:
        """It is the youngest, also if it was a handshake before."""
        self.discard(client)
        self._stays[client] = _Stay(since_s=now_s)
        self._connections[client] = None
        self._count(client, _CONNECTION_BYTES)

    def note_received(self, client: T, size_bytes: int) -> None:
        """Of any client: who is no stranger counts nothing."""
        if client in self._connections:
            left_bytes = _CONNECTION_BYTES_MAX - self._stays[client].size_bytes
            self._count(client, min(size_bytes, left_bytes))
        elif client in self._stays:
            self._count(client, _HANDSHAKE_COPIES * size_bytes)

    def discard(self, client: T) -> None:
        """It is known now, or gone."""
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
        """Whether they may be why memory is short: one can hold more than it counts."""
        return self._size_bytes * _MANY_SHARE > self._bytes_max

    def end_oldest(self) -> None:
        self._end(next(iter(self._stays)))

    def end_oldest_connection(self) -> None:
        self._end(next(iter(self._connections)))

    def end_stalled(self, now_s: float, *, most: int) -> None:
        """The oldest, while they hold much; none that has only just come."""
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
