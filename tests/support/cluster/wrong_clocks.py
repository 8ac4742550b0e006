"""A server whose clock is wrong, by libfaketime."""

import json
import os
import subprocess
import sys
import time
from base64 import b64encode
from contextlib import contextmanager
from hashlib import md5

from tests.support.cluster.drives import Machine
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.objects import until
from tests.support.s3.raw_client import Credentials, RawClient

ROOT = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
# Under libfaketime 0.9.10, Python's sleep until a monotonic time fails with EINVAL.
SLEEP_WITHOUT_A_CLOCK = "import select, time; time.sleep = lambda s: select.select([], [], [], s)"


class Server(Machine):
    """A machine whose nodes, commands and clients all see the same wrong clock."""

    def __init__(self, directory, drive_count):
        super().__init__(directory, drive_count)
        self.error_s = 0
        self.variables |= {
            "SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY,
            "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
            "SOS_TEST_SWEEP_PERIOD_S": "0.01",  # Lifecycle rules are applied every 60 periods.
            "LD_PRELOAD": _library(),
            "FAKETIME_TIMESTAMP_FILE": str(directory / "clock"),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # It makes Python's threads spin.
            "NO_FAKE_STAT": "1",
            "PYTHONPATH": str(directory),
        }
        (directory / "sitecustomize.py").write_text(SLEEP_WITHOUT_A_CLOCK)

    def set_clock(self, error_s):
        (self.directory / "clock.new").write_text(f"{error_s:+}\n")
        os.rename(self.directory / "clock.new", self.directory / "clock")
        self.error_s = error_s

    @contextmanager
    def started(self, error_s=0, *flags):
        self.set_clock(error_s)
        with self.running("serve", *self.drives, *flags):
            self.wait_ready(len(self.drives))
            yield

    def sos(self, *words, stdin=None):
        variables = {**self.variables, "SOS_DATA": f"{self.directory}/d{{1...9}}"}
        command = [sys.executable, "-m", "sos", *words]
        return subprocess.run(command, env=variables, stdin=stdin, capture_output=True, text=True)

    def answering(self, typed, *words):
        """Run a command whose input is a terminal."""
        keyboard, terminal = os.openpty()
        with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:
            keys.write(typed.encode())
            return self.sos(*words, stdin=stdin)

    def succeeds(self, *words):
        done = self.sos(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def request(self, method, path, body=b"", credentials=ROOT, **query):
        with RawClient(host="127.0.0.1", port=self.s3_port, credentials=credentials) as client:
            client.signer.now = time.time() + self.error_s
            pairs = tuple((name.replace("_", "-"), text) for name, text in query.items())
            headers = {"content-md5": b64encode(md5(body).digest()).decode()} if body else None
            return client.request(method, path, query=pairs, headers=headers, body=body)

    def put(self, path, body=b"", **query):
        response = self.request("PUT", path, body, **query)
        assert response.status == 200, response.body
        return response

    def exists(self, path):
        return self.request("HEAD", path).status == 200

    def wait_for_lifecycle(self):
        """An object that is due at once shows that a whole scan has passed."""
        for _ in range(2):
            self.put("/expiring/at-once")
            until(lambda: not self.exists("/expiring/at-once"), "a lifecycle scan", 30)

    def clock_findings(self):
        findings = json.loads(self.sos("doctor", "--json").stdout)
        return [finding for finding in findings if finding["code"] == "clock-has-jumped"]

    def wait_for_finding(self, severity):
        finding = until(self.clock_findings, "doctor names the clock", 30)[0]
        assert finding["severity"] == severity
        return finding["what"]

    def wait_until_clock_is_trusted(self):
        until(lambda: not self.clock_findings(), "doctor no longer names the clock", 30)


def _library():
    done = subprocess.run(
        ["faketime", "-m", "-f", "+0", "printenv", "LD_PRELOAD"],
        capture_output=True,
        text=True,
        check=True,
    )
    return done.stdout.strip()
