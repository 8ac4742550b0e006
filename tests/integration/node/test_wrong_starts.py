"""P44: real nodes that start with a wrong clock, which libfaketime gives them."""

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from tests.support.cluster.drives import Machine
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.objects import until
from tests.support.faults.capabilities import needs
from tests.support.s3.raw_client import VERSIONING_ENABLED, Credentials, RawClient

pytestmark = needs("faketime")

ROOT = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
HOUR_S = 3600
DAY_S = 24 * HOUR_S
YEAR_S = 365 * DAY_S
LIFECYCLE = (
    b"<LifecycleConfiguration>"
    b"<Rule><Filter><Prefix>keep</Prefix></Filter><Status>Enabled</Status>"
    b"<Expiration><Days>30</Days></Expiration></Rule>"
    b"<Rule><Filter><Prefix>at-once</Prefix></Filter><Status>Enabled</Status>"
    b"<Expiration><Date>1970-01-02T00:00:00Z</Date></Expiration></Rule>"
    b"</LifecycleConfiguration>"
)
RETENTION = (
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>"
    b"<DefaultRetention><Mode>COMPLIANCE</Mode><Days>7</Days></DefaultRetention>"
    b"</Rule></ObjectLockConfiguration>"
)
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

    def sos(self, *words):
        variables = {**self.variables, "SOS_DATA": f"{self.directory}/d{{1...9}}"}
        command = [sys.executable, "-m", "sos", *words]
        return subprocess.run(command, env=variables, capture_output=True, text=True)

    def succeeds(self, *words):
        done = self.sos(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def request(self, method, path, body=b"", credentials=ROOT, **query):
        with RawClient(host="127.0.0.1", port=self.s3_port, credentials=credentials) as client:
            client.signer.now = time.time() + self.error_s
            pairs = tuple((name.replace("_", "-"), text) for name, text in query.items())
            return client.request(method, path, query=pairs, body=body)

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


@pytest.fixture
def drive_count():
    return 1


@pytest.fixture
def server(tmp_path, drive_count):
    server = Server(tmp_path, drive_count)
    with server.started():
        server.put("/expiring")
        server.put("/expiring", LIFECYCLE, lifecycle="")
        server.put("/expiring/keep-old")
        server.put("/locked")
        server.put("/locked", VERSIONING_ENABLED, versioning="")
        server.put("/locked", RETENTION, object_lock="")
    return server


@pytest.mark.parametrize("drive_count", [1, 3])
def test_start_in_a_later_year_deletes_nothing(server):
    """P44: neither lifecycle, nor a client, nor the operator ends anything by the wrong clock."""
    with server.started():
        version = server.put("/locked/key").header("x-amz-version-id")

    with server.started(10 * YEAR_S):
        assert server.request("DELETE", "/locked/key", versionId=version).status == 403
        assert "ahead of" in server.wait_for_finding("at risk")
        assert "locked" in server.sos("bucket", "delete", "locked", "--force", "--yes").stderr
        server.wait_for_lifecycle()
        assert server.exists("/expiring/keep-old")
        assert server.status()["health"] == "degraded"

    with server.started():
        server.wait_until_clock_is_trusted()
        server.wait_for_lifecycle()
        assert server.exists("/expiring/keep-old")
        assert server.exists("/locked/key")


@pytest.mark.parametrize("is_set_while_running", [False, True])
def test_object_of_a_start_in_an_earlier_year_stays(server, is_set_while_running):
    def check_after_correction():
        server.wait_until_clock_is_trusted()
        server.wait_for_lifecycle()
        assert server.exists("/expiring/keep-new")
        assert server.request("DELETE", "/locked/key", versionId=version).status == 403

    with server.started(-YEAR_S):
        server.put("/expiring/keep-new")
        version = server.put("/locked/key").header("x-amz-version-id")
        assert "behind" in server.wait_for_finding("at risk")
        if is_set_while_running:
            server.set_clock(0)
            check_after_correction()

    with server.started():
        check_after_correction()


def test_operator_ends_the_wait_after_downtime(server):
    with server.started(40 * DAY_S):
        assert "ahead of" in server.wait_for_finding("note")
        server.wait_for_lifecycle()
        assert server.exists("/expiring/keep-old")
        assert server.sos("cluster", "accept-clock").returncode == 2

        assert "forward by 40 days" in server.succeeds("cluster", "accept-clock", "--yes")

        until(lambda: not server.exists("/expiring/keep-old"), "the old object expires", 30)
        assert server.clock_findings() == []
        assert "nothing changed" in server.succeeds("cluster", "accept-clock", "--yes")


def test_history_and_schedule_survive_a_fast_start(server):
    def snapshot_count():
        return server.succeeds("snapshot", "list", "www").count("auto-")

    def next_second():
        """Wait until a new second begins, because history tells only seconds apart."""
        second = int(time.time()) + 1
        until(lambda: time.time() >= second, "the next second", 5)
        return datetime.fromtimestamp(second, UTC).isoformat()

    with server.started():
        server.put("/www")
        server.succeeds("bucket", "history", "www", "--keep", "7d")
        server.succeeds("snapshot", "schedule", "www", "--every", "1h", "--keep", "48")
        until(snapshot_count, "the first scheduled snapshot", 30)

    with server.started(2 * HOUR_S):
        server.put("/www/fast")
        during = next_second()
        until(lambda: snapshot_count() >= 2, "a snapshot under the fast clock", 30)
        count = snapshot_count()

    with server.started():
        until(lambda: snapshot_count() > count, "a snapshot after the correction", 30)
        next_second()
        server.put("/www/report")
        after = next_second()
        server.request("DELETE", "/www/report")

        refused = server.sos("snapshot", "create", "www", "during", "--at", during)
        server.succeeds("snapshot", "create", "www", "after", "--at", after)
        server.succeeds("snapshot", "rollback", "www", "after", "--yes")

        assert refused.returncode == 1
        assert "clock" in refused.stderr
        assert server.exists("/www/report")
        assert server.exists("/www/fast")


def test_backup_of_a_fast_start_has_no_age(server, tmp_path):
    with server.started(YEAR_S):
        server.succeeds("backup", "create", str(tmp_path / "backups"), "--no-encryption")

    with server.started():
        assert "in the future" in server.succeeds("status")
        assert "in the future" in server.sos("doctor").stdout


def test_expired_key_stays_expired_under_a_slow_clock(server):
    def status():
        return server.request("GET", "/expiring", credentials=credentials).status

    with server.started():
        key = json.loads(server.succeeds("key", "create", "--expires", "3s", "--json"))
        credentials = Credentials(access_key=key["access_key"], secret_key=key["secret_key"])
        until(lambda: status() != 200, "the key expires", 30)

    with server.started(-YEAR_S):
        assert "expired" in server.succeeds("key", "list")
        assert status() != 200
        key = json.loads(server.succeeds("key", "create", "--expires", "1h", "--json"))
        credentials = Credentials(access_key=key["access_key"], secret_key=key["secret_key"])
        assert status() == 200

    with server.started():
        assert status() == 200


@pytest.mark.parametrize("error_s", [-YEAR_S, 25 * YEAR_S])
def test_generated_certificate_outlasts_a_wrong_start(tmp_path, error_s):
    server = Server(tmp_path, 1)
    certificate = server.drives[0] / "tls" / "server.pem"
    with server.started(0, "--https"):
        before = certificate.read_bytes()

    with server.started(error_s, "--https"):
        assert certificate.read_bytes() == before


@pytest.mark.parametrize("drive_count", [1, 3])
def test_clock_file_skips_the_wait(server, tmp_path):
    file = tmp_path / "offset"
    with server.started(0, "--test-clock-file", file):
        file.write_text(str(YEAR_S))
        server.error_s = YEAR_S

        until(lambda: server.request("HEAD", "/expiring/keep-old").status == 404, "expiry", 30)
