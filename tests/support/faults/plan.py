"""Fault schedules as plain values, so that a failure can be replayed, in any test layer."""

import json
import random
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from itertools import combinations
from typing import Final

STREAMS: Final = ("network", "disk", "process", "clock", "load", "schedule")


class Streams:
    """One seeded random generator per purpose, so that a new draw does not shift the others."""

    def __init__(self, seed: int) -> None:
        self._streams = {name: random.Random(f"{seed}/{name}") for name in STREAMS}

    def __getitem__(self, name: str) -> random.Random:
        return self._streams[name]


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """One planned fault. ``target`` is a role ("leader", "follower", "any") or a node name.

    Times count from the start of the fault's step in the schedule, because real nodes take an
    unpredictable time to recover from the previous step.
    """

    kind: str
    target: str
    start_s: float
    stop_s: float
    seed: int  # Seeds all other random choices for this fault.
    parameters: dict[str, float] = field(default_factory=dict)

    def plain(self) -> str:
        return json.dumps(asdict(self))


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """The parameters from which faults of one kind are drawn."""

    name: str
    target: str = "any"
    hold_s: tuple[float, float] = (0.8, 2.5)


def draw(kind: Kind, stream: random.Random, *, after_s: float = 0.0) -> Fault:
    start_s = after_s * stream.random()
    return Fault(
        kind=kind.name,
        target=kind.target,
        start_s=round(start_s, 3),
        stop_s=round(start_s + stream.uniform(*kind.hold_s), 3),
        seed=stream.getrandbits(32),
    )


def singles(kinds: Sequence[Kind], stream: random.Random) -> Iterable[tuple[Fault, ...]]:
    """Yield single faults forever. Each round has every kind once, in random order."""
    while True:
        for kind in stream.sample(kinds, len(kinds)):
            yield (draw(kind, stream),)


def pairs(kinds: Sequence[Kind], stream: random.Random) -> Iterable[tuple[Fault, ...]]:
    """Yield overlapping pairs of faults forever. Each round has every pair of kinds once."""
    every = list(combinations(kinds, 2)) or [(kind, kind) for kind in kinds]
    while True:
        for one, other in stream.sample(every, len(every)):
            first, second = stream.sample((one, other), 2)
            yield draw(first, stream), draw(second, stream, after_s=1.0)
