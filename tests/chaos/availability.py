"""Measures write outages with one client per node that has a short timeout and retries.

The mixed load cannot measure outages, because its clients wait for the full deadline of a stalled
node.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import pairwise
from time import monotonic
from typing import Final

from tests.support.cluster.nodes import TestNode
from tests.support.s3.load_client import Connection, ConnectionLost, Credentials

_DEADLINE_S: Final = 0.5
_BUSY_DEADLINE_S: Final = 4.0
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
        # A probe that pauses is meant for a busy machine, on which a write can take seconds.
        self._deadline_s = _BUSY_DEADLINE_S if pause_s else _DEADLINE_S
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
        connection = Connection(node.host, node.s3_port, self._credentials)
        path = f"/{self._bucket}/probe-{node.name}"
        try:
            while True:
                try:
                    answer = await connection.request(
                        "PUT", path, body=b"x", timeout_s=self._deadline_s
                    )
                except (ConnectionLost, TimeoutError):
                    connection.close()
                else:
                    if answer.status == 200:
                        self._acks.append(monotonic())
                await asyncio.sleep(self._pause_s)
        finally:
            connection.close()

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
