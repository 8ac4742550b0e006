"""Measures write outages with small writes through each node.

The mixed load cannot measure outages, because its clients wait for the full deadline of a stalled
node. The probe sends its next write after half a second, so that it sees the end of an outage at
once. It also keeps one overdue write open for each node, so that slow writes are not an outage.
"""

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from contextlib import closing
from itertools import pairwise
from time import monotonic
from typing import Final

from tests.support.cluster.nodes import TestNode
from tests.support.s3.load_client import Connection, ConnectionLost, Credentials

_OVERDUE_S: Final = 0.5
_TIMEOUT_S: Final = 15.0
_PAUSE_S: Final = 0.02


class WriteProbe:
    """Sends small writes through every node until ``stop``. Their keys are not checked."""

    def __init__(
        self,
        nodes: Sequence[TestNode],
        credentials: Credentials,
        *,
        bucket: str,
        pause_s: float = 0.0,
    ) -> None:
        self._pause_s = max(pause_s, _PAUSE_S)
        self.durations_s: list[float] = []  # of the acknowledged writes
        self._nodes = nodes
        self._credentials = credentials
        self._bucket = bucket
        self._acks: list[float] = []  # times at which any node acknowledged a write
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self._tasks = [asyncio.create_task(self._write_loop(node)) for node in self._nodes]

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _write_loop(self, node: TestNode) -> None:
        overdue: asyncio.Task[None] | None = None
        async with asyncio.TaskGroup() as group:
            while True:
                is_overdue = asyncio.Event()
                writer = group.create_task(self._write_until_overdue(node, is_overdue))
                await is_overdue.wait()
                if overdue is None or overdue.done():
                    overdue = writer
                else:
                    writer.cancel()
                await asyncio.sleep(self._pause_s)

    async def _write_until_overdue(self, node: TestNode, is_overdue: asyncio.Event) -> None:
        """Write on one connection. Report the first overdue write, finish it, and return."""
        path, loop = f"/{self._bucket}/probe-{node.name}", asyncio.get_running_loop()
        with closing(Connection(node.host, node.s3_port, self._credentials)) as connection:
            while True:
                began, timer = monotonic(), loop.call_later(_OVERDUE_S, is_overdue.set)
                try:
                    answer = await connection.request("PUT", path, body=b"x", timeout_s=_TIMEOUT_S)
                except ConnectionLost, TimeoutError:
                    connection.close()
                else:
                    if answer.status == 200:
                        self._acks.append(monotonic())
                        self.durations_s.append(monotonic() - began)
                timer.cancel()
                if is_overdue.is_set():
                    return
                await asyncio.sleep(self._pause_s)

    async def recovery_s(self, since: float, *, timeout_s: float) -> float:
        """Return the seconds from ``since`` to the next acknowledged write.

        If no write succeeds within ``timeout_s``, the result is greater than ``timeout_s``.
        """
        while True:
            at = bisect_right(self._acks, since)
            if at < len(self._acks):
                return self._acks[at] - since
            if monotonic() > since + timeout_s:
                return monotonic() - since
            await asyncio.sleep(_PAUSE_S)

    def gap_s(self, start: float, stop: float) -> float:
        """Return the longest interval without an acknowledged write from ``start`` to ``stop``."""
        acks = self._acks[bisect_left(self._acks, start) : bisect_left(self._acks, stop)]
        return max(later - earlier for earlier, later in pairwise([start, *acks, stop]))
