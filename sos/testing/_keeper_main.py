"""The keeper: the process that owns a test cluster's directory, nodes and proxies.

The keeper outlives the tests. When they close the cluster or die, even by SIGKILL, it kills the
nodes and removes the directory. The nodes are its children, so they do not depend on the thread
that created the cluster. It also runs the proxies, so the tests' interpreter lock and mocks do not
affect them.

It imports the server once and forks each node, so it must stay single-threaded. It serves one
cluster after another, and applies their settings only in the forks.
"""

import asyncio
import ctypes
import json
import os
import resource
import shutil
import signal
import socket
import sys
import tempfile
from contextlib import suppress
from itertools import permutations
from typing import Final

from sos.host.imports import preload
from sos.host.process.fork import fork_main
from sos.host.process.running import child_pids
from sos.testing._keeper import MESSAGE_BYTES_MAX
from sos.testing._s3_proxy import S3Proxy
from sos.tools.checkers.prove.links import LinkFault, Links

assert sys.platform == "linux"

_PRELOADED: Final = (
    "sos.cli.commands",
    "sos.cli.serve",
    "sos.config.loader",
    "sos.node.supervisor",
    "sos.node.single_process",  # It imports the core, the gateway and the admin server.
)
_PR_SET_CHILD_SUBREAPER: Final = 36
_PARENT_POLL_S: Final = 0.25
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class Operations:
    """What the tests can request. The event loop runs only between and within requests."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._forget_cluster()

    def _forget_cluster(self) -> None:
        self._directory: str | None = None
        self._exit_codes: dict[int, int | None] = {}  # By supervisor pid; None while it runs.
        self._links = Links()
        self._partition: LinkFault | None = None
        self._s3_proxies: dict[str, S3Proxy] = {}

    def change_directory(self, path: str) -> None:
        os.chdir(path)

    def create_directory(self, parent: str) -> str:
        self._directory = tempfile.mkdtemp(prefix="sos-testing-", dir=parent)
        return self._directory

    def proxy_links(self, name: str, node_ports: dict[str, int]) -> dict[str, str]:
        """Start the proxies from a node to its peers. Returns the variables that select them."""
        return self._loop.run_until_complete(self._links.lay(name, node_ports))

    def open_endpoint(self, name: str, port: int, s3_port: int) -> None:
        self.close_endpoint(name)
        self._s3_proxies[name] = S3Proxy(self._loop, port, s3_port)

    def close_endpoint(self, name: str) -> None:
        if name in self._s3_proxies:
            self._loop.run_until_complete(self._s3_proxies.pop(name).close())

    def drop_next_response(self, name: str) -> None:
        self._s3_proxies[name].pending_drops += 1

    def partition(self, groups: list[list[str]]) -> None:
        """Replace the current partition. Links that both partitions block stay blocked."""
        former = self._partition
        self._partition = self._links.cut(
            (source, target)
            for group, other in permutations(groups, 2)
            for source in group
            for target in other
        )
        if former is not None:
            former.heal()

    def start_node(self, arguments: list[str], variables: dict[str, str], log_path: str) -> int:
        with open(log_path, "ab") as log:
            pid = fork_main(
                "sos.testing._node_main",
                json.dumps([arguments, variables]),
                name="sos",
                descriptors=(),
                output=log.fileno(),
                without=(),
            ).pid
        self._exit_codes[pid] = None
        return pid

    def poll_node(self, pid: int) -> int | None:
        self.reap()
        return self._exit_codes.get(pid, -signal.SIGKILL)  # Its cluster may have ended.

    def kill_node(self, pid: int) -> None:
        if self.poll_node(pid) is None:
            os.kill(pid, signal.SIGKILL)

    def reap(self) -> None:
        """Reap exited supervisors, and the orphans that they left."""
        with suppress(ChildProcessError):
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if not pid:
                    return
                if pid in self._exit_codes:
                    self._exit_codes[pid] = os.waitstatus_to_exitcode(status)

    def end_cluster(self) -> None:
        """Release the cluster's processes, files, ports and connections."""
        self.clean_up()
        for name in list(self._s3_proxies):
            self.close_endpoint(name)
        self._loop.run_until_complete(self._links.close())
        if relays := asyncio.all_tasks(self._loop):  # Their clients have stopped reading.
            for relay in relays:
                relay.cancel()
            self._loop.run_until_complete(asyncio.wait(relays))
        os.chdir("/")
        self._forget_cluster()

    def clean_up(self) -> None:
        """Kill all descendants, and remove the directory once none of them can write to it."""
        while children := child_pids(os.getpid()):
            for pid in children:
                os.kill(pid, signal.SIGKILL)
            for pid in children:
                os.waitpid(pid, 0)
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)


def _serve(loop: asyncio.AbstractEventLoop, operations: Operations, parent: int) -> None:
    """Serve requests until the tests close the socket or exit."""
    control = socket.socket(fileno=os.dup(0))
    control.setblocking(False)
    receiving = loop.create_task(loop.sock_recv(control, MESSAGE_BYTES_MAX))
    # A fork of the tests can keep the socket open after they have died.
    while os.getppid() == parent:
        loop.run_until_complete(asyncio.wait([receiving], timeout=_PARENT_POLL_S))
        operations.reap()
        if not receiving.done():
            continue
        if not receiving.result():
            return
        number, operation, arguments = json.loads(receiving.result())
        try:
            reply = [number, getattr(operations, operation)(*arguments), None]
        except OSError as error:
            reply = [number, None, str(error)]
        control.send(json.dumps(reply).encode())
        receiving = loop.create_task(loop.sock_recv(control, MESSAGE_BYTES_MAX))


def main() -> None:
    # Adopt the children of a killed supervisor. A container's init may never reap them.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for number in _STOP_SIGNALS:
        signal.signal(number, signal.default_int_handler)
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))  # Two for each proxied connection.
    preload(_PRELOADED)
    loop = asyncio.new_event_loop()
    operations = Operations(loop)
    try:
        _serve(loop, operations, int(sys.argv[1]))
    finally:
        for number in _STOP_SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        operations.clean_up()
    os._exit(0)  # The tests wait for this exit, and finalizing the modules is slow.


if __name__ == "__main__":
    main()
