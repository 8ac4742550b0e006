"""Runs pytest in a user's project that uses ``sos.testing``."""

import os
import subprocess
import sys

from sos.host.process.running import child_pids


class Project:
    """A user's project, with its own temporary directory."""

    def __init__(self, directory):
        self.directory = directory
        self.temporary = directory / "tmp"
        self.temporary.mkdir()

    def start(self, source, *arguments, **variables):
        (self.directory / "test_app.py").write_text(source)
        inherited = {k: v for k, v in os.environ.items() if not k.startswith(("PYTEST_", "AWS_"))}
        plugins = ("-p", "no:hypothesispytest", "-p", "no:cacheprovider")
        return subprocess.Popen(
            [sys.executable, "-m", "pytest", "-q", "-Werror", *plugins, *arguments],
            cwd=self.directory,
            env={**inherited, "TMPDIR": str(self.temporary), **variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def run(self, source, *arguments, **variables):
        with self.start(source, *arguments, **variables) as process:
            try:
                return process.communicate()[0]
            finally:
                process.kill()

    def leftovers(self):
        return list(self.temporary.glob("sos-*"))


def descendants(pid):
    return [found for child in child_pids(pid) for found in (child, *descendants(child))]
