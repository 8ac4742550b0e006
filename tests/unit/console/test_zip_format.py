"""The archives of the console's zip downloads, as other programs read them."""

import asyncio
import shutil
import subprocess
import zipfile
from contextlib import closing
from datetime import UTC, datetime

import pytest

from sos.console import zip_format

TIME = (2026, 3, 4, 5, 6, 8)
# Maps each path to its name in the archive.
NAMES = {
    "größe/日本 100%.txt": "größe/日本 100%.txt",
    "../../up": "__/__/up",
    "/root//x": "_/root/_/x",
    "C:\\a\0\n\u202e": "C__a___",
    "nul.txt": "_nul.txt",
    "dot./blank ": "dot_/blank_",
    "A.txt": "A.txt",
    "a.txt": "a (2).txt",
    "file": "file",
    "file/a": "file (3)/a",
    "file/b": "file (3)/b",
    "bytes/": "bytes/_",
    "ü" * 300 + ".txt": "ü" * 118 + ".txt",
}


def write_zip(path, entries, *, is_complete=True):
    pieces = []

    async def write(data):
        pieces.append(data)

    async def stream(body):
        yield body

    async def run():
        with closing(zip_format.ZipWriter(write, str(path.parent))) as writer:
            for name, body in entries.items():
                await writer.add(name, datetime(*TIME, tzinfo=UTC), len(body), stream(body))
            await (writer.finish() if is_complete else writer.invalidate())

    asyncio.run(run())
    path.write_bytes(b"".join(pieces))
    return path


@pytest.fixture(params=["zip32", "zip64"])
def archive_path(request, tmp_path, monkeypatch):
    if request.param == "zip64":
        monkeypatch.setattr(zip_format, "_ZIP64_FROM", 200)
    return write_zip(tmp_path / "a.zip", {path: path.encode() for path in NAMES})


def test_every_entry_gets_a_safe_name_of_its_own(archive_path):
    with zipfile.ZipFile(archive_path) as archive:
        assert {archive.read(name).decode(): name for name in archive.namelist()} == NAMES
        assert {entry.date_time for entry in archive.infolist()} == {TIME}
    assert list(archive_path.parent.iterdir()) == [archive_path]


@pytest.mark.skipif(not shutil.which("unzip"), reason="unzip is not installed")
def test_unzip_accepts_the_archive(archive_path):
    result = subprocess.run(["unzip", "-tq", archive_path], capture_output=True, check=False)
    assert result.returncode == 0, result.stdout


def test_incomplete_archive_does_not_pass_for_a_zip_that_it_contains(archive_path, tmp_path):
    entries = {"inner.zip": archive_path.read_bytes()}
    assert not zipfile.is_zipfile(write_zip(tmp_path / "b.zip", entries, is_complete=False))
