"""A store on three drives, of which one is retired."""

from tests.support.cluster.drives import Machine
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, TestNode
from tests.support.cluster.objects import until
from tests.support.release.interface.observer import WAIT_S, Operator


def run(observer):
    machine = Machine(observer.directory, 3)
    ports = {"s3_port": machine.s3_port, "admin_port": machine.s3_port + 1, "node_port": 0}
    node = TestNode(name="d1", data=machine.drives[0], **ports)
    variables = machine.variables | {"SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY}
    with observer.running("serve", *machine.drives, **variables):
        until(lambda: _has_formed(node.status()), "the drives are in sync", WAIT_S)
        admin = Operator(observer, None, node)
        admin.get("/metrics/drives", case="healthy")
        admin.call("POST /disks/retiring", name="d3", is_retiring=False)
        admin.run("disk retire", machine.drives[2], "--yes")


def _has_formed(status):
    return (
        status
        and sum(bool(row["in_sync"]) for row in status["members"]) == 3
        and status["replication"]["erasure"] == "2+1"
    )
