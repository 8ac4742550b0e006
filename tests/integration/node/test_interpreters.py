"""Nodes run on Python builds other than the one that runs the tests."""

from pathlib import Path

from sos.base.limits import MIB
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import content, get_settled, make_bucket, put_ok

# The conda-forge builds lack these names, because they are compiled against old Linux headers.
_SITE = """\
import os, socket
for module, name in ((os, "memfd_create"), (os, "pidfd_open"), (socket, "TCP_NOTSENT_LOWAT")):
    vars(module).pop(name, None)
"""


def test_a_node_serves_on_a_python_that_was_built_for_an_old_linux(tmp_path: Path) -> None:
    """The node starts and sends a large body without the missing system calls and socket option."""
    (tmp_path / "sitecustomize.py").write_text(_SITE)
    body = content("long", 20 * MIB)
    with Cluster(tmp_path, count=1, flags=("--gateways", "2")) as cluster:
        (node,) = cluster.nodes
        node.prefix = ("env", f"PYTHONPATH={tmp_path}")
        cluster.start()
        make_bucket(node)
        put_ok(node, "long", body)

        assert get_settled(node, "long").body == body
