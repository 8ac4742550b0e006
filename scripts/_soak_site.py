"""Starts, operates and measures a store of ``soak.py``."""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from math import prod
from pathlib import Path
from typing import Any, Final

import boto3
from _environment import ROOT
from benchmarks.usage import anonymous_mib
from botocore.client import BaseClient

from sos.admin.client import request_json
from sos.base.limits import MIB
from sos.catalog.integrity.free_pages import highest_page
from sos.net.address import parse_address
from tests.support.cluster.drives import WAIT_S, Machine, children
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY

# With the defaults, this load would take many hours to fill the journal and the tables of request
# results and deleted blobs, tombstones would stay for seven hours, and lifecycle rules run hourly.
_SHORT_LIMITS: Final = {
    "SOS_TEST_JOURNAL_SEGMENT_BYTES": str(2 * MIB),
    "SOS_TEST_JOURNAL_KEPT_BYTES": str(8 * MIB),
    "SOS_TEST_DEDUPE_ENTRIES": "3000",
    "SOS_TEST_ORPHAN_AGE_S": "300",
    "SOS_TEST_SWEEP_PERIOD_S": "1",
}


class Site:
    """A store with its own master key."""

    def __init__(self, directory: Path, drive_count: int) -> None:
        directory.mkdir()
        self.name = directory.name
        self.machine = Machine(directory, drive_count)
        self.url = f"http://127.0.0.1:{self.machine.s3_port}"
        self.machine.variables |= {
            **_SHORT_LIMITS,
            "PYTHONPATH": str(ROOT),
            "TMPDIR": str(directory),
            "SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY,
            "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
            "SOS_MASTER_KEY": secrets.token_hex(32),
        }
        self.s3 = self.client("s3")

    @contextmanager
    def running(self, output: Path) -> Iterator[Site]:
        """Run the store, and then copy its log to ``output``."""
        try:
            with self.machine.running():
                try:
                    self.machine.wait_ready(len(self.machine.drives))
                    yield self
                finally:
                    # After Ctrl-C, Popen does not wait, and the drives would be removed in use.
                    self.machine.process.terminate()
                    self.machine.process.wait()
        finally:
            shutil.copy(self.machine.log, output / f"{self.name}.log")

    def client(
        self, service: str, key: tuple[str, str] = (ROOT_ACCESS_KEY, ROOT_SECRET_KEY)
    ) -> BaseClient:
        return boto3.client(
            service,
            endpoint_url=self.url,
            aws_access_key_id=key[0],
            aws_secret_access_key=key[1],
            region_name="us-east-1",
        )

    def sos(self, *words: str | Path) -> str:
        """Run a command that must succeed, and return its output."""
        variables = self.machine.variables | {
            "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
            "SOS_BACKUP_PASSPHRASE": "the passphrase of the soak",
        }
        command = [sys.executable, "-m", "sos", *words]
        done = subprocess.run(
            command, env=variables, input="", capture_output=True, text=True, timeout=WAIT_S
        )
        assert done.returncode == 0, f"sos {words[0]} failed:\n{done.stdout}{done.stderr}"
        return done.stdout

    def replication(self) -> dict[str, Any]:
        admin = parse_address(self.machine.variables["SOS_ADMIN"])
        return request_json(admin, "GET", "/status")["replication"] or {}

    def processes(self) -> dict[str, int]:
        return dict(_named_tree(self.name, self.machine.process.pid))

    def files(self, pattern: str) -> list[Path]:
        return [path for drive in self.machine.drives for path in _files(drive, pattern)]

    def measure_disks(self) -> dict[str, float]:
        parts: dict[str, list[Path]] = {"blobs": [], "catalog": [], "journal": [], "other": []}
        for drive in self.machine.drives:
            for path in _files(drive):
                parts.get(path.relative_to(drive).parts[0], parts["other"]).append(path)
        return {f"{self.name} {part} disk_mib": _size_mib(paths) for part, paths in parts.items()}

    def measure(self) -> dict[str, float]:
        found = self.measure_disks()
        used_mib = sum(prod(highest_page(file)) for file in self.files("catalog/*/data.mdb")) / MIB
        found[f"{self.name} catalog reserve_mib"] = (
            found[f"{self.name} catalog disk_mib"] - used_mib
        )
        found[f"{self.name} catalog disk_mib"] = used_mib
        for name, pid in self.processes().items():
            found[f"{name} memory_mib"] = anonymous_mib([pid])
            found[f"{name} descriptors"] = len(os.listdir(f"/proc/{pid}/fd"))
        return found


def directory_mib(directory: Path) -> float:
    return _size_mib(_files(directory))


def _named_tree(name: str, pid: int) -> Iterator[tuple[str, int]]:
    yield name, pid
    for child, child_pid in children(pid).items():
        yield from _named_tree(f"{name} {child.removeprefix('sos.')}", child_pid)


def _files(directory: Path, pattern: str = "*") -> list[Path]:
    paths = (Path(root, name) for root, _, names in os.walk(directory) for name in names)
    return [path for path in paths if path.match(pattern) and path.is_file()]


def _size_mib(paths: Iterable[Path]) -> float:
    total = 0
    for path in paths:
        with suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total / MIB
