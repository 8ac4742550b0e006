"""The real commands of one store, and the checks of what they report."""

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress

from tests.chaos.drives.model import Model
from tests.support.cluster.drives import Machine, children
from tests.support.cluster.fork_server import FORK_SERVERS

WAIT_S = 120
_STALE_S = 30  # For this long, status may be better than the facts.
_POLL_S = 1.5
_PATHS_MAX = 9


def eventually(problems):
    """Wait until ``problems`` yields nothing."""
    end = time.monotonic() + WAIT_S
    while found := list(problems()):
        assert time.monotonic() < end, f"after {WAIT_S} s: " + "\n".join(found)
        time.sleep(_POLL_S)


class Store:
    def __init__(self, directory):
        self.model, self.machine = Model(), Machine(directory, _PATHS_MAX)
        del self.machine.variables["SOS_ALLOW_SHARED_DISKS"]
        self.machine.variables["SOS_TEST_UNLINK_DELAY_S"] = "1"
        self._process = None

    def start(self):
        self.model.retired.clear()
        command = [sys.executable, "-m", "sos", "serve", *self.model.drives]
        with self.machine.log.open("a") as log:
            self._process = subprocess.Popen(
                command, env=self.machine.variables, stdout=log, stderr=log
            )
        eventually(lambda: () if self.status().get("ready") else ["the store is not ready"])

    def stop(self):
        self._process.terminate()
        assert (code := self._process.wait(WAIT_S)) == 0, f"`sos serve` exited with {code}"

    def kill(self):
        """Kill all processes of the store."""
        ids = [self._process.pid]
        for pid in ids:
            with suppress(OSError):
                os.kill(pid, signal.SIGSTOP)
                ids.extend(children(pid).values())
        for pid in ids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self._process.wait()

    def run(self, *words):
        """Run a command that must succeed, and return its output."""
        return _output(self.machine.sos(*words), 0)

    def run_offline(self, *words):
        """Run a command with the settings of `sos serve`."""
        return _output(FORK_SERVERS.run(*words, variables=self.machine.variables), 0)

    def status(self):
        return json.loads(self._report("status").stdout or "{}")

    def findings(self):
        """Return doctor's findings without the notes."""
        done = self._report("doctor")
        found = [one for one in json.loads(done.stdout) if one["severity"] != "note"]
        _output(done, 1 if found else 0)
        return [one for one in found if not self._is_about_load(one)]

    def _is_about_load(self, finding):
        """The drives are emulated, so on a busy machine a working drive really is slow."""
        is_working = any(str(path) in finding["what"] for path in self.model.working)
        return is_working and finding["code"] == "disk-is-slow"

    def _report(self, command):
        assert self._process.poll() is None, f"`sos serve` exited with {self._process.returncode}"
        done = self.machine.sos(command, "--json")
        assert "Traceback" not in done.stderr, done.stderr
        (self.machine.directory / f"{command}.json").write_text(done.stdout or done.stderr)
        return done

    def check_status(self, *, is_full=False, is_exact=True):
        """P27: status is soon no better than the drives, and in the end describes them exactly."""
        true_at = time.monotonic()

        def problems():
            nonlocal true_at
            status, facts = self.status(), self.model.facts()
            if untrue := list(self.model.overstatements(status, facts)):
                assert time.monotonic() - true_at < _STALE_S, "\n".join(untrue)
                return untrue
            true_at = time.monotonic()
            if not status:
                return ["status does not answer"]
            return self.model.differences(status, facts, is_full=is_full) if is_exact else ()

        eventually(problems)

    def check_redundancy(self):
        """Doctor's exit code 0 says that a drive may be taken out, so it must be true at once."""
        facts = self.model.facts()
        is_redundant = len(self.model.drives) == 1 or all(facts.tolerance().values())
        assert is_redundant, (
            f"doctor exits with 0, but no drive may fail: {facts.tolerance()}, "
            f"{next(facts.shortfalls(), 'all files are there')}"
        )


def _output(done, exit_code):
    problem = f"{done.args} exited with {done.returncode}: {done.stdout}{done.stderr}"
    assert done.returncode == exit_code, problem
    assert "Traceback" not in done.stderr, problem
    return done.stdout
