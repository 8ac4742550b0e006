"""One node of a test cluster: its addresses, log and processes."""

import http.client
import json
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar, Final, Protocol

from sos.admin.operations.public import LIVENESS_PATH, STATUS_PATH
from sos.host.filesystem import lookup
from sos.host.platform import can_supervise
from sos.host.process.running import child_pids, is_alive, signal_tree

HOST: Final = "127.0.0.1"


class ClusterError(Exception):
    """A cluster could not do what was asked. The message gives the cause and the relevant logs."""


class Process(Protocol):
    """The part of ``subprocess.Popen`` that controls a node's supervisor."""

    pid: int

    def poll(self) -> int | None: ...

    def wait(self) -> int: ...

    def kill(self) -> None: ...


@dataclass(kw_only=True)
class Node:
    """The ports, files and supervisor process of one node."""

    children_exit_s: ClassVar[float] = 60.0  # A killed process first finishes its disk call.

    name: str
    data: Path
    node_port: int  # The blob port is the next one.
    s3_port: int
    admin_port: int
    environment: dict[str, str] = field(default_factory=dict)
    host: str = HOST
    process: Process | None = None

    @property
    def log_path(self) -> Path:
        return self.data.with_suffix(".log")

    def log_tail(self, count: int = 30) -> str:
        if not lookup.exists(self.log_path):
            return ""
        return "\n".join(self.log_path.read_text("utf-8", errors="replace").splitlines()[-count:])

    def admin(self, path: str, *, timeout_s: float = 10.0) -> tuple[int, str]:
        """GET an admin path. Returns the status and body, or (0, reason) without a response."""
        return self._get(self.admin_port, path, timeout_s)

    def answers_admin(self, *, timeout_s: float = 1.0) -> bool:
        """Return whether the admin port responds within the timeout."""
        return self.admin(LIVENESS_PATH, timeout_s=timeout_s)[0] != 0

    def serves_s3(self) -> bool:
        """Return whether a gateway responds and a majority confirms the leader."""
        return self._get(self.s3_port, "/_sos/readyz", 1.0)[0] == 200

    def status(self) -> dict[str, Any] | None:
        """Return the JSON of /status, or None if the request fails."""
        code, body = self.admin(STATUS_PATH)
        if code != 200:
            return None
        document: dict[str, Any] = json.loads(body)
        return document

    def is_leader(self) -> bool:
        """Return whether the node is ready and reports itself as the leader."""
        status = self.status() if self.process is not None else None
        return status is not None and status["leader"] == status["node"] and status["ready"]

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def signal_children(self, number: int) -> None:
        """Send a signal, such as SIGSTOP or SIGCONT, to the supervisor and all its children."""
        assert self.process is not None
        signal_tree(self.process.pid, number)

    def kill(self) -> None:
        """SIGKILL the supervisor, and wait until its children have exited with it.

        This sets ``process`` to None. Raises: ClusterError if a child does not exit in time.
        """
        assert self.process is not None
        children = child_pids(self.process.pid) if can_supervise() else []
        self.process.kill()
        self.process.wait()
        self.process = None
        end = time.monotonic() + self.children_exit_s
        while any(is_alive(pid) for pid in children):
            if time.monotonic() >= end:
                raise ClusterError(f"child processes outlived the supervisor: {children}")
            time.sleep(0.005)

    def _get(self, port: int, path: str, timeout_s: float) -> tuple[int, str]:
        connection = http.client.HTTPConnection(self.host, port, timeout=timeout_s)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)
        finally:
            connection.close()
