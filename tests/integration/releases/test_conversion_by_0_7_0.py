"""This build serves, finishes and cleans up the conversions that 0.7.0 made of MinIO's volumes."""

import os

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import RELEASE_0_7_0, checkout
from tests.support.s3.conversion import (
    Server,
    add_identities,
    assert_serves,
    fill_small,
    minio_files,
    rights,
    stopped_volume,
    write_dog,
)
from tests.support.s3.minio import outcome
from tests.support.s3.minio_volumes import fill_rich, record

pytestmark = pytest.mark.timeout(600)


def released_server(directory, written):
    server = Server(directory, written.drives)
    server.tree = checkout(RELEASE_0_7_0, directory)
    return server


def clean_up(server):
    done = server.run("cleanup")
    assert done.returncode == 0, done
    return done.stdout + done.stderr


@pytest.mark.parametrize("drive_count", [1, pytest.param(4, marks=pytest.mark.long)])
def test_converted_volume_is_served_and_cleaned_up(tmp_path, drive_count):
    def fill(store):
        fill_rich(store)
        add_identities(store, tmp_path)

    written = stopped_volume(tmp_path, fill, drive_count=drive_count)
    server = released_server(tmp_path, written)
    before = minio_files(written.drives)
    with server.serving():
        granted = rights(server.store)
    readme = written.drives[0] / ".sos/.conversion/README"
    assert "rm -rf" in readme.read_text()

    server.tree = REPOSITORY
    with server.serving() as s3:
        assert "rm -rf" not in readme.read_text()
        assert minio_files(written.drives) == before
        assert rights(server.store) == granted
        assert outcome(s3.get_object, Bucket="plain", Key="/a0") == "NoSuchKey"
        clean_up(server)
        assert_serves(s3, written)
    for drive in written.drives:
        assert list(drive.glob("[!.]*/*")) == []
        assert (drive / ".minio.sys/format.json").exists()  # An upload is unfinished.
        assert (drive / ".sos/.conversion/version-ids.jsonl").exists()


@pytest.mark.parametrize("point", ["import.stored", "convert.before_finish"])
def test_half_converted_volume_is_finished(tmp_path, point):
    written = stopped_volume(tmp_path, fill_small)
    server = released_server(tmp_path, written)
    server.kill_at(point)

    server.tree = REPOSITORY
    with server.serving() as s3:
        clean_up(server)
        assert_serves(s3, written)
    assert os.listdir(written.drives[0]) == [".sos"]


def test_cleanup_keeps_the_writes_that_0_7_0_ignored(tmp_path):
    def write_notes(store, text):
        store.client().put_object(Bucket="empty", Key="notes", Body=text)

    def fill(store):
        fill_small(store)
        write_notes(store, b"first")

    def write_later(store):
        write_dog(store)
        write_notes(store, b"later")

    server = released_server(tmp_path, stopped_volume(tmp_path, fill))
    with server.serving() as s3:
        served = record(s3)
    (drive,) = stopped_volume(tmp_path, write_later).drives
    with server.serving("--ignore-minio-writes"):
        pass
    ignored = [drive / "photos/dog", drive / "empty/notes"]
    before = minio_files(ignored)

    server.tree = REPOSITORY
    with server.serving() as s3:
        report = clean_up(server)
        assert record(s3) == served
    assert all(folder.name in report for folder in ignored), report
    assert minio_files(ignored) == before
    assert not (drive / "photos/cat").exists()
    assert (drive / ".minio.sys/format.json").exists()


@pytest.mark.long
def test_drive_that_missed_the_end_does_not_repeat_the_conversion(tmp_path):
    written = stopped_volume(tmp_path, fill_small, drive_count=4)
    server = released_server(tmp_path, written)
    server.kill_at("convert.before_finish")
    drive = written.drives[-1]
    away = drive.rename(tmp_path / "away")
    drive.mkdir()
    with server.serving() as s3:
        s3.delete_bucket(Bucket="empty")
        write_dog(server.store)
        served = record(s3)
    drive.rename(tmp_path / "mount-point")
    away.rename(drive)

    server.tree = REPOSITORY
    with server.serving() as s3:
        assert record(s3) == served
