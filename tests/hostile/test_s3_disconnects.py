"""Clients that go in the middle, and keys that look like paths: nothing stays, and no file is named by a client."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest

from sos.base.limits import INLINE_BYTES_MAX, KIB, MIB
from sos.blob.store.layout import blob_id_of_name
from tests.integration.test_s3_connection import eventually
from tests.support.s3.endpoint import Endpoint, serve
from tests.support.s3.raw_client import Mode, RawClient

BUCKET = "leavers"
KEPT = f"/{BUCKET}/kept"
CONTENT = b"old" * 100_000
NEW = bytes(1 * MIB)
# As they stand in a request: our own names among them, and what file systems give a meaning.
PATHS = (
    "../x", "..%2f..%2fetc%2fpasswd", "%2e%2e/x", ".", "..", "a//b", "/", "%5c..%5cx", "a%00b", "~root", "x%0a%0dy",
    "identity", "journal/vote", "catalog/current", "blobs/tmp/x", "root-keys", "k" * 1024, "%E2%80%AEtxt.exe",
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


def _leave(client: RawClient, *, rudely: bool) -> None:
    """Close the connection, or reset it."""
    if rudely:
        linger = struct.pack("ii", 1, 0)
        client.connect().setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    client.close()


@pytest.mark.parametrize("mode", [Mode.UNSIGNED, Mode.CHUNKED])
def test_who_leaves_a_put_anywhere_changes_nothing(
    endpoint: Endpoint, capfd: pytest.CaptureFixture[str], mode: Mode
) -> None:
    """Scenario 63, P5, P14: after every 64 KiB of the body: the old object, no file more, no traceback."""
    files = endpoint.blob_files()
    for sent in range(0, len(NEW), 64 * KIB):
        with endpoint.client() as client:
            head, body = client.build("PUT", KEPT, body=NEW, mode=mode)
            client.send(head + body[:sent])
            _leave(client, rudely=sent % (128 * KIB) == 0)

    eventually(lambda: endpoint.blob_files() == files)
    with endpoint.client() as client:
        assert client.request("GET", KEPT).body == CONTENT
    assert capfd.readouterr().err == ""


def test_who_leaves_a_get_anywhere_costs_nothing(
    endpoint: Endpoint, capfd: pytest.CaptureFixture[str]
) -> None:
    """Scenario 63, P18: no connection and no descriptor stays behind."""
    with endpoint.client() as client:
        assert client.request("PUT", f"/{BUCKET}/large", body=bytes(8 * MIB)).status == 200
    descriptors = len(os.listdir("/proc/self/fd"))
    for read in range(0, 8 * MIB, 512 * KIB):
        with endpoint.client() as client:
            client.send(client.build("GET", f"/{BUCKET}/large")[0])
            left = read
            while left > 0:
                left -= len(client.connect().recv(min(left, 64 * KIB)))
            _leave(client, rudely=read % MIB == 0)

    eventually(lambda: len(os.listdir("/proc/self/fd")) <= descriptors)
    assert capfd.readouterr().err == ""


@pytest.mark.parametrize("size", [10, INLINE_BYTES_MAX + 1], ids=["inline", "blob"])
def test_no_file_is_named_by_a_key(endpoint: Endpoint, directory: Path, size: int) -> None:
    """Scenario 71: bytes of a key never reach a path: the only new files are blobs, named by their ids."""
    before = set(directory.rglob("*"))
    with endpoint.client() as client:
        statuses = {path: _put(client, path, size) for path in PATHS}

    assert set(statuses.values()) <= {200, 400}, statuses
    assert statuses["../x"] == 200
    made = {path for path in directory.rglob("*") if path.is_file()} - before
    assert all(blob_id_of_name(path.name) is not None for path in made), made
    assert {path.name for path in directory.iterdir()} == {"data"}


def _put(client: RawClient, path: str, size: int) -> int:
    """The status; what is stored under such a key is read back by it."""
    body = path[:10].encode().ljust(size, b".")
    stored = client.request("PUT", f"/{BUCKET}/{path}", body=body)
    if stored.status == 200:
        assert client.request("GET", f"/{BUCKET}/{path}").body == body
    return stored.status
