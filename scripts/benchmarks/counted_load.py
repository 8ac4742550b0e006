"""Sends a fixed number of requests to a test cluster, and measures their cost."""

import asyncio
import os
import time
from dataclasses import dataclass
from typing import Final, NamedTuple

from benchmarks.usage import cpu_s, process_tree
from sos.base.limits import MIB
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.s3.load_client import UNSIGNED, Connection, Credentials

_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_SSE_HEADER: Final = "x-amz-server-side-encryption"


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """``count`` requests, which cycle through ``key_count`` objects of ``object_bytes``."""

    name: str
    method: str
    connections: int
    count: int
    key_count: int
    object_bytes: int
    range_bytes: int = 0


class Cost(NamedTuple):
    """The elapsed time and the nodes' CPU time, per request."""

    seconds: float
    cpu_s: float


async def create_bucket(cluster: Cluster) -> None:
    connection = Connection("127.0.0.1", cluster.nodes[0].s3_port, _KEYS)
    assert (await connection.request("PUT", "/bench")).status == 200
    connection.close()


async def run_load(
    cluster: Cluster, load: Load, data: bytes, *, prefix: str, sse: str | None
) -> Cost:
    """Spread ``load`` over all nodes, and check each response. Bodies are a start of ``data``."""
    pids = [pid for node in cluster.nodes for pid in process_tree(node.process.pid)]
    ports = [node.s3_port for node in cluster.nodes]
    clients = [
        Connection("127.0.0.1", ports[n % len(ports)], _KEYS) for n in range(load.connections)
    ]
    body, is_large = data[: load.object_bytes], load.object_bytes >= MIB
    following = iter(range(load.count))

    async def loop(client: Connection) -> None:
        for n in following:
            path = f"/bench/{prefix}/{load.object_bytes}/{n % load.key_count:06d}"
            if load.method == "PUT":
                headers = ((_SSE_HEADER, sse),) if sse else ()
                payload = UNSIGNED if is_large else None
                reply = await client.request(
                    "PUT", path, body=body, headers=headers, payload=payload
                )
            elif load.range_bytes:
                start = n * 1_000_003 % (len(body) - load.range_bytes)
                stop = start + load.range_bytes
                headers = (("range", f"bytes={start}-{stop - 1}"),)
                reply = await client.request("GET", path, headers=headers)
                assert reply.body == body[start:stop], reply.status
            else:
                reply = await client.request("GET", path, keep_body=not is_large)
                assert reply.body_bytes == len(body) if is_large else reply.body == body
            assert reply.status in (200, 206), (reply.status, reply.body[:300])
            assert reply.headers.get(_SSE_HEADER) == sse

    for client in clients:  # Connect first, to measure only requests.
        await client.request("HEAD", "/bench")
    await asyncio.to_thread(os.sync)  # The previous turn's dirty pages must not slow this one.
    cpu_before_s, start_s = cpu_s(pids), time.perf_counter()
    await asyncio.gather(*map(loop, clients))
    seconds, used_s = time.perf_counter() - start_s, cpu_s(pids) - cpu_before_s
    for client in clients:
        client.close()
    if load.method == "PUT":  # Otherwise the third replicas would be written in the next turn.
        await asyncio.to_thread(cluster.wait_in_sync)
    return Cost(seconds / load.count, used_s / load.count)
