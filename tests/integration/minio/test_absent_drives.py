"""Cleanups and starts of a converted volume whose drives are read-only, unmounted or restored."""

import os
import shutil
import subprocess
from contextlib import contextmanager

from tests.support.cluster.objects import until
from tests.support.faults.capabilities import needs
from tests.support.s3.conversion import (
    Server,
    fill_small,
    keys,
    minio_files,
    sos,
    stopped_volume,
)
from tests.support.s3.minio_cleanup import cleanup, converted, remaining


@contextmanager
def read_only(path):
    subprocess.run(["mount", "--bind", "-o", "ro", path, path], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", path], check=True)


@contextmanager
def unmounted(drive):
    aside = drive.rename(drive.with_name("aside"))
    drive.mkdir()
    yield
    shutil.rmtree(drive)
    aside.rename(drive)


def converted_elsewhere(tmp_path, drive_count=1):
    """Return the server of the new drive, MinIO's drives, and the flags that name those."""
    old = stopped_volume(tmp_path, fill_small, drive_count=drive_count).drives
    flags = [word for drive in old for word in ("--convert-from", drive)]
    (tmp_path / "new").mkdir()
    server = Server(tmp_path, [tmp_path / "new"])
    with server.serving(*flags):
        return server, old, flags


@needs("tmpfs")  # It shows that this user may mount.
def test_cleanup_names_a_read_only_drive_and_changes_nothing(tmp_path):
    server, (old,), flags = converted_elsewhere(tmp_path)
    (new,) = server.drives
    record = new / ".sos/.conversion/record"
    before = minio_files([old]), record.read_bytes()

    for drive in (old, new):
        with read_only(drive):
            refusal = cleanup(new, *flags, code=1)
            assert f"{drive} is mounted read-only" in refusal
            assert "Errno" not in refusal
            assert f"{drive} is mounted read-only" in cleanup(new, *flags, "--dry-run")

    assert (minio_files([old]), record.read_bytes()) == before
    assert "kept 0 items" in cleanup(new, *flags)


def test_former_drives_form_no_empty_store_after_a_cleanup(tmp_path):
    server, old, flags = converted_elsewhere(tmp_path, drive_count=4)
    with unmounted(old[3]):
        assert f"not cleaned {old[3]}:" in cleanup(*server.drives, *flags)
    for _ in range(2):
        assert "not cleaned" not in cleanup(*server.drives, *flags)
    assert [remaining(drive) for drive in old] == [{".sos-converted"}] * 4

    former = Server(tmp_path, old)
    with former.process() as process:
        until(lambda: process.poll() or former.status("/minio/health/live"), "the start ends", 120)
    assert process.returncode == 2
    assert "converted onto other drives" in former.log
    assert [os.listdir(drive) for drive in old] == [[".sos-converted"]] * 4

    subprocess.run(former.advice("rm"), shell=True, check=True)
    with former.serving() as s3:
        assert s3.list_buckets()["Buckets"] == []
    with server.serving(*flags) as s3:
        assert keys(s3) == ["cat", "cat"]


def test_cleanup_names_an_unmounted_drive_and_frees_it_later(tmp_path):
    drives = stopped_volume(tmp_path, fill_small, drive_count=4).drives
    server = Server(tmp_path, drives)
    with server.serving():
        pass
    with unmounted(drives[3]), server.serving():
        for flags in (["--dry-run"], []):
            output = cleanup(*drives, *flags)
            assert output.count(str(drives[3])) == 1, output
            assert "1 drive" in output

    with server.serving() as s3:
        assert "not cleaned" not in cleanup(*drives)
        assert keys(s3) == ["cat", "cat"]
    assert [os.listdir(drive) for drive in drives] == [[".sos"]] * 4


def test_restored_store_does_not_blame_minio(tmp_path):
    server, data = converted(tmp_path)
    with server.serving() as s3:
        s3.put_object(Bucket="photos", Key="later", Body=b"only in SOS")
        saved = sos("backup", "create", tmp_path / "backup", "--data", data, "--no-encryption")
        assert saved.returncode == 0, saved.stderr
    (data / ".sos").rename(tmp_path / "damaged")
    restored = sos("restore", tmp_path / "backup", "--data", data / ".sos")
    assert restored.returncode == 0, restored.stderr

    refusal = server.refusal()

    assert "MinIO has written" not in refusal
    assert "restore" in refusal
    with server.serving("--ignore-minio-writes"):
        assert "MinIO has written" not in server.log
    with server.serving() as s3:
        cleanup(data)
        assert keys(s3) == ["cat", "cat", "later"]
    assert not (data / "photos").exists()
