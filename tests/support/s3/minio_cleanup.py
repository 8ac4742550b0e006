"""Runs `sos minio cleanup` on a converted volume, and checks what remains."""

from tests.support.faults.points import armed
from tests.support.s3.conversion import Server, fill_small, keys, minio_files, sos, stopped_volume
from tests.support.s3.minio import serve_minio


def cleanup(*arguments, code=0, **variables):
    done = sos("minio", "cleanup", *arguments, **variables)
    assert done.returncode == code, done.stdout + done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout + done.stderr


def killed_cleanup(data, deletions):
    point = armed(f"cleanup.deleted=kill:{deletions}")
    cleanup(data, code=-9, SOS_TEST_MODE="1", SOS_FAILPOINTS=point)


def remaining(data):
    return {str(path.relative_to(data)) for path in minio_files([data]) if not path.is_dir()}


def converted(tmp_path, fill=fill_small):
    (data,) = stopped_volume(tmp_path, fill).drives
    server = Server(tmp_path, [data])
    with server.serving():
        pass
    return server, data


def assert_import_deletes_nothing(directory, s3, data):
    """This MinIO has an empty drive, as after a cleanup."""
    directory.mkdir()
    with serve_minio(directory) as minio:
        for bucket in ("photos", "later"):
            minio.client().create_bucket(Bucket=bucket)
        command = ("import", "--from", minio.endpoint, "--data", data, "--delete", "--yes")
        login = {
            "AWS_ACCESS_KEY_ID": minio.access_key,
            "AWS_SECRET_ACCESS_KEY": minio.secret_key,
        }
        refused = sos(*command, **login)
        assert keys(s3) == ["cat", "cat"]
        assert refused.returncode == 1
        assert "Leave out --delete" in refused.stderr
        done = sos(*command, "--bucket", "later", **login)
        assert done.returncode == 0, done.stdout + done.stderr
