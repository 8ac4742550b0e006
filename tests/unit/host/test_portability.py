"""SOS handles differences between C libraries, file systems, container runtimes and editors."""

import errno
import os
from contextlib import closing

import click
import pytest

from sos.base.errors import StartRefused
from sos.cli.trials.prove import client_tls_context
from sos.host.storage import nowait_read
from sos.host.storage.disk import SystemDisk, preallocate
from sos.host.storage.disk_interface import FileIdentity
from sos.node.startup.launcher import prepare_directory
from tests.support.faults.calls import failing
from tests.support.s3.tls import make_certificate


def test_preallocation_without_fallocate_appends_zeros_and_keeps_the_content(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "posix_fallocate", failing(errno.EOPNOTSUPP))
    path = tmp_path / "file"
    path.write_bytes(b"content")

    with path.open("r+b") as file:
        preallocate(file.fileno(), 0, 3_000_000)
        preallocate(file.fileno(), 2, 100)

    assert path.read_bytes() == b"content".ljust(3_000_000, b"\0")


def test_libc_without_preadv2_reports_a_cache_miss(tmp_path, monkeypatch):
    monkeypatch.setattr(nowait_read, "_preadv2", None)
    path = tmp_path / "file"
    path.write_bytes(b"content")

    with closing(SystemDisk().open(str(path))) as file:
        assert not file.pread_cached(memoryview(bytearray(7)), 0)


@pytest.mark.parametrize(
    ("inode", "birth_ns", "is_same"),
    [(1, 5, True), (1, 0, True), (1, 6, False), (2, 5, False), (2, 0, False)],
)
def test_unknown_birth_time_does_not_make_a_file_a_copy(inode, birth_ns, is_same):
    known, other = FileIdentity(inode=1, birth_ns=5), FileIdentity(inode=inode, birth_ns=birth_ns)

    assert (known.matches(other), other.matches(known)) == (is_same, is_same)


def test_file_system_without_a_size_is_refused_with_the_cause(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((4096, 4096, *[0] * 7, 255)))

    with pytest.raises(StartRefused, match="reports no size"):
        prepare_directory(str(tmp_path))


def test_prove_reads_a_marked_ca_file_and_refuses_an_empty_one(tmp_path):
    certificate, _ = make_certificate(tmp_path)
    ca = tmp_path / "ca.pem"
    ca.write_text(certificate.read_text(), encoding="utf-8-sig")
    assert client_tls_context(str(ca), insecure=False).cert_store_stats()["x509"] == 1

    ca.write_bytes(b"")
    with pytest.raises(click.UsageError, match="no certificates"):
        client_tls_context(str(ca), insecure=False)


@pytest.mark.parametrize("name", [".", "new/data"])
def test_directory_of_another_user_is_refused_with_both_ids(tmp_path, monkeypatch, name):
    owner = tmp_path.stat().st_uid
    monkeypatch.setattr(os, "geteuid", lambda: 12345)
    monkeypatch.setattr(os, "access", lambda *_: False)
    monkeypatch.setattr(os, "mkdir", failing(errno.EACCES))

    with pytest.raises(StartRefused, match=f'chown -R 12345.*user: "{owner}"'):
        prepare_directory(str(tmp_path / name))
