"""Checks every read barrier against the entries that were committed before it, and counts them.

This finds a stale barrier even if the key that the client reads has not changed.
"""

import heapq
import random
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final
from unittest.mock import patch

from sos.base.reporting.metrics import Counter, Metrics
from sos.link import Barrier
from sos.service.quorum_read.rounds import QuorumReads
from sos.service.services import Services

if TYPE_CHECKING:
    from tests.support.node_sim.cluster import Cluster

_COUNTED: Final = {
    "sos_quorum_reads": "quorum_read",
    "sos_quorum_read_fallbacks": "fallback",
    "sos_quorum_read_catch_ups": "quorum_catch_up",
}


class _WorldCounter(Counter):
    """A counter that adds to the world's counts, which outlive the process."""

    def __init__(self, name: str, cluster: Cluster) -> None:
        super().__init__(name, "", ())
        self._cluster = cluster

    def add(self, amount: float = 1.0, *label_values: str) -> None:
        name, world = "_".join((self.name, *label_values)), self._cluster.world
        world.count(name, int(amount))
        if _has_fault(self._cluster):
            world.count(f"{name}_during_fault", int(amount))


@contextmanager
def checking_barriers(cluster: Cluster) -> Iterator[None]:
    """P8: a barrier covers every entry that any node had applied when the read began.

    A read of one key may skip the entries that do not change it, but its read index covers them.
    Gateways that start within this context count the events of ``_COUNTED``.
    """
    new_counter = Metrics.counter
    barrier, watch = QuorumReads.barrier, cluster.watch
    skipped = _WorldCounter("read_skipped_writes", cluster)

    async def checked(self: QuorumReads, key: tuple[str, str] | None = None) -> Barrier:
        needed = watch.changed_index
        needed_by_key = watch.changed_index_of(key)
        passed = await barrier(self, key)
        if max(passed.index, passed.read_index) < needed:
            watch.fail("P8", f"a barrier passed at {passed.index}, after {needed} was committed")
        elif passed.index < needed_by_key:
            watch.fail("P8", f"a read of {key} at {passed.index} skipped entry {needed_by_key}")
        elif passed.index < needed:
            skipped.add()
        return passed

    def counter(self: Metrics, name: str, help_text: str, *labels: str) -> Counter:
        if name in _COUNTED:
            return _WorldCounter(_COUNTED[name], cluster)
        return new_counter(self, name, help_text, *labels)

    with patch.object(QuorumReads, "barrier", checked), patch.object(Metrics, "counter", counter):
        yield


def _has_fault(cluster: Cluster) -> bool:
    """Return whether a connection is cut, a core is down or a process is paused."""
    is_down = any(not machine.is_up for machine in cluster.machines.values())
    is_paused = any(not loop.runs for _, loop in cluster.loops())
    return is_down or is_paused or bool(cluster.streams.cut)


async def pass_barrier(cases: Services, key: tuple[str, str] | None = None) -> None:
    """Run a linearizable read that looks at nothing, but waits as a GET of ``key`` does."""
    await cases.sessions.internal().read(lambda view: None, key)


def read_often(cluster: Cluster, seed: int, *, every_s: float, for_s: float) -> None:
    """Start a read on a random gateway at random times, whether or not earlier reads have ended.

    Half of the reads are of one key, often one that was just written.
    """
    draw, world = random.Random(f"{seed}/readers"), cluster.world
    end = world.now + for_s

    def draw_key() -> tuple[str, str] | None:
        indexes = cluster.watch.key_indexes
        if not indexes or draw.random() < 0.5:
            return None
        return draw.choice(heapq.nlargest(draw.choice([2, 20]), indexes, key=indexes.get))

    def read() -> None:
        if gateways := cluster.serving():
            cluster.call(partial(pass_barrier, key=draw_key()), draw.choice(gateways))
        if world.now < end:
            world.at(draw.expovariate(1 / every_s), read)

    read()
