"""Runs an application's script from `jobs/`, one step at a time.

A script sets its application up, and defines a shell function for each of ``STEPS``.
"""

import socket
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.applications.recipes import HOST, PATH, save_recipes

STEPS = ("store", "change", "read_back", "clean_up")
_JOBS = Path(__file__).with_name("jobs")
# The application's daemons and mounts end with these namespaces.
_UNSHARE = ("unshare", "--mount", "--pid", "--mount-proc", "--kill-child")


@dataclass
class Job:
    shell: subprocess.Popen
    log: Path

    def run(self, *steps):
        for step in steps:
            print(step, file=self.shell.stdin, flush=True)
            self.wait_for(step)

    def wait_for(self, step):
        finished = self.shell.stdout.readline().strip()
        assert finished == step, self.log.read_text(errors="replace")[-5000:]


@contextmanager
def start_job(name, home, keys, authority):
    """Set the application up. It finds ``HOST`` on loopback, and trusts ``authority``."""
    home.mkdir()
    save_recipes(home, *keys)
    (home / "hosts").write_text(f"127.0.0.1 localhost {HOST} {socket.gethostname()}\n")
    variables = {
        "PATH": PATH,
        "HOME": str(home),
        "TMPDIR": str(home),
        "LANG": "C.UTF-8",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AUTHORITY": str(authority),  # Each script names it as the page says.
    }
    log = home / "job.log"
    with (
        log.open("w") as output,
        subprocess.Popen(
            [*_UNSHARE, "bash", _JOBS / "driver.sh", _JOBS / f"{name}.sh"],
            cwd=home,
            env=variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=output,
            text=True,
        ) as shell,
    ):
        try:
            job = Job(shell, log)
            job.wait_for("set_up")
            yield job
        finally:
            shell.kill()
