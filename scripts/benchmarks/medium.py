"""The ``medium`` scenario: 64 KiB objects and ranges, beside the last release.

Each release has five nodes with ``replicas 3``, so two reads in five need a peer. The releases take
turns at each load, without and with SSE-S3, and each ratio is computed within one round.
"""

import compileall
import os
from contextlib import ExitStack
from copy import replace
from itertools import product
from pathlib import Path
from typing import Final

import uvloop
from _environment import ROOT, say

from benchmarks.counted_load import Load, create_bucket, run_load
from benchmarks.figures import Figures, Options
from sos.base.limits import KIB, MIB
from tests.support.cluster.balancing import set_replicas
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.releases import RELEASE_0_9_0, checkout

_NEW, _OLD = "this checkout", "last release"
_MODES: Final = {"plain": None, "SSE-S3": "AES256"}
_MEDIUM_BYTES: Final = 64 * KIB
_LARGE: Final = Load(
    name="put 8 MiB", method="PUT", connections=1, count=3, key_count=3, object_bytes=8 * MIB
)
_WARM_UP_SCALE: Final = 0.2
_START_S: Final = 120.0


def measure(figures: Figures, options: Options) -> None:
    (release := options.directory / "release").mkdir()
    trees = {_NEW: ROOT, _OLD: checkout(RELEASE_0_9_0, release)}
    with ExitStack() as stack:
        clusters = {
            name: _start(stack, options.directory / f"cluster{number}", tree)
            for number, (name, tree) in enumerate(trees.items())
        }
        uvloop.run(_measure(figures, options, clusters))


def _start(stack: ExitStack, home: Path, tree: Path) -> Cluster:
    compileall.compile_dir(tree / "sos", quiet=1)
    cluster = Cluster(home, count=5, environment={"SOS_MASTER_KEY": MASTER_KEY}, test_mode=False)
    for node in cluster.nodes:
        node.program = tree
    stack.enter_context(cluster).start(ready_s=_START_S)
    set_replicas(cluster.nodes[0], 3)
    return cluster


def _loads(scale: float) -> list[Load]:
    keys = max(32, int(160 * scale))
    objects = {"connections": 16, "key_count": keys, "object_bytes": _MEDIUM_BYTES}
    ranges = replace(_LARGE, method="GET", connections=16, range_bytes=_MEDIUM_BYTES)
    return [
        Load(name="put 64 KiB x16", method="PUT", count=keys, **objects),
        Load(name="get 64 KiB x16", method="GET", count=10 * keys, **objects),
        replace(ranges, name="get 64 KiB of 8 MiB x16", count=5 * keys),
    ]


async def _measure(figures: Figures, options: Options, clusters: dict[str, Cluster]) -> None:
    data = os.urandom(_LARGE.object_bytes)
    for cluster in clusters.values():
        await create_bucket(cluster)
        for mode, sse in _MODES.items():
            await run_load(cluster, _LARGE, data, prefix=mode, sse=sse)
        for load in _loads(_WARM_UP_SCALE):  # This opens the connections between the nodes.
            await run_load(cluster, load, data, prefix="plain", sse=None)
    for run in range(options.runs):
        say(f"  round {run + 1} of {options.runs}")
        for (mode, sse), load in product(_MODES.items(), _loads(options.scale)):
            label, costs = f"{load.name}, {mode}", {}
            prefix = mode if load.range_bytes else f"{mode}/{run}"
            for name in (_OLD, _NEW) if run % 2 else (_NEW, _OLD):
                costs[name] = await run_load(clusters[name], load, data, prefix=prefix, sse=sse)
                figures.add(f"{label}: {name}", 1 / costs[name].seconds, "/s")
                figures.add(f"{label}: {name}, CPU a request", costs[name].cpu_s * 1e6, "us")
            ratio = costs[_OLD].seconds / costs[_NEW].seconds
            figures.add(f"{label}: rate over the last release", ratio, "x")
