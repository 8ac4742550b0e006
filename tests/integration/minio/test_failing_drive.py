"""A start that cannot read a converted volume's store blames the disk, and changes nothing."""

import os

import pytest

from sos.base.errors import EXIT_DISK
from sos.config.drive_paths import CONVERSION_NAME, CONVERSION_RECORD, RECORD_NAME, STORE_NAME
from tests.support.faults.capabilities import needs
from tests.support.faults.strace import only_path
from tests.support.s3.minio_cleanup import cleanup, converted

pytestmark = needs("strace")
NAMES = ("", "identity", RECORD_NAME, CONVERSION_NAME, CONVERSION_RECORD)


def failing_reads(store, when):
    """Return a command prefix under which these lookups and opens in the store fail."""
    paths = [word for name in NAMES for word in only_path(store, name)]
    rule = ("-e", "trace=%%stat,openat", "-e", f"inject=%%stat,openat:error=EIO:when={when}")
    return ("strace", "-D", "-f", "--seccomp-bpf", "-o", os.devnull, *paths, *rule)


@pytest.mark.parametrize("is_cleaned", [False, True])
def test_a_disk_error_is_not_taken_for_a_volume_without_a_store(tmp_path, is_cleaned):
    server, data = converted(tmp_path)
    with server.serving() as s3:
        s3.put_object(Bucket="photos", Key="cat", Body=b"later")
    if is_cleaned:
        cleanup(data)
    before = set(data.iterdir())

    for when in ("1..2", "1+"):  # The error ends during the start, or it lasts.
        server.prefix = failing_reads(data / STORE_NAME, when)
        with server.process() as process:
            assert process.wait(timeout=60) == EXIT_DISK, server.log
        (line,) = server.log.splitlines()
        assert "its disk fails with I/O errors" in line

    assert set(data.iterdir()) == before
    server.prefix = ()
    with server.serving() as s3:
        assert s3.get_object(Bucket="photos", Key="cat")["Body"].read() == b"later"
