"""The ``stores`` scenario of ``bench.py``: starts the stores, and runs `sos bench` on them.

All stores stay up for the whole run, because a paused cluster holds elections when it resumes.
Each turn waits until all stores are quiet, and records the CPU time that the idle stores used.
"""

import argparse
import asyncio
import os
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

import uvloop
from _environment import fail, say

from benchmarks import lineup, usage
from benchmarks.local_store import Layout, LocalStore
from sos.config.parsers import SIZE
from sos.tools.checkers.bench.plan import (
    SIZE_BYTES_MAX,
    STANDARD_LOADS,
    Load,
    Operation,
    Plan,
    choose_loads,
    sweep_loads,
)
from sos.tools.checkers.bench.run import Run

_TURN_S: Final = 3.0
_IDLE_S: Final = 1.5  # Both the pause after start-up and the window for idle CPU use.
_QUIET_CORES: Final = 0.15  # Quiet stores use at most this much more than when they were idle.
_QUIET_WINDOW_S: Final = 0.1
_SETTLE_S_MAX: Final = 2.0


class _Monitor:
    """Reads the CPU time of the stores' processes. Create it while the stores are idle."""

    def __init__(self, stores: Sequence[LocalStore]) -> None:
        self._pids = {store.name: store.pids() for store in stores}
        self._sync: asyncio.Task[None] | None = None
        before = self.cpu_s()
        time.sleep(_IDLE_S)
        self.idle_cores = {name: (s - before[name]) / _IDLE_S for name, s in self.cpu_s().items()}

    def cpu_s(self) -> dict[str, float]:
        return {name: usage.cpu_s(pids) for name, pids in self._pids.items()}

    async def settle(self) -> None:
        deadline = time.monotonic() + _SETTLE_S_MAX
        # A store that does not sync would leave its dirty pages to the next store's fsync.
        if self._sync is None or self._sync.done():
            self._sync = asyncio.create_task(asyncio.to_thread(os.sync))
        await asyncio.wait([self._sync], timeout=_SETTLE_S_MAX)
        quiet_cores = sum(self.idle_cores.values()) + _QUIET_CORES
        while time.monotonic() < deadline:
            before_s = sum(self.cpu_s().values())
            await asyncio.sleep(_QUIET_WINDOW_S)
            if sum(self.cpu_s().values()) - before_s < quiet_cores * _QUIET_WINDOW_S:
                return


def compare(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the JSON report of `sos bench`, with each store's version and idle memory added."""
    loads = _loads(arguments)
    with ExitStack() as stack:
        home = stack.enter_context(tempfile.TemporaryDirectory("", "sos-bench-", arguments.dir))
        kinds = arguments.stores or ("sos", "minio", "garage", "seaweedfs")
        stores = stack.enter_context(lineup.created(kinds, Path(home), Layout(arguments.nodes)))
        runner = stack.enter_context(asyncio.Runner(loop_factory=uvloop.new_event_loop))
        left_out = runner.run(lineup.start_all(stores, arguments.peers_dir))
        running = [store for store in stores.values() if store.name not in left_out]
        if not running:
            fail("no store started")
        time.sleep(_IDLE_S)
        monitor = _Monitor(running)
        facts = {store.name: _facts(store, monitor) for store in running}
        plan = Plan(
            stores=tuple(store.as_store() for store in running),
            loads=loads,
            rounds=arguments.rounds,
            duration_s=arguments.seconds or _TURN_S,
            removes_buckets=False,
        )
        start_s = time.monotonic()
        run = Run(plan, lambda text: say(f"{time.monotonic() - start_s:5.0f} s {text}"), monitor)
        with suppress(KeyboardInterrupt):
            runner.run(run.run())
        say("stopping the stores")
    return {
        **run.report.to_document(),
        "nodes": arguments.nodes,
        "stores": facts,
        "left_out": left_out,
    }


def _loads(arguments: argparse.Namespace) -> tuple[Load, ...]:
    try:
        sizes_bytes = [SIZE.parse(text) for text in arguments.size]
    except ValueError as error:
        fail(f"--size: {error}")
    if any(size_bytes > SIZE_BYTES_MAX for size_bytes in sizes_bytes):
        fail("--size takes at most 1GiB")
    operations = [Operation(name) for name in arguments.operation]
    if arguments.sweep:
        others = () if operations or arguments.connections else STANDARD_LOADS
        return tuple(dict.fromkeys(sweep_loads(operations, arguments.connections) + others))
    return choose_loads(operations, sizes_bytes, arguments.connections)


def _facts(store: LocalStore, monitor: _Monitor) -> dict[str, Any]:
    pids = store.pids()
    return {
        "version": store.version,
        "durability": store.durability,
        "idle_cores": monitor.idle_cores[store.name],
        "idle_memory_mib": usage.memory_mib(pids),
        "idle_anonymous_mib": usage.proportional_anonymous_mib(pids),
    }
