"""Faults of the network between nodes. Clients reach every node all the while."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from tests.chaos.cluster import Bed, Strike
from tests.support.faults.links import (
    Direction,
    NetworkFault,
    NotPossibleHere,
    apart,
    around,
    between,
    ring,
)


async def _leader(bed: Bed) -> str:
    """Nobody else may change who leads before the cut; if that happens, the cut is still a cut."""

    async def look() -> str | None:
        leader = await bed.find_leader()
        return None if leader is None else leader.name

    found: str = await bed.until(look, "there is a leader", 30.0)
    return found


async def _target(bed: Bed, strike: Strike) -> str:
    if strike.fault.target == "leader":
        return await _leader(bed)
    if strike.fault.target == "follower":
        leader = await _leader(bed)
        return strike.random.choice([name for name in bed.names if name != leader])
    return strike.random.choice(bed.names)


@asynccontextmanager
async def _in_force(strike: Strike, target: str, *faults: NetworkFault) -> AsyncIterator[None]:
    try:
        yield
    finally:
        for fault in faults:
            fault.heal()
        hits = sum(fault.hits() for fault in faults)
        if hits:
            strike.hit(target, hits)


@asynccontextmanager
async def _silent(
    bed: Bed, strike: Strike, target: str, directions: Sequence[Direction]
) -> AsyncIterator[None]:
    async with _in_force(strike, target, bed.links.cut(directions)):
        yield


@asynccontextmanager
async def cut_off(bed: Bed, strike: Strike) -> AsyncIterator[None]:
    """One node hears and reaches no other."""
    name = await _target(bed, strike)
    async with _silent(bed, strike, name, around(name, bed.names)):
        yield


@asynccontextmanager
async def split(bed: Bed, strike: Strike) -> AsyncIterator[None]:
    """No majority anywhere: 2+2+1 of five, 1+1+1 of three."""
    names = strike.random.sample(bed.names, len(bed.names))
    size = 2 if len(names) > 3 else 1
    groups = [names[at : at + size] for at in range(0, len(names), size)]
    async with _silent(bed, strike, "|".join("+".join(g) for g in groups), apart(groups)):
        yield


@asynccontextmanager
async def leader_unheard(bed: Bed, strike: Strike) -> AsyncIterator[None]:
    """One follower does not hear the leader, which hears it."""
    leader = await _leader(bed)
    follower = strike.random.choice([name for name in bed.names if name != leader])
    async with _silent(bed, strike, f"{leader}>{follower}", [(leader, follower)]):
        yield


@asynccontextmanager
async def leader_deaf(bed: Bed, strike: Strike) -> AsyncIterator[None]:
    """The leader is heard by all, and hears nobody."""
    leader = await _leader(bed)
    ways = [(name, leader) for name in bed.names if name != leader]
    async with _silent(bed, strike, f"*>{leader}", ways):
        yield


@asynccontextmanager
async def ringed(bed: Bed, strike: Strike) -> AsyncIterator[None]:
    """Each of five nodes sees its two neighbours alone: a majority, and for everyone another."""
    names = strike.random.sample(bed.names, len(bed.names))
    async with _silent(bed, strike, "-".join(names), ring(names)):
        yield


@asynccontextmanager
async def bridged(bed: Bed, strike: Strike) -> AsyncIterator[None]:
    """Two nodes do not see each other, all others see both."""
    one, other = strike.random.sample(bed.names, 2)
    async with _silent(bed, strike, f"{one}|{other}", between(one, other)):
        yield


@asynccontextmanager
async def flapping(bed: Bed, strike: Strike) -> AsyncIterator[None]:
    """A cable with a loose contact: 200 ms silent, 200 ms well."""
    name = await _target(bed, strike)

    async def flap() -> None:
        while True:
            async with _silent(bed, strike, name, around(name, bed.names)):
                await asyncio.sleep(0.2)
            await asyncio.sleep(0.2)

    async with _meanwhile(flap()):
        yield


@asynccontextmanager
async def far_apart(bed: Bed, strike: Strike) -> AsyncIterator[None]:
    """50 ms with 30 ms of jitter between all, and one packet of ten lost."""
    every = [way for name in bed.names for way in around(name, bed.names) if way[0] == name]
    faults = [bed.links.delay(every, delay_s=0.05, jitter_s=0.03)]
    with suppress(NotPossibleHere):
        faults.append(bed.links.lose(every, percent=10))
    async with _in_force(strike, "*", *faults):
        yield


@asynccontextmanager
async def narrow(bed: Bed, strike: Strike) -> AsyncIterator[None]:
    """What one node sends goes at 250 kB/s."""
    name = await _target(bed, strike)
    async with _in_force(strike, name, bed.links.narrow(name, bytes_s=250_000)):
        yield


@asynccontextmanager
async def torn(bed: Bed, strike: Strike) -> AsyncIterator[None]:
    """Connections between two nodes are reset again and again, wherever they are in a message."""
    one, other = strike.random.sample(bed.names, 2)

    async def tear() -> None:
        while True:
            count = bed.links.reset(one, other)
            if count:
                strike.hit(f"{one}|{other}", count)
            await asyncio.sleep(strike.random.uniform(0.05, 0.4))

    async with _meanwhile(tear()):
        yield


@asynccontextmanager
async def _meanwhile(work: object) -> AsyncIterator[None]:
    assert asyncio.iscoroutine(work)
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
