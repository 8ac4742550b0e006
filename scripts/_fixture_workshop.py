"""Runs the source of a release, records its answers, and packs the files that it wrote."""

import hashlib
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.cluster import backups
from tests.support.cluster.fragments import QUICK_UNLINKS
from tests.support.cluster.nodes import (
    MASTER_KEY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
    TestNode,
)
from tests.support.cluster.releases import unpack_package
from tests.support.release.features import run_sos
from tests.support.release.fixtures import (
    ARCHIVES,
    BEHIND_PROXY,
    LEVELS,
    STORED_HOST,
    WAIT_S,
    Questioner,
)

COMMITS = {
    "0.1.0": "95a7a42d",
    "0.2.0": "2832716",
    "0.3.0": "be410d41",
    "0.4.0": "a7baeace",
    "0.5.0": "6bad05ac",
    "0.6.0": "e08a5bfc",
    "0.7.0": "2cc16654",
    "0.8.0": "62dc7bf5",
    "0.9.0": "c99c1826",
}
# Releases run on today's Python. These calls of theirs fail there, and get an equivalent.
_REPLACEMENTS = {
    # Since Python 3.13, ``issubclass`` refuses ``dict[str, Any]``.
    b"issubclass(body, msgspec.Struct)": b"isinstance(body, msgspec.StructMeta)",
    # Conda's Python lacks this function.
    b'os.memfd_create("sos-inheritance", 0)': (
        b'__import__("ctypes").CDLL(None).memfd_create(b"sos-inheritance", 0)'
    ),
}


class Workshop:
    """Collects one archive of ``release`` in ``directory``. Other files go to ``scratch``."""

    def __init__(self, release: str, parent: Path) -> None:
        self.release = release
        self.level = LEVELS[release]
        self.directory = parent / "fixture"
        self.scratch = parent / "scratch"
        self.tree = self.scratch / "release"
        self.directory.mkdir()
        self.tree.mkdir(parents=True)
        unpack_package(COMMITS[release], self.tree)
        for module in self.tree.rglob("*.py"):
            for call, equivalent in _REPLACEMENTS.items():
                module.write_bytes(module.read_bytes().replace(call, equivalent))
        self.credentials = {"root": [ROOT_ACCESS_KEY, ROOT_SECRET_KEY], "anonymous": ["", ""]}
        self.manifest: dict[str, Any] = {
            "release": release,
            "directory": str(self.directory),
            "has_master_key": self.since("0.4.0"),
            "credentials": self.credentials,
            "answers": {},
        }

    def since(self, release: str) -> bool:
        return self.level >= LEVELS[release]

    @contextmanager
    def cluster(self, count: int = 1, *, directory: Path | None = None) -> Iterator[Cluster]:
        """Yield nodes of the release that are not started. By default, the archive gets them."""
        variables = {"SOS_MASTER_KEY": MASTER_KEY} if self.manifest["has_master_key"] else {}
        if self.since("0.6.0"):
            variables |= QUICK_UNLINKS
        self.manifest.setdefault("nodes", count)
        with Cluster(directory or self.directory, count=count, environment=variables) as cluster:
            seeds = ",".join(f"{n.name}={STORED_HOST}:{n.node_port}" for n in cluster.nodes)
            for node in cluster.nodes:
                node.program = self.tree
                node.origin = ("--seeds", seeds)
                node.flags += BEHIND_PROXY if self.since("0.4.0") else ()
            yield cluster

    def start(self, cluster: Cluster) -> None:
        cluster.start(ready_s=WAIT_S)
        cluster.wait_in_sync(deadline_s=WAIT_S)
        for node in cluster.nodes:
            assert cluster.wait(node.status, "a status")["version"] == self.release

    def sos(self, node: TestNode, *words: object) -> Any:
        """Run a command of the release that must succeed, and return its JSON."""
        arguments = (*words, "--json", *backups.admin(node))
        variables = backups.environment()
        if "--no-encryption" in words:
            del variables["SOS_BACKUP_PASSPHRASE"]
        done = run_sos(self.tree, *arguments, variables=variables)
        assert done.returncode == 0, done
        return json.loads(done.stdout)

    def python(self, program: str, lines: list[str], *arguments: object) -> list[str]:
        """Run ``program`` beside the release's package, and return the lines that it prints."""
        command = [sys.executable, "-c", program, *map(str, arguments)]
        text = "\n".join(lines)
        return subprocess.check_output(command, input=text, cwd=self.tree, text=True).splitlines()

    @contextmanager
    def recording(self, node: TestNode, section: str) -> Iterator[Any]:
        """Yield a function that sends a question, and adds it to the manifest with its answer."""
        rows = self.manifest["answers"].setdefault(section, [])

        def ask(*question: Any) -> Any:
            is_command = question[0] == "sos"
            answer = self.sos(node, *question[1:]) if is_command else questioner.ask(question)
            if answer != "NotImplemented":
                rows.append([question, answer])
            return answer

        with Questioner(node, self.credentials) as questioner:
            yield ask

    def expect_bodies(self, section: str, bucket: str, bodies: dict[str, bytes]) -> None:
        """Record objects that the release has stored, but has had no chance to serve."""
        self.manifest["answers"].setdefault(section, []).extend(
            [
                ["root", "s3", "get_object", {"Bucket": bucket, "Key": key}],
                {"Body": hashlib.sha256(body).hexdigest()},
            ]
            for key, body in bodies.items()
        )

    @contextmanager
    def node(self, *flags: str, **variables: str) -> Iterator[TestNode]:
        """Yield a running single node for the archive. It is killed at the end."""
        with self.cluster() as cluster:
            (node,) = cluster.nodes
            node.flags += flags
            node.environment = variables
            self.start(cluster)
            yield node

    def pack(self, name: str) -> Path:
        self.manifest["made_s"] = round(time.time())
        (self.directory / "manifest.json").write_text(json.dumps(self.manifest, indent=1))
        archive = ARCHIVES / f"{name}.tar.xz"
        for path in self.directory.rglob("*"):
            if path.is_symlink() or path.is_socket() or path.name == "log" or path.suffix == ".log":
                path.unlink()
        entries = sorted(path.name for path in self.directory.iterdir())
        subprocess.run(
            [
                *("tar", "--create", "--file", archive, "--use-compress-program", "xz -9e"),
                *("--sparse", "--hole-detection=raw", "--sort=name"),
                *("--format=posix", "--pax-option=delete=atime,delete=ctime"),
                *("--owner=0", "--group=0", "--numeric-owner", *entries),
            ],
            cwd=self.directory,
            check=True,
        )
        return archive
