"""A stand-in for macOS: Python on Linux, without what macOS lacks.

It shows that SOS takes its branches for macOS, and that its Python code needs nothing of Linux.
The kernel and the compiled libraries, such as LMDB, are still those of Linux.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from tests.support.cluster.backups import environment
from tests.support.cluster.nodes import MASTER_KEY, REPOSITORY, ROOT_ACCESS_KEY, Cluster
from tests.support.platforms.source import SYSTEM_MODULES, names_on


class Flushed(NamedTuple):
    path: Path
    inode: int  # Identifies a file that was renamed afterwards.


class MacOs:
    """Starts programs on the stand-in. The interpreters that they start run on it too."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._site = directory / "macos"
        self._site.mkdir()
        shutil.copy(Path(__file__).with_name("macos_site.py"), self._site / "sitecustomize.py")
        missing = {
            module: sorted(names_on("linux", module) - names_on("darwin", module))
            for module in (*SYSTEM_MODULES, "time")
        }
        (self._site / "missing.json").write_text(json.dumps(missing))
        (self._site / "flushes").touch()
        self.variables = {"PYTHONPATH": f"{self._site}:{REPOSITORY}"}

    def node(self, *, has_master_key: bool = False) -> Cluster:
        """Return an unstarted cluster of one node, which chooses its own mode."""
        variables = self.variables | ({"SOS_MASTER_KEY": MASTER_KEY} if has_master_key else {})
        cluster = Cluster(self._directory, count=1, environment=variables)
        cluster.nodes[0].prefix = ("env",)  # A node with a prefix is not forked.
        return cluster

    def python(self, *words: object, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, *map(str, words)],
            env=environment(self.variables | {"SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY}),
            cwd=cwd or self._directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=200,
        )

    def run(self, *words: object, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Run ``sos WORDS``."""
        return self.python("-m", "sos", *words, cwd=cwd)

    def flushed_with(self, call: str) -> list[Flushed]:
        """Return the file of each completed "F_FULLFSYNC" or "fsync", in order."""
        lines = (self._site / "flushes").read_text().splitlines()
        records = (line.split(" ", 2) for line in lines)
        return [Flushed(Path(path), int(inode)) for name, inode, path in records if name == call]
