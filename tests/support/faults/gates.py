"""Triggers failpoints in running nodes.

Each failpoint is armed at start-up behind a gate, a file that the test creates to activate it.
"""

import signal
from collections.abc import Iterable
from pathlib import Path

from tests.support.cluster.nodes import Cluster, TestNode


def gate_of(node: TestNode, point: str) -> Path:
    """Return the file whose existence activates ``point`` in ``node``."""
    return node.data.with_suffix(".gates") / point


def arm(node: TestNode, points: Iterable[str], action: str = "kill") -> None:
    """Arm ``points`` behind their gates for the next start of ``node``."""
    gate_of(node, "").mkdir(parents=True, exist_ok=True)
    node.environment["SOS_FAILPOINTS"] = ";".join(
        f"{point}={action}@{gate_of(node, point)}" for point in points
    )


def restart(cluster: Cluster, victim: TestNode, process: str, pid: int) -> None:
    """Bring back a killed process and wait until the cluster is ready.

    The supervisor restarts a gateway itself. The whole node exits with its core, so this function
    starts it again.
    """
    if process == "core":
        assert victim.process is not None
        assert victim.process.wait(timeout=20) == 128 + signal.SIGKILL
        victim.process = None
        cluster.start_node(victim)
    cluster.wait(
        lambda: victim.children().get(process, pid) != pid, f"{victim.name} has a new {process}"
    )
    cluster.wait_ready()
