"""Starts one real MinIO server on loopback, as an import source or a backup destination.

``scripts/check.py --full`` and ``scripts/clients.py --install`` install the server. The ``minio``
fixture in ``tests/conftest.py`` skips its tests without it.
"""

import http.client
import os
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.support.cluster.nodes import READY_S, REPOSITORY, free_ports
from tests.support.cluster.objects import until

PROGRAM: Final = REPOSITORY / ".clients" / "conda" / "bin" / "minio"
MC = PROGRAM.with_name("mc")


@dataclass(frozen=True, slots=True, kw_only=True)
class Store:
    """The address and root keys of a running server."""

    port: int
    access_key: str = "MINIOTESTROOT"
    secret_key: str = "minio-test-root-secret"

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def variables(self) -> dict[str, str]:
        """The keys, in the variables that S3 tools read."""
        return {"AWS_ACCESS_KEY_ID": self.access_key, "AWS_SECRET_ACCESS_KEY": self.secret_key}

    def client(self) -> Any:
        """Return a new boto3 client."""
        return boto3.client(
            "s3",
            endpoint_url=self.endpoint,
            aws_access_key_id=self.access_key,
            aws_secret_access_key=self.secret_key,
            region_name="us-east-1",
            config=Config(signature_version="s3v4", s3={"addressing_style": "path"}, proxies={}),
        )


def run_script(script: str, home: Path, variables: Mapping[str, str]) -> None:
    """Run a shell script that uses the real mc. Its first failing command fails the test."""
    path = f"{PROGRAM.parent}:{os.environ['PATH']}"
    done = subprocess.run(
        ["sh", "-exc", script],
        cwd=home,
        env={"PATH": path, "HOME": str(home), "MC_UPDATE": "off", **variables},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def request(port, method, path, body=None, headers=None):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        response.read()
        return response


def outcome(call: Callable[..., object], **arguments: object) -> str:
    """Return "ok", or the error code of a boto3 call."""
    try:
        reply = call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    if "Body" in reply:
        reply["Body"].read()
    return "ok"


@contextmanager
def serve_minio(
    directory: Path,
    settings: Mapping[str, str] | None = None,
    *,
    program: Path = PROGRAM,
    drives: Sequence[Path] = (),
    flags: Sequence[str] = (),
    port: int | None = None,
) -> Iterator[Store]:
    """Run a server below ``directory``. ``settings`` are further ``MINIO_*`` variables."""
    port = port or free_ports(1)[0]
    server = Store(port=port)
    variables = {
        "PATH": os.environ["PATH"],
        "HOME": str(directory),
        "MINIO_ROOT_USER": server.access_key,
        "MINIO_ROOT_PASSWORD": server.secret_key,
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
        "MINIO_CALLHOME_ENABLE": "off",
        "MINIO_CI_CD": "on",  # Allows a drive on the root disk.
        **(settings or {}),
    }
    directory.mkdir(parents=True, exist_ok=True)
    log_path = directory / "minio.log"
    command = [program, "server", "--address", f"127.0.0.1:{port}", *flags]
    command += drives or [directory / "drive"]
    with log_path.open("ab") as log:
        process = subprocess.Popen(
            command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def is_ready() -> bool:
        assert process.poll() is None, f"MinIO exited:\n{log_path.read_text()}"
        try:
            with opener.open(f"{server.endpoint}/minio/health/cluster", timeout=5):
                return True
        except urllib.error.HTTPError as error:
            with error:
                return False

    try:
        until(is_ready, "MinIO is ready", READY_S)
        yield server
    finally:
        process.kill()
        process.wait()
