"""Runs a store of four filled drives, which a later run can start again."""

import json
import os
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import uvloop
from _environment import say

from benchmarks import launchers, usage
from benchmarks.fill_drives import fill_drives
from benchmarks.local_store import BUCKET, Layout, LocalStore, until
from sos.admin.client import AdminUnreachable, request_json
from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.processes import free_ports

DRIVES: Final = 4
_FIRST_PASS_S: Final = 5.0  # A new scheme starts a rebalancing pass, which should not see the fill.


class FilledStore:
    def __init__(self, kind: str, directory: Path, count: int, size_bytes: int) -> None:
        self.kind = kind
        self.directory = directory
        self.count = count
        self.size_bytes = size_bytes
        self.drives = [directory / f"n{number}" for number in range(DRIVES)]
        self._settings_file = directory / "filled.json"
        if self.is_reusable:
            self._settings = json.loads(self._settings_file.read_text())
        else:
            ports = free_ports(3, in_a_row=3 * (DRIVES + 1))
            self._settings = {"ports": ports, "secret": secrets.token_hex(32)}
        self._command: subprocess.Popen[str] | None = None
        self.local = self._new_local()
        self._source = uvloop.run(launchers.prepare_source(self.local, kind))

    @property
    def is_reusable(self) -> bool:
        """Whether the drives hold the whole fill, as it was placed."""
        return self._settings_file.exists()

    def mark_changed(self) -> None:
        self._settings_file.unlink(missing_ok=True)

    def fill(self) -> None:
        def has_scheme() -> bool:
            return self.status().get("replication", {}).get("erasure") == "2+1"

        say(f"  filling four drives with {self.count:,} objects")
        self.start()
        uvloop.run(self.local.wait_ready())
        uvloop.run(until(has_scheme, "the store has its scheme"))
        time.sleep(_FIRST_PASS_S)
        self.stop()
        fill_drives(self.drives, BUCKET, self.count, self.size_bytes)
        self._settings_file.write_text(json.dumps(self._settings))

    def start(self) -> None:
        self.local = self._new_local()
        uvloop.run(launchers.start_sos(self.local, self.kind))

    def stop(self) -> None:
        self.local.terminate_nodes()
        self.local.stop()

    def kill(self) -> None:
        _kill_all(self.local.pids())
        self.local.stop()

    def status(self) -> Mapping[str, Any]:
        """Return the status, which is empty unless the store is ready."""
        if self.local.pids():
            with suppress(AdminUnreachable):
                status = self.local.status()
                if status.get("ready") and status["leader"] and status["replication"]:
                    return status
        return {}

    def admin(self, method: str, path: str) -> Mapping[str, Any]:
        secret = self.local.keys.secret_key if method == "POST" else None
        return request_json(self.local.admin_address(), method, path, root_secret_key=secret)

    def pids(self) -> list[int]:
        """Return the processes of the store and of a running command."""
        return self.local.pids() + (usage.process_tree(self._command.pid) if self._command else [])

    @contextmanager
    def command(self, *arguments: object) -> Iterator[subprocess.Popen[str]]:
        """Run ``sos`` of the store's build. The end of the block interrupts the command."""
        variables = {
            "PYTHONPATH": str(self._source),
            "SOS_ADMIN": f"127.0.0.1:{self._settings['ports'][-1]}",
            "SOS_ROOT_ACCESS_KEY": self.local.keys.access_key,
            "SOS_ROOT_SECRET_KEY": self.local.keys.secret_key,
            "SOS_ALLOW_SHARED_DISKS": "1",
        }
        self._command = subprocess.Popen(
            [sys.executable, "-m", "sos", *map(str, arguments)],
            cwd=self.directory,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        try:
            yield self._command
        finally:
            self._command.terminate()
            self._command.communicate()
            self._command = None

    def _new_local(self) -> LocalStore:
        layout = Layout(nodes=1, drives=len(self.drives))
        local = LocalStore(self.kind, self.directory, iter(self._settings["ports"]), layout)
        local.keys = Credentials(access_key="benchmark", secret_key=self._settings["secret"][:32])
        local.cluster_key = self._settings["secret"]
        local.prefixes[0] = ("env", "SOS_ALLOW_SHARED_DISKS=1")
        return local


def _kill_all(pids: list[int]) -> None:
    """Freeze all processes first, so that none can shut down cleanly when another ends."""
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)
    uvloop.run(until(lambda: not usage.anonymous_mib(pids), "the killed processes have ended"))
