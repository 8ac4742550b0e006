"""Runs containers with the Podman command that `scripts/image.py` puts in ``PODMAN``."""

import os
import secrets
import shlex
import subprocess
import sys

# Podman's defaults can exceed the hard limits of the machine.
LIMITS = ("--ulimit=nofile=4096:4096", "--ulimit=nproc=4096:4096")


def podman(*arguments, check=True):
    command = [*shlex.split(os.environ["PODMAN"]), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=180)
    assert not check or done.returncode == 0, done.stdout + done.stderr
    return done


def _ip(command):
    subprocess.run(["ip", *command.split()], check=True)


class Network:
    """Containers on a bridge in a namespace of its own, which has no route to this machine.

    ``hosts`` maps each host to its other names. ``cleanup`` is an ExitStack.
    """

    def __init__(self, cleanup, hosts):
        self._cleanup = cleanup
        self._prefix = f"sos-{secrets.token_hex(4)}"
        self._names = []
        hub = self._add_namespace("hub")
        _ip(f"-n {hub} link add name br0 up type bridge")
        for number, (host, aliases) in enumerate(hosts.items(), 1):
            namespace, address = self._add_namespace(host), f"192.0.2.{number}"
            _ip(f"-n {hub} link add v{number} type veth peer name eth0 netns {namespace}")
            _ip(f"-n {hub} link set v{number} master br0 up")
            _ip(f"-n {namespace} address add {address}/24 dev eth0")
            _ip(f"-n {namespace} link set eth0 up")
            self._names += [f"--add-host={name}:{address}" for name in (host, *aliases)]

    def _add_namespace(self, host):
        name = f"{self._prefix}-{host}"
        _ip(f"netns add {name}")
        self._cleanup.callback(_ip, f"netns delete {name}")
        _ip(f"-n {name} link set lo up")
        return name

    def start(self, host, *arguments):
        """Start a container on ``host``, and return its name."""
        name = f"sos-{secrets.token_hex(4)}"
        self._cleanup.callback(self._remove, name)
        podman(
            *("run", "--detach", "--pull=never", "--http-proxy=false", f"--name={name}", *LIMITS),
            *(f"--hostname={host}", f"--network=ns:/run/netns/{self._prefix}-{host}", *self._names),
            *arguments,
        )
        return name

    @staticmethod
    def _remove(name):
        sys.stderr.write(podman("logs", name, check=False).stderr)
        podman("rm", "--force", "--time=0", "--volumes", name, check=False)
