"""The conversion scenario of ``bench.py``: a start on MinIO's drive, beside an import over S3.

Both times begin with the start of a new node, and end when it serves all objects.
"""

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

from _environment import ROOT, say

from benchmarks.backup import measure_command, new_cluster
from benchmarks.figures import Figures, Options
from benchmarks.imports import BUCKET, fill_minio
from benchmarks.usage import process_tree, proportional_anonymous_mib
from sos.base.limits import KIB, MIB
from sos.config.drive_paths import STORE_NAME
from tests.support.cluster import backups
from tests.support.cluster.nodes import free_ports
from tests.support.s3.minio import PROGRAM, Store, serve_minio


def write_drive(directory: Path, count: int, size_bytes: int) -> Path:
    """Have a real MinIO write a drive below ``directory``."""
    if not PROGRAM.exists():
        raise SystemExit("this scenario needs MinIO: run scripts/clients.py --install")
    with serve_minio(directory) as minio:
        minio.client().create_bucket(Bucket=BUCKET)
        asyncio.run(fill_minio(minio, count, size_bytes))
    return directory / "drive"


def convert(drive: Path, count: int, sample_s: float) -> tuple[float, float]:
    """Return the seconds until the node serves, and the peak memory of all processes in MiB."""
    # A conversion waits until MinIO has been silent for some seconds. That is not measured.
    for path in (*drive.glob(".minio.sys/*"), *drive.glob(".minio.sys/tmp/*")):
        os.utime(path, (time.time() - 60,) * 2)
    port, admin_port, node_port = free_ports(3)
    store, peak_mib = Store(port=port), 0.0
    variables = {
        "HOME": str(drive.parent),
        "MINIO_ROOT_USER": store.access_key,
        "MINIO_ROOT_PASSWORD": store.secret_key,
        "SOS_LISTEN": f"127.0.0.1:{node_port}",
        "SOS_GATEWAYS": "1",
    }
    command = [sys.executable, "-m", "sos", "minio", "server", str(drive)]
    command += ["--address", f"127.0.0.1:{port}", "--console-address", f"127.0.0.1:{admin_port}"]
    os.sync()
    start = time.perf_counter()
    with (
        tempfile.TemporaryFile("a+") as log,
        subprocess.Popen(command, cwd=ROOT, env=variables, stdout=log, stderr=log) as process,
    ):
        try:
            while process.poll() is None and not _is_ready(port):
                peak_mib = max(peak_mib, proportional_anonymous_mib(process_tree(process.pid)))
                time.sleep(sample_s)
            seconds = time.perf_counter() - start
            log.seek(0)
            text = log.read()
            assert process.poll() is None, text[-2000:]
            assert f" {count:,} equal" in text, text[-2000:]
        finally:
            process.terminate()
    shutil.rmtree(drive / STORE_NAME)
    return seconds, peak_mib


def _is_ready(port: int) -> bool:
    with suppress(OSError), closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", "/minio/health/ready")
        return connection.getresponse().status == 200
    return False


def _import_over_s3(directory: Path) -> float:
    with serve_minio(directory) as minio:
        start = time.perf_counter()
        with new_cluster(directory, count=1) as target:
            start_s = time.perf_counter() - start
            command = (sys.executable, "-m", "sos", "import", "--from", minio.endpoint)
            flags = ("--identities", *backups.admin(target.nodes[0]))
            cost = measure_command(target, *command, *flags, variables=minio.variables)
    return start_s + cost.seconds


def measure(figures: Figures, options: Options) -> None:
    for full_count, size_bytes, size in ((5000, 4 * KIB, "4 KiB"), (48, 16 * MIB, "16 MiB")):
        count = max(1, int(full_count * options.scale))
        label = f"{count:,} x {size} from MinIO"
        say(f"  {label}")
        with tempfile.TemporaryDirectory(dir=options.directory) as directory:
            drive = write_drive(Path(directory), count, size_bytes)
            for _ in range(options.runs):
                import_s = _import_over_s3(drive.parent)
                seconds, _ = convert(drive, count, sample_s=0.25)
                figures.add(f"{label}: import over S3", import_s, "s")
                figures.add(f"{label}: conversion", seconds, "s")
                figures.add(f"{label}: conversion time over the import", seconds / import_s, "x")
