"""Cuts the power during cluster formation. The cluster must resume or restart its formation and be
intact afterwards.
"""

import asyncio
import random
import shutil
from pathlib import Path
from typing import Final

from tests.support.chaos import final_checks
from tests.support.chaos.cluster import ChaosCluster
from tests.support.cluster.objects import check_all, make_bucket, put_ok

_FORMED_S: Final = 60.0
_CUT_S_MAX: Final = 4.0  # formation takes two seconds, or four on a busy machine
_CONTENT: Final = {"small": b"s" * 100, "large": b"l" * 100_000}


def form_clusters(directory: Path, *, count: int, seed: int) -> list[str]:
    """Form ``count`` clusters and return one line per problem."""
    problems: list[str] = []
    for number in range(count):
        home = directory / f"formation-{number}"
        home.mkdir()
        found = _run_one(home, seed + number)
        problems += [f"formation {seed + number}: {problem}" for problem in found]
        if not found:
            shutil.rmtree(home)
    return problems


def _run_one(directory: Path, seed: int) -> list[str]:
    bed = ChaosCluster(directory, count=3, seed=seed)
    try:
        bed.make()
        with bed.entered(), bed.cluster:
            try:
                return asyncio.run(_form(bed, random.Random(f"{seed}/birth")))
            except AssertionError as error:
                return [str(error)]
    finally:
        bed.remove()


async def _form(bed: ChaosCluster, draw: random.Random) -> list[str]:
    """Form one cluster. Raises: AssertionError if it does not form or loses data."""
    for node in bed.nodes:
        bed.cluster.start_node(node)
    for _ in range(draw.randint(1, 3)):
        await asyncio.sleep(draw.uniform(0.0, _CUT_S_MAX))
        for node in draw.sample(list(bed.nodes), draw.randint(1, 3)):
            assert node.process is not None
            code = node.process.poll()
            assert code is None, f"{node.name} exited unexpectedly with {code}\n{node.log_tail(8)}"
            bed.volumes[node.name].cut_power()
            await bed.kill(node)
            await asyncio.to_thread(bed.volumes[node.name].restore)
            bed.cluster.start_node(node)
    await bed.wait_ready(bed.nodes, _FORMED_S)
    await asyncio.to_thread(make_bucket, bed.nodes[0])
    for node, (key, body) in zip(bed.nodes, _CONTENT.items(), strict=False):
        await asyncio.to_thread(put_ok, node, key, body)
    await asyncio.to_thread(check_all, bed.cluster, _CONTENT)
    await bed.wait_in_sync(_FORMED_S)
    for node in bed.nodes:
        await asyncio.to_thread(bed.cluster.stop_node, node)
    return [
        *final_checks.directories_are_intact(bed.nodes),
        *final_checks.journals_agree(bed.nodes),
    ]
