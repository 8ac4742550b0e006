"""The interface for network faults, implemented by namespaces (``wires``) and by ``proxy``.

A direction ``(source, target)`` is the way in which bytes flow, whichever side connected. Faults
may overlap. Each is an independent object that counts its hits and may be healed twice. Both
implementations pass ``tests/chaos/test_links.py``.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

Direction = tuple[str, str]


class NetworkFault(Protocol):
    """A fault that stays active until it is healed."""

    def hits(self) -> int:
        """Return the number of packets or stream chunks affected. This also works after
        ``heal``.
        """

    def heal(self) -> None:
        """End the fault. A second call does nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodePlacement:
    """How to run a node on this network: its listen host, command prefix and environment."""

    host: str
    prefix: tuple[str, ...] = ()
    environment: dict[str, str] = field(default_factory=dict)


class Links(Protocol):
    """The links between the nodes. An unsupported fault raises ``UnsupportedFault``."""

    def cut(self, directions: Iterable[Direction]) -> NetworkFault:
        """Drop all traffic silently, like an unplugged cable. No connection is closed."""

    def reset(self, one: str, other: str) -> int:
        """Reset (RST) every connection between two nodes and return the number of sockets hit."""

    def delay(
        self, directions: Iterable[Direction], *, delay_s: float, jitter_s: float
    ) -> NetworkFault:
        """Delay all traffic. In a packet-level implementation, jitter also reorders packets."""

    def lose(self, directions: Iterable[Direction], *, percent: int) -> NetworkFault:
        """Drop ``percent`` percent of the packets."""

    def narrow(self, name: str, *, bytes_s: int) -> NetworkFault:
        """Limit the outgoing bandwidth of the node ``name``."""


class UnsupportedFault(Exception):
    """The implementation cannot inject this fault. The message gives the reason."""


# --- shapes of partitions -------------------------------------------------------------------------
def between(one: str, other: str) -> list[Direction]:
    return [(one, other), (other, one)]


def around(name: str, names: Sequence[str]) -> list[Direction]:
    """Return all directions to and from ``name``."""
    return [way for other in names if other != name for way in between(name, other)]


def apart(groups: Sequence[Sequence[str]]) -> list[Direction]:
    """Return all directions between different groups."""
    return [
        (source, target)
        for group in groups
        for source in group
        for other in groups
        if other is not group
        for target in other
    ]


def ring(names: Sequence[str]) -> list[Direction]:
    """Return all directions except those between neighbours in a ring.

    With five nodes, each node then reaches a different majority.
    """
    count = len(names)
    return [
        (names[a], names[b])
        for a in range(count)
        for b in range(count)
        if a != b and (a - b) % count not in (1, count - 1)
    ]
