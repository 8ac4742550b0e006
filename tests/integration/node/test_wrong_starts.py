"""P44: real nodes that start with a wrong clock, which libfaketime gives them."""

import json
import time
from datetime import UTC, datetime

import pytest

from tests.support.cluster.objects import until
from tests.support.cluster.wrong_clocks import Server
from tests.support.faults.capabilities import needs
from tests.support.s3.raw_client import VERSIONING_ENABLED, Credentials

pytestmark = needs("faketime")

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


def retention(from_now_s):
    until = datetime.fromtimestamp(time.time() + from_now_s, UTC)
    return (
        "<Retention><Mode>COMPLIANCE</Mode>"
        f"<RetainUntilDate>{until:%Y-%m-%dT%H:%M:%SZ}</RetainUntilDate></Retention>"
    ).encode()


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
        for refused in (
            server.request("PUT", "/locked/new"),
            server.request("POST", "/locked/new", uploads=""),
            server.request("PUT", "/locked/key", retention(11 * YEAR_S), retention=""),
        ):
            assert refused.status == 503
            assert b"trusted time" in refused.body
        refused = server.request("DELETE", "/locked/key", versionId=version)
        assert refused.status == 403
        assert b"trusted time" in refused.body
        entry = f"<Delete><Object><Key>key</Key><VersionId>{version}</VersionId></Object></Delete>"
        assert b"trusted time" in server.request("POST", "/locked", entry.encode(), delete="").body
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
        refused = server.request("DELETE", "/locked/key", versionId=version)
        assert refused.status == 403
        assert b"trusted time" not in refused.body
        server.put("/locked/new")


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
        refused = server.request("PUT", "/locked/key", retention(-DAY_S), retention="")
        assert refused.status == 400
        assert b"trusted time" in refused.body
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


def test_operator_confirms_a_pause(server):
    def accept(*flags):
        return server.sos("cluster", "accept-clock", *flags)

    with server.started():
        server.succeeds("bucket", "history", "expiring", "--keep", "10d")
        server.put("/expiring/other")
        version = server.put("/locked/key").header("x-amz-version-id")
        server.put("/locked/held")
        server.put("/locked/held", retention(YEAR_S), retention="")
        server.set_clock(40 * DAY_S)
        until(lambda: server.exists("/locked/key"), "the gateway sees the new time", 30)
        server.wait_for_finding("note")

        accepted = accept("--yes").stdout
        server.wait_for_lifecycle()
        refused = server.request("DELETE", "/locked/key", versionId=version)
        assert refused.status == 403
        assert b"trusted time" in refused.body
        assert server.exists("/expiring/keep-old")
        [jump] = json.loads(accept("--dry-run", "--json").stdout)["jumps"]
        assert (jump["due"]["locks"], jump["due"]["versions"]) == (1, 1)
        assert jump["due"]["history_states"] > 0
        assert jump["id"] in accepted
        assert "40 days" in server.wait_for_finding("note")
        assert "40 days" in server.succeeds("status")
        assert accept("--yes", "--confirm-downtime", "1+1").returncode == 1
        assert jump["id"] in server.answering("y\nn\n", "cluster", "accept-clock").stdout
        assert server.request("DELETE", "/locked/key", versionId=version).status == 403

        assert accept("--yes", "--confirm-downtime", jump["id"]).returncode == 0

        assert server.request("DELETE", "/locked/key", versionId=version).status == 204
        until(lambda: not server.exists("/expiring/keep-old"), "the old object expires", 30)

        server.set_clock(41 * DAY_S)
        server.wait_for_finding("note")
        assert "confirmed" in server.answering("y\ny\n", "cluster", "accept-clock").stdout
        assert server.clock_findings() == []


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
        assert b"trusted time" in server.request("GET", "/expiring", credentials=credentials).body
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
