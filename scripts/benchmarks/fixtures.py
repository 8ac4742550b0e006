"""The ``fixtures`` scenario: the start of the first and the second test cluster of a process."""

import sys
from collections.abc import Mapping
from typing import Final

import uvloop

from benchmarks import launchers, lineup
from benchmarks.figures import Figures, Options
from benchmarks.local_store import Layout, LocalStore, StartFailed

_USER_PROGRAM: Final = """
import time
from sos.testing import Cluster

for _ in range(2):
    start_s = time.perf_counter()
    with Cluster(nodes=1) as cluster:
        cluster.client().list_buckets()
        print(time.perf_counter() - start_s)
"""


def measure(figures: Figures, options: Options) -> None:
    with lineup.created(options.stores or ["sos"], options.directory, Layout(1)) as stores:
        try:
            uvloop.run(_measure(figures, options.runs, stores))
        except StartFailed as error:
            figures.problems.append(f"cannot start a test cluster: {error}")


async def _measure(figures: Figures, runs: int, stores: Mapping[str, LocalStore]) -> None:
    builds = [(one, await launchers.prepare_source(one, kind)) for kind, one in stores.items()]
    for run in range(runs):
        for store, tree in lineup.in_turn(builds, run):
            variables = {"PYTHONPATH": str(tree)}
            output = await store.run(sys.executable, "-c", _USER_PROGRAM, variables=variables)
            for which, seconds in zip(("first", "second"), output.split(), strict=True):
                figures.add_for_store(store.name, f"{which} test cluster", {"s": float(seconds)})
