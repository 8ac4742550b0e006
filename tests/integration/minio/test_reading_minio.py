"""The cleanup and the conversion notice a hidden MinIO that only serves reads."""

import threading
from contextlib import contextmanager

import pytest

from tests.support.s3.conversion import Server, backdate, fill_small, stopped_volume
from tests.support.s3.minio import outcome, serve_minio
from tests.support.s3.minio_volumes import NEWEST, RELEASES, program

pytestmark = pytest.mark.timeout(600)


@contextmanager
def reading_minio(directory, drives, release, settings):
    """Under another name, the process is as hidden from SOS as in another PID namespace."""
    alias = directory / "storage"
    alias.symlink_to(program(release))
    stop = threading.Event()
    with serve_minio(directory, settings, program=alias, drives=drives) as store:
        s3 = store.client()

        def read():
            while not stop.wait(0.5):
                outcome(s3.get_object, Bucket="photos", Key="cat")

        reader = threading.Thread(target=read)
        reader.start()
        try:
            yield s3
        finally:
            stop.set()
            reader.join()


@pytest.mark.long_except(NEWEST)
@pytest.mark.parametrize("release", RELEASES)
def test_cleanup_deletes_nothing_while_minio_serves_reads(tmp_path, release):
    (drive,) = stopped_volume(tmp_path, fill_small, release).drives
    server = Server(tmp_path, [drive])
    layout = drive / ".minio.sys/format.json"
    with server.serving():
        # The cleanup lacks this variable, with which MinIO is silent for many minutes.
        with reading_minio(tmp_path, [drive], release, {"MINIO_SCANNER_SPEED": "slowest"}) as s3:
            s3.head_object(Bucket="photos", Key="cat")
            backdate(tmp_path, 600)
            modified_ns = layout.stat().st_mtime_ns
            refused = server.run("cleanup")
            assert refused.returncode == 2, refused
            assert "MinIO is running on this volume" in refused.stderr
            assert outcome(s3.get_object, Bucket="photos", Key="cat") == "ok"
            assert layout.stat().st_mtime_ns == modified_ns
        backdate(tmp_path, 600)
        done = server.run("cleanup")
    assert done.returncode == 0, done
    assert "of 17 seconds" in done.stderr
    assert not layout.exists()


def test_conversion_does_not_finish_while_minio_serves_reads(tmp_path):
    (drive,) = stopped_volume(tmp_path, fill_small).drives
    server = Server(tmp_path, [drive])
    with reading_minio(tmp_path, [drive], NEWEST, {"MINIO_SCANNER_SPEED": "slowest"}):
        assert "MinIO is running on this volume" in server.refusal()
    assert not (drive / ".sos/.conversion/README").exists()
