"""S3 responses when the cluster is unavailable, an outcome is unknown, or data is corrupt."""

import hashlib
from collections.abc import Iterator
from copy import replace
from pathlib import Path

import pytest

from sos.base.errors import Corruption, OutcomeUnknown, Unavailable
from sos.base.limits import INLINE_BYTES_MAX, MIB
from sos.catalog.schema.commands import RevokeAccessKey
from sos.catalog.schema.model import AccessKeyId
from tests.support.s3.endpoint import Endpoint, serve
from tests.support.s3.raw_client import Credentials, Mode, RawClient, Signer
from tests.support.waiting import eventually

BUCKET = "failures"
LARGE = hashlib.sha256(b"large").digest() * (3 * MIB // 32)


@pytest.fixture
def endpoint(tmp_path: Path) -> Iterator[Endpoint]:
    with serve(tmp_path) as endpoint:
        with endpoint.client() as client:
            assert client.request("PUT", f"/{BUCKET}").status == 200
            assert client.request("PUT", f"/{BUCKET}/small", body=b"small").status == 200
            assert client.request("PUT", f"/{BUCKET}/large", body=LARGE).status == 200
        yield endpoint


@pytest.fixture
def client(endpoint: Endpoint) -> Iterator[RawClient]:
    with endpoint.client() as client:
        yield client


def test_without_majority_nothing_is_answered_from_a_stale_view(
    endpoint: Endpoint, client: RawClient
) -> None:
    """If the read barrier fails, reads, listings and would-be 404s get 503 with Retry-After."""
    endpoint.link.fail_barriers = True

    for method, path in (
        ("GET", f"/{BUCKET}/small"),
        ("HEAD", f"/{BUCKET}/small"),
        ("GET", f"/{BUCKET}"),
        ("GET", "/"),
        ("GET", "/no-such-bucket-here/k"),
        ("PUT", "/no-such-bucket-here/k"),
    ):
        answer = client.request(method, path)
        assert answer.status == 503, (method, path)
        assert answer.header("retry-after") == "1"
        assert answer.code in ("SlowDown", "")


def test_a_write_that_was_certainly_not_applied_is_503(
    endpoint: Endpoint, client: RawClient
) -> None:
    """Without a leader, the write gets 503 and its blob is deleted."""
    files = endpoint.blob_files()
    endpoint.link.proposal_error = Unavailable("no leader")

    for body in (b"x", LARGE):
        answer = client.request("PUT", f"/{BUCKET}/k", body=body)
        assert (answer.status, answer.code) == (503, "SlowDown")
        assert answer.header("retry-after") == "1"

    eventually(lambda: endpoint.blob_files() == files)


def test_a_write_of_unknown_outcome_is_500_and_keeps_its_blob(
    endpoint: Endpoint, client: RawClient
) -> None:
    """The write may have been applied, so the status is never 503 and the blob is kept."""
    files = endpoint.blob_files()
    endpoint.link.proposal_error = OutcomeUnknown("deadline")

    answer = client.request("PUT", f"/{BUCKET}/k", body=LARGE)

    assert (answer.status, answer.code) == (500, "InternalError")
    assert len(endpoint.blob_files()) == len(files) + 1


def test_a_refused_write_drops_its_blob(endpoint: Endpoint, client: RawClient) -> None:
    """When the catalog rejects a write, its replicas are deleted at once."""
    files = endpoint.blob_files()
    head, body = client.build("PUT", f"/{BUCKET}/race", body=LARGE, headers={"if-none-match": "*"})
    client.send(head + body[:1000])
    eventually(endpoint.waits_for_a_body)
    with endpoint.client() as other:
        assert other.request("PUT", f"/{BUCKET}/race", body=b"first").status == 200

    client.send(body[1000:])
    answer = client.receive("PUT")

    assert (answer.status, answer.code) == (412, "PreconditionFailed")
    eventually(lambda: endpoint.blob_files() == files)
    assert client.request("GET", f"/{BUCKET}/race").body == b"first"


def test_a_bucket_deleted_while_the_body_arrives(endpoint: Endpoint, client: RawClient) -> None:
    """The catalog rejects the write with NoSuchBucket when it applies the command."""
    with endpoint.client() as other:
        assert other.request("PUT", "/short-lived").status == 200
        head, body = client.build("PUT", "/short-lived/k", body=b"x" * 1000)
        client.send(head + body[:10])
        eventually(endpoint.waits_for_a_body)
        assert other.request("DELETE", "/short-lived").status == 204

    client.send(body[10:])
    answer = client.receive("PUT")

    assert (answer.status, answer.code) == (404, "NoSuchBucket")


def test_a_nearly_full_disk_refuses_new_writes_only(endpoint: Endpoint, client: RawClient) -> None:
    """New objects get 503, while reads and deletes continue."""
    endpoint.link.state = replace(endpoint.link.state, is_disk_low=True)

    refused = client.request("PUT", f"/{BUCKET}/k", body=b"x")
    copied = client.request(
        "PUT", f"/{BUCKET}/k", headers={"x-amz-copy-source": f"/{BUCKET}/small"}
    )

    assert (refused.status, copied.status) == (503, 503)
    assert refused.header("retry-after") == "1"
    assert client.request("GET", f"/{BUCKET}/small").body == b"small"
    assert client.request("DELETE", f"/{BUCKET}/small").status == 204


def test_damage_in_the_catalog_is_reported_and_not_served(
    endpoint: Endpoint, client: RawClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A record that fails its checksum gives a 503 on this node, and is reported to the core."""

    def damaged(*_: object, **__: object) -> None:
        raise Corruption("table inline, key 00")

    monkeypatch.setattr("sos.catalog.store.reading.views.View.inline_body", damaged)

    answer = client.request("GET", f"/{BUCKET}/small")

    assert answer.status == 503
    eventually(lambda: endpoint.link.damage == ["table inline, key 00"])


def test_a_damaged_only_replica_is_never_served(endpoint: Endpoint, client: RawClient) -> None:
    """Corruption gives a 500 before the first byte is sent, and a closed connection after it."""
    (path,) = [path for path in endpoint.blob_files() if path.stat().st_size > MIB]
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(bytes(content))

    with pytest.raises(EOFError):
        client.request("GET", f"/{BUCKET}/large")
    # Wait for the replica to be quarantined. Until then, another reader is cut off too.
    eventually(lambda: not path.exists())
    with endpoint.client() as other:
        answer = other.request("GET", f"/{BUCKET}/large")

    assert (answer.status, answer.code) == (500, "InternalError")


def test_a_missing_only_replica_is_an_error_not_a_404(
    endpoint: Endpoint, client: RawClient
) -> None:
    """The key still references the blob, so the error is corruption and never NoSuchKey."""
    for path in endpoint.blob_files():
        if path.stat().st_size > MIB:
            path.unlink()

    answer = client.request("GET", f"/{BUCKET}/large")

    assert (answer.status, answer.code) == (500, "InternalError")
    assert client.request("HEAD", f"/{BUCKET}/large").status == 200


def test_a_revoked_key_reads_and_writes_nothing(endpoint: Endpoint, client: RawClient) -> None:
    """A revoked key that is still cached is rejected by the view or at apply time."""
    key = AccessKeyId(client.credentials.access_key)
    endpoint.start(endpoint.link.propose(RevokeAccessKey(access_key=key))).result(10)

    for method, path, body in (
        ("GET", f"/{BUCKET}/small", b""),
        ("GET", "/", b""),
        ("GET", f"/{BUCKET}", b""),
        ("GET", f"/{BUCKET}?location=", b""),
        ("PUT", f"/{BUCKET}/k", b"x"),
        ("PUT", "/another-bucket", b""),
        ("DELETE", f"/{BUCKET}/small", b""),
    ):
        plain, _, name = path.partition("?")
        query = [(name.rstrip("="), "")] if name else []
        answer = client.request(method, plain, query=query, body=body)
        assert (answer.status, answer.code) == (403, "InvalidAccessKeyId"), path


def test_refusals_need_a_barrier_and_successful_writes_do_not(
    endpoint: Endpoint, client: RawClient
) -> None:
    """A node's local view may let a request proceed, but a refusal needs a read barrier first."""

    def barriers(method: str, path: str, body: bytes = b"", **headers: str) -> int:
        before = endpoint.link.barrier_count
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        client.request(method, path, body=body, headers=named)
        return endpoint.link.barrier_count - before

    assert barriers("PUT", f"/{BUCKET}/k", b"x") == 0
    assert barriers("PUT", f"/{BUCKET}/k", b"x", if_none_match="*") == 1
    assert barriers("PUT", "/no-such-bucket-here/k", b"x") == 1
    assert barriers("GET", f"/{BUCKET}/k") == 1
    client.signer = Signer(Credentials(access_key="NOBODY", secret_key="x" * 10))
    assert barriers("GET", f"/{BUCKET}/k") == 1


@pytest.mark.parametrize("size", [INLINE_BYTES_MAX, INLINE_BYTES_MAX + 1])
def test_a_wrong_digest_stores_nothing(endpoint: Endpoint, client: RawClient, size: int) -> None:
    """A body that fails its digest leaves no object and no file, whether inline or a blob."""
    files = endpoint.blob_files()

    answer = client.request(
        "PUT",
        f"/{BUCKET}/k",
        body=b"x" * size,
        headers={"x-amz-checksum-crc32": "AAAAAA=="},
        mode=Mode.UNSIGNED,
    )

    assert (answer.status, answer.code) == (400, "BadDigest")
    eventually(lambda: endpoint.blob_files() == files)
    assert client.request("HEAD", f"/{BUCKET}/k").status == 404
