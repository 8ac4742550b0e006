"""Sends S3 requests to a test cluster, and inspects the disks and catalogs of its nodes.

All calls block, and each request uses a new connection. Catalogs are read through
``CatalogReader``, as a gateway reads them.
"""

import hashlib
import http.client
import json
import os
import random
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from sos.base.errors import Corruption
from sos.blob.store.layout import FAN_OUT, blob_id_of_name, blob_path
from sos.blob.store.reader import OpenedFile
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.catalog.store.reader import CatalogReader
from sos.catalog.store.reading.views import View
from sos.host.storage.disk import SystemDisk
from tests.support.cluster.nodes import (
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
    TestNode,
    poll_intervals_s,
)
from tests.support.s3.load_client import Credentials, signed_head
from tests.support.s3.raw_client import VERSIONING_ENABLED
from tests.support.unreached import Unreached

ROOT: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
BUCKET: Final = "return"
KIB: Final = 1024
MIB: Final = 1024 * KIB


@dataclass(frozen=True, slots=True, kw_only=True)
class Reply:
    """An HTTP response. ``cut`` is true if the connection closed before the end of the body."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    cut: bool = False


def request(
    node: TestNode,
    method: str,
    path: str,
    *,
    query: str = "",
    body: bytes = b"",
    headers: tuple[tuple[str, str], ...] = (),
    timeout_s: float = 30.0,
    on_sent: Callable[[], object] = lambda: None,
) -> Reply:
    """Send one signed request. Raises OSError without a response, so the outcome is unknown."""
    host = f"{node.host}:{node.s3_port}"
    head = signed_head(
        ROOT,
        method=method,
        host=host,
        path=path,
        query=query,
        headers=headers,
        payload=hashlib.sha256(body).hexdigest(),
        content_length=len(body) if body or method == "PUT" else None,
    )
    with (
        socket.create_connection((node.host, node.s3_port), timeout=timeout_s) as connection,
        http.client.HTTPResponse(connection, method=method) as response,
    ):
        connection.sendall(head + body)
        on_sent()
        try:
            response.begin()
        except http.client.HTTPException as error:
            raise ConnectionError(str(error)) from error
        received = {name.lower(): value for name, value in response.getheaders()}
        try:
            data, cut = response.read(), False
        except (http.client.IncompleteRead, ConnectionError) as error:
            data = error.partial if isinstance(error, http.client.IncompleteRead) else b""
            cut = True
        return Reply(status=response.status, headers=received, body=data, cut=cut)


def put(node: TestNode, key: str, body: bytes, *, timeout_s: float = 30.0) -> int | None:
    """Send one PUT and return its status, or None if the outcome is unknown."""
    try:
        return request(node, "PUT", f"/{BUCKET}/{key}", body=body, timeout_s=timeout_s).status
    except OSError:
        return None


def put_ok(node: TestNode, key: str, body: bytes, *, deadline_s: float = 20.0) -> None:
    """Retry a PUT until it is acknowledged. A failure reports the last response."""
    last: OSError | Reply | None = None

    def attempt() -> bool:
        nonlocal last
        try:
            last = request(node, "PUT", f"/{BUCKET}/{key}", body=body)
        except OSError as error:
            last = error
            raise
        return last.status == 200

    try:
        until(attempt, f"{key} is stored", deadline_s)
    except Unreached as error:
        raise Unreached(f"{error}; {node.name} last returned {last!r}\n{node.log_tail()}") from None


def get(
    node: TestNode, key: str, *, byte_range: str | None = None, timeout_s: float = 30.0
) -> Reply:
    """Send one GET. Raises OSError if no response arrives."""
    headers = () if byte_range is None else (("range", f"bytes={byte_range}"),)
    return request(node, "GET", f"/{BUCKET}/{key}", headers=headers, timeout_s=timeout_s)


def get_settled(node: TestNode, key: str, *, deadline_s: float = 20.0) -> Reply:
    """Retry a GET until the node sends a response other than 503."""

    def attempt() -> Reply | None:
        try:
            reply = get(node, key)
        except OSError:
            return None
        return None if reply.status == 503 else reply

    return until(attempt, f"{node.name} serves {key}", deadline_s)


def delete_ok(node: TestNode, key: str) -> None:
    until(
        lambda: request(node, "DELETE", f"/{BUCKET}/{key}").status == 204, f"{key} is deleted", 20.0
    )


def make_bucket(node: TestNode) -> None:
    until(
        lambda: request(node, "PUT", f"/{BUCKET}").status in (200, 409), "the bucket exists", 20.0
    )


def enable_versioning(node: TestNode) -> None:
    reply = request(node, "PUT", f"/{BUCKET}", query="versioning=", body=VERSIONING_ENABLED)
    assert reply.status == 200, reply


def content(seed: str, size: int) -> bytes:
    """Return pseudo-random bytes that depend only on ``seed`` and ``size``."""
    return random.Random(f"{seed}/{size}").randbytes(size)


def check_all(cluster: Cluster, expected: Mapping[str, bytes]) -> None:
    """P1: assert that every running node returns the exact bytes of every acknowledged key."""
    for node in cluster.nodes:
        if node.process is None:
            continue
        for key, body in expected.items():
            reply = get_settled(node, key)
            assert reply.status == 200, (node.name, key, reply.status)
            assert not reply.cut, (node.name, key)
            assert reply.body == body, (node.name, key)


# --- disks ----------------------------------------------------------------------------------------
def blobs_on_disk(node: TestNode) -> set[BlobId]:
    """Return the ids of the blob files on a node's disk."""
    found: set[BlobId] = set()
    for name in FAN_OUT:
        for file in os.listdir(node.data / "blobs" / name):
            blob = blob_id_of_name(file)
            assert blob is not None, f"{name}/{file} is not a blob file"
            found.add(blob)
    return found


def blob_file(node: TestNode, blob: BlobId) -> Path:
    return Path(blob_path(str(node.data / "blobs"), blob))


def verify_replica(node: TestNode, blob: BlobId) -> None:
    """Verify a whole replica. Raises Corruption or FileNotFoundError."""
    opened = OpenedFile(SystemDisk(), str(blob_file(node, blob)), blob)
    try:
        opened.verify_all()
    finally:
        opened.close()


def has_intact_replica(node: TestNode, key: str) -> bool:
    """Return whether the node has a replica of ``key`` that passes verification."""
    blob = blob_of(node, key)
    try:
        verify_replica(node, blob)
    except FileNotFoundError, Corruption:
        return False
    return True


def times_quarantined(node: TestNode, path: Path) -> int:
    """Count how often the node logged that it quarantined ``path``.

    The quarantine directory is no evidence: the node may delete the file at once if a write quorum
    has intact replicas.
    """
    lines = node.log_path.read_text().splitlines()
    return sum('"blob.quarantined"' in line and path.name in line for line in lines)


def metric(node: TestNode, name: str) -> float:
    """Return the sum of the node's metric series whose names start with ``name``."""
    code, text = node.admin("/metrics", timeout_s=60.0)
    assert code == 200, text
    return sum(
        float(line.rpartition(" ")[2]) for line in text.splitlines() if line.startswith(name)
    )


def pulled_blobs(node: TestNode) -> int:
    """Return how many whole blobs resync has pulled since the node's gateway started."""
    return round(metric(node, "sos_resync_pulled_blobs_total"))


def temporary_files(node: TestNode) -> list[str]:
    """List the files of unfinished writes, downloads and deletions in a node's data directory."""
    blobs, catalog = node.data / "blobs", node.data / "catalog"
    found = [str(path) for path in (blobs / "tmp").glob("*/*")]
    for name in ("incoming", "outgoing"):
        found += [str(path) for path in (catalog / name).glob("*")]
    return found + [str(path) for path in node.data.rglob("*.tmp")]


# --- catalogs -------------------------------------------------------------------------------------
@contextmanager
def catalog_view(node: TestNode) -> Iterator[View]:
    """Open a view of the node's catalog at its current applied index."""
    reader = CatalogReader(node.data / "catalog")
    try:
        with reader.view() as view:
            yield view
    finally:
        reader.close()


def referenced_blobs(node: TestNode) -> list[BlobRecord]:
    """Return the record of every blob file that the node's catalog references."""
    with catalog_view(node) as view:
        return view.blobs(limit=1_000_000)


def blob_of(node: TestNode, key: str) -> BlobId:
    """Wait until the node has applied the write of ``key``, and return the object's blob id."""

    def find() -> BlobId | None:
        with catalog_view(node) as view:
            bucket = view.bucket(BUCKET)
            record = None if bucket is None else view.object(bucket.bucket_id, key)
            return None if record is None else record.blob

    return until(find, f"{node.name} has applied {key}", 10.0)


def check_disk(node: TestNode) -> int:
    """P12, P14: check that the node has an intact, recorded replica of every referenced blob.

    Returns the number of blobs. The check waits, because the leader may report a node as in sync up
    to a second before that node has applied the corresponding entries.
    """
    node_id = _node_id(node)

    def holds_all() -> bool:
        present = blobs_on_disk(node)
        return all(r.blob in present and node_id in r.holders for r in referenced_blobs(node))

    until(holds_all, f"{node.name} has a recorded replica of every blob", 10.0)
    records = referenced_blobs(node)
    for record in records:
        verify_replica(node, record.blob)
    return len(records)


def _node_id(node: TestNode) -> str:
    status = node.status()
    assert status is not None
    return str(status["node"])


def member_row(cluster: Cluster, name: str) -> dict[str, object] | None:
    """Return the leader's status row for a member, or None while there is no leader."""
    for node in cluster.nodes:
        if node.process is None:
            continue
        code, text = node.admin("/status", timeout_s=2.0)  # A paused node does not respond.
        status = json.loads(text) if code == 200 else None
        if status is not None and status["leader"] == status["node"] and status["ready"]:
            return next((row for row in status["members"] if row["name"] == name), None)
    return None


def wait_in_sync(cluster: Cluster, node: TestNode, *, deadline_s: float = 60.0) -> None:
    """Wait until the leader reports ``node`` as in sync, with no missing replicas."""

    def is_in_sync() -> bool:
        row = member_row(cluster, node.name)
        return row is not None and bool(row["in_sync"]) and row["blobs_owed"] == 0

    cluster.wait(is_in_sync, f"{node.name} is in sync", deadline_s=deadline_s)


def until[Found](condition: Callable[[], Found | None], what: str, deadline_s: float) -> Found:
    """Poll ``condition`` and return its first true value. An OSError counts as false."""
    end, intervals = time.monotonic() + deadline_s, poll_intervals_s()
    while True:
        try:
            value = condition()
        except OSError:
            value = None
        if value:
            return value
        if time.monotonic() >= end:
            raise Unreached(f"not within {deadline_s} s: {what}")
        time.sleep(next(intervals))


def check_digests(cluster):
    def at_one_index():
        digests = [node.status()["digest"] for node in cluster.nodes]
        return digests if len({digest["index"] for digest in digests}) == 1 else None

    digests = cluster.wait(at_one_index, "all nodes have applied the same entries")
    assert len({digest["chain"] for digest in digests}) == 1, digests
    for node in cluster.nodes:
        # A node that differed from the majority may already have replaced its catalog.
        assert not (node.data / "quarantine").exists(), node.name
        assert "core.digests.differ" not in node.log_path.read_text(), node.name


def have_equal_digests(cluster):
    digests = set()
    for node in cluster.nodes:
        with catalog_view(node) as view:
            digests.add(view.digests())
    return len(digests) == 1
