"""What can be done to the network between nodes, whatever makes it: namespaces (``wires``) or proxies (``proxy``).

A direction is ``(source, target)``: the way of the bytes, whoever dialled. Faults overlap freely: each is a value of its
own, counts what it touched, and may be healed twice. Both implementations pass ``tests/chaos/test_links.py``.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

Direction = tuple[str, str]


class NetworkFault(Protocol):
    """One fault that is in force until it is healed."""

    def hits(self) -> int:
        """Packets, or pieces of a stream, that it touched; also after it was healed."""

    def heal(self) -> None:
        """End it; nothing happens the second time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """Where a node lives: the host it listens at, what its command begins with, what its environment needs."""

    host: str
    prefix: tuple[str, ...] = ()
    environment: dict[str, str] = field(default_factory=dict)


class Links(Protocol):
    """All links between the nodes of a cluster. What one cannot do raises ``NotPossibleHere`` with the reason."""

    def cut(self, directions: Iterable[Direction]) -> NetworkFault:
        """Silence, as with a pulled cable: no byte arrives, no connection ends."""

    def reset(self, one: str, other: str) -> int:
        """End every connection between two nodes by RST; how many ends were hit."""

    def delay(
        self, directions: Iterable[Direction], *, delay_s: float, jitter_s: float
    ) -> NetworkFault:
        """Everything arrives later; with jitter, packets overtake each other where there are packets."""

    def lose(self, directions: Iterable[Direction], *, percent: int) -> NetworkFault:
        """A share of the packets never arrives."""

    def narrow(self, name: str, *, bytes_s: int) -> NetworkFault:
        """What ``name`` sends goes at this pace."""


class NotPossibleHere(Exception):
    """This implementation cannot make that fault; the text says why."""


# --- shapes of partitions -------------------------------------------------------------------------
def between(one: str, other: str) -> list[Direction]:
    return [(one, other), (other, one)]


def around(name: str, names: Sequence[str]) -> list[Direction]:
    """All that goes to or from ``name``."""
    return [way for other in names if other != name for way in between(name, other)]


def apart(groups: Sequence[Sequence[str]]) -> list[Direction]:
    """All that goes from one group to another."""
    return [
        (source, target)
        for group in groups
        for source in group
        for other in groups
        if other is not group
        for target in other
    ]


def ring(names: Sequence[str]) -> list[Direction]:
    """All but what goes between neighbours: with five nodes each sees a majority, and no two the same."""
    count = len(names)
    return [
        (names[a], names[b])
        for a in range(count)
        for b in range(count)
        if a != b and (a - b) % count not in (1, count - 1)
    ]
