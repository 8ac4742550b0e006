"""Runs real core processes without gateways.

The test owns the listening sockets and acts as the gateway.
"""

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType

from sos.base.timing.clock import SystemClock, SystemIds
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.commands import PutObject
from sos.catalog.schema.model import (
    ALWAYS,
    AccessKeyId,
    BlobId,
    Checksum,
    ChecksumAlgorithm,
    InlineBody,
    StoredHeaders,
    WriteCondition,
)
from sos.config.loader import load
from sos.config.model import Config
from sos.link import CoreLink
from sos.link.address import LinkAddress
from sos.net.private_socket import open_private_socket
from sos.node.startup.inheritance import prepare
from tests.support.cluster.nodes import (
    CLUSTER_KEY,
    REPOSITORY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    free_ports,
)
from tests.support.unreached import Unreached

TOKEN = "token"
ROOT = AccessKeyId(ROOT_ACCESS_KEY)


class CoreNode:
    """One core process. Its ports stay open across restarts, as they do under a supervisor."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.data = Path(config.node.data)
        self.data.mkdir(parents=True, exist_ok=True)
        self.process: subprocess.Popen[bytes] | None = None
        private_admin, address = open_private_socket(str(self.data))
        os.close(address)
        self.sockets = {
            "node": _listen(config.node.listen.port),
            "private-admin": private_admin,
        }
        self.log_path = self.data.with_suffix(".log")

    def start(self) -> None:
        memory, descriptors = prepare(
            self.config, gateway=0, sockets=self.sockets, link_token=TOKEN
        )
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "sos.node.core_main", str(memory)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                pass_fds=descriptors,
                cwd=REPOSITORY,
            )
        os.close(memory)

    def kill(self) -> None:
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        self.process = None

    def assert_alive(self) -> None:
        """Raise ``Unreached`` if the core has exited unexpectedly."""
        if self.process is not None and self.process.poll() is not None:
            tail = "\n".join(self.log_path.read_text(errors="replace").splitlines()[-20:])
            raise Unreached(f"{self.config.node.name} ended with {self.process.returncode}\n{tail}")

    def link(self) -> CoreLink:
        """Open a gateway link to this core. Requires a running event loop."""
        link = CoreLink(
            address=LinkAddress(str(self.data)),
            gateway=0,
            token=TOKEN,
            clock=SystemClock(),
            slowdown=Slowdown(),
            ids=SystemIds(),
        )
        link.start()
        return link

    @contextmanager
    def paused(self) -> Iterator[None]:
        assert self.process is not None
        pid = self.process.pid
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)


class Cores:
    """A cluster of ``count`` cores. The context manager starts them and kills them on exit."""

    def __init__(self, directory: Path, *, count: int = 3, **test_settings: str) -> None:
        ports = free_ports(count, in_a_row=2)
        others = free_ports(2 * count, beside=ports)
        seeds = ",".join(f"n{i + 1}=127.0.0.1:{port}" for i, port in enumerate(ports))
        environment = {
            "SOS_CLUSTER_KEY": CLUSTER_KEY,
            "SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY,
            "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
            "SOS_TEST_MODE": "1",
            **test_settings,
        }
        self.nodes = [
            CoreNode(
                load(
                    {
                        "data": str(directory / f"n{number + 1}"),
                        "name": f"n{number + 1}",
                        "seeds": seeds,
                        "s3": f"127.0.0.1:{others[2 * number]}",
                        "admin": f"127.0.0.1:{others[2 * number + 1]}",
                    },
                    environment=environment,
                )
            )
            for number in range(count)
        ]

    def __enter__(self) -> Cores:
        for node in self.nodes:
            node.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for node in self.nodes:
            if error is not None:
                tail = node.log_path.read_text(errors="replace").splitlines()[-20:]
                sys.stderr.write(f"--- {node.config.node.name}\n" + "\n".join(tail) + "\n")
            if node.process is not None:
                node.kill()
            for listener in node.sockets.values():
                listener.close()

    def assert_alive(self) -> None:
        for node in self.nodes:
            node.assert_alive()


def _listen(port: int) -> socket.socket:
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind(("127.0.0.1", port))
    listener.listen(64)
    return listener


def put_command(
    bucket: str, key: str, data: bytes, *, index: int, condition: WriteCondition = ALWAYS
) -> PutObject:
    """Build a PutObject command with an inline body, as a gateway would propose it."""
    blob = BlobId(index.to_bytes(8, "big") + os.urandom(8))
    return PutObject(
        access_key=ROOT,
        bucket=bucket,
        key=key,
        body=InlineBody(blob=blob, data=data),
        etag=f"{hash(data) & (1 << 64) - 1:032x}",
        md5=bytes(16),
        modified_ms=time.time_ns() // 1_000_000,
        checksum=Checksum(algorithm=ChecksumAlgorithm.CRC64NVME, digest=bytes(8)),
        headers=StoredHeaders(),
        condition=condition,
    )
