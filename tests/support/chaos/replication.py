"""Faults that move data: changes of R, removals, long outages and compactions."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from typing import Final

from sos.base.errors import EXIT_REMOVED
from tests.support.chaos.cluster import ChaosCluster, FaultRecord, NotFired
from tests.support.chaos.processes import empty_directory
from tests.support.cluster.nodes import TestNode
from tests.support.cluster.objects import referenced_blobs
from tests.support.unreached import Unreached

_SYNC_S: Final = 90.0
_CONNECTIONS: Final = 10
_RESTING_BLOBS: Final = 60
_COMPACTED_OBJECTS: Final = 200  # Their deletion frees 3 MiB.


async def set_replicas(bed: ChaosCluster, replicas: int | str) -> None:
    await bed.post("/cluster/replicas", {"replicas": replicas, "confirm": True})


async def prepare(bed: ChaosCluster, bucket: str) -> None:
    """Set R, and store blobs that no client replaces, so that every fault has some to move."""
    assert bed.replicas is not None
    await set_replicas(bed, bed.replicas)
    await bed.post("/cluster/repair-after", {"repair_after_s": 3})
    paths = [f"/{bucket}/resting-{number}" for number in range(_RESTING_BLOBS)]
    await _request_all(bed, "PUT", paths, bytes(20_000))


async def _request_all(bed: ChaosCluster, method: str, paths: list[str], body: bytes = b"") -> None:
    for start in range(0, len(paths), _CONNECTIONS):
        batch = paths[start : start + _CONNECTIONS]
        await asyncio.gather(*(bed.request(method, path, body) for path in batch))


@asynccontextmanager
async def replicas_changed(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Change the number of replicas briefly, then raise it until it is reached, and set it back."""
    assert bed.replicas is not None
    draw = record.random
    higher = [*range(bed.replicas + 1, len(bed.nodes) + 1), "all"]
    first = draw.choice([2, draw.choice(higher)])
    # Two replicas have no room for another fault that loses data.
    async with bed.resizing, bed.losing_data if first == 2 else nullcontext():
        await set_replicas(bed, first)
        record.hit(str(first))
        try:
            yield
            await set_replicas(bed, draw.choice(higher))
            await bed.wait_in_sync(_SYNC_S)
        finally:
            await set_replicas(bed, bed.replicas)

        async def has_no_surplus() -> bool:
            status = await bed.leader_status()
            return status is not None and status["replication"]["surplus_blobs"] == 0

        await bed.until(has_no_surplus, "the surplus replicas are dropped", _SYNC_S)


@asynccontextmanager
async def removed(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Remove a member with `sos member remove`, and let it join again with an empty disk."""
    async with bed.resizing, bed.losing_data, bed.claimed(record.fault.target) as node:
        await bed.wait_in_sync(_SYNC_S)
        await bed.run_command("member", "remove", node.name, avoid=node)
        record.hit(node.name)
        try:
            code = await bed.wait_ended(node, 30.0)
        except NotFired:  # Another fault has kept the news from the node.
            await bed.kill(node)
        else:
            assert code == EXIT_REMOVED, f"it exited with {code}\n{node.log_alarms()}"
        empty_directory(node)
        others = [f"{other.host}:{other.node_port}" for other in bed.nodes if other is not node]
        node.origin = ("--join", ",".join(others), "--listen", f"{node.host}:{node.node_port}")
        try:
            yield
        finally:
            await bed.restart(node)
        await bed.wait_in_sync(_SYNC_S)


@asynccontextmanager
async def long_outage(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Stop a node until the others have restored its replicas, which makes its own surplus."""
    async with bed.resizing, bed.claimed(record.fault.target) as node:
        await bed.kill(node)
        record.hit(node.name)
        try:
            yield
            await _wait_restored(bed, node)
        finally:
            await bed.restart(node)


async def _wait_restored(bed: ChaosCluster, away: TestNode) -> None:
    replicas = bed.replicas
    assert replicas is not None

    async def find_short() -> set[bytes]:
        async with bed.claimed("any") as node:
            records = await asyncio.to_thread(referenced_blobs, node)
        return {
            record.blob
            for record in records
            if record.is_replicated
            and sum(not holder.startswith(f"{away.name}@") for holder in record.holders) < replicas
        }

    affected = await find_short()

    async def are_restored() -> bool:
        await asyncio.sleep(0.3)
        return not affected & await find_short()

    await bed.until(are_restored, f"the replicas of {away.name} are restored", _SYNC_S)


@asynccontextmanager
async def compacted(bed: ChaosCluster, record: FaultRecord) -> AsyncIterator[None]:
    """Free some pages, and replace the catalog of every node with `sos compact`."""
    paths = [f"/compacted/{number}" for number in range(_COMPACTED_OBJECTS)]
    await bed.request("PUT", "/compacted")
    await _request_all(bed, "PUT", paths, bytes(16_000))
    await _request_all(bed, "DELETE", paths)
    try:
        rows = json.loads(await bed.run_command("compact", "--json", deadline_s=30.0))["nodes"]
    except Unreached as error:  # Another fault keeps a node down or its disk full.
        raise NotFired(str(error)) from error
    for row in rows:
        record.hit(row["name"], row["after_bytes"] < row["before_bytes"])
    yield
