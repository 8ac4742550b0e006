"""A client that disconnects leaves nothing behind, and a key never becomes a file name."""

import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest

from sos.base.limits import INLINE_BYTES_MAX, KIB, MIB
from sos.blob.store.layout import blob_id_of_name
from tests.support.s3.endpoint import Endpoint, serve
from tests.support.s3.raw_client import Mode, RawClient
from tests.support.waiting import eventually

BUCKET = "disconnects"
KEPT = f"/{BUCKET}/kept"
CONTENT = b"old" * 100_000
NEW = bytes(1 * MIB)
# Keys as they appear in a request: paths that are special to a file system, and the names of the
# node's own files.
PATHS = (
    "../x", "..%2f..%2fetc%2fpasswd", "%2e%2e/x", ".", "..", "a//b", "/", "%5c..%5cx",
    "a%00b", "~root", "x%0a%0dy", "identity", "journal/vote", "catalog/current", "blobs/tmp/x",
    "root-keys", "k" * 1024, "%E2%80%AEtxt.exe",
)  # fmt: skip


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("node")


@pytest.fixture(scope="module")
def endpoint(directory: Path) -> Iterator[Endpoint]:
    with serve(directory / "data") as endpoint:
        with endpoint.client() as client:
            assert client.request("PUT", f"/{BUCKET}").status == 200
            assert client.request("PUT", KEPT, body=CONTENT).status == 200
        yield endpoint


def _disconnect(client: RawClient, *, reset: bool) -> None:
    """Close the connection, or reset it if ``reset`` is true."""
    if reset:
        linger = struct.pack("ii", 1, 0)
        client.connect().setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    client.close()


@pytest.mark.parametrize("mode", [Mode.UNSIGNED, Mode.CHUNKED])
def test_disconnect_during_a_put_changes_nothing(
    endpoint: Endpoint, capfd: pytest.CaptureFixture[str], mode: Mode
) -> None:
    """P5, P14: a disconnect at any 64 KiB boundary keeps the old object and leaves no file."""
    files = endpoint.blob_files()
    for sent in range(0, len(NEW), 64 * KIB):
        with endpoint.client() as client:
            head, body = client.build("PUT", KEPT, body=NEW, mode=mode)
            client.send(head + body[:sent])
            _disconnect(client, reset=sent % (128 * KIB) == 0)

    eventually(lambda: endpoint.blob_files() == files)
    with endpoint.client() as client:
        assert client.request("GET", KEPT).body == CONTENT
    assert capfd.readouterr().err == ""


def test_disconnect_during_a_get_leaks_nothing(
    endpoint: Endpoint, capfd: pytest.CaptureFixture[str]
) -> None:
    """P18: no connection or file descriptor leaks."""
    with endpoint.client() as client:
        assert client.request("PUT", f"/{BUCKET}/large", body=bytes(8 * MIB)).status == 200
    descriptors = len(os.listdir("/proc/self/fd"))
    for read in range(0, 8 * MIB, 512 * KIB):
        with endpoint.client() as client:
            client.send(client.build("GET", f"/{BUCKET}/large")[0])
            left = read
            while left > 0:
                left -= len(client.connect().recv(min(left, 64 * KIB)))
            _disconnect(client, reset=read % MIB == 0)

    eventually(lambda: len(os.listdir("/proc/self/fd")) <= descriptors)
    assert capfd.readouterr().err == ""


@pytest.mark.parametrize("size", [10, INLINE_BYTES_MAX + 1], ids=["inline", "blob"])
def test_no_file_is_named_by_a_key(endpoint: Endpoint, directory: Path, size: int) -> None:
    """The only new files are blobs, which are named by their ids."""
    before = set(directory.rglob("*"))
    with endpoint.client() as client:
        statuses = {path: _put(client, path, size) for path in PATHS}

    assert set(statuses.values()) <= {200, 400}, statuses
    assert statuses["../x"] == 200
    made = {path for path in directory.rglob("*") if path.is_file()} - before
    assert all(blob_id_of_name(path.name) is not None for path in made), made
    assert {path.name for path in directory.iterdir()} == {"data"}


def _put(client: RawClient, path: str, size: int) -> int:
    """Store an object and return the status. If it was stored, check that it reads back."""
    body = path[:10].encode().ljust(size, b".")
    stored = client.request("PUT", f"/{BUCKET}/{path}", body=body)
    if stored.status == 200:
        assert client.request("GET", f"/{BUCKET}/{path}").body == body
    return stored.status
