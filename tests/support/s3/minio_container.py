"""Runs `sos minio server` with the arguments and variables of a MinIO container."""

import base64
import os
import subprocess
import sys
from contextlib import contextmanager

import pytest
from click.testing import CliRunner

from sos.cli.commands import sos
from tests.support.cluster.identity import aws_client
from tests.support.cluster.nodes import free_ports
from tests.support.cluster.objects import until
from tests.support.s3.minio import request

KMS_KEY = "my-key:" + base64.b64encode(bytes(range(32))).decode()


class Container:
    def __init__(self, directory, drives=""):
        self.data, self.log = directory / "data", directory / "log"
        self._drives = drives
        (first,) = free_ports(1, in_a_row=11 if drives else 4)
        self.s3_port, self.console_port, *self._node_ports = range(first, first + 4)

    @contextmanager
    def process(self, user, password, **variables):
        environment = {
            "PATH": os.environ["PATH"],
            "SOS_GATEWAYS": "1",
            "SOS_LISTEN": f"127.0.0.1:{self._node_ports[0]}",
            "SOS_BLOB_LISTEN": f"127.0.0.1:{self._node_ports[1]}",
            "MINIO_ROOT_USER": user,
            "MINIO_ROOT_PASSWORD": password,
            **{f"MINIO_{name}": text for name, text in variables.items()},
        }
        command = [sys.executable, "-m", "sos", "minio", "server", f"{self.data}{self._drives}"]
        command += ["--address", f"127.0.0.1:{self.s3_port}", "--certs-dir", self.data.parent]
        command += ["--console-address", f"127.0.0.1:{self.console_port}"]
        with (
            self.log.open("w") as log,
            subprocess.Popen(command, env=environment, stderr=log) as process,
        ):
            try:
                yield process
            finally:
                process.terminate()

    @contextmanager
    def running(self, user, password, **variables):
        with self.process(user, password, **variables) as process:
            until(lambda: self._is_live(process), "the liveness probe", 60)
            yield self.client(user, password)
        assert process.returncode == 0
        assert password not in self.log.read_text()

    def _is_live(self, process):
        assert process.poll() is None, self.log.read_text()
        try:
            status = request(self.s3_port, "GET", "/minio/health/live").status
        except OSError:
            return False
        if status != 200:
            pytest.fail(f"the port's first answer was {status}")
        return True

    def client(self, user, password, service="s3"):
        return aws_client(self, service, {"AccessKeyId": user, "SecretAccessKey": password})

    def exec(self, *arguments, **variables):
        assert str(self.console_port) in (self.data / "addresses").read_text()
        result = CliRunner().invoke(
            sos, arguments, env={"MINIO_VOLUMES": str(self.data), **variables}
        )
        assert result.exit_code == 0, result.output
        return result.output
