"""Starts, operates and measures a store of ``soak.py``."""

import os
import secrets
import subprocess
import sys
from collections.abc import Iterable, Iterator
from concurrent.futures import Executor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import boto3
from _environment import ROOT
from _soak_bounds import DRIVES
from _soak_catalog import measure_catalogs
from benchmarks.usage import anonymous_mib, cpu_s
from botocore.client import BaseClient

from sos.admin.client import request_json
from sos.base.limits import MIB
from sos.catalog.store.environment import DATA_FILE, generation_directory, read_pointer
from sos.net.address import parse_address
from tests.support.cluster.drives import WAIT_S, Machine, children
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY


class Site:
    """A store with its own master key, and without test settings. Its log goes to ``output``."""

    def __init__(self, directory: Path, output: Path, scanner: Executor) -> None:
        directory.mkdir()
        self.name = directory.name
        self.machine = Machine(directory, DRIVES[self.name])
        self.machine.log = output / f"{self.name}.log"
        self._scanner = scanner
        self._stack = ExitStack()
        self.url = f"http://127.0.0.1:{self.machine.s3_port}"
        inherited = self.machine.variables.items()
        self.machine.variables = {
            **{name: value for name, value in inherited if not name.startswith("SOS_TEST_")},
            "PYTHONPATH": str(ROOT),
            "TMPDIR": str(directory),
            "SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY,
            "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
            "SOS_MASTER_KEY": secrets.token_hex(32),
        }
        self.s3 = self.client("s3")

    def __enter__(self) -> Site:
        self._stack.enter_context(self._running())
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def restart(self) -> None:
        self._stack.close()
        self.machine.log = self.machine.log.with_stem(f"{self.name}-restarted")
        self._stack.enter_context(self._running())

    @contextmanager
    def _running(self) -> Iterator[None]:
        with self.machine.running():
            try:
                self.machine.wait_ready(len(self.machine.drives))
                yield
            finally:
                # After Ctrl-C, Popen does not wait, and the drives would be removed in use.
                self.machine.process.terminate()
                self.machine.process.wait()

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
        catalogs = [drive / "catalog" for drive in self.machine.drives]
        found = self._scanner.submit(measure_catalogs, catalogs).result()
        parts: dict[str, list[Path]] = {"blobs": [], "journal": [], "other": []}
        for drive in self.machine.drives:
            current = generation_directory(drive / "catalog", read_pointer(drive / "catalog"))
            for path in _files(drive):
                if path != current / DATA_FILE:
                    parts.get(path.relative_to(drive).parts[0], parts["other"]).append(path)
        found |= {f"{part} disk_mib": _size_mib(paths) for part, paths in parts.items()}
        return {f"{self.name} {name}": value for name, value in found.items()}

    def measure(self) -> dict[str, float]:
        found = self.measure_disks()
        for name, pid in self.processes().items():
            found[f"{name} memory_mib"] = anonymous_mib([pid])
            found[f"{name} descriptors"] = len(os.listdir(f"/proc/{pid}/fd"))
            found[f"{name} threads count"] = len(os.listdir(f"/proc/{pid}/task"))
            found[f"{name} cpu_s"] = cpu_s([pid])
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
