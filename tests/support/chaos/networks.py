"""Faults of the network between nodes. Clients can reach every node throughout."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from tests.support.chaos.cluster import ChaosCluster, FaultRecord
from tests.support.faults.links import (
    Direction,
    NetworkFault,
    UnsupportedFault,
    apart,
    around,
    between,
    ring,
)


async def _leader(bed: ChaosCluster) -> str:
    """Return the name of the leader. If it changes before the partition, the fault still counts."""

    async def leader_name() -> str | None:
        leader = await bed.find_leader()
        return None if leader is None else leader.name

    found: str = await bed.until(leader_name, "there is a leader", 30.0)
    return found


async def _target(bed: ChaosCluster, record: FaultRecord) -> str:
    if record.fault.target == "leader":
        return await _leader(bed)
    if record.fault.target == "follower":
        leader = await _leader(bed)
        return record.random.choice([name for name in bed.names if name != leader])
    return record.random.choice(bed.names)


@asynccontextmanager
async def _active(record: FaultRecord, target: str, *faults: NetworkFault) -> AsyncIterator[None]:
    try:
        yield
    finally:
        for fault in faults:
            fault.heal()
        hits = sum(fault.hits() for fault in faults)
        if hits:
            record.hit(target, hits)


@asynccontextmanager
async def _partitioned(
    bed: ChaosCluster, record: FaultRecord, target: str, directions: Sequence[Direction]
) -> AsyncIterator[None]:
    async with _active(record, target, bed.links.cut(directions)):
        yield


@asynccontextmanager
async def cut_off(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Isolate one node from all others."""
    name = await _target(bed, record)
    async with _partitioned(bed, record, name, around(name, bed.names)):
        yield


@asynccontextmanager
async def split(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Partition the nodes so that no side has a majority: 2+2+1 or 1+1+1."""
    names = record.random.sample(bed.names, len(bed.names))
    size = 2 if len(names) > 3 else 1
    groups = [names[at : at + size] for at in range(0, len(names), size)]
    async with _partitioned(bed, record, "|".join("+".join(g) for g in groups), apart(groups)):
        yield


@asynccontextmanager
async def leader_outbound_cut(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Drop the traffic from the leader to one follower, in that direction only."""
    leader = await _leader(bed)
    follower = record.random.choice([name for name in bed.names if name != leader])
    async with _partitioned(bed, record, f"{leader}>{follower}", [(leader, follower)]):
        yield


@asynccontextmanager
async def leader_inbound_cut(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Drop all traffic to the leader, while its own messages still arrive."""
    leader = await _leader(bed)
    ways = [(name, leader) for name in bed.names if name != leader]
    async with _partitioned(bed, record, f"*>{leader}", ways):
        yield


@asynccontextmanager
async def ringed(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Connect each of five nodes only to its two neighbours, so each sees a different majority."""
    names = record.random.sample(bed.names, len(bed.names))
    async with _partitioned(bed, record, "-".join(names), ring(names)):
        yield


@asynccontextmanager
async def bridged(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Partition two nodes from each other, while all others reach both."""
    one, other = record.random.sample(bed.names, 2)
    async with _partitioned(bed, record, f"{one}|{other}", between(one, other)):
        yield


@asynccontextmanager
async def flapping(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Isolate one node for 200 ms of every 400 ms."""
    name = await _target(bed, record)

    async def flap() -> None:
        while True:
            async with _partitioned(bed, record, name, around(name, bed.names)):
                await asyncio.sleep(0.2)
            await asyncio.sleep(0.2)

    async with _in_background(flap()):
        yield


@asynccontextmanager
async def high_latency(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Add 50 ms of latency, 30 ms of jitter and 10% packet loss to every link."""
    every = [way for name in bed.names for way in around(name, bed.names) if way[0] == name]
    faults = [bed.links.delay(every, delay_s=0.05, jitter_s=0.03)]
    with suppress(UnsupportedFault):
        faults.append(bed.links.lose(every, percent=10))
    async with _active(record, "*", *faults):
        yield


@asynccontextmanager
async def narrow(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Limit the outgoing traffic of one node to 250 kB/s."""
    name = await _target(bed, record)
    async with _active(record, name, bed.links.narrow(name, bytes_s=250_000)):
        yield


@asynccontextmanager
async def connections_reset(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Repeatedly reset the connections between two nodes, also in the middle of a message."""
    one, other = record.random.sample(bed.names, 2)

    async def reset_repeatedly() -> None:
        while True:
            count = bed.links.reset(one, other)
            if count:
                record.hit(f"{one}|{other}", count)
            await asyncio.sleep(record.random.uniform(0.05, 0.4))

    async with _in_background(reset_repeatedly()):
        yield


@asynccontextmanager
async def _in_background(work: object) -> AsyncIterator[None]:
    assert asyncio.iscoroutine(work)
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
