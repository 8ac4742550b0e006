"""The `startup` scenario of bench.py: how soon `sos.testing` and `moto_server` answer S3."""

import contextlib
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from _environment import fail, say

from benchmarks import usage
from benchmarks.figures import Figures, Options
from sos.testing import Cluster
from sos.testing._clients import new_client
from sos.testing._keeper import _close_spare
from sos.tools.checkers.prove.processes import reserve_ports

MOTO = "first bucket: moto_server"
ONE_NODE = "first bucket: Cluster(nodes=1)"
THREE_NODES = "first bucket: Cluster(nodes=3)"
_READY_S = 60.0


def measure(figures: Figures, options: Options) -> None:
    """Alternate the three servers. Each sample ends with the response to a boto3 CreateBucket.

    The CPU time is that of this process, which is the client, and of all its descendants.
    """
    servers: dict[str, Callable[[], contextlib.AbstractContextManager[object]]] = {
        MOTO: partial(_moto, _install_moto(options.directory / "moto")),
        ONE_NODE: partial(_sos, 1),
        THREE_NODES: partial(_sos, 3),
    }
    for run in range(options.runs + 1):
        for name, server in servers.items():
            _close_spare()  # Like moto, each cluster starts without a prepared process.
            cpu_s, start = _cpu_s(), time.perf_counter()
            with server():
                if run:  # The first run fills the bytecode and page caches, and loads boto3.
                    figures.add(name, time.perf_counter() - start, "s")
                    figures.add(f"{name}, CPU time", _cpu_s() - cpu_s, "s")


def _cpu_s() -> float:
    own_s = time.process_time()  # Read first, to leave out the search for descendants.
    own, *descendants = usage.process_tree(os.getpid())
    return own_s + usage.cpu_s(descendants) + usage.reaped_cpu_s([own, *descendants])


def _install_moto(environment: Path) -> Path:
    """Install moto into a new virtual environment, and return the path of its server."""
    say("  installing moto into a temporary environment")
    for command in (
        (sys.executable, "-m", "venv", "--without-pip", environment),
        (sys.executable, "-m", "pip", "--python", environment, "install", "-q", "moto[server]"),
    ):
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode:
            fail(f"cannot install moto; is a package index reachable?\n{done.stderr.strip()}")
    return environment / "bin" / "moto_server"


@contextlib.contextmanager
def _sos(nodes: int) -> Iterator[None]:
    with Cluster(nodes=nodes) as cluster:
        cluster.client().create_bucket(Bucket="first")
        yield


@contextlib.contextmanager
def _moto(program: Path) -> Iterator[None]:
    with (
        reserve_ports(1) as port,
        subprocess.Popen(
            [program, "-H", "127.0.0.1", "-p", str(port)],
            env={"AWS_EC2_METADATA_DISABLED": "true"},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        ) as process,
    ):
        try:
            keys = {"access_key": "bench", "secret_key": "bench"}
            s3 = new_client(f"http://127.0.0.1:{port}", **keys, region="us-east-1", config=None)
            end = time.monotonic() + _READY_S
            while not _is_listening(port):
                if process.poll() is not None or time.monotonic() > end:
                    fail("moto_server did not start")
                time.sleep(0.01)
            with contextlib.closing(s3):
                s3.create_bucket(Bucket="first")
                yield
        finally:
            process.kill()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
