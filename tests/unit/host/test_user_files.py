"""Reading a small file writes nothing to its drive."""

import errno
import os
import sys

import pytest

from sos.host.filesystem import files
from sos.host.filesystem.user_files import read_file

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has O_NOATIME")


def test_read_keeps_the_access_time(tmp_path):
    path = tmp_path / "addresses"
    path.write_bytes(b"content")
    os.utime(path, (1, 2))  # Under `relatime`, a plain read would update this access time.
    assert read_file(str(path)) == b"content"
    assert path.stat().st_atime == 1


def test_file_of_another_user_is_readable(tmp_path, monkeypatch):
    def open_as_another_user(path, flags):
        if flags & os.O_NOATIME:
            raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))
        return os.open(path, flags)

    monkeypatch.setattr(files, "open_file", open_as_another_user)
    path = tmp_path / "addresses"
    path.write_bytes(b"content")
    assert read_file(str(path)) == b"content"
