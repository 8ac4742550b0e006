"""Starts one real Garage or SeaweedFS node on loopback, as an import source.

``scripts/check.py --full`` and ``scripts/clients.py --install`` install both.
"""

import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.support.cluster.nodes import READY_S, REPOSITORY, free_ports
from tests.support.cluster.objects import until
from tests.support.s3.minio import Store

_PROGRAMS = REPOSITORY / ".clients" / "stores" / "bin"


@contextmanager
def _running(directory, name, arguments, variables):
    if not (_PROGRAMS / name).exists():
        pytest.skip(f"{name} is not installed: run python3 scripts/clients.py --install")
    with (directory / f"{name}.log").open("ab") as log:
        process = subprocess.Popen(
            [_PROGRAMS / name, *arguments],
            cwd=directory,
            env={"PATH": os.environ["PATH"], "HOME": str(directory), **variables},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    try:
        yield
    finally:
        process.kill()
        process.wait()


@contextmanager
def serve_garage(directory):
    s3_port, rpc_port = free_ports(2)
    store = Store(port=s3_port, access_key="GK" + "1" * 24, secret_key="2" * 64)
    (directory / "garage.toml").write_text(f"""\
metadata_dir = "meta"
data_dir = "data"
db_engine = "lmdb"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:{rpc_port}"
rpc_public_addr = "127.0.0.1:{rpc_port}"
rpc_secret = "{"3" * 64}"

[s3_api]
s3_region = "us-east-1"
api_bind_addr = "127.0.0.1:{s3_port}"
""")

    def garage(*words, check=True):
        command = [_PROGRAMS / "garage", "-c", "garage.toml", *words]
        return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=check)

    with _running(directory, "garage", ["-c", "garage.toml", "server"], {"RUST_LOG": "warn"}):
        until(lambda: garage("status", check=False).returncode == 0, "Garage is ready", READY_S)
        node = garage("node", "id", "--quiet").stdout.partition("@")[0]
        garage("layout", "assign", "--zone", "one", "--capacity", "10G", node)
        garage("layout", "apply", "--version", "1")
        garage("key", "import", "--yes", store.access_key, store.secret_key)
        garage("key", "allow", "--create-bucket", store.access_key)
        yield store


@contextmanager
def serve_seaweedfs(directory):
    ports = free_ports(8)
    store = Store(port=ports[0])
    arguments = [
        *("-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"),
        *("-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=256"),
        *("-volume.max=100", "-filer", "-filer.localSocket=filer.sock"),
        *("-s3", "-s3.localSocket=s3.sock", "-s3.port.iceberg=0"),
    ]
    sockets = []
    for at, server in enumerate(("s3", "master", "volume", "filer")):
        port, grpc_port = ports[at], ports[at + 4]
        arguments += [f"-{server}.port={port}", f"-{server}.port.grpc={grpc_port}"]
        sockets.append(Path(f"/tmp/seaweedfs-{server}-grpc-{grpc_port}.sock"))
    s3 = store.client()
    try:
        with _running(directory, "weed", arguments, store.variables):
            until(lambda: _answers(s3), "SeaweedFS is ready", READY_S)
            yield store
    finally:
        for socket in sockets:
            socket.unlink(missing_ok=True)


def _answers(s3):
    try:
        if not s3.list_buckets()["Buckets"]:
            s3.create_bucket(Bucket="ready")
        return s3.put_object(Bucket="ready", Key="k", Body=bytes(100_000))
    except BotoCoreError, ClientError:
        return None
