"""`sos demo`: runs a real cluster on loopback, or outside Linux one node."""

import shutil
import sys
import tempfile
from typing import Final

import click
from rich.console import Console

from sos.cli.options import DIRECTORY
from sos.cli.quantities import Count
from sos.cli.trials.demo_node import run_node
from sos.cli.trials.demo_running import Walk
from sos.host.platform import can_supervise, require_linux

_DEFAULT_NODES: Final = 3 if can_supervise() else 1


@click.command()
@click.option(
    "--nodes",
    metavar="N",
    default=_DEFAULT_NODES,
    type=Count(1, 9),
    help="The number of nodes, 1 to 9. [default: 3, or 1 outside Linux]",
)
@click.option(
    "--data",
    metavar="DIR",
    type=DIRECTORY,
    help="Keep the data in this directory. [default: a temporary one]",
)
@click.option(
    "--s3-port",
    metavar="PORT",
    default=9000,
    type=Count(1, 65000),
    help="The first node's S3 port. Further nodes use the next ports. [default: 9000]",
)
@click.option(
    "--admin-port",
    metavar="PORT",
    default=9400,
    type=Count(1, 65000),
    help="The first node's admin port. Further nodes use the next ports. [default: 9400]",
)
def demo(nodes: int, data: str | None, s3_port: int, admin_port: int) -> None:
    """Run a whole cluster on this machine until Ctrl-C."""
    code = run_demo(nodes=nodes, data=data, s3_port=s3_port, admin_port=admin_port)
    raise SystemExit(code)


def run_demo(
    *,
    nodes: int = _DEFAULT_NODES,
    data: str | None = None,
    s3_port: int = 9000,
    admin_port: int = 9400,
    walk: Walk | None = None,
) -> int:
    """Run until Ctrl-C or SIGTERM, or until ``walk`` returns a non-negative exit code.

    Call this from the main thread, because children die with the thread that started them. ``walk``
    runs once all nodes are ready. On Linux, a node that dies is restarted, unless ``walk``
    killed it. Raises: StartRefused.
    """
    if nodes > 1:
        require_linux("a demo of several nodes")
    console = Console(highlight=False, soft_wrap=True)
    directory = data or tempfile.mkdtemp(prefix="sos-demo-")
    try:
        if sys.platform == "linux":
            from sos.cli.trials.demo_cluster import run_cluster

            return run_cluster(console, nodes, directory, s3_port, admin_port, walk)
        return run_node(console, directory, s3_port, admin_port, walk)
    finally:
        if data is None:
            shutil.rmtree(directory, ignore_errors=True)
