"""Runs real nodes without the garbage collector, injects faults, and reads what the nodes hold."""

import json
import os
import shutil
import socket
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster.objects import until
from tests.support.faults import budget_probe_site
from tests.support.unreached import Unreached

WAIT_S = 60.0


class BudgetProbes:
    """The test's end of ``budget_probe_site``."""

    def __init__(self, cluster, site):
        self._cluster = cluster
        self._site = site

    def call(self, pid, *request):
        path = self._site / str(pid)
        until(path.exists, f"process {pid} has its probe", WAIT_S)
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(WAIT_S)
            connection.connect(str(path))
            connection.sendall(json.dumps(request).encode() + b"\n")
            with connection.makefile() as reply:
                return json.loads(reply.readline())

    def tell(self, nodes, *request):
        """Send a request to the gateway of each of ``nodes``, and return the results."""
        return [self.call(node.children()["gateway-0"], *request) for node in nodes]

    @contextmanager
    def fault(self, nodes, *request):
        """Inject a fault for the duration of the block, in which it must be hit."""
        self.tell(nodes, *request)
        try:
            yield
            self.wait_for_hit(nodes)
        finally:
            self.tell(nodes, "heal")

    def wait_for_hit(self, nodes):
        until(lambda: any(self.tell(nodes, "hits")), "the fault is hit", WAIT_S)

    @contextmanager
    def constant(self, nodes, module, name, value):
        """Change a constant, such as a timeout, until the block or a fault ends."""
        self.tell(nodes, "set_constant", module, name, value)
        try:
            yield
        finally:
            self.tell(nodes, "heal")

    def in_use(self):
        """Return the budgets, slots, scopes and descriptors in use, by node and process."""
        return {
            f"{node.name} {process}: {name}": amount
            for node in self._cluster.nodes
            for process, pid in node.children().items()
            for name, amount in self.call(pid, "in_use").items()
        }

    def idle_scopes(self):
        """Return the scopes that stay open while the nodes run. Call this before any request."""

        def only_scopes():
            used = self.in_use()
            return [used] if all(": scope in " in name for name in used) else None

        return until(only_scopes, "the nodes are idle", WAIT_S)[0]

    def wait_until_idle(self, idle):
        """Wait until nothing is in use beyond ``idle``, the result of ``idle_scopes``."""
        excess = {}

        def is_idle():
            nonlocal excess
            used = self.in_use()
            excess = {name: used[name] for name in used if used[name] > idle.get(name, 0)}
            return not excess

        try:
            until(is_idle, "everything is released", WAIT_S)
        except Unreached:
            idle.update(excess)  # Later tests on these nodes are not to blame.
            found = {"in use": excess, "errors": self.tell(self._cluster.nodes, "kept_errors")}
            raise AssertionError(json.dumps(found, indent=1)) from None


@contextmanager
def without_collector(cluster):
    """Give the nodes of ``cluster``, which has not started yet, their probes."""
    with tempfile.TemporaryDirectory() as site:  # The path of a socket must be short.
        shutil.copy(budget_probe_site.__file__, Path(site) / "sitecustomize.py")
        search_path = os.pathsep.join(filter(None, [site, os.environ.get("PYTHONPATH")]))
        for node in cluster.nodes:
            node.flags += ["--gateways", "1"]
            node.prefix = ("env", f"PYTHONPATH={search_path}")
        yield BudgetProbes(cluster, Path(site))
