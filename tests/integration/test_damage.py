"""Rot on a disk: no client ever gets a wrong byte, and what is damaged is found, put away and made again."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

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
    Reply,
    blob_file,
    blob_of,
    catalog_view,
    check_all,
    content,
    get,
    get_settled,
    is_sound,
    make_bucket,
    put_ok,
    request,
    times_quarantined,
    until,
    wait_in_sync,
)
from tests.support.faults.capabilities import needs
from tests.support.faults.corruption import rot_body
from tests.support.faults.strace import injected
from tests.support.s3.raw_client import Credentials, RawClient

SIZE = 3 * MIB + 5 * KIB  # four blocks, the last one short


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One running cluster; every test leaves it whole."""
    with Cluster(tmp_path_factory.mktemp("damage")) as running:
        running.start()
        make_bucket(running.nodes[0])
        yield running


def _flip(path: Path, offset: int) -> None:
    """Flip one bit in place, as a disk would."""
    with path.open("r+b") as file:
        file.seek(offset, os.SEEK_END if offset < 0 else os.SEEK_SET)
        byte = file.read(1)[0]
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 0x10]))


def _replace(path: Path, data: bytes) -> None:
    """Other bytes under the same name."""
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


def _check_answers(node: TestNode, key: str, body: bytes) -> None:
    """P7: the whole and every kind of range, in this very response."""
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
def test_a_damaged_replica_is_answered_from_another_and_made_again(
    cluster: Cluster, name: str
) -> None:
    """Scenarios 47, 48; P7: right bytes in the same response; quarantined, owed, back."""
    node, key = cluster.nodes[1], f"damaged-{name.replace(' ', '-')}"
    body = content(key, SIZE)
    put_ok(cluster.nodes[0], key, body)
    wait_in_sync(cluster, node)
    path = blob_file(node, blob_of(node, key))
    DAMAGES[name](path)

    _check_answers(node, key, body)

    cluster.wait(lambda: is_sound(node, key), "the replica is made again")
    assert times_quarantined(node, path) == (0 if name == "deleted" else 1)
    wait_in_sync(cluster, node)
    _check_answers(node, key, body)


@needs("strace")
def test_a_replica_that_its_disk_does_not_give_is_answered_from_another(cluster: Cluster) -> None:
    """Scenario 41: no client sees an error."""
    node, key = cluster.nodes[1], "unreadable"
    body = content(key, SIZE)
    put_ok(node, key, body)
    wait_in_sync(cluster, node)
    path, reads = blob_file(node, blob_of(node, key)), "pread64,preadv,preadv2:error=EIO"

    with injected(node.children()["gateway-0"], reads, path=path) as injection:
        _check_answers(node, key, body)
        assert injection.hits()

    cluster.wait(lambda: is_sound(node, key), "it has a good replica")
    wait_in_sync(cluster, node)


def test_two_replicas_swapped_with_each_other(cluster: Cluster) -> None:
    """Scenario 48: a sound file under another blob's name is not that blob."""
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
        _check_answers(node, key, body)

    cluster.wait(
        lambda: (
            all(path.exists() for path in (first, second))
            and all(is_sound(node, key) for key in bodies)
        ),
        "both replicas are made again",
    )


def test_a_small_blob_too(cluster: Cluster) -> None:
    """Scenario 47: a blob of one block is verified as a whole, also for a range that leaves the bad byte out."""
    node, body = cluster.nodes[1], content("small", 20 * KIB)
    put_ok(cluster.nodes[0], "small", body)
    wait_in_sync(cluster, node)
    _flip(blob_file(node, blob_of(node, "small")), 15 * KIB)

    assert get(node, "small", byte_range="0-9").body == body[:10]
    assert get(node, "small").body == body
    cluster.wait(lambda: is_sound(node, "small"), "the replica is made again")


def test_a_holder_with_a_bad_copy_serves_no_other_node_wrong_bytes(cluster: Cluster) -> None:
    """P7: the bytes of a peer are checked as those of the own disk; another one goes on in mid-stream."""
    reader, source = cluster.nodes[1], cluster.nodes[0]  # the first that is asked
    body = content("peer", SIZE)
    put_ok(cluster.nodes[2], "peer", body)
    wait_in_sync(cluster, reader)
    wait_in_sync(cluster, source)
    _flip(blob_file(source, blob_of(source, "peer")), 2 * MIB + 1)
    blob_file(reader, blob_of(reader, "peer")).unlink()

    _check_answers(reader, "peer", body)

    cluster.wait(
        lambda: is_sound(source, "peer") and is_sound(reader, "peer"), "both are made again"
    )


def test_damage_on_all_nodes_is_an_error_and_never_bytes(cluster: Cluster) -> None:
    """Scenario 49: an error before the first byte, or a connection cut after right bytes; the rest goes on."""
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
            else:  # the first blocks may have been on their way
                assert reply.cut or reply.status in (500, 503)
                if reply.cut:
                    assert body.startswith(reply.body)
                    assert len(reply.body) < len(body)
        assert get(cluster.nodes[1], key).status in (500, 503)  # and it stays one
        put_ok(cluster.nodes[2], key, body)  # the key is none the worse for it
        check_all(cluster, {key: body})


# --- the catalog of one node ----------------------------------------------------------------------
def _damage_rows(node: TestNode, *names: str) -> None:
    """Flip a bit in the rows of objects (``record``), bodies (``body``) or lists of parts (``parts``), as rot in ``data.mdb``
    would. Under the running node: a start reads all of a small catalog, and no request would meet the damage."""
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
            # In its MD5, if it has one: there only the checksum tells.
            value[value.index(md5) if md5 and md5 in value else len(value) // 2] ^= 1
            if row_key.startswith(keys.INLINE):
                # With its checksum gone too, no other member's row can be told to be the same.
                value[0] ^= 1
            transaction.put(row_key, bytes(value))
    environment.close()


def _put_in_parts(node: TestNode, key: str, body: bytes) -> None:
    """An object of one part, which lies on disks."""
    path = f"/{BUCKET}/{key}"
    credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    with RawClient("127.0.0.1", node.s3_port, credentials) as client:
        created = client.request("POST", path, query=[("uploads", "")])
        upload = ("uploadId", created.xml().findtext("UploadId") or "")
        part = client.request("PUT", path, query=[("partNumber", "1"), upload], body=body)
        listed = f"<Part><PartNumber>1</PartNumber><ETag>{part.header('etag')}</ETag></Part>"
        document = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
        assert b"<ETag>" in client.request("POST", path, query=[upload], body=document).body


def _get_at_once(node: TestNode, asked: list[tuple[str, str]]) -> list[Reply]:
    """GETs of keys, each with a query, that have all arrived before the first is looked at: that one ends the node."""
    gateways = [pid for name, pid in node.children().items() if name != "core"]

    def tell_gateways(number: int) -> None:
        for pid in gateways:
            os.kill(pid, number)

    sent = Barrier(len(asked), action=lambda: tell_gateways(signal.SIGCONT), timeout=30)

    def ask(key: str, query: str) -> Reply:
        try:
            return request(node, "GET", f"/{BUCKET}/{key}", query=query, on_sent=sent.wait)
        except OSError as error:
            raise AssertionError(f"P7: no answer for {key}\n{node.log_tail()}") from error

    tell_gateways(signal.SIGSTOP)
    try:
        with ThreadPoolExecutor(len(asked)) as threads:
            return list(threads.map(ask, *zip(*asked, strict=True)))
    finally:
        if sent.broken:
            tell_gateways(signal.SIGCONT)


def test_rotten_small_bodies_are_put_back_and_nobody_stops(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A scrub that met one flipped bit on each of two members ended the cluster. Each body has one sound copy here."""
    bodies = {f"rots-{number}": content(f"rots-{number}", 9 * KIB) for number in range(3)}
    for key, body in bodies.items():
        put_ok(cluster.nodes[0], key, body)
    check_all(cluster, bodies)
    processes = [node.children() for node in cluster.nodes]
    for node, kept in zip(cluster.nodes, bodies, strict=True):
        (file,) = node.data.glob("catalog/*/data.mdb")
        for key in bodies.keys() - {kept}:
            rot_body(file, bodies[key])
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


def test_members_that_start_with_rotten_small_bodies_put_them_back(cluster: Cluster) -> None:
    """After a power cut all members read all at once: one flipped bit on each of two was a damaged majority."""
    bodies = {f"slept-{number}": content(f"slept-{number}", 9 * KIB) for number in range(3)}
    for key, body in bodies.items():
        put_ok(cluster.nodes[0], key, body)
    check_all(cluster, bodies)
    for node, body in zip(cluster.nodes, bodies.values(), strict=True):
        node.kill()
        (file,) = node.data.glob("catalog/*/data.mdb")
        rot_body(file, body)

    first, *others = cluster.nodes
    cluster.start_node(first)
    cluster.wait(
        lambda: "catalog are corrupt" in first.admin("/status")[1], "it says so while it is alone"
    )
    for node in others:
        cluster.start_node(node)
    cluster.wait_ready(cluster.nodes)

    cluster.wait(
        lambda: all("service.rotten.put_back" in one.log_path.read_text() for one in cluster.nodes),
        "they are put back without a read or a scrub",
    )
    for node in cluster.nodes:
        assert "catalog are corrupt" not in node.admin("/status")[1]
        with catalog_view(node) as view:
            assert view.scan_digest() == view.digests().record_sum
    check_all(cluster, bodies)


def test_damaged_rows_are_answered_from_another_member_and_that_node_alone_stops(
    cluster: Cluster,
) -> None:
    """P7: right bytes in this very response, an error in the log, the core stops; others are not touched."""
    node, other = cluster.nodes[2], cluster.nodes[0]
    bodies = {"record": b"in the catalog", "body": content("body", 16 * KIB)}
    for key, body in bodies.items():
        put_ok(other, key, body)
    # A search in this table for a newer blob checks its last row (decision 94), and would end the node too early.
    put_ok(other, "sound", b"behind the damaged body")
    bodies["parts"] = content("parts", 100 * KIB)
    _put_in_parts(other, "parts", bodies["parts"])
    wait_in_sync(cluster, node)
    # In sync may be a moment behind: now its rows are there.
    assert get(node, "parts").body == bodies["parts"]
    etags = {key: get_settled(other, key).headers["etag"] for key in bodies}
    answered = node.log_path.read_text().count("service.elsewhere.answered")
    _damage_rows(node, "record/record", "body/body", "parts/parts")

    asked = [("body", "versionId=null"), ("parts", "partNumber=1")]
    version, part, *replies = _get_at_once(node, asked + [(key, "") for key in bodies])

    for (key, body), reply in zip(bodies.items(), replies, strict=True):
        assert (reply.status, reply.body) == (200, body)
        assert reply.headers["etag"] == etags[key]
    assert (version.body, part.body) == (bodies["body"], bodies["parts"])

    def has_stopped() -> bool:
        return '"exit_code": 76' in node.log_path.read_text()

    until(has_stopped, "the core stops", 20)
    assert (
        node.log_path.read_text().count("service.elsewhere.answered") == answered + len(bodies) + 3
    )
    for key, body in bodies.items():
        assert get(other, key).body == body
        assert get(cluster.nodes[1], key).body == body
