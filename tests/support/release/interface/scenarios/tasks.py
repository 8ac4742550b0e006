"""Forks that are listed and cancelled."""

from tests.support.cluster.nodes import Cluster
from tests.support.cluster.past_states import call
from tests.support.cluster.stalled_tasks import spoil, stalling_program
from tests.support.release.interface.observer import WAIT_S, Operator


def run(observer):
    with Cluster(observer.directory, count=1) as cluster:
        (node,) = cluster.nodes
        node.program = stalling_program(observer.directory / "program")
        cluster.start(ready_s=WAIT_S)
        admin = Operator(observer, cluster, node)
        spoil(node, "stalled")
        first, second = (
            call(node, "POST", "stalled", f"sos-fork=&target={name}")["id"]
            for name in ("first", "second")
        )
        admin.call_until("GET /tasks", lambda reply: all(row["done"] for row in reply["tasks"]))
        admin.json("task list")
        admin.json("task cancel", first)
        admin.call("POST /tasks/cancel", id=str(second))
