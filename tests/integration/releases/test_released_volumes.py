"""This build serves, finishes and cleans up the volumes that releases have converted."""

import os

import pytest

from tests.support.cluster.objects import until
from tests.support.release.fixtures import WAIT_S, Fixture
from tests.support.s3.conversion import (
    LOCAL_KEYS,
    Server,
    assert_serves,
    keys,
    mc,
    minio_files,
    named_keys,
    rights,
    sos,
    working_keys,
)
from tests.support.s3.minio import outcome
from tests.support.s3.minio_cleanup import (
    assert_import_deletes_nothing,
    cleanup,
    killed_cleanup,
    remaining,
)
from tests.support.s3.minio_volumes import Served, Written, record

pytestmark = pytest.mark.timeout(600)

POINTS = ["import.stored", "convert.before_finish"]
LDAP = {"MINIO_IDENTITY_LDAP_SERVER_ADDR": "127.0.0.1:1"}
ETCD = {"MINIO_ETCD_ENDPOINTS": "http://127.0.0.1:1"}


class Volume(Server):
    """The server of an unpacked volume. ``written`` has what MinIO or the release served."""

    def __init__(self, name, directory):
        fixture = Fixture(name, directory)
        self.manifest = fixture.manifest
        super().__init__(directory, [directory / drive for drive in self.manifest["drives"]])
        self.variables = fixture.move_drives(self.port + 2)
        served = {
            bucket: [Served(**row) for row in rows]
            for bucket, rows in self.manifest.get("served", {}).items()
        }
        self.written = Written(drives=self.drives, served=served, store=self.store)

    def clean_up(self):
        done = self.run("cleanup")
        assert done.returncode == 0, done
        return done.stdout + done.stderr


@pytest.mark.parametrize(
    "name", ["0.7.0-volume", pytest.param("0.7.0-volume-4", marks=pytest.mark.long)]
)
def test_converted_volume_is_served_and_cleaned_up(tmp_path, name):
    volume = Volume(name, tmp_path)
    before = minio_files(volume.drives)
    readme = volume.drives[0] / ".sos/.conversion/README"
    assert "rm -rf" in readme.read_text()

    with volume.serving() as s3:
        assert "rm -rf" not in readme.read_text()
        assert minio_files(volume.drives) == before
        assert rights(volume.store) == volume.manifest["rights"]
        assert outcome(s3.get_object, Bucket="plain", Key="/a0") == "NoSuchKey"
        volume.clean_up()
        assert_serves(s3, volume.written)
    for drive in volume.drives:
        assert list(drive.glob("[!.]*/*")) == []
        assert (drive / ".minio.sys/format.json").exists()  # An upload is unfinished.
        assert (drive / ".sos/.conversion/version-ids.jsonl").exists()


@pytest.mark.parametrize("variant", ["carried", *POINTS])
def test_finished_or_half_converted_volume_is_wholly_freed(tmp_path, variant):
    volume = Volume(f"0.7.0-volume-{variant}", tmp_path)
    with volume.serving() as s3:
        volume.clean_up()
        assert_serves(s3, volume.written)
    assert os.listdir(volume.drives[0]) == [".sos"]


def test_cleanup_keeps_the_writes_that_0_7_0_ignored(tmp_path):
    volume = Volume("0.7.0-volume-ignored", tmp_path)
    (drive,) = volume.drives
    ignored = [drive / "photos/dog", drive / "empty/notes"]
    before = minio_files(ignored)

    with volume.serving() as s3:
        report = volume.clean_up()
        assert record(s3) == volume.written.served
    assert all(folder.name in report for folder in ignored), report
    assert minio_files(ignored) == before
    assert not (drive / "photos/cat").exists()
    assert (drive / ".minio.sys/format.json").exists()


def test_volume_without_a_manifest_is_compared_with_the_store(tmp_path):
    volume = Volume("0.7.0-volume-changed", tmp_path)
    (data,) = volume.drives
    assert "start `sos minio server`" in cleanup(data, code=2)

    with volume.serving():
        killed_cleanup(data, 1)
        listed = cleanup(data)

    assert sorted(os.listdir(data / "plain")) == ["deleted", "new-in-minio", "new-in-sos", "tagged"]
    assert all(path in listed for path in remaining(data) if path.startswith("plain/"))
    assert (data / ".minio.sys/format.json").exists()


@pytest.mark.long
@pytest.mark.parametrize("point", POINTS)
def test_drive_that_missed_the_end_does_not_repeat_the_conversion(tmp_path, point):
    volume = Volume(f"0.7.0-volume-4-{point}", tmp_path)
    results = volume.drives[-1] / ".sos/.conversion"
    with volume.serving() as s3:
        assert record(s3) == volume.written.served
        until((results / "README").exists, "the drive has the results", WAIT_S)
    assert "to convert" not in volume.log
    assert (results / "version-ids.jsonl").read_text().count("\n") == 2


def test_import_from_an_emptied_minio_deletes_nothing_that_0_7_0_converted(tmp_path):
    volume = Volume("0.7.0-volume-small", tmp_path)
    (data,) = volume.drives
    with volume.serving() as s3:
        assert_import_deletes_nothing(tmp_path / "first", s3, data)
        for flags in (["--dry-run"], []):
            assert "take a new backup" in cleanup(data, *flags)
        saved = sos("backup", "create", tmp_path / "backup", "--data", data, "--no-encryption")
        assert saved.returncode == 0, saved.stderr

    restored = tmp_path / "restored"
    done = sos("restore", tmp_path / "backup", "--data", restored)
    assert done.returncode == 0, done.stderr
    with Server(tmp_path, [restored]).serving() as s3:
        assert_import_deletes_nothing(tmp_path / "second", s3, restored)


def test_volume_of_0_8_0_is_cleaned_up_by_its_manifest(tmp_path):
    volume = Volume("0.8.0-volume-small", tmp_path)
    (data,) = volume.drives

    volume.clean_up()  # Without a manifest, this would need a running store.

    assert os.listdir(data) == [".sos"]
    with volume.serving() as s3:
        assert keys(s3) == ["cat", "cat"]
        assert s3.head_object(Bucket="photos", Key="/cat")["ContentLength"] == 1
        assert_import_deletes_nothing(tmp_path / "emptied", s3, data)


@pytest.mark.parametrize(
    "name", ["0.8.0-volume-ldap", pytest.param("0.8.0-volume-4-ldap", marks=pytest.mark.long)]
)
def test_doctor_names_converted_keys_until_they_are_disabled(tmp_path, name):
    """0.8.0 did not read LDAP's variables."""
    volume = Volume(name, tmp_path)
    with volume.serving():
        assert named_keys(volume) == set()
    with volume.serving(**ETCD):
        assert named_keys(volume) == LOCAL_KEYS
    with volume.serving(**LDAP):
        assert named_keys(volume) == {"ann", "of-ann"}
        assert working_keys(volume.store) == LOCAL_KEYS
        mc(volume.store, tmp_path, "mc admin user add store ann another-secret")
        assert named_keys(volume) == {"of-ann"}
        mc(volume.store, tmp_path, "mc admin user disable store ann")
        assert named_keys(volume) == set()


def test_interrupted_conversion_continues_without_the_stored_region(tmp_path):
    volume = Volume("0.8.0-volume-region", tmp_path)
    plan = volume.run("plan")
    assert plan.returncode == 0, plan.stdout
    assert "is not carried over: 'site'" in plan.stdout
    volume.kill_at("convert.before_finish")
    with volume.serving() as s3:
        assert "is not carried over: 'site'" in volume.log
        assert not s3.get_bucket_location(Bucket="texts")["LocationConstraint"]

    plan = volume.run("plan").stdout
    assert "what a new conversion would do" in plan
    assert "'site'" not in plan
