"""This build opens the store and restores the backups that each release wrote."""

import shutil

import pytest

from sos.base.features import LEVEL
from tests.support.cluster import backups
from tests.support.cluster.node_tls import wait_required
from tests.support.cluster.objects import content
from tests.support.cluster.operator import run_process, s3_client
from tests.support.cluster.past_states import call, run_task, state_of
from tests.support.release.fixtures import LEVELS, WAIT_S, Fixture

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
        s3 = s3_client(node)
        backups.succeed(
            "restore", encrypted, "--bucket=basics", "--into=copy", *backups.admin(node)
        )
        assert state_of(s3, "copy") == state_of(s3, "basics")
        check_changes(node, release)
        assert cluster.stop_node(node, deadline_s=WAIT_S) == 0
        verify(node)
