"""Replays the requests of two clients that the suite does not run: AWS CLI v2 and DuckDB's httpfs.

The requests and their order come from the documentation of the clients and their SDKs.
"""

from collections.abc import Iterator

import pytest

from tests.support.s3.compat_site import Site
from tests.support.s3.raw_client import Mode, RawClient, RawResponse

DIGITS = b"123456789"
CRC64NVME = "rosUhgp5mIg="  # The standard check value of CRC-64/NVME for DIGITS, ae8b14860a799888.
TRAILER = ("x-amz-checksum-crc64nvme", CRC64NVME)


@pytest.fixture
def client(site: Site) -> Iterator[RawClient]:
    with site.client() as client:
        yield client


def upload_id(response: RawResponse) -> str:
    assert response.status == 200, response
    found = response.xml().findtext("UploadId")
    assert found
    return found


def completion(part: RawResponse, checksum: str = "") -> bytes:
    """Return the CompleteMultipartUpload document for an upload with one part."""
    assert part.status == 200, part
    return (
        '<CompleteMultipartUpload xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Part>'
        f"<ETag>{part.header('etag')}</ETag>{checksum}<PartNumber>1</PartNumber>"
        "</Part></CompleteMultipartUpload>"
    ).encode()


def listed(response: RawResponse) -> list[str | None]:
    assert response.status == 200, response
    return [element.text for element in response.xml().iter("Key")]


def test_aws_cli_v2(client: RawClient, bucket: str) -> None:
    """Replay ``aws s3 cp`` of a small and a large file, ``aws s3 ls`` and a download.

    Since version 2.23, the CLI sends CRC64NVME checksums in trailers.
    """
    path = f"/{bucket}/dir/file"
    sdk = {"x-amz-sdk-checksum-algorithm": "CRC64NVME"}
    for mode in (Mode.UNSIGNED_TRAILER, Mode.CHUNKED_TRAILER):
        put = client.request("PUT", path, body=DIGITS, mode=mode, trailer=TRAILER, headers=sdk)
        assert (put.status, put.header(TRAILER[0])) == (200, CRC64NVME)

    algorithm = {"x-amz-checksum-algorithm": "CRC64NVME"}
    created = client.request("POST", f"{path}2", query=[("uploads", "")], headers=algorithm)
    upload = ("uploadId", upload_id(created))
    assert created.header("x-amz-checksum-type") == "FULL_OBJECT"
    part = client.request(
        "PUT",
        f"{path}2",
        query=[("partNumber", "1"), upload],
        body=DIGITS,
        mode=Mode.UNSIGNED_TRAILER,
        trailer=TRAILER,
        headers=sdk,
    )
    done = client.request(
        "POST",
        f"{path}2",
        query=[upload],
        body=completion(part, f"<ChecksumCRC64NVME>{CRC64NVME}</ChecksumCRC64NVME>"),
        headers={"x-amz-checksum-type": "FULL_OBJECT"},
    )
    assert done.xml().findtext("ChecksumCRC64NVME") == CRC64NVME

    query = [("list-type", "2"), ("prefix", "dir/"), ("delimiter", "/"), ("encoding-type", "url")]
    assert listed(client.request("GET", f"/{bucket}", query=query)) == ["dir/file", "dir/file2"]
    asked = {"x-amz-checksum-mode": "ENABLED"}
    head = client.request("HEAD", f"{path}2", headers=asked)
    assert (head.status, head.header(TRAILER[0])) == (200, CRC64NVME)
    piece = {"Range": "bytes=0-8", "If-Match": head.header("etag") or ""}
    assert client.request("GET", f"{path}2", headers=piece | asked).body == DIGITS


def test_duckdb(client: RawClient, bucket: str) -> None:
    """``COPY ... TO 's3://...'`` always uses a multipart upload. A read sends HEAD, then ranged
    GETs.
    """
    path = f"/{bucket}/year%3D2026/a.parquet"
    text = {"Content-Type": "application/octet-stream"}
    created = client.request("POST", path, query=[("uploads", "")], headers=text)
    upload = ("uploadId", upload_id(created))
    part = client.request(
        "PUT", path, query=[("partNumber", "1"), upload], body=DIGITS, headers=text
    )
    done = client.request("POST", path, query=[upload], body=completion(part), headers=text)
    assert b"<CompleteMultipartUploadResult" in done.body

    query = [("encoding-type", "url"), ("list-type", "2"), ("prefix", "year=")]
    globbed = client.request("GET", f"/{bucket}/", query=query)
    assert listed(globbed) == ["year%3D2026/a.parquet"]
    head = client.request("HEAD", path)
    assert (head.header("content-length"), head.header("accept-ranges")) == ("9", "bytes")
    tail = client.request("GET", path, headers={"Range": "bytes=1-8"})
    assert (tail.status, tail.body) == (206, DIGITS[1:])
