"""This build opens the store and restores the backups that each release wrote."""

import shutil
from contextlib import closing
from http.client import HTTPConnection

import pytest

from sos.base.features import LEVEL, LEVEL_TRUSTED_TIME
from tests.support.cluster import backups
from tests.support.cluster.node_tls import wait_required
from tests.support.cluster.nodes import free_ports
from tests.support.cluster.objects import content
from tests.support.cluster.operator import error_code, refusal, run_json, run_process, s3_client
from tests.support.cluster.past_states import call, run_task, state_of
from tests.support.release.fixtures import LEVELS, WAIT_S, Fixture, Questioner

pytestmark = pytest.mark.timeout(300)


def since(release):
    return [name for name, level in LEVELS.items() if level >= LEVELS[release]]


def without_passphrase(*words):
    done = run_process([*map(str, words)])
    assert done.returncode == 0, done


def verify(node):
    assert backups.succeed("verify", node.data)["clean"]


def check_changes(node, release):
    """Write new objects, and change the records that the release stored."""
    s3 = s3_client(node)
    before = state_of(s3, "basics")["blob"]
    s3.rename_object(Bucket="basics", Key="renamed", RenameSource="basics/blob")
    assert state_of(s3, "basics")["renamed"] == before
    for key, size in (("inline", 50_000), ("blob", 10), ("new", 50_000)):
        s3.put_object(Bucket="basics", Key=key, Body=content(key, size))
        assert s3.get_object(Bucket="basics", Key=key)["Body"].read() == content(key, size)
    if release in since("0.2.0"):
        upload = {"Bucket": "data-plain", "Key": "unfinished"}
        (row,) = s3.list_multipart_uploads(Bucket="data-plain")["Uploads"]
        (part,) = s3.list_parts(**upload, UploadId=row["UploadId"])["Parts"]
        parts = {"Parts": [{name: part[name] for name in ("PartNumber", "ETag", "ChecksumCRC32")}]}
        s3.complete_multipart_upload(**upload, UploadId=row["UploadId"], MultipartUpload=parts)
        completed = s3.get_object(**upload, ChecksumMode="ENABLED")
        assert len(completed["Body"].read()) == part["Size"]
        assert completed["ChecksumCRC32"] == part["ChecksumCRC32"]
    if release in since("0.6.0"):
        first = state_of(s3, "past-fork")
        assert state_of(s3, "past") != first
        run_task(node, "past", "snapshot=first&sos-rollback=")
        call(node, "DELETE", "past", "name=first&sos-snapshots=")
        assert state_of(s3, "past") == state_of(s3, "past-fork") == first


def check_promotion(fixture, node, release):
    """Promote the mirror, whose source no longer exists."""
    run_json(node, "mirror", "promote", "pulled", "--yes", "--timeout=1s")
    s3 = s3_client(node)
    assert s3.get_bucket_versioning(Bucket="pulled")["Status"] == "Enabled"
    s3.put_object(Bucket="pulled", Key="promoted")
    if release in since("0.7.0"):  # 0.6.0 did not mirror Denies.
        user = s3_client(node, *fixture.manifest["credentials"]["app"])
        assert user.get_object(Bucket="pulled", Key="open")["Body"].read()
        assert error_code(user.get_object, Bucket="pulled", Key="secret") == "AccessDenied"


def test_last_release_has_a_fixture():
    assert max(LEVELS.values()) >= LEVEL - 1


@pytest.mark.parametrize("release", LEVELS)
def test_store_opens_whole(tmp_path, release):
    fixture = Fixture(release, tmp_path)
    with fixture.cluster() as cluster:
        (node,) = cluster.nodes
        verify(node)

        cluster.start(ready_s=WAIT_S)

        fixture.check(node)
        wait_required(cluster)  # Stores of 0.3.0 and older have no TLS state.
        check_changes(node, release)
        if release in since("0.6.0"):
            check_promotion(fixture, node, release)
        assert node.status()["level"] == LEVEL_TRUSTED_TIME
        assert cluster.stop_node(node, deadline_s=WAIT_S) == 0
        verify(node)


@pytest.mark.parametrize("release", since("0.4.0"))
def test_backup_is_restored_whole(tmp_path, release):
    fixture = Fixture(release, tmp_path)
    backup, encrypted = tmp_path / "backup", tmp_path / "encrypted-backup"
    with fixture.cluster() as cluster:
        (node,) = cluster.nodes
        shutil.rmtree(node.data)
        without_passphrase("backup", "verify", backup)

        without_passphrase("restore", backup, "--data", node.data, "--name", node.name)
        cluster.start(ready_s=WAIT_S)

        # A restore ends all sessions, and starts a new feed.
        fixture.check(node, *fixture.manifest["answers"].keys() - {"sessions", "feed"})
        if release in since("0.6.0"):
            with Questioner(node, fixture.manifest["credentials"]) as questioner:
                for question, _ in fixture.manifest["answers"]["sessions"]:
                    assert questioner.ask(question) == "InvalidToken"
            assert [row["state"] for row in run_json(node, "mirror", "list")] == ["paused"]
        s3 = s3_client(node)
        backups.succeed(
            "restore", encrypted, "--bucket=basics", "--into=copy", *backups.admin(node)
        )
        assert state_of(s3, "copy") == state_of(s3, "basics")
        check_changes(node, release)
        assert node.status()["level"] == LEVEL_TRUSTED_TIME
        assert cluster.stop_node(node, deadline_s=WAIT_S) == 0
        verify(node)


def test_check_notices_a_changed_object(tmp_path):
    fixture = Fixture("0.1.0", tmp_path)
    with fixture.serving() as node:
        s3_client(node).put_object(Bucket="basics", Key="blob", Body=b"other")
        with pytest.raises(AssertionError, match="/Body was"):
            fixture.check(node)


@pytest.mark.parametrize("release", ["0.8.0", "0.9.0"])
@pytest.mark.long
def test_store_serves_after_any_downtime(tmp_path, release):
    """The other tests set the clock back. This one meets the fixture at its real age."""
    with Fixture(release, tmp_path).serving(at_own_time=False) as node:
        check_changes(node, "0.1.0")
        assert state_of(s3_client(node), "past-fork")["small"][2] == {"seed": "first"}


@pytest.mark.parametrize("release", since("0.7.0"))
@pytest.mark.long_except("0.8.0")
def test_website_stays_pinned(tmp_path, release):
    def get(path):
        with closing(HTTPConnection("127.0.0.1", port, timeout=WAIT_S)) as connection:
            connection.request("GET", path, headers={"Host": f"site.localhost:{port}"})
            response = connection.getresponse()
            return response.status, response.getheader("Location", response.read().decode())

    def deploy(snapshot, caller):
        access_key, secret_key = fixture.manifest["credentials"][caller]
        keys = {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}
        words = ("bucket", "website", "site", "--snapshot", snapshot, *backups.admin(node))
        return run_process(words, **keys).returncode

    fixture, (port,) = Fixture(release, tmp_path), free_ports(1)
    flags = ("--website", f"127.0.0.1:{port}", "--website-domain", "localhost")
    with fixture.serving(*flags, at_own_time=False) as node:
        assert (get("/"), get("/absent")) == ((200, "v2"), (404, "missing"))
        assert "website" in refusal(node, "snapshot", "delete", "site", "v2", "--yes")
        if release in since("0.8.0"):  # A deployer may return only to an earlier release.
            assert get("/moved") == (301, "/index.html")
            assert (deploy("private", "deployer"), deploy("v1", "deployer")) == (1, 0)
        else:
            assert deploy("v1", "root") == 0
        call(node, "DELETE", "site", "name=v2&sos-snapshots=")
        assert get("/") == (200, "v1")
