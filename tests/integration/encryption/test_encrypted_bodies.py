"""Encrypted bodies on a real cluster: ranges, parts, copies, retries, replication and `verify`."""

import base64
import hashlib
import re
import threading
from itertools import product

import pytest

from tests.support.cluster.membership import run_sos
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.objects import (
    BUCKET,
    MIB,
    blob_file,
    blob_of,
    catalog_view,
    check_disk,
    content,
    has_intact_replica,
    make_bucket,
    request,
    until,
)

KEYS = {"sse-c": content("first key", 32), "other sse-c": content("second key", 32)}
MODES = ("plain", "sse-s3", *KEYS)
SSE = "server-side-encryption"


def key_headers(mode, prefix="x-amz-"):
    if mode not in KEYS:
        return ()
    return (
        (f"{prefix}{SSE}-customer-algorithm", "AES256"),
        (f"{prefix}{SSE}-customer-key", b64(KEYS[mode])),
        (f"{prefix}{SSE}-customer-key-md5", b64(hashlib.md5(KEYS[mode]).digest())),
    )


def write_headers(mode):
    return ((f"x-amz-{SSE}", "AES256"),) if mode == "sse-s3" else key_headers(mode)


def source_headers(key, mode):
    return (("x-amz-copy-source", f"{BUCKET}/{key}"), *key_headers(mode, "x-amz-copy-source-"))


def b64(data):
    return base64.b64encode(data).decode()


def ok(node, method, key, *headers, **more):
    reply = request(node, method, f"/{BUCKET}/{key}", headers=headers, **more)
    assert reply.status in (200, 206), reply.body
    assert not reply.cut
    return reply


def put(node, key, mode, body, *headers):
    return ok(node, "PUT", key, *write_headers(mode), *headers, body=body)


def get(node, key, mode, span=None, query=""):
    headers = () if span is None else (("range", f"bytes={span[0]}-{span[1] - 1}"),)
    return ok(node, "GET", key, *key_headers(mode), *headers, query=query).body


def upload(node, key, mode, parts):
    """Upload ``parts``, which maps numbers to bodies or to the headers of a copy."""
    created = ok(node, "POST", key, *write_headers(mode), query="uploads=").body.decode()
    upload_id, listed = re.search("<UploadId>(.*?)<", created)[1], ""
    for number, part in parts.items():
        body, headers = (part, ()) if isinstance(part, bytes) else (b"", part)
        query = f"partNumber={number}&uploadId={upload_id}"
        reply = ok(node, "PUT", key, *key_headers(mode), *headers, query=query, body=body)
        etag = re.search("[0-9a-f]{32}", reply.headers.get("etag") or reply.body.decode())[0]
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"
    document = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    ok(node, "POST", key, *key_headers(mode), query=f"uploadId={upload_id}", body=document)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("encrypted"),
        environment={"SOS_MASTER_KEY": MASTER_KEY},
        flags=("--s3-superset", "true"),
    ) as started:
        started.start()
        make_bucket(started.nodes[0])
        yield started


@pytest.mark.parametrize("mode", ["sse-s3", "sse-c"])
def test_every_size_and_range_is_read_on_another_node(cluster, mode):
    writer, reader, _ = cluster.nodes
    for size in 0, 1, 16368, 16369, 16384, 65536, 65537, 2 * MIB + 5:
        body = content(mode, size)

        etag = put(writer, "sizes", mode, body).headers["etag"]

        assert (hashlib.md5(body).hexdigest() in etag) == (mode == "sse-s3")
        assert get(reader, "sizes", mode) == body
        for start, stop in (0, 1), (size - 1, size), (65535, 65537), (MIB - 300, MIB + 300):
            if 0 <= start < stop <= size:
                assert get(reader, "sizes", mode, (start, stop)) == body[start:stop]


@pytest.mark.parametrize(("mode", "last_bytes"), [("sse-s3", 100), ("sse-c", 70_000)])
def test_parts_are_read_by_range_and_by_number_and_copied(cluster, mode, last_bytes):
    writer, reader, _ = cluster.nodes
    first, last = content(mode, 5 * MIB + 1), content(mode, last_bytes)
    span = (5 * MIB - 70_000, 5 * MIB + 50)

    upload(writer, "parts", mode, {1: first, 2: last})
    part_range = ("x-amz-copy-source-range", f"bytes={span[0]}-{span[1] - 1}")
    upload(writer, "range", "other sse-c", {7: (*source_headers("parts", mode), part_range)})
    ok(writer, "PUT", "whole", *source_headers("parts", mode), *write_headers("sse-s3"))

    assert get(reader, "parts", mode) == get(reader, "whole", "sse-s3") == first + last
    assert get(reader, "parts", mode, query="partNumber=2") == last
    assert get(reader, "parts", mode, span) == (first + last)[slice(*span)]
    assert get(reader, "range", "other sse-c") == (first + last)[slice(*span)]


@pytest.mark.parametrize("size", [0, 16380, 100_000])
def test_copy_between_any_two_modes_returns_the_same_bytes(cluster, size):
    """P7: this holds for a copy to another key, a part copy and a copy onto itself."""
    node, body = cluster.nodes[0], content("copied", size)
    replaces = ("x-amz-metadata-directive", "REPLACE")
    for source, target in product(MODES, MODES):
        put(node, "source", source, body)
        headers = source_headers("source", source)

        ok(node, "PUT", "copy", *headers, *write_headers(target))
        keys = ["copy", "source"]
        if (source, target) != ("sse-s3", "plain"):  # An upload in clear refuses such a part.
            upload(node, "part", target, {1: headers})
            keys.append("part")
        ok(node, "PUT", "source", *headers, *write_headers(target), replaces)

        for key in keys:
            assert get(node, key, target) == body, (source, target, key)


def test_copy_without_the_key_of_its_source_is_refused(cluster):
    """P7: such a copy must not share the ciphertext."""
    node = cluster.nodes[0]
    put(node, "guarded", "sse-c", b"secret")

    for mode in "plain", "other sse-c":
        reply = request(node, "PUT", f"/{BUCKET}/no", headers=source_headers("guarded", mode))
        assert reply.status in (400, 403)
    assert request(node, "HEAD", f"/{BUCKET}/no").status == 404


def test_copy_of_a_changing_source_has_the_bytes_of_one_version(cluster):
    writer, copier, _ = cluster.nodes
    versions = {mode: content(mode, 50_000) for mode in ("plain", "sse-s3")}
    put(writer, "changing", "plain", versions["plain"])

    def overwrite():
        for mode, body in [*versions.items()] * 15:
            put(writer, "changing", mode, body)

    thread = threading.Thread(target=overwrite)
    thread.start()
    try:
        for target in MODES[:3] * 4:
            ok(
                copier,
                "PUT",
                "stable",
                *source_headers("changing", "plain"),
                *write_headers(target),
            )
            assert get(copier, "stable", target) in versions.values()
    finally:
        thread.join()


@pytest.mark.parametrize("mode", ["sse-s3", "sse-c"])
def test_retried_conditional_write_gets_its_first_result(cluster, mode):
    key, body = f"once-{mode}", content("once", 50_000)
    call = (("if-none-match", "*"), ("amz-sdk-invocation-id", key))

    etags = {put(node, key, mode, body, *call).headers["etag"] for node in cluster.nodes}

    assert len(etags) == 1
    assert get(cluster.nodes[0], key, mode) == body


def test_retried_change_of_the_customer_key_gets_its_first_result(cluster):
    node = cluster.nodes[0]
    etag = put(node, "rekeyed", "sse-c", b"hello").headers["etag"]
    call = (("if-match", etag), ("amz-sdk-invocation-id", "rekey"))
    headers = (*source_headers("rekeyed", "sse-c"), *write_headers("other sse-c"), *call)

    assert ok(node, "PUT", "rekeyed", *headers).body == ok(node, "PUT", "rekeyed", *headers).body
    assert get(node, "rekeyed", "other sse-c") == b"hello"


def test_replicas_are_repaired_and_verified_without_the_key(cluster):
    node, body = cluster.nodes[2], content("repaired", 2 * MIB)
    put(node, "repaired", "sse-c", body)
    check_disk(node)
    with blob_file(node, blob_of(node, "repaired")).open("r+b") as replica:
        replica.seek(MIB + 5)
        replica.write(b"damage")

    assert get(node, "repaired", "sse-c") == body
    until(lambda: has_intact_replica(node, "repaired"), "the replica is repaired", 30.0)
    check_disk(node)
    cluster.stop_node(node)
    verified = run_sos("verify", str(node.data))
    cluster.start_node(node)
    cluster.wait_ready([node])

    assert verified.returncode == 0, verified.stdout + verified.stderr


def damage_catalog(node, piece):
    """Reverse every occurrence of ``piece`` in the catalog's file, in place."""
    with (node.data / "catalog" / "1" / "data.mdb").open("r+b") as file:
        places = [found.start() for found in re.finditer(re.escape(piece), file.read())]
        assert places
        for place in places:
            file.seek(place)
            file.write(piece[::-1])


def test_damaged_inline_body_is_repaired_from_another_member(tmp_path):
    small = content("small", 9000)
    with Cluster(tmp_path, flags=("--s3-superset", "true")) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        make_bucket(node)
        put(node, "small", "sse-c", small)
        cluster.wait(lambda: node.status()["objects"], "the node has applied the write")
        with catalog_view(node) as view:
            bucket_id = view.bucket(BUCKET).bucket_id
            ciphertext = view.inline_body(view.object(bucket_id, "small").blob)

        damage_catalog(node, ciphertext[100:132])
        assert get(node, "small", "sse-c") == small
        assert "service.elsewhere.answered" in node.log_path.read_text()
