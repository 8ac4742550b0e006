"""Corruption on disk never reaches a client. It is detected, quarantined and repaired."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import lmdb
import pytest

from sos.blob.store.format import FOOTER_BYTES
from sos.catalog.schema import keys
from tests.support.cluster.membership import run_sos
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    blob_file,
    blob_of,
    catalog_view,
    check_all,
    content,
    get,
    get_settled,
    has_intact_replica,
    make_bucket,
    put_ok,
    times_quarantined,
    until,
    wait_in_sync,
)
from tests.support.faults.capabilities import needs
from tests.support.faults.corruption import corrupt_inline_body
from tests.support.faults.strace import injected
from tests.support.s3.raw_client import Credentials, RawClient

SIZE = 3 * MIB + 5 * KIB  # Four blocks, of which the last is short.


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A shared running cluster. Every test must leave it healthy."""
    with Cluster(tmp_path_factory.mktemp("damage")) as running:
        running.start()
        make_bucket(running.nodes[0])
        yield running


def _flip(path: Path, offset: int) -> None:
    """Flip one bit in place, like a faulty disk."""
    with path.open("r+b") as file:
        file.seek(offset, os.SEEK_END if offset < 0 else os.SEEK_SET)
        byte = file.read(1)[0]
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 0x10]))


def _replace(path: Path, data: bytes) -> None:
    """Replace the file with a new one that contains ``data``."""
    path.unlink()
    path.write_bytes(data)


Damage = Callable[[Path], None]
DAMAGES: dict[str, Damage] = {
    "first block": lambda path: _flip(path, 17),
    "middle block": lambda path: _flip(path, MIB + 500_000),
    "last block": lambda path: _flip(path, SIZE - 1),
    "block table": lambda path: _flip(path, SIZE + 3),
    "footer": lambda path: _flip(path, -FOOTER_BYTES + 20),
    "seal": lambda path: _flip(path, -1),
    "truncated": lambda path: os.truncate(path, path.stat().st_size - MIB),
    "one byte short": lambda path: os.truncate(path, path.stat().st_size - 1),
    "extended": lambda path: os.truncate(path, path.stat().st_size + 4096),
    "empty": lambda path: os.truncate(path, 0),
    "deleted": lambda path: path.unlink(),
    "zeroed": lambda path: _replace(path, bytes(path.stat().st_size)),
}


def _check_reads(node: TestNode, key: str, body: bytes) -> None:
    """P7: a full GET and every kind of range return the correct bytes without a retry."""
    for byte_range in (None, "0-99", f"{MIB - 10}-{2 * MIB + 10}", "-4000", f"{SIZE - 1}-"):
        reply = get(node, key, byte_range=byte_range)
        expected = body if byte_range is None else _cut(body, byte_range)
        assert reply.status == (200 if byte_range is None else 206), (byte_range, reply.status)
        assert not reply.cut, byte_range
        assert reply.body == expected, byte_range


def _cut(body: bytes, byte_range: str) -> bytes:
    first, _, last = byte_range.partition("-")
    if not first:
        return body[-int(last) :]
    return body[int(first) : int(last) + 1 if last else None]


@pytest.mark.parametrize("name", DAMAGES)
def test_corrupt_replica_is_read_from_a_peer_and_repaired(cluster: Cluster, name: str) -> None:
    """P7: the same response has the correct bytes, and the replica is quarantined and restored."""
    node, key = cluster.nodes[1], f"damaged-{name.replace(' ', '-')}"
    body = content(key, SIZE)
    put_ok(cluster.nodes[0], key, body)
    wait_in_sync(cluster, node)
    path = blob_file(node, blob_of(node, key))
    DAMAGES[name](path)

    _check_reads(node, key, body)

    cluster.wait(lambda: has_intact_replica(node, key), "the replica is restored")
    assert times_quarantined(node, path) == (0 if name == "deleted" else 1)
    wait_in_sync(cluster, node)
    _check_reads(node, key, body)


@needs("strace")
def test_unreadable_replica_is_read_from_a_peer(cluster: Cluster) -> None:
    """A read error on the local disk is invisible to clients."""
    node, key = cluster.nodes[1], "unreadable"
    body = content(key, SIZE)
    put_ok(node, key, body)
    wait_in_sync(cluster, node)
    path, reads = blob_file(node, blob_of(node, key)), "pread64,preadv,preadv2:error=EIO"

    with injected(node.children()["gateway-0"], reads, path=path) as injection:
        _check_reads(node, key, body)
        assert injection.hits()

    cluster.wait(lambda: has_intact_replica(node, key), "the node has an intact replica")
    wait_in_sync(cluster, node)


def test_swapped_replicas_are_detected_and_repaired(cluster: Cluster) -> None:
    """An intact file under the name of another blob is not accepted as that blob."""
    node = cluster.nodes[2]
    bodies = {f"swapped-{n}": content(f"swapped-{n}", SIZE) for n in range(2)}
    for key, body in bodies.items():
        put_ok(cluster.nodes[0], key, body)
    wait_in_sync(cluster, node)
    first, second = (blob_file(node, blob_of(node, key)) for key in bodies)
    data = first.read_bytes()
    _replace(first, second.read_bytes())
    _replace(second, data)

    for key, body in bodies.items():
        _check_reads(node, key, body)

    cluster.wait(
        lambda: (
            all(path.exists() for path in (first, second))
            and all(has_intact_replica(node, key) for key in bodies)
        ),
        "both replicas are restored",
    )


def test_corrupt_single_block_blob_is_repaired(cluster: Cluster) -> None:
    """A single-block blob is verified in full, even for a range that excludes the corrupt byte."""
    node, body = cluster.nodes[1], content("small", 20 * KIB)
    put_ok(cluster.nodes[0], "small", body)
    wait_in_sync(cluster, node)
    _flip(blob_file(node, blob_of(node, "small")), 15 * KIB)

    assert get(node, "small", byte_range="0-9").body == body[:10]
    assert get(node, "small").body == body
    cluster.wait(lambda: has_intact_replica(node, "small"), "the replica is restored")


def test_corrupt_replica_on_a_peer_never_reaches_the_client(cluster: Cluster) -> None:
    """P7: bytes from a peer are verified like local ones, and the read fails over in mid-stream."""
    reader, source = cluster.nodes[1], cluster.nodes[0]  # The reader tries this source first.
    body = content("peer", SIZE)
    put_ok(cluster.nodes[2], "peer", body)
    wait_in_sync(cluster, reader)
    wait_in_sync(cluster, source)
    _flip(blob_file(source, blob_of(source, "peer")), 2 * MIB + 1)
    blob_file(reader, blob_of(reader, "peer")).unlink()

    _check_reads(reader, "peer", body)

    cluster.wait(
        lambda: has_intact_replica(source, "peer") and has_intact_replica(reader, "peer"),
        "both are restored",
    )


def test_corruption_of_all_replicas_never_returns_wrong_bytes(cluster: Cluster) -> None:
    """The client gets an error, or a correct prefix and a closed connection. The key stays
    writable.
    """
    for name, offset in (("first", 100), ("third", 2 * MIB + 100)):
        key = f"everywhere-{name}"
        body = content(key, SIZE)
        put_ok(cluster.nodes[0], key, body)
        for node in cluster.nodes:
            wait_in_sync(cluster, node)
        for node in cluster.nodes:
            _flip(blob_file(node, blob_of(node, key)), offset)

        for node in cluster.nodes:
            reply = get(node, key)
            if offset < MIB:
                assert reply.status in (500, 503)
                assert b"<Code>" in reply.body
                assert len(reply.body) < 2000
            else:  # The first blocks may already have been sent.
                assert reply.cut or reply.status in (500, 503)
                if reply.cut:
                    assert body.startswith(reply.body)
                    assert len(reply.body) < len(body)
        assert get(cluster.nodes[1], key).status in (500, 503)  # The error persists.
        put_ok(cluster.nodes[2], key, body)  # The key can be overwritten.
        check_all(cluster, {key: body})


# --- corruption in the catalog of one node --------------------------------------------------------
def _damage_rows(node: TestNode, *names: str) -> None:
    """Flip a bit in catalog rows, like bit rot in ``data.mdb``.

    Each name is KIND/KEY, where KIND is ``record`` (the object), ``body`` (its inline body) or
    ``parts`` (its manifest). The node must be running: startup checks all of a small catalog, so
    after a restart no request would reach the corrupt row.
    """
    row_keys, md5s = [], []
    with catalog_view(node) as view:
        bucket = view.bucket(BUCKET)
        assert bucket is not None
        for name in names:
            kind, _, key = name.partition("/")
            record = view.object(bucket.bucket_id, key)
            assert record is not None
            md5s.append(record.md5)
            if kind == "record":
                row_keys.append(keys.object_key(bucket.bucket_id, key.encode()))
            elif kind == "body":
                assert record.blob is not None
                row = view.inline_row(record.blob)
                assert row is not None
                row_keys.append(row[0])
            else:
                assert record.manifest is not None
                row_keys.append(keys.manifest_key(record.manifest))
        generation = view.generation
    environment = lmdb.open(str(node.data / "catalog" / str(generation)), map_size=1 << 40)
    with environment.begin(write=True) as transaction:
        for row_key, md5 in zip(row_keys, md5s, strict=True):
            value = bytearray(transaction.get(row_key) or b"")
            # Prefer a bit of the MD5, where only the row checksum can detect the change.
            value[value.index(md5) if md5 and md5 in value else len(value) // 2] ^= 1
            if row_key.startswith(keys.INLINE):
                # Corrupt the checksum too, so that the row cannot be repaired from an identical row
                # of another member.
                value[0] ^= 1
            transaction.put(row_key, bytes(value))
    environment.close()


def _put_in_parts(node: TestNode, key: str, body: bytes) -> None:
    """Store a multipart object whose single part is a blob file."""
    path = f"/{BUCKET}/{key}"
    credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    with RawClient("127.0.0.1", node.s3_port, credentials) as client:
        created = client.request("POST", path, query=[("uploads", "")])
        upload = ("uploadId", created.xml().findtext("UploadId") or "")
        part = client.request("PUT", path, query=[("partNumber", "1"), upload], body=body)
        listed = f"<Part><PartNumber>1</PartNumber><ETag>{part.header('etag')}</ETag></Part>"
        document = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
        assert b"<ETag>" in client.request("POST", path, query=[upload], body=document).body


def test_corrupt_inline_bodies_are_repaired_without_a_restart(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Corrupt inline bodies on a majority do not stop the cluster. Each has one intact replica."""
    bodies = {f"rots-{number}": content(f"rots-{number}", 9 * KIB) for number in range(3)}
    for key, body in bodies.items():
        put_ok(cluster.nodes[0], key, body)
    check_all(cluster, bodies)
    processes = [node.children() for node in cluster.nodes]
    for node, kept in zip(cluster.nodes, bodies, strict=True):
        (file,) = node.data.glob("catalog/*/data.mdb")
        for key in bodies.keys() - {kept}:
            corrupt_inline_body(file, bodies[key])
    node = cluster.nodes[0]
    monkeypatch.setenv("SOS_ROOT_SECRET_KEY", ROOT_SECRET_KEY)

    reply = get(node, "rots-1")
    scrub = run_sos("scrub", "--now", "--admin", f"{node.host}:{node.admin_port}")

    assert (reply.status, reply.body) == (200, bodies["rots-1"])
    assert scrub.returncode == 0, scrub.stdout + scrub.stderr
    assert [node.children() for node in cluster.nodes] == processes
    for node in cluster.nodes:
        assert node.log_path.read_text().count("core.catalog.restored") == 2
        with catalog_view(node) as view:
            assert view.scan_digest() == view.digests().record_sum
    check_all(cluster, bodies)


def test_corrupt_inline_bodies_are_repaired_at_startup(cluster: Cluster) -> None:
    """After a power cut, all members check their catalogs at the same time.

    One flipped bit on each of two members must not count as a corrupt majority.
    """
    bodies = {f"slept-{number}": content(f"slept-{number}", 9 * KIB) for number in range(3)}
    for key, body in bodies.items():
        put_ok(cluster.nodes[0], key, body)
    check_all(cluster, bodies)
    for node, body in zip(cluster.nodes, bodies.values(), strict=True):
        node.kill()
        (file,) = node.data.glob("catalog/*/data.mdb")
        corrupt_inline_body(file, body)

    first, *others = cluster.nodes
    cluster.start_node(first)
    cluster.wait(
        lambda: "catalog are corrupt" in first.admin("/status")[1],
        "the node reports the corruption before its peers start",
    )
    for node in others:
        cluster.start_node(node)
    cluster.wait_ready(cluster.nodes)

    cluster.wait(
        lambda: all("service.rotten.put_back" in one.log_path.read_text() for one in cluster.nodes),
        "the bodies are repaired without a read or a scrub",
    )
    for node in cluster.nodes:
        assert "catalog are corrupt" not in node.admin("/status")[1]
        with catalog_view(node) as view:
            assert view.scan_digest() == view.digests().record_sum
    check_all(cluster, bodies)


@pytest.mark.parametrize("kind", ["record", "body", "parts"])
def test_corrupt_row_gives_503_and_only_that_node_stops(tmp_path: Path, kind: str) -> None:
    """P7: the client gets no wrong answer, and its retry succeeds on the other nodes."""
    body = content(kind, (100 if kind == "parts" else 16) * KIB)
    with Cluster(tmp_path) as cluster:
        cluster.start()
        *others, node = cluster.nodes
        make_bucket(node)
        (_put_in_parts if kind == "parts" else put_ok)(node, "key", body)
        # A lookup of a newer blob in this table verifies the last row. If that row were the corrupt
        # one, the node would stop too early.
        put_ok(node, "sound", b"behind the damaged body")
        wait_in_sync(cluster, node)
        # A node that is in sync may lag slightly. This read ensures that it has applied the rows.
        assert get(node, "key").body == body
        _damage_rows(node, f"{kind}/key")

        reply = get(node, "key")

        assert reply.status == 503
        assert b"the catalog of this node is damaged" in reply.body
        until(lambda: '"exit_code": 76' in node.log_path.read_text(), "the core stops", 20)
        for other in others:
            assert get_settled(other, "key").body == body
            assert '"exit_code": 76' not in other.log_path.read_text()
