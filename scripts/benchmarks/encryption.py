"""The ``encryption`` scenario of ``bench.py``: the cost of node TLS and of SSE-S3.

Each mode has its own three nodes. The modes take turns at each load, in a rotating order, so a
change in the machine's speed affects all of them alike. Each cost is computed within one round.
"""

import asyncio
import os
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

import uvloop
from _environment import say

from benchmarks.counted_load import Cost, Load, create_bucket, run_load
from benchmarks.figures import Figures, Options
from sos.base.limits import KIB, MIB
from tests.support.cluster.nodes import MASTER_KEY, Cluster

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


def _loads(scale: float) -> list[Load]:
    small, large = max(32, int(1500 * scale)), max(4, int(12 * scale))
    smalls = {"connections": 32, "key_count": small, "object_bytes": _SMALL_BYTES}
    larges = {"key_count": large, "object_bytes": _LARGE_BYTES}
    return [
        Load(name="put 4 KiB x32", method="PUT", count=small, **smalls),
        Load(name="get 4 KiB x32", method="GET", count=2 * small, **smalls),
        Load(name="put 16 MiB x4", method="PUT", connections=4, count=large, **larges),
        Load(name="get 16 MiB x4", method="GET", connections=4, count=3 * large, **larges),
        Load(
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
            await create_bucket(clusters[-1])
        for run in range(runs):
            say(f"  round {run + 1} of {runs}")
            for load in _loads(scale):
                costs = {}
                for turn in range(len(_MODES)):
                    at = (run + turn) % len(_MODES)
                    costs[at] = await run_load(
                        clusters[at], load, data, prefix=str(run), sse=_MODES[at].sse
                    )
                _report(figures, load, [costs[at] for at in range(len(_MODES))])


def _report(figures: Figures, load: Load, costs: list[Cost]) -> None:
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
