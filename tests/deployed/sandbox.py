"""Runs a script in new network, mount and process namespaces, which end with the test."""

import os
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from sos.host.process.running import child_pids
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import until
from tests.support.faults.netns import entered

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(REPOSITORY / "scripts")
    import _deployed as installer  # noqa: F401 - for the other modules
    from image import PODMAN  # noqa: F401

WAIT_S = 240
_PREPARE = """
mount -t tmpfs none /run
mount -t tmpfs none /mnt
for target; do umount --lazy --no-canonicalize "$target" || true; done
"""


def run(*command, check=True, **options):
    words = list(map(str, command))
    done = subprocess.run(words, capture_output=True, text=True, timeout=WAIT_S, **options)
    assert not check or done.returncode == 0, f"{words}\n{done.stdout}{done.stderr}"
    return done


def _mounts_of_tests(directory):
    """A new namespace must drop its copies of these, or other tests could not release a disk."""
    targets = map(Path, run("findmnt", "--list", "-no", "TARGET").stdout.splitlines())
    needed = {*directory.parents, *REPOSITORY.parents}
    temporary = (target for target in targets if target.is_relative_to(tempfile.gettempdir()))
    return [
        path for path in temporary if path not in needed and not path.is_relative_to(REPOSITORY)
    ]


@contextmanager
def sandbox(script, directory, variables):
    """Yield the id of the script's process. The script has its own /run and /mnt."""
    command = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--pid", "--mount-proc"]
    command += ["--propagation=private", "--kill-child"]
    command += ["sh", "-ec", _PREPARE + script, "sh", *_mounts_of_tests(directory)]
    log_path = directory / "sandbox.log"
    with (
        log_path.open("w") as log,
        subprocess.Popen(
            command, cwd=directory, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log
        ) as process,
    ):
        try:
            yield until(lambda: child_pids(process.pid), "the namespaces", WAIT_S)[0]
        finally:
            process.kill()
            sys.stderr.write(log_path.read_text(errors="replace")[-4000:])


@contextmanager
def network_of(pid):
    """Move this thread, and the programs that it starts, into the network of a process."""
    path = f"/proc/{pid}/ns/net"
    assert not os.path.samefile(path, "/proc/thread-self/ns/net")
    with open(path) as namespace, entered(namespace.fileno()):
        yield


def remove_control_groups(name):
    """Remove the groups of this name from each hierarchy, once their processes have ended."""

    def remove():
        for group in list(Path("/sys/fs/cgroup").rglob(name)):
            for directory, _, _ in os.walk(group, topdown=False):
                os.rmdir(directory)
        return True

    until(remove, f"the removal of the control group {name}", WAIT_S)
