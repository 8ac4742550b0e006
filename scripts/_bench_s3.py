"""The multipart, versioning and listing scenarios of ``bench.py``, each with its baseline."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import os
import re
import time
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Final, Protocol
from urllib.parse import quote

from sos.catalog.schema.keys import object_key
from sos.catalog.schema.records import encode_object, seal
from sos.catalog.store.environment import begin
from sos.s3.auth.sigv4 import Claim, SigningKeys, parse_authorization, verify
from sos.s3.http.head import parse_head
from sos.s3.http.parser import parse_head as parse_wire
from sos.s3.protocol.checksums import BodyDigests, parse_digests
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, Endpoint, serve
from tests.support.s3.load_client import (
    UNSIGNED,
    Connection,
    Credentials,
    HttpResponse,
    signed_head,
)

MIB: Final = 1024 * 1024
_KEYS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
_PART: Final = 16 * MIB
_CONNECTIONS: Final = 16


class Samples(Protocol):
    """The part of ``bench.Figures`` that these scenarios need."""

    def add(self, name: str, value: float, unit: str) -> None: ...


class _Clients:
    """Connections that are spread evenly over the nodes."""

    def __init__(self, cluster: Cluster, count: int = _CONNECTIONS) -> None:
        ports = [node.s3_port for node in cluster.nodes]
        self._all = [Connection("127.0.0.1", ports[n % len(ports)], _KEYS) for n in range(count)]

    async def ask(self, n: int, method: str, path: str, **more: object) -> HttpResponse:
        answer = await self._all[n % len(self._all)].request(method, path, **more)  # type: ignore[arg-type]
        assert answer.status in (200, 204), (method, path, answer)
        return answer

    async def each(self, count: int, work: Callable[[int, int], Awaitable[object]]) -> float:
        """Spread ``count`` calls over all connections, and return the seconds taken."""
        following = iter(range(count))

        async def loop(connection: int) -> None:
            for n in following:
                await work(connection, n)

        start = time.perf_counter()
        await asyncio.gather(*(loop(connection) for connection in range(len(self._all))))
        return time.perf_counter() - start

    def close(self) -> None:
        for client in self._all:
            client.close()


async def measure_multipart(figures: Samples, cluster: Cluster, scale: float) -> None:
    """Compare 1 GiB in 16 MiB parts with eight plain PUTs, over four connections."""
    total = max(128 * MIB, int(1024 * MIB * scale)) // (8 * _PART) * 8 * _PART
    clients = _Clients(cluster, 4)
    eighth, part = os.urandom(total // 8), os.urandom(_PART)
    await clients.ask(0, "PUT", "/benchparts")

    async def plain(connection: int, n: int) -> None:
        await clients.ask(
            connection, "PUT", f"/benchparts/plain{n}", body=eighth, payload=UNSIGNED, timeout_s=600
        )

    plain_s = await clients.each(8, plain)
    begun = await clients.ask(0, "POST", "/benchparts/whole", query="uploads")
    found = re.search(rb"<UploadId>(\w+)<", begun.body)
    assert found is not None
    upload = found[1].decode()
    etags: dict[int, str] = {}

    async def one_part(connection: int, n: int) -> None:
        answer = await clients.ask(
            connection,
            "PUT",
            "/benchparts/whole",
            query=f"partNumber={n + 1}&uploadId={upload}",
            body=part,
            payload=UNSIGNED,
            timeout_s=600,
        )
        etags[n + 1] = answer.headers["etag"]

    count = total // _PART
    parts_s = await clients.each(count, one_part)
    rows = "".join(
        f"<Part><PartNumber>{n}</PartNumber><ETag>{etags[n]}</ETag></Part>"
        for n in range(1, count + 1)
    )
    document = f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>".encode()
    start = time.perf_counter()
    await clients.ask(
        0, "POST", "/benchparts/whole", query=f"uploadId={upload}", body=document, payload=UNSIGNED
    )
    complete_s = time.perf_counter() - start
    head = await clients.ask(1, "HEAD", "/benchparts/whole")
    assert int(head.headers["content-length"]) == total
    clients.close()
    size_mib = total / MIB
    figures.add("eight plain PUTs, all of them together", size_mib / plain_s, "MiB/s")
    figures.add("the same bytes in parts of 16 MiB", size_mib / (parts_s + complete_s), "MiB/s")
    figures.add("  of it CompleteMultipartUpload", complete_s * 1e3, "ms")
    figures.add("  in parts / plain, time", (parts_s + complete_s) / plain_s, "x")


async def _fill(clients: _Clients, bucket: str, names: list[str], body: bytes) -> float:
    async def put(connection: int, n: int) -> None:
        await clients.ask(connection, "PUT", f"/{bucket}/{names[n]}", body=body)

    return await clients.each(len(names), put)


async def _list(
    clients: _Clients, bucket: str, query: str, marker: Callable[[bytes], str]
) -> float:
    """List all pages, and return the seconds taken."""
    start, more = time.perf_counter(), ""
    for _ in range(10_000):
        page = (await clients.ask(0, "GET", f"/{bucket}", query=query + more)).body
        if b"<IsTruncated>true" not in page:
            break
        more = marker(page)
    return time.perf_counter() - start


def _after_token(page: bytes) -> str:
    found = re.search(rb"<NextContinuationToken>([^<]+)<", page)
    assert found is not None
    return f"&continuation-token={quote(found[1].decode(), safe='')}"


def _after_version(page: bytes) -> str:
    key = re.search(rb"<NextKeyMarker>([^<]+)<", page)
    version = re.search(rb"<NextVersionIdMarker>([^<]+)<", page)
    assert key is not None
    assert version is not None
    return f"&key-marker={quote(key[1].decode(), safe='')}&version-id-marker={version[1].decode()}"


async def measure_versions(figures: Samples, cluster: Cluster, scale: float) -> None:
    """Compare versioned with unversioned PUTs, and both kinds of listing on both buckets."""
    count = max(2000, int(10_000 * scale))
    clients = _Clients(cluster)
    names = [f"k{n:07d}" for n in range(count)]
    for bucket in ("benchplain", "benchversioned"):
        await clients.ask(0, "PUT", f"/{bucket}")
    document = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    await clients.ask(0, "PUT", "/benchversioned", query="versioning", body=document)
    seconds = dict.fromkeys(("benchplain", "benchversioned"), 0.0)
    # Alternate, so that both buckets see the same machine load.
    for start in range(0, count, 1000):
        for bucket in seconds:
            seconds[bucket] += await _fill(
                clients, bucket, names[start : start + 1000], b"x" * 4096
            )
    figures.add("PUT 4 KiB x16", count / seconds["benchplain"], "/s")
    figures.add("versioned PUT 4 KiB x16", count / seconds["benchversioned"], "/s")
    figures.add("  versioned / plain, time", seconds["benchversioned"] / seconds["benchplain"], "x")
    for bucket, what in (("benchplain", "unversioned"), ("benchversioned", "versioned")):
        keys_s = versions_s = 0.0
        for _ in range(3):
            keys_s += await _list(clients, bucket, "list-type=2", _after_token)
            versions_s += await _list(clients, bucket, "versions=", _after_version)
        figures.add(f"ListObjectsV2, {what}", 3 * count / keys_s, "/s")
        figures.add(f"ListObjectVersions, {what}", 3 * count / versions_s, "/s")
        figures.add("  versions / keys, time", versions_s / keys_s, "x")
    clients.close()


def measure_proof(body: bytes, count: int = 2000) -> float:
    """Return the CPU microseconds to verify a PUT's signature, SHA-256, MD5 and CRC64NVME.

    This calls the gateway's own functions on request heads that are already parsed.
    """
    payload = hashlib.sha256(body).hexdigest()
    heads = []
    for n in range(count):
        sent = signed_head(
            _KEYS,
            method="PUT",
            host="127.0.0.1:9000",
            path=f"/bench/small/{n:08d}",
            query="",
            headers=(),
            payload=payload,
            content_length=len(body),
        )
        heads.append(parse_head(parse_wire(sent.removesuffix(b"\r\n\r\n"))))
    keys, now_ms = SigningKeys(), time.time_ns() // 10**6
    start = time.process_time()
    for head in heads:
        claim = parse_authorization(head, region=_KEYS.region, now_ms=now_ms)
        assert isinstance(claim, Claim)
        verified = verify(claim, _KEYS.secret_key, head, keys)
        digests = BodyDigests(parse_digests(head.headers, verified.payload))
        digests.update(body)
        digests.finish()
    return (time.process_time() - start) / count * 1e6


def fill_store(endpoint: Endpoint, bucket: str, names: Iterable[str]) -> None:
    """Write rows of empty objects directly to the store, which takes seconds for a million.

    This must run in the endpoint's thread. The row of the bucket's one object is the template. The
    bucket's counters and the catalog's checksum are not updated.
    """
    store = endpoint.store
    with store.view() as view:
        record = view.bucket(bucket)
        assert record is not None
        sample = view.list_keys(record.bucket_id, limit=1).objects[0]
        found = view.object(record.bucket_id, sample.key)
    assert found is not None
    body = encode_object(found)
    transaction = begin(store._environment, write=True)  # noqa: SLF001 - past its only writer
    for name in names:
        row_key = object_key(record.bucket_id, name.encode())
        transaction.put(row_key, seal(row_key, body))
    transaction.commit()


async def measure_million(figures: Samples, directory: Path, scale: float) -> None:
    """Measure delimiter listings over 1,000,000 keys in 1,000 prefixes, over HTTP.

    The in-process endpoint has a node's handlers and catalog, but no peers and no read barrier.
    """
    with serve(directory / "million") as endpoint:
        keys = Credentials(access_key=ACCESS_KEY, secret_key=SECRET_KEY)
        client = Connection(endpoint.host, endpoint.port, keys)
        for path in ("/benchmillion", "/benchmillion/p0000/000000"):
            assert (await client.request("PUT", path)).status == 200
        each = max(10, int(1000 * scale))
        names = (f"p{prefix:04d}/{n:06d}" for prefix in range(1000) for n in range(each))

        async def fill() -> None:
            fill_store(endpoint, "benchmillion", names)

        await asyncio.wrap_future(endpoint.start(fill()))
        figures.add("keys below 1,000 prefixes", 1000 * each, "")
        for what, query, count in (
            ("first page of 100", "delimiter=%2F&list-type=2&max-keys=100", 100),
            ("a later page of 100",
             "delimiter=%2F&list-type=2&max-keys=100&start-after=p0800%2F", 100),
            ("all 1,000 prefixes", "delimiter=%2F&list-type=2", 1000),
        ):  # fmt: skip
            taken = []
            for _ in range(20):
                start = time.perf_counter()
                answer = await client.request("GET", "/benchmillion", query=query)
                taken.append(time.perf_counter() - start)
                assert answer.body.count(b"<CommonPrefixes>") == count
            figures.add(f"  {what}", sorted(taken)[10] * 1e3, "ms")
        client.close()


async def measure_many(figures: Samples, cluster: Cluster, scale: float) -> None:
    """Measure delimiter listings over 1,000 prefixes, then DeleteObjects of 1,000 keys each."""
    each = max(10, int(100 * scale))
    clients = _Clients(cluster)
    await clients.ask(0, "PUT", "/benchmany")
    names = [f"p{prefix:04d}/{n:06d}" for prefix in range(1000) for n in range(each)]
    await _fill(clients, "benchmany", names, b"")
    figures.add("delimiter listing: keys below 1,000 prefixes", len(names), "")
    for what, query in (
        ("first page of 100", "list-type=2&delimiter=%2F&max-keys=100"),
        ("a later page of 100", "list-type=2&delimiter=%2F&max-keys=100&start-after=p0800"),
        ("all 1,000 prefixes", "list-type=2&delimiter=%2F"),
    ):
        taken = []
        for _ in range(10):
            start = time.perf_counter()
            await clients.ask(0, "GET", "/benchmany", query=query)
            taken.append(time.perf_counter() - start)
        figures.add(f"  {what}", sorted(taken)[5] * 1e3, "ms")
    chosen = names[:10_000]
    start = time.perf_counter()
    for at in range(0, len(chosen), 1000):
        rows = "".join(f"<Object><Key>{name}</Key></Object>" for name in chosen[at : at + 1000])
        document = f"<Delete><Quiet>true</Quiet>{rows}</Delete>".encode()
        md5 = base64.b64encode(hashlib.md5(document, usedforsecurity=False).digest()).decode()
        await clients.ask(
            0,
            "POST",
            "/benchmany",
            query="delete",
            body=document,
            payload=UNSIGNED,
            headers=(("content-md5", md5),),
        )
    figures.add("DeleteObjects of 1,000, keys", len(chosen) / (time.perf_counter() - start), "/s")
    clients.close()
