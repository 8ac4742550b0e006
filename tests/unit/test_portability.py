"""Differences between C libraries and container runtimes do not stop a node."""

import errno
import os

import pytest

from sos.disk import FileIdentity, preallocate
from tests.faults.calls import failing


def test_preallocation_without_fallocate_appends_zeros_and_keeps_the_content(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "posix_fallocate", failing(errno.EOPNOTSUPP))
    path = tmp_path / "file"
    path.write_bytes(b"content")

    with path.open("r+b") as file:
        preallocate(file.fileno(), 0, 3_000_000)
        preallocate(file.fileno(), 2, 100)

    assert path.read_bytes() == b"content".ljust(3_000_000, b"\0")


@pytest.mark.parametrize(
    ("inode", "birth_ns", "is_same"),
    [(1, 5, True), (1, 0, True), (1, 6, False), (2, 5, False), (2, 0, False)],
)
def test_unknown_birth_time_does_not_make_a_file_a_copy(inode, birth_ns, is_same):
    known, other = FileIdentity(inode=1, birth_ns=5), FileIdentity(inode=inode, birth_ns=birth_ns)

    assert (known.matches(other), other.matches(known)) == (is_same, is_same)
