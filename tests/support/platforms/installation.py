"""Runs the commands and nodes of SOS on another system, and reaches them from this one."""

import json
import os
import random
import re
import shutil
import signal
import ssl
import subprocess
import sys
import threading
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import boto3
import pytest
from botocore.config import Config

from tests.support.cluster.nodes import REPOSITORY, free_ports
from tests.support.cluster.objects import until

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(REPOSITORY / "scripts")
    import emulate

WAIT_S = 1500.0  # Emulation is slow, and other tests share the cores.
_WINE_NOTICE = "wine: Read access denied for device"  # Drive Z: has no volume label.
FOLDER = "Zoë's café"
OBJECTS = {
    "inline": b"line\r\nfeed\n\x1a",  # A descriptor in text mode would change these bytes.
    'aux/é 日本:"?*.': random.Random(1).randbytes(100_000),  # Windows has no such file name.
    "large": random.Random(2).randbytes(5 * 1024 * 1024),
}


@contextmanager
def emulated(name):
    try:
        with emulate.SYSTEMS[name]() as system:
            yield system
    except emulate.Unsupported as error:
        pytest.skip(str(error))


def copy_checkout(target):
    for name in ("sos", "scripts", "docs/guides"):
        ignore = shutil.ignore_patterns("__pycache__")
        shutil.copytree(REPOSITORY / name, target / name, ignore=ignore)
    for pattern in ("pyproject.toml", "README.md", "LICENSE", "*.lock"):
        for file in REPOSITORY.glob(pattern):
            shutil.copy(file, target)
    return target


class Job:
    """A command in its own process group, as a shell starts it."""

    def __init__(self, process):
        self.process = process
        self.output = ""
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        with self.process.stdout as lines:
            for line in lines:
                if not line.startswith(_WINE_NOTICE):
                    self.output += line

    def wait_until(self, condition, what):
        def holds():
            assert self.process.poll() is None, f"exit code {self.wait()} before {what}"
            return condition()

        return until(holds, what, WAIT_S)

    def wait_for_output(self, pattern):
        return self.wait_until(lambda: re.search(pattern, self.output), pattern)

    def wait(self):
        """Wait for the command and for the children that share its output. Return its exit code."""
        code = self.process.wait(WAIT_S)
        self._reader.join(WAIT_S)
        assert not self._reader.is_alive(), "a child outlived the command"
        return code

    def press_ctrl_c(self):
        os.killpg(self.process.pid, signal.SIGINT)
        return self.wait()

    def kill(self):
        if self._reader.is_alive():
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.wait()


@dataclass
class Node:
    job: Job
    data: Path
    s3_port: int
    admin_port: int
    authority: str | None  # the CA certificate of a node with HTTPS
    host = "127.0.0.1"

    @property
    def endpoint(self):
        return f"{'https' if self.authority else 'http'}://{self.host}:{self.s3_port}"

    @property
    def root_key(self):
        text = (self.data / "root-keys").read_text()
        return {name.lower(): value for name, value in re.findall(r"SOS_ROOT_(\w+)=(\S+)", text)}

    def is_ready(self):
        # The admin port loads its server on first use. Emulated, that can outlast a command's wait.
        return self._is_ok(self.s3_port, "/_sos/readyz") and self._is_ok(self.admin_port, "/readyz")

    def _is_ok(self, port, path):
        if self.authority:
            context = ssl.create_default_context(cafile=self.authority)
            connection = HTTPSConnection(self.host, port, timeout=10, context=context)
        else:
            connection = HTTPConnection(self.host, port, timeout=10)
        with closing(connection):
            connection.request("GET", path)
            return connection.getresponse().status == 200

    def client(self, key=None):
        key = key or self.root_key
        return boto3.client(
            "s3",
            endpoint_url=self.endpoint,
            aws_access_key_id=key["access_key"],
            aws_secret_access_key=key["secret_key"],
            region_name="us-east-1",
            verify=self.authority,
            config=Config(retries={"max_attempts": 0}),
        )

    def fill(self, bucket, **options):
        with closing(self.client()) as s3:
            s3.create_bucket(Bucket=bucket)
            for key, body in OBJECTS.items():
                s3.put_object(Bucket=bucket, Key=key, Body=body, **options)

    def read(self, bucket, key=None):
        with closing(self.client(key)) as s3:
            names = [one["Key"] for one in s3.list_objects_v2(Bucket=bucket).get("Contents", ())]
            return {name: s3.get_object(Bucket=bucket, Key=name)["Body"].read() for name in names}


@dataclass
class Installation:
    """SOS on one system. Arguments of the type ``Path`` get that system's spelling."""

    system: emulate.System
    python: Path
    program: tuple[str | Path, ...]  # the `sos` command
    directory: Path  # the working directory

    @contextmanager
    def started(self, *words, **variables):
        inherited = self.system.environment.items()
        environment = {k: v for k, v in inherited if not k.startswith(("SOS_", "AWS_"))}
        process = subprocess.Popen(
            self.system.command(*words),
            cwd=self.directory,
            env=environment | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
            start_new_session=True,
        )
        job = Job(process)
        try:
            yield job
        finally:
            job.kill()
            sys.stderr.write(f"$ {process.args}\n{job.output}")
        assert "Traceback" not in job.output

    def run(self, *words, code=0, **variables):
        with self.started(*words, **variables) as job:
            assert job.wait() == code, job.output
        return job.output

    def sos(self, *words, **options):
        return self.run(*self.program, *words, **options)

    def sos_json(self, *words):
        return json.loads(self.sos(*words, "--json"))

    @contextmanager
    def serving(self, data, *flags, **variables):
        """Run a node. Unless the block has ended it, Ctrl-C must stop it cleanly."""
        (port,) = free_ports(1, in_a_row=4)
        authority = str(data / "tls" / "ca.crt") if "--https=true" in flags else None
        command = (*self.program, "serve", data, *address_flags(port), *flags)
        with self.started(*command, **variables) as job:
            node = Node(job, data, port, port + 1, authority)
            job.wait_until(node.is_ready, "the node is ready")
            yield node
            if job.process.returncode is None:
                assert job.press_ctrl_c() == 0
        assert '"level": "error"' not in job.output


def address_flags(first_port):
    flags = enumerate(("--s3", "--admin", "--listen"), first_port)
    return [f"{flag}=127.0.0.1:{port}" for port, flag in flags]
