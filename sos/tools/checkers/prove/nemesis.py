"""Injects faults into a local cluster during a run, one at a time, and counts their hits."""

import asyncio
import random
import secrets
import shutil
import signal
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from copy import replace

from sos.tools.checkers.prove import disk
from sos.tools.checkers.prove.links import LinkFault
from sos.tools.checkers.prove.local import LocalCluster, LocalNode, NodeNotReady
from sos.tools.checkers.prove.run import Report, Run

_HOLD_S = (1.0, 2.5)
_CALM_S = (0.5, 1.5)
_SILENT_S = 0.3


FAULTS = ("kill", "kill-leader", "pause", "cut-off", "cut-one-way", "wipe", "full-disk")


class Nemesis:
    """Injects every fault in ``kinds`` in random order, each at least once."""

    def __init__(self, cluster: LocalCluster, kinds: Sequence[str]) -> None:
        self.hits: Counter[str] = Counter()
        self._cluster = cluster
        self._random = random.Random(secrets.randbits(64))  # noqa: S311 - no secret
        injectors: dict[str, Callable[[LocalNode], Awaitable[bool]]] = {
            "kill": self._kill,
            "kill-leader": self._kill_leader,
            "pause": self._pause,
            "cut-off": self._cut_off,
            "cut-one-way": self._cut_one_way,
            "wipe": self._wipe,
            "full-disk": self._fill_disk,
        }
        assert set(injectors) == set(FAULTS)
        self._faults = {
            name: injectors[name]
            for name in kinds
            if name != "full-disk" or not cluster.why_no_small_disk
        }

    def missing(self) -> list[str]:
        """Return the faults that have never taken effect."""
        return [name for name in self._faults if not self.hits[name]]

    async def inject_faults(self, run: Run) -> None:
        """Inject faults until the time is up and each has taken effect, or until the run stops.

        Raises: NodeNotReady, if a node does not recover.
        """
        end = time.monotonic() + run.plan.seconds
        while self.missing() or time.monotonic() < end:
            for name in self._random.sample(list(self._faults), len(self._faults)):
                if run.is_stopping:
                    return
                if time.monotonic() > end and self.hits[name]:
                    continue
                await asyncio.sleep(self._random.uniform(*_CALM_S))
                victim = self._random.choice(self._cluster.nodes)
                if await self._faults[name](victim):
                    self.hits[name] += 1

    async def _hold(self) -> None:
        await asyncio.sleep(self._random.uniform(*_HOLD_S))

    async def _restart(self, node: LocalNode) -> None:
        self._cluster.start_node(node)
        await self._cluster.wait_ready([node])

    async def _kill(self, node: LocalNode) -> bool:
        await self._cluster.kill(node)
        await self._hold()
        await self._restart(node)
        return True

    async def _kill_leader(self, _: LocalNode) -> bool:
        leader = await self._cluster.leader()
        return leader is not None and await self._kill(leader)

    async def _pause(self, node: LocalNode) -> bool:
        node.signal(signal.Signals["SIGSTOP"])
        try:
            await self._hold()
            code, _ = await node.ask("/healthz", timeout_s=_SILENT_S)
        finally:
            node.signal(signal.Signals["SIGCONT"])
        await self._cluster.wait_ready([node])
        return code == 0

    async def _cut_off(self, node: LocalNode) -> bool:
        """Isolate a node. Every second time, choose the leader: it is likeliest to be stale."""
        if self.hits["cut-off"] % 2 == 0:
            node = await self._cluster.leader() or node
        return await self._cut(self._cluster.links.isolate(node.name))

    async def _cut_one_way(self, node: LocalNode) -> bool:
        other = self._random.choice([peer for peer in self._cluster.nodes if peer is not node])
        return await self._cut(self._cluster.links.cut_one_way(node.name, other.name))

    async def _cut(self, cut: LinkFault) -> bool:
        try:
            await self._hold()
        finally:
            cut.heal()
        await self._cluster.wait_ready()
        return cut.hits() > 0

    async def _wipe(self, node: LocalNode) -> bool:
        """Delete all files of a node. It rejoins as a new member and is resynced."""
        await self._cluster.wait_in_sync()  # otherwise the last replica of a blob could be lost
        await self._cluster.kill(node)
        for path in node.data.iterdir():
            if path.is_dir():
                await asyncio.to_thread(shutil.rmtree, path)
            else:
                path.unlink()
        await self._restart(node)
        await self._cluster.wait_in_sync()
        return True

    async def _fill_disk(self, _: LocalNode) -> bool:
        node = self._cluster.nodes[-1]
        await asyncio.to_thread(disk.fill, node.data)
        try:
            await self._hold()
            is_full = disk.is_full(node.data)
        finally:
            disk.free(node.data)
        await self._cluster.wait_ready([node])
        return is_full


async def check_local(run: Run, cluster: LocalCluster, faults: Sequence[str] = FAULTS) -> Report:
    """Start the nodes, inject faults during ``run``, and remove the cluster.

    Raises: NodeNotReady, if the nodes do not start.
    """
    breaker = Nemesis(cluster, faults)
    troubles: list[str] = []

    async def disturb() -> None:
        await run.began.wait()
        try:
            await breaker.inject_faults(run)
        except NodeNotReady as error:
            troubles.append(str(error))
        finally:
            run.may_end.set()

    run.may_end.clear()
    run.phase = "starting three nodes"
    disturbing = asyncio.create_task(disturb())
    try:
        await cluster.start()
        report = await run.run()
    finally:
        disturbing.cancel()
        await asyncio.gather(disturbing, return_exceptions=True)
        await cluster.stop()
    troubles = [*report.doubts, *troubles]
    troubles += [f"this fault never took effect: {name}" for name in breaker.missing()]
    notes = list(report.notes)
    if cluster.why_no_small_disk and "full-disk" in faults:
        notes.append(f"full-disk skipped because {cluster.why_no_small_disk}")
    return replace(report, faults=dict(breaker.hits), doubts=tuple(troubles), notes=tuple(notes))
