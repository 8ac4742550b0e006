"""Compares a node's tail latency with that of a baseline node, measured at the same time.

A busy machine or a slow disk delays both nodes. Requests start on a schedule, because a client that
waits for each response would count a stall of any length as one slow request.
"""

import math
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from tests.support.cluster.nodes import TestNode

_INTERVAL_S: Final = 0.02
_THREADS: Final = 64
_FACTOR: Final = 8  # The node also serves the flood, so a shortage of CPU delays it more.
# What each percentile may add to that multiple of the baseline, for the scheduler's delays.
_SLACK_S: Final = {90: 0.1, 99: 0.25}


class TailLatency:
    """The latencies of one call on both nodes."""

    def __init__(
        self, call: Callable[[TestNode], None], node: TestNode, baseline: TestNode
    ) -> None:
        self._call = call
        self._nodes = (node, baseline)
        self._pairs_s: list[list[float]] = []

    def measure(self, seconds: float) -> None:
        """Add the samples of about ``seconds``. An error of the call is raised."""
        pairs = []
        with ThreadPoolExecutor(_THREADS) as pool:
            for _ in range(round(seconds / _INTERVAL_S)):
                pairs.append([pool.submit(self._time, node) for node in self._nodes])
                time.sleep(_INTERVAL_S)
        self._pairs_s += [[one.result() for one in pair] for pair in pairs]

    def is_bounded(self) -> bool:
        return all(
            node_s < _FACTOR * baseline_s + _SLACK_S[percent]
            for percent, node_s, baseline_s in self._percentiles()
        )

    def __str__(self) -> str:
        return ", ".join(
            f"p{percent} {node_s * 1000:.0f} ms (baseline {baseline_s * 1000:.0f})"
            for percent, node_s, baseline_s in self._percentiles()
        )

    def _time(self, node: TestNode) -> float:
        began = time.monotonic()
        self._call(node)
        return time.monotonic() - began

    def _percentiles(self) -> list[tuple[int, float, float]]:
        node_s, baseline_s = (sorted(column) for column in zip(*self._pairs_s, strict=True))
        ranks = {percent: math.ceil(len(node_s) * percent / 100) - 1 for percent in _SLACK_S}
        return [(percent, node_s[rank], baseline_s[rank]) for percent, rank in ranks.items()]
