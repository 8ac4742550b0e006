"""Failpoints of running nodes: each is armed from the start behind a gate, a file that a test makes when its time has come."""

from __future__ import annotations

import signal
from collections.abc import Iterable
from pathlib import Path

from tests.support.cluster.nodes import Cluster, TestNode


def gate_of(node: TestNode, point: str) -> Path:
    """While this file exists, ``point`` acts in ``node``."""
    return node.data.with_suffix(".gates") / point


def arm(node: TestNode, points: Iterable[str], action: str = "kill") -> None:
    """For the next start of ``node``."""
    gate_of(node, "").mkdir(parents=True, exist_ok=True)
    node.environment["SOS_FAILPOINTS"] = ";".join(
        f"{point}={action}@{gate_of(node, point)}" for point in points
    )


def restart(cluster: Cluster, victim: TestNode, process: str, pid: int) -> None:
    """A supervisor starts a gateway again by itself; with its core the node ends, and is started by us."""
    if process == "core":
        assert victim.process is not None
        assert victim.process.wait(timeout=20) == 128 + signal.SIGKILL
        victim.process = None
        cluster.start_node(victim)
    cluster.wait(
        lambda: victim.children().get(process, pid) != pid, f"{victim.name} has a new {process}"
    )
    cluster.wait_ready()
