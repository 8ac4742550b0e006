"""`sos minio cleanup` deletes only what the store has."""

import os
import shutil

from tests.support.s3.conversion import (
    Server,
    add_identities,
    assert_serves,
    fill_small,
    keys,
    minio_files,
    sos,
    stopped_volume,
    write_dog,
)
from tests.support.s3.minio import serve_minio
from tests.support.s3.minio_cleanup import (
    assert_import_deletes_nothing,
    cleanup,
    converted,
    killed_cleanup,
    remaining,
)
from tests.support.s3.minio_volumes import fill_rich

FOREIGN = (
    *("notes.txt", "dumps/monday.sql", "My Documents/cv.pdf", "Scans/a.pdf", "minio/config"),
    *("photos/2021/wedding.jpg", "photos/cat/by-hand.txt", "photos/caf\udce9\n.txt"),
    ".minio.sys/config/notes.json",
)


def test_foreign_files_are_named_and_survive_an_interrupted_cleanup(tmp_path):
    (data,) = stopped_volume(tmp_path, fill_small).drives
    for name in FOREIGN:
        (data / name).parent.mkdir(parents=True, exist_ok=True)
        (data / name).write_text("the only copy")
    (data / "photos/my folder").mkdir()
    (data / "photos/shortcut").symlink_to(data / "dumps")
    assert "has finished" in cleanup(data, code=2)
    server = Server(tmp_path, [data])
    with server.serving():
        assert server.log.count("[not MinIO's]") == len(FOREIGN) + 1
        assert "rm -" not in server.log
        before = minio_files([data])
        assert cleanup(data, "--dry-run").count("would keep") == len(FOREIGN) + 1
        assert minio_files([data]) == before
        for deletions in (1, 1, 1, 2):
            killed_cleanup(data, deletions)
    assert "wedding.jpg" in cleanup(data)
    assert remaining(data) == set(FOREIGN)
    assert (data / "photos/my folder").is_dir()
    assert (data / "photos/shortcut/monday.sql").read_text() == "the only copy"
    assert "Deleted 0 files" in cleanup(data)
    with server.serving() as s3:
        assert keys(s3) == ["cat", "cat"]


def test_a_cleanup_follows_no_link(tmp_path):
    _, data = converted(tmp_path)
    (part,) = data.glob("photos/cat/*/part.1")
    part.parent.rename(tmp_path / "outside")
    part.parent.symlink_to(tmp_path / "outside")
    assert "a link" in cleanup(data)
    assert part.exists()


def test_later_writes_of_minio_are_kept_and_minio_still_serves_them(tmp_path):
    server, data = converted(tmp_path)
    with serve_minio(tmp_path, drives=[data]):
        assert "MinIO is running" in cleanup(data, code=2)
    stopped_volume(tmp_path, write_dog)
    assert "MinIO has written" in cleanup(data, code=2)
    with server.serving("--ignore-minio-writes") as s3:
        assert "photos/dog" in cleanup(data)
        assert keys(s3) == ["cat", "cat"]
    served = stopped_volume(tmp_path, lambda _: None).served
    assert [version.key for version in served["photos"]] == ["dog"]
    with server.serving() as s3:  # The deletions are not taken for writes of MinIO.
        assert sos("import", "--from", data, "--data", data, "--delete").returncode == 1
        assert keys(s3) == ["cat", "cat"]
    stopped_volume(tmp_path, write_dog)
    assert "`mv" not in server.refusal()


def test_an_import_from_an_emptied_minio_deletes_no_converted_object(tmp_path):
    server, data = converted(tmp_path)
    with server.serving() as s3:
        assert_import_deletes_nothing(tmp_path / "first", s3, data)
        for flags in (["--dry-run"], []):
            assert "take a new backup" not in cleanup(data, *flags)
        saved = sos("backup", "create", tmp_path / "backup", "--data", data, "--no-encryption")
        assert saved.returncode == 0, saved.stderr

    restored = tmp_path / "restored"
    done = sos("restore", tmp_path / "backup", "--data", restored)
    assert done.returncode == 0, done.stderr
    with Server(tmp_path, [restored]).serving() as s3:
        assert_import_deletes_nothing(tmp_path / "second", s3, restored)


def test_nothing_is_deleted_while_the_store_lacks_its_data(tmp_path):
    server, data = converted(tmp_path)
    before = minio_files([data])
    blobs = (path for path in (data / ".sos/blobs").rglob("*") if path.is_file())
    with max(blobs, key=os.path.getsize).open("r+b") as blob:
        blob.write(b"oops")
    assert "damaged or incomplete" in cleanup(data, code=1)
    with server.serving():
        assert "cannot read some objects" in cleanup(data, code=1)
    for path in (data / ".sos").glob("[!.]*"):  # `rm -rf .sos/*` leaves the conversion's files.
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    with server.serving():
        assert "Deleted 0 files" in cleanup(data)
    assert minio_files([data]) == before


def test_a_volume_that_was_wholly_carried_is_wholly_freed(tmp_path):
    def fill(store):
        fill_rich(store)
        add_identities(store, tmp_path)
        s3 = store.client()
        upload = {"Bucket": "plain", "Key": "parts/unfinished"}
        (found,) = s3.list_multipart_uploads(Bucket="plain", Prefix=upload["Key"])["Uploads"]
        s3.abort_multipart_upload(**upload, UploadId=found["UploadId"])

    server, data = converted(tmp_path, fill)
    written = stopped_volume(tmp_path, lambda _: None)  # MinIO only reads.
    with server.serving() as s3:
        listed = cleanup(data)
        assert os.listdir(data) == [".sos"], listed
        assert_serves(s3, written)


def test_a_volume_in_fs_mode_keeps_the_files_that_changed_since(tmp_path):
    data = tmp_path / "data"
    for name in (".minio.sys/format.json", "texts/a/same.txt", "texts/edited.txt"):
        (data / name).parent.mkdir(parents=True, exist_ok=True)
        (data / name).write_text('{"version": "1", "format": "fs"}')
        os.utime(data / name, (1e9, 1e9))
    with Server(tmp_path, [data]).serving() as s3:
        (data / "texts/edited.txt").write_text('{"version": "2", "format": "fs"}')
        os.utime(data / "texts/edited.txt", (1e9, 1e9))
        cleanup(data)
        assert s3.list_objects_v2(Bucket="texts")["KeyCount"] == 2
    assert remaining(data) == {".minio.sys/format.json", "texts/edited.txt"}
    assert not (data / "texts/a").exists()
