"""Runs `sos demo` for the browser tests and for scripts/screenshots.py."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from tests.support.cluster.nodes import REPOSITORY, free_demo_ports


@dataclass(frozen=True, slots=True)
class Demo:
    """A running demo. The ports are those of n1; n2 and n3 use the next ports."""

    s3_port: int
    admin_port: int
    keys: tuple[str, str]

    def admin_port_of(self, name: str) -> int:
        return self.admin_port + int(name[1:]) - 1


@contextmanager
def running_demo() -> Iterator[Demo]:
    """Start three nodes in a temporary directory, and wait until they are ready."""
    s3_port, admin_port = free_demo_ports()
    ports = ("--s3-port", str(s3_port), "--admin-port", str(admin_port))
    command = [sys.executable, "-m", "sos", "demo", *ports]
    with subprocess.Popen(command, cwd=REPOSITORY, stdout=subprocess.PIPE, text=True) as process:
        try:
            output = ""
            while not (keys := re.search(r"access key +(\S+)\s+secret key +(\S+)\n", output)):
                line = process.stdout.readline()
                assert line, f"the demo exited without printing its keys:\n{output}"
                output += line
            yield Demo(s3_port, admin_port, (keys[1], keys[2]))
        finally:
            process.terminate()
            process.communicate(timeout=60)
