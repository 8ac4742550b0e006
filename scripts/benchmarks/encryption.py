"""The ``encryption`` scenario of ``bench.py``: the cost of node TLS and of SSE-S3.

Each mode has its own three nodes. The modes take turns at each load, in a rotating order, so a
change in the machine's speed affects all of them alike. Each cost is computed within one round.
"""

from __future__ import annotations

import asyncio
import os
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

import uvloop
from _environment import say

from benchmarks.figures import Figures, Options
from benchmarks.usage import cpu_s, process_tree
from sos.base.limits import KIB, MIB
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.s3.load_client import UNSIGNED, Connection, Credentials

_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_SSE_HEADER: Final = "x-amz-server-side-encryption"
_SMALL_BYTES: Final = 4 * KIB
_LARGE_BYTES: Final = 16 * MIB


class _Mode(NamedTuple):
    name: str
    environment: dict[str, str]
    sse: str | None = None


# The cost of each mode is relative to the mode before it.
_MODES: Final = (
    _Mode("TLS off", {"SOS_NODE_TLS": "off"}),
    _Mode("TLS", {}),
    _Mode("TLS and SSE-S3", {"SOS_MASTER_KEY": MASTER_KEY}, sse="AES256"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Load:
    """``count`` requests, which cycle through ``key_count`` objects of ``object_bytes``."""

    name: str
    method: str
    connections: int
    count: int
    key_count: int
    object_bytes: int
    range_bytes: int = 0


class _Cost(NamedTuple):
    """The elapsed time and the nodes' CPU time, per request."""

    seconds: float
    cpu_s: float


def _loads(scale: float) -> list[_Load]:
    small, large = max(32, int(1500 * scale)), max(4, int(12 * scale))
    smalls = {"connections": 32, "key_count": small, "object_bytes": _SMALL_BYTES}
    larges = {"key_count": large, "object_bytes": _LARGE_BYTES}
    return [
        _Load(name="put 4 KiB x32", method="PUT", count=small, **smalls),
        _Load(name="get 4 KiB x32", method="GET", count=2 * small, **smalls),
        _Load(name="put 16 MiB x4", method="PUT", connections=4, count=large, **larges),
        _Load(name="get 16 MiB x4", method="GET", connections=4, count=3 * large, **larges),
        _Load(
            name="get 4 KiB of 16 MiB x32",
            method="GET",
            connections=32,
            count=small,
            range_bytes=_SMALL_BYTES,
            **larges,
        ),
    ]


def measure(figures: Figures, options: Options) -> None:
    """Measure every load in every mode, once in each run."""
    uvloop.run(_measure(figures, options.directory, options.runs, options.scale))


async def _measure(figures: Figures, directory: Path, runs: int, scale: float) -> None:
    data = os.urandom(_LARGE_BYTES)
    with ExitStack() as stack:
        clusters = []
        for number, mode in enumerate(_MODES):
            home = directory / f"mode{number}"
            clusters.append(Cluster(home, environment=mode.environment, test_mode=False))
            await asyncio.to_thread(stack.enter_context(clusters[-1]).start)
            connection = Connection("127.0.0.1", clusters[-1].nodes[0].s3_port, _KEYS)
            assert (await connection.request("PUT", "/bench")).status == 200
            connection.close()
        for run in range(runs):
            say(f"  round {run + 1} of {runs}")
            for load in _loads(scale):
                costs = {}
                for turn in range(len(_MODES)):
                    at = (run + turn) % len(_MODES)
                    costs[at] = await _run(clusters[at], _MODES[at], load, run, data)
                _report(figures, load, [costs[at] for at in range(len(_MODES))])


async def _run(cluster: Cluster, mode: _Mode, load: _Load, run: int, data: bytes) -> _Cost:
    pids = [pid for node in cluster.nodes for pid in process_tree(node.process.pid)]
    ports = [node.s3_port for node in cluster.nodes]
    clients = [
        Connection("127.0.0.1", ports[n % len(ports)], _KEYS) for n in range(load.connections)
    ]
    body, is_large = data[: load.object_bytes], load.object_bytes == _LARGE_BYTES
    following = iter(range(load.count))

    async def loop(client: Connection) -> None:
        for n in following:
            path = f"/bench/{run}/{load.object_bytes}/{n % load.key_count:06d}"
            if load.method == "PUT":
                headers = ((_SSE_HEADER, mode.sse),) if mode.sse else ()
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
            assert reply.headers.get(_SSE_HEADER) == mode.sse

    for client in clients:  # Connect first, to measure only requests.
        await client.request("HEAD", "/bench")
    await asyncio.to_thread(os.sync)  # The previous mode's dirty pages must not slow this one.
    cpu_before_s, start_s = cpu_s(pids), time.perf_counter()
    await asyncio.gather(*map(loop, clients))
    seconds, used_s = time.perf_counter() - start_s, cpu_s(pids) - cpu_before_s
    for client in clients:
        client.close()
    if load.method == "PUT":  # Otherwise the third replicas would be written in the next turn.
        await asyncio.to_thread(cluster.wait_in_sync)
    return _Cost(seconds / load.count, used_s / load.count)


def _report(figures: Figures, load: _Load, costs: list[_Cost]) -> None:
    for at, (mode, cost) in enumerate(zip(_MODES, costs, strict=True)):
        name = f"{load.name}, {mode.name}"
        if load.object_bytes == _LARGE_BYTES and not load.range_bytes:
            figures.add(name, _LARGE_BYTES / MIB / cost.seconds, "MiB/s")
        else:
            figures.add(name, 1 / cost.seconds, "/s")
        figures.add(f"{name}: CPU of the nodes a request", cost.cpu_s * 1e6, "us")
        if at:
            base, base_name = costs[at - 1], _MODES[at - 1].name
            lost = 1 - base.seconds / cost.seconds
            figures.add(f"{name}: rate lost against {base_name}", 100 * lost, "%")
            added = cost.cpu_s / base.cpu_s - 1
            figures.add(f"{name}: CPU added against {base_name}", 100 * added, "%")
