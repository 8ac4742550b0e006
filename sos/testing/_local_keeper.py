"""Runs one node as a child of the tests, on systems where the keeper process cannot run."""

import os
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from typing import Any, Final

from sos.base.limits import DRAIN_S_MAX
from sos.host.platform import kill_leaks_semaphores
from sos.host.process.child import child_command
from sos.host.process.detached import start_detached, stop_detached
from sos.testing._keeper import inherited_variables
from sos.testing._node import HOST, ClusterError
from sos.tools.checkers.prove.processes import free_ports

# The tests and the node both hold this program's input, so the input ends once both have died.
# Windows may release their files a moment later.
_CLEANER: Final = """
import os, shutil, sys, time
sys.stdin.buffer.read(1)
for _ in range(100):
    shutil.rmtree(sys.argv[1], ignore_errors=True)
    if not os.path.exists(sys.argv[1]):
        break
    time.sleep(0.1)
"""


class LocalKeeper:
    """Serves the keeper's requests that need no proxy. The node dies with this process."""

    def __init__(self) -> None:
        self._owner = os.getpid()
        self._resources = ExitStack()
        self._working_directory: str | None = None
        self._cleaner: subprocess.Popen[bytes] | None = None
        self._nodes: dict[int, subprocess.Popen[bytes]] = {}

    def request(self, operation: str, *arguments: object) -> Any:  # noqa: ANN401 - as in Keeper
        try:
            return getattr(self, operation)(*arguments)
        except OSError as error:
            raise ClusterError(f"cannot {operation.replace('_', ' ')}: {error}") from error

    def close(self) -> None:
        """End the node and remove its files, unless this process is a fork of the tests."""
        if os.getpid() == self._owner:
            self._resources.close()

    def change_directory(self, path: str) -> None:
        self._working_directory = path

    def create_directory(self, parent: str) -> str:
        """Create the cluster's directory, and start the process that removes it in the end."""
        directory = tempfile.mkdtemp(prefix="sos-testing-", dir=parent)
        command = [sys.executable, "-S", "-c", _CLEANER, directory]
        self._cleaner = start_detached(command, inherited_variables(), stdin=subprocess.PIPE)
        self._resources.callback(self._cleaner.communicate, b"\n")
        return directory

    def reserve_ports(self, count: int) -> int:
        """Return the first of ``count`` ports. The last one stays bound, and cannot be used.

        Only Linux lets a server listen on a port that another process has bound. So blocks start
        at multiples of ``count``, and the last port locks its block against other tests.
        """
        lock = self._resources.enter_context(socket.socket())
        while True:
            (free,) = free_ports(1, in_a_row=2 * count)
            first = (free // count + 1) * count
            with suppress(OSError):
                lock.bind((HOST, first + count - 1))
                return first

    def start_node(self, arguments: list[str], variables: dict[str, str], log_path: str) -> int:
        assert self._cleaner is not None
        with open(log_path, "ab") as log:
            node = start_detached(
                child_command("sos", *arguments),
                inherited_variables() | variables,
                stdin=self._cleaner.stdin,
                output=log,
                directory=self._working_directory,
            )
        self._resources.callback(node.wait)
        self._resources.callback(node.kill)
        self._resources.callback(self.release_catalog)
        self._nodes[node.pid] = node
        return node.pid

    def release_catalog(self) -> None:
        """Stop the node cleanly on a system where a kill would leak the catalog's locks."""
        if kill_leaks_semaphores():
            for node in self._nodes.values():
                stop_detached(node, DRAIN_S_MAX)

    def poll_node(self, pid: int) -> int | None:
        return self._nodes[pid].poll()

    def kill_node(self, pid: int) -> None:
        self._nodes[pid].kill()
