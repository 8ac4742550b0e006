"""Runs `sos backup`, `sos restore` and `sos import` as processes, and serves what they restore."""

import hashlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from click.testing import CliRunner

from sos.cli.commands import sos
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import (
    REPOSITORY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
    TestNode,
)
from tests.support.faults.points import armed

PASSPHRASE: Final = "test passphrase for backups"
COMMAND_S_MAX: Final = 240.0
_SYSTEM_VARIABLES = ("PATH", "SYSTEMROOT", "TEMP", "USERPROFILE")  # Windows needs all four.


def admin(node: TestNode) -> tuple[str, str]:
    return "--admin", f"{node.host}:{node.admin_port}"


def environment(variables: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the test secrets and ``variables``, without the user's own settings."""
    return {
        **{name: os.environ[name] for name in _SYSTEM_VARIABLES if name in os.environ},
        "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
        "SOS_BACKUP_PASSPHRASE": PASSPHRASE,
        "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
        **(variables or {}),
    }


def _environment_with(failpoint: str, variables: Mapping[str, str] | None) -> dict[str, str]:
    faults = {"SOS_TEST_MODE": "1", "SOS_FAILPOINTS": armed(failpoint)} if failpoint else {}
    return environment({**faults, **(variables or {})})


@contextmanager
def started(
    *words: object, failpoint: str = "", variables: Mapping[str, str] | None = None
) -> Iterator[subprocess.Popen[str]]:
    """Start an `sos` command, and kill it at the end of the block if it still runs."""
    with subprocess.Popen(
        [sys.executable, "-m", "sos", *map(str, words)],
        cwd=REPOSITORY,
        env=_environment_with(failpoint, variables),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def finished(process: subprocess.Popen[str]) -> subprocess.CompletedProcess[str]:
    """Wait for a command. No command may end with a traceback."""
    stdout, stderr = process.communicate(timeout=COMMAND_S_MAX)
    assert "Traceback" not in stderr, stderr
    return subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)


def run(
    *words: object, failpoint: str = "", variables: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    done = FORK_SERVERS.run(*words, variables=_environment_with(failpoint, variables))
    assert "Traceback" not in done.stderr, done.stderr
    return done


def succeed(*words: object) -> Any:
    """Run a command that must succeed in this process, which is quicker, and return its JSON."""
    done = CliRunner().invoke(sos, [*map(str, words), "--json"], env=environment())
    assert done.exit_code == 0, (words, done.output, done.exception)
    return json.loads(done.stdout)


def output_of(done: subprocess.CompletedProcess[str]) -> Any:
    """Return the JSON output of a process that must have succeeded."""
    assert done.returncode == 0, done
    return json.loads(done.stdout)


def unstarted_node(directory: Path) -> Cluster:
    """Return a cluster of one node, whose data directory a restore can fill."""
    directory.mkdir(parents=True, exist_ok=True)
    cluster = Cluster(directory, count=1)
    (node,) = cluster.nodes
    node.origin = ("--listen", f"{node.host}:{node.node_port}")
    return cluster


@contextmanager
def restored(source: object, directory: Path, *flags: object) -> Iterator[TestNode]:
    """Restore a backup below ``directory``, and serve it."""
    with unstarted_node(directory) as cluster:
        (node,) = cluster.nodes
        succeed("restore", source, "--data", node.data, "--name", node.name, *flags)
        cluster.start()
        yield node


def backup_ids(destination: Path) -> list[str]:
    """Return the ids of the complete backups in a directory, oldest first."""
    return sorted(path.name for path in destination.glob("manifests/[0-9]*"))


def file_digests(directory: Path) -> dict[str, str]:
    """Return a digest of each file below ``directory``, except a destination's locks."""
    return {
        str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in directory.rglob("*")
        if path.is_file() and path.parent.name != "locks"
    }
