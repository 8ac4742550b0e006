"""Tests deploy/compose.yaml under Docker, for ``scripts/containers.py`` and tests/deployed."""

import random
import secrets
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path

import boto3
from botocore.config import Config

from sos.base.limits import KIB, MIB

_FILE = Path(__file__).parents[3] / "deploy" / "compose.yaml"
_PORTS = {"n1": 9000, "n2": 9001, "n3": 9002}
_BUCKET = "containers"
_SIZES = (100, 70 * KIB, 3 * MIB)
_COMMAND_S_MAX = 600  # the first command builds the image
_HEALTHY_S_MAX = 90


class Project:
    """A Compose project of three containers, and the objects that they have acknowledged.

    Every method can raise CalledProcessError or AssertionError.
    """

    def __init__(self, say: Callable[[str], None], environment: Mapping[str, str]) -> None:
        self.say = say
        self._environment = dict(environment)
        self.name = f"sos-{secrets.token_hex(4)}"
        self._keys = {
            "SOS_CLUSTER_KEY": secrets.token_hex(16),
            "SOS_ROOT_ACCESS_KEY": "containers",
            "SOS_ROOT_SECRET_KEY": secrets.token_hex(16),
        }
        self._stored: dict[str, bytes] = {}

    def docker(self, *arguments: str) -> str:
        return subprocess.run(
            ["docker", *arguments],
            env=self._environment | self._keys,
            capture_output=True,
            text=True,
            timeout=_COMMAND_S_MAX,
            check=True,
        ).stdout.strip()

    def compose(self, *arguments: str) -> str:
        return self.docker("compose", "-p", self.name, "-f", str(_FILE), *arguments)

    def wipe(self, *nodes: str) -> None:
        self.compose("rm", "--stop", "--force", *nodes)
        self.docker("volume", "rm", *(f"{self.name}_{node}" for node in nodes))

    def swap_addresses(self, one: str, other: str) -> None:
        """Swap the IP addresses of two running containers."""
        network = f"{self.name}_default"
        containers = {node: self.compose("ps", "--quiet", node) for node in (one, other)}
        before = sorted(containers, key=self._address)
        first = self._address(before[0])
        for container in containers.values():
            self.docker("network", "disconnect", network, container)
        for node in reversed(before):  # Docker assigns the lowest free address first
            self.docker("network", "connect", "--alias", node, network, containers[node])
        assert self._address(before[0]) != first, "Docker assigned the same addresses again"

    def _address(self, node: str) -> str:
        fields = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        return self.docker("inspect", "--format", fields, self.compose("ps", "--quiet", node))

    def check(self, step: str) -> None:
        """Write and read through each node, then wait until `sos doctor` passes on all nodes."""
        started = time.monotonic()
        self.compose("up", "--detach", "--wait")
        for node, port in _PORTS.items():
            client = boto3.client(
                "s3",
                endpoint_url=f"http://127.0.0.1:{port}",
                aws_access_key_id=self._keys["SOS_ROOT_ACCESS_KEY"],
                aws_secret_access_key=self._keys["SOS_ROOT_SECRET_KEY"],
                region_name="us-east-1",
                config=Config(retries={"mode": "standard", "total_max_attempts": 8}),
            )
            if not self._stored:
                client.create_bucket(Bucket=_BUCKET)
            for size in _SIZES:
                key, body = f"{step}/{node}/{size}", random.randbytes(size)
                client.put_object(Bucket=_BUCKET, Key=key, Body=body)
                self._stored[key] = body
            for key, body in self._stored.items():
                assert client.get_object(Bucket=_BUCKET, Key=key)["Body"].read() == body, key
        for node in _PORTS:
            self._wait_healthy(node)
        self.say(
            f"{step}: {len(self._stored)} objects intact, "
            f"healthy after {time.monotonic() - started:.0f} s"
        )

    def _wait_healthy(self, node: str) -> None:
        end = time.monotonic() + _HEALTHY_S_MAX
        while True:  # each attempt takes about a second
            try:
                self.compose("exec", "-T", node, "sos", "doctor")
            except subprocess.CalledProcessError:
                if time.monotonic() > end:
                    raise
            else:
                return


def live_through(project: Project) -> None:
    """Inject each container fault and check the cluster after it. Leaves the containers stopped."""
    project.check("built and started")
    project.compose("kill")
    project.check("all killed")
    project.swap_addresses("n2", "n3")
    project.check("addresses swapped")
    project.wipe("n3")
    project.check("a volume lost")
    project.compose("down")
    project.check("recreated")
    project.wipe("n2", "n3")
    project.compose("stop", "n1")
    project.compose("run", "--rm", "n1", "recover", "/var/lib/sos", "--only", "n1", "--yes")
    project.check("two volumes lost, recovered")
    project.compose("stop")
    codes = project.compose("ps", "--all", "--format", "{{.ExitCode}}").split()
    assert codes == ["0"] * len(_PORTS), codes
    for node in _PORTS:
        project.say(project.compose("run", "--rm", node, "verify", "/var/lib/sos"))
