"""A private Docker engine. It has no route out, and keeps its images and volumes in memory."""

import json
import os
import secrets
from contextlib import ExitStack, contextmanager

from sos.host.process.running import is_alive
from tests.deployed.sandbox import PODMAN, WAIT_S, installer, remove_control_groups, run, sandbox
from tests.support.cluster.objects import until

SOCKET = "/run/private.sock"  # in the engine's namespace
# containerd would write to /opt. A volume with `rslave` needs a shared mount.
_START = """
ip link set lo up
mount --mkdir -t tmpfs none /opt/containerd
mount --make-rshared /
exec tini -- dockerd --config-file daemon.json
"""


class Engine:
    def __init__(self, pid, variables):
        self.pid = pid
        self.variables = variables | {"DOCKER_HOST": f"unix:///proc/{pid}/root{SOCKET}"}
        self.enter = ("nsenter", f"--target={pid}", "--mount", "--net", "--pid")

    def docker(self, *words, check=True, **variables):
        return run("docker", *words, check=check, env=self.variables | variables)

    def inspect(self, container):
        return json.loads(self.docker("container", "inspect", container).stdout)[0]

    def answers(self):
        assert is_alive(self.pid), "the engine has exited"
        return self.docker("version", check=False).returncode == 0

    def remove_containers(self):
        """Remove all containers and volumes, and return the ends of the containers' logs."""
        logs = ""
        for container in self.docker("ps", "--all", "--quiet").stdout.split():
            logs += self.docker("logs", "--tail=30", container, check=False).stderr
            self.docker("rm", "--force", container)
        self.docker("volume", "prune", "--force")
        return logs


@contextmanager
def running_engine(directory):
    """Yield an engine that has the images ``sos`` and ``sos-minio``."""
    programs = installer.install_docker()
    (directory / "cli-plugins").mkdir()
    (directory / "cli-plugins/docker-compose").symlink_to(installer.install_compose())
    group = f"sos-docker-{secrets.token_hex(4)}"
    settings = {
        "hosts": [f"unix://{SOCKET}"],
        "group": "root",
        "data-root": "/run/docker-data",
        "deprecated-key-path": "/run/key.json",
        "cgroup-parent": group,
        "exec-opts": ["native.cgroupdriver=cgroupfs"],
        "dns": ["127.0.0.1"],
    }
    (directory / "daemon.json").write_text(json.dumps(settings))
    variables = {
        "PATH": f"{programs}/bin:{programs}/sbin:{os.environ['PATH']}",
        "HOME": str(directory),
        "DOCKER_CONFIG": str(directory),
    }
    with ExitStack() as stack:
        stack.callback(remove_control_groups, group)
        engine = Engine(stack.enter_context(sandbox(_START, directory, variables)), variables)
        until(engine.answers, "the Docker engine", WAIT_S)
        archive = directory / "images.tar"
        run(*PODMAN, "save", "-m", "-o", archive, "localhost/sos", "localhost/sos-minio")
        engine.docker("load", "--input", archive)
        archive.unlink()
        for name in ("sos", "sos-minio"):
            engine.docker("tag", f"localhost/{name}", name)
        yield engine
