"""Runs `sos serve` with several drives, and checks its objects and its status."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import boto3
from botocore.config import Config

from sos.config import root_keys_file
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import free_ports
from tests.support.cluster.objects import until

WAIT_S = 180
BODIES = {"small": b"in the catalog", "large": os.urandom(1_500_000)}


class Machine:
    def __init__(self, directory, count):
        self.directory, self.log = directory, directory / "log"
        self.drives = [directory / f"d{number}" for number in range(1, count + 1)]
        (self.s3_port,) = free_ports(1, in_a_row=2 + 3 * (count + 1))
        self.variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "SOS_S3": f"127.0.0.1:{self.s3_port}",
            "SOS_ADMIN": f"127.0.0.1:{self.s3_port + 1}",
            "SOS_LISTEN": f"127.0.0.1:{self.s3_port + 2}",
            "SOS_ALLOW_SHARED_DISKS": "1",
            "SOS_GATEWAYS": "1",
            "SOS_TEST_MODE": "1",
            "SOS_TEST_ALONE_S": "0.2",
            "SOS_TEST_WIPED_AWAY_S": "1",
        }

    @contextmanager
    def running(self, *words, exit_code=0, prefix=()):
        command = [*prefix, sys.executable, "-m", "sos", *(words or ("serve", *self.drives))]
        with (
            self.log.open("w") as log,
            subprocess.Popen(command, env=self.variables, stderr=log) as self.process,
        ):
            try:
                yield
            finally:
                self.process.terminate()
        assert self.process.returncode == exit_code
        assert "Traceback" not in self.log.read_text()

    def wait_for(self, text, count=1):
        def is_logged():
            assert self.process.poll() is None, self.log.read_text()
            return self.log.read_text().count(text) >= count

        until(is_logged, f"{count} times {text!r} in {self.log}", WAIT_S)

    def wait_ready(self, count):
        self.wait_for('"core.ready"', count)

    def sos(self, *words):
        variables = {"SOS_DATA": f"{self.directory}/d{{1...9}}"}
        variables["SOS_ADMIN"] = self.variables["SOS_ADMIN"]
        return FORK_SERVERS.run(*words, variables=variables)

    def status(self):
        return json.loads(self.sos("status", "--json").stdout or "{}")

    def client(self, *, attempts=1, ca=None):
        drive = next(drive for drive in self.drives if (drive / "root-keys").exists())
        pair = root_keys_file.read_file(str(drive))
        return boto3.client(
            "s3",
            endpoint_url=f"{'https' if ca else 'http'}://127.0.0.1:{self.s3_port}",
            aws_access_key_id=pair.access_key,
            aws_secret_access_key=pair.secret_key,
            region_name="us-east-1",
            verify=ca and str(ca),
            config=Config(retries={"total_max_attempts": attempts, "mode": "standard"}),
        )

    def processes(self, drive):
        """Return the ids of a drive's processes by name."""
        return children(children(self.process.pid)[f"sos.{drive}"])


def children(pid):
    ids = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return {Path(f"/proc/{child}/comm").read_text().strip(): int(child) for child in ids}


def write(machine, **options):
    client = machine.client(attempts=10, **options)
    client.create_bucket(Bucket="photos")
    for key, body in BODIES.items():
        client.put_object(Bucket="photos", Key=key, Body=body)


def check(machine, **options):
    client = machine.client(attempts=10, **options)
    for key, body in BODIES.items():
        assert client.get_object(Bucket="photos", Key=key)["Body"].read() == body
    client.put_object(Bucket="photos", Key="new", Body=bytes(20_000))


def wait_for_replication(machine, **wanted):
    def matches():
        return wanted.items() <= (machine.status().get("replication") or {}).items()

    until(matches, str(wanted), WAIT_S)


def wait_in_sync(machine, count):
    def in_sync():
        return [one["in_sync"] for one in machine.status().get("members", ())] == [True] * count

    until(in_sync, f"{count} drives in sync", WAIT_S)


def failed_start(machine, *words, **variables):
    command = [sys.executable, "-m", "sos", "serve", *words]
    done = subprocess.run(
        command, env=machine.variables | variables, capture_output=True, text=True, timeout=WAIT_S
    )
    assert done.returncode
    assert "Traceback" not in done.stderr
    return done


def voters(machine):
    return sorted(one["name"] for one in machine.status()["members"] if one["voter"])
