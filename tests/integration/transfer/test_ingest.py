"""The ingest routes on a real node: what a version keeps, and what an import may not do."""

import asyncio
import base64
import hashlib
import zlib
from copy import replace
from datetime import UTC, datetime

import pytest

from sos.catalog.schema.model import (
    BucketSetting,
    Checksum,
    ChecksumAlgorithm,
    LockMode,
    ObjectLock,
    StoredHeaders,
    Versioning,
)
from sos.service.ingest.messages import NewVersion, Part, Revision, Status
from sos.shared.origins import origin_of
from sos.tools.transfer.bulk_client import BulkRefused
from tests.support.cluster.ingest import Bucket
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import content

THEN = datetime(2015, 6, 1, tzinfo=UTC)
THEN_MS = int(THEN.timestamp() * 1000)
FUTURE_MS = 4_000_000_000_000
PIECES = [content("first", 5 << 20), content("last", 70_000)]
WHOLE = b"".join(PIECES)
DONE, UNCHANGED = Status.DONE, Status.UNCHANGED


def version(key, body, **fields):
    defaults = {
        "origin": origin_of(key, body),
        "follows": None,
        "modified_ms": THEN_MS,
        "is_null": True,
        "size_bytes": len(body),
        "etag": hashlib.md5(body).hexdigest(),
    }
    return NewVersion(key=key, **defaults | fields), body


def in_parts(key, **fields):
    md5s = b"".join(hashlib.md5(piece).digest() for piece in PIECES)
    parts = tuple(Part(number=at, size_bytes=len(piece)) for at, piece in enumerate(PIECES, 1))
    defaults = {"etag": f"{hashlib.md5(md5s).hexdigest()}-2", "parts": parts}
    return version(key, WHOLE, **defaults | fields)


def chained(*versions):
    origins = [None, *(new.origin for new, _ in versions)]
    return [(replace(new, follows=origins[at]), body) for at, (new, body) in enumerate(versions)]


def sha256(data):
    return Checksum(algorithm=ChecksumAlgorithm.SHA256, digest=hashlib.sha256(data).digest())


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("ingest"), count=1) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def node(cluster):
    yield cluster.nodes[0]
    assert ".bug" not in cluster.nodes[0].log_path.read_text()


@pytest.mark.parametrize("size", [0, 4096, 100_000, 3 << 20])
def test_version_keeps_its_time_etag_checksum_and_metadata(node, size):
    bucket, body = Bucket(node), content("body", size)
    headers = StoredHeaders(content_type="text/x", user=(("a", "b"),), storage_class="STANDARD_IA")
    new = version("k", body, checksum=sha256(body), headers=headers, tags=(("t", "v"),))

    assert bucket.store(new) == [DONE]
    assert bucket.store(new) == [UNCHANGED]

    got = bucket.call("get_object", "k", ChecksumMode="ENABLED")
    assert got["Body"].read() == body
    assert (got["LastModified"], got["ETag"]) == (THEN, f'"{new[0].etag}"')
    assert base64.b64decode(got["ChecksumSHA256"]) == sha256(body).digest
    assert (got["ContentType"], got["Metadata"], got["TagCount"]) == ("text/x", {"a": "b"}, 1)
    (listed,) = bucket.call("list_objects_v2")["Contents"]
    assert (listed["LastModified"], listed["StorageClass"]) == (THEN, "STANDARD_IA")


CRC32 = Checksum(algorithm=ChecksumAlgorithm.CRC32, digest=zlib.crc32(WHOLE).to_bytes(4, "big"))
COMPOSITE = sha256(b"".join(sha256(piece).digest for piece in PIECES))


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"checksum": CRC32},
        {"checksum": COMPOSITE, "is_composite": True},
        {"checksum": sha256(WHOLE), "etag": hashlib.md5(WHOLE).hexdigest()},
    ],
)
def test_multipart_version_keeps_its_parts_and_is_verified(node, fields):
    bucket = Bucket(node)
    new, body = in_parts("k", **fields)
    only_checksum = replace(new, is_etag_digest=False) if new.checksum else new
    damaged = body[:-1] + bytes([body[-1] ^ 1])

    assert bucket.store((only_checksum, damaged), (new, body)) == [Status.BAD_DIGEST, DONE]

    head = bucket.call("head_object", "k", PartNumber=2)
    assert (head["ETag"], head["PartsCount"], head["LastModified"]) == (f'"{new.etag}"', 2, THEN)
    assert bucket.read("k", PartNumber=2) == PIECES[1]
    assert bucket.read("k", ChecksumMode="ENABLED") == WHOLE
    assert bucket.uploads() == []


def test_etag_that_cannot_be_verified_is_kept(node):
    bucket = Bucket(node)
    opaque = version("kms", b"x", etag="0" * 32, is_etag_digest=False)

    assert bucket.store(opaque, version("parts", b"x", etag="ab" * 16 + "-7")) == [DONE, DONE]

    etags = [one["ETag"] for one in bucket.call("list_objects_v2")["Contents"]]
    assert etags == [f'"{"0" * 32}"', f'"{"ab" * 16}-7"']


def test_bad_versions_do_not_fail_their_batch(node):
    async def failing():
        yield WHOLE
        raise OSError("the source is gone")

    bucket, large = Bucket(node), content("large", 1 << 20)
    bad = [
        (version("k" * 1025, b"x"), Status.INVALID),
        (version("é" * 513, large), Status.INVALID),
        (version("k", b"x", modified_ms=-1), Status.INVALID),
        (version("k", b"x", modified_ms=1 << 60), Status.INVALID),
        (version("k", b"x", etag='"<'), Status.INVALID),
        (version("k", b"x", headers=StoredHeaders(content_type="a\r\nb: c")), Status.INVALID),
        (version("k", b"x", tags=(("aws:x", ""),)), Status.INVALID),
        (version("k", b"x", acl="everyone"), Status.INVALID),
        (version("k", b"x", is_null=False), Status.INVALID),
        (version("k", b"x", lock=ObjectLock(legal_hold=True)), Status.INVALID),
        (version("k", b"x", etag="0" * 32), Status.BAD_DIGEST),
        (version("k", large, etag="0" * 32), Status.BAD_DIGEST),
        (version("k", b"x", checksum=sha256(b"y")), Status.BAD_DIGEST),
        (version("k", b"x", size_bytes=2), Status.BAD_DIGEST),
        (version("k", large, size_bytes=5), Status.BAD_DIGEST),
        ((in_parts("k")[0], failing), Status.BODY_FAILED),
        ((version("k", WHOLE)[0], failing), Status.BODY_FAILED),
    ]

    statuses = bucket.store(*(new for new, _ in bad), version("good", b"x"))

    assert statuses == [*(status for _, status in bad), DONE]
    assert [one.key for one in bucket.listed()] == ["good"]
    assert bucket.uploads() == []


@pytest.mark.parametrize("versioning", [Versioning.ENABLED, Versioning.SUSPENDED])
def test_versions_keep_their_order_when_a_batch_is_sent_again(node, versioning):
    bucket = Bucket(node, versioning=versioning)
    history = chained(
        version("k", b"1", is_null=False),
        version("k", b"null"),
        version("k", content("3", 1 << 20), is_null=False),
        version("k", b"", is_null=False, is_marker=True),
    )

    assert bucket.store(*history[:3]) == [DONE] * 3
    assert bucket.store(*history) == [UNCHANGED] * 3 + [DONE]

    assert [one.origin for one in bucket.listed()] == [new.origin for new, _ in history[::-1]]
    assert bucket.read("k", VersionId="null") == b"null"
    assert "Contents" not in bucket.call("list_objects_v2")
    (marker,) = bucket.call("list_object_versions")["DeleteMarkers"]
    assert (marker["IsLatest"], marker["LastModified"]) == (True, THEN)


def test_failed_version_holds_back_the_newer_versions_of_its_key(node):
    bucket = Bucket(node, versioning=Versioning.ENABLED)
    history = chained(version("k", b"1", etag="0" * 32), version("k", b"2", is_null=False))

    assert bucket.store(*history) == [Status.BAD_DIGEST, Status.OUT_OF_ORDER]


def long_history(sizes):
    bodies = (content(f"{at}", size) for at, size in enumerate(sizes))
    return chained(*(version("k", body, is_null=False) for body in bodies))


def test_small_versions_of_one_key_share_log_entries(node):
    bucket = Bucket(node, versioning=Versioning.ENABLED)
    history = long_history([100] * 200)
    before = node.status()["applied_index"]

    assert bucket.store(*history) == [DONE] * 200

    assert node.status()["applied_index"] - before < 50
    assert [one.origin for one in bucket.listed()] == [new.origin for new, _ in history[::-1]]


def test_history_of_mixed_sizes_ends_at_its_failure_and_is_continued(node):
    bucket = Bucket(node, versioning=Versioning.ENABLED)
    history = long_history([100, 100, 20_000, 100, 100, 100, 300_000, 100, 100] * 3)
    broken = [*history[:13], (history[13][0], bytes(100)), *history[14:]]

    assert bucket.store(*broken) == [DONE] * 13 + [Status.BAD_DIGEST] + [Status.OUT_OF_ORDER] * 13
    assert bucket.store(*history) == [UNCHANGED] * 13 + [DONE] * 14

    assert [one.origin for one in bucket.listed()] == [new.origin for new, _ in history[::-1]]


def test_many_versions_are_stored_and_listed_in_key_order(node):
    bucket = Bucket(node)
    keys = [f"{number:04}" for number in range(1100)]

    assert bucket.store(*(version(key, b"x") for key in keys)) == [DONE] * len(keys)

    assert [one.key for one in bucket.listed()] == keys


@pytest.mark.parametrize("versioning", [Versioning.NEVER, Versioning.ENABLED])
def test_what_a_client_wrote_is_not_replaced_buried_or_deleted(node, versioning):
    bucket = Bucket(node, versioning=versioning)
    first = version("copied", b"1")
    bucket.store(first)
    source = {"Bucket": bucket.name, "Key": "copied"}
    bucket.call("copy_object", "copied", CopySource=source, MetadataDirective="REPLACE")
    before = bucket.listed()

    assert before[0].origin is None
    assert before[0].modified_ms > THEN_MS
    assert bucket.store(version("copied", b"2", follows=first[0].origin)) == [Status.CLIENT_WROTE]
    assert bucket.change("delete", bucket.targets()[:1]) == [Status.CLIENT_WROTE]
    assert bucket.listed() == before


def test_delete_marker_of_a_client_is_not_buried(node):
    bucket = Bucket(node, versioning=Versioning.ENABLED)
    history = chained(version("k", b"1", is_null=False), version("k", b"2", is_null=False))
    bucket.store(history[0])
    bucket.call("delete_object", "k")

    assert bucket.store(*history) == [UNCHANGED, Status.CLIENT_WROTE]


def test_tags_that_a_client_changed_are_kept(node):
    bucket = Bucket(node)
    edited = version("edited", b"1")
    bucket.store(edited, version("plain", b"1"))
    bucket.call("put_object_tagging", "edited", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    revisions = [Revision(target=target, tags=(("new", ""),)) for target in bucket.targets()]

    assert bucket.change("revise", revisions) == [Status.CLIENT_WROTE, DONE]
    assert [one.tags for one in bucket.listed()] == [(("a", "b"),), (("new", ""),)]
    assert bucket.store(version("edited", b"2", follows=edited[0].origin)) == [Status.CLIENT_WROTE]
    targets = bucket.targets()
    assert bucket.change("delete", targets) == [Status.CLIENT_WROTE, DONE]
    assert bucket.change("delete", targets[1:]) == [UNCHANGED]


def test_locks_are_kept_and_never_weakened(node):
    bucket = Bucket(node, has_lock=True)
    default = (
        b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>"
        b"<DefaultRetention><Mode>COMPLIANCE</Mode><Years>50</Years></DefaultRetention>"
        b"</Rule></ObjectLockConfiguration>"
    )
    assert bucket.put_setting(BucketSetting.OBJECT_LOCK, default) is DONE
    locks = {
        "expired": ObjectLock(LockMode.COMPLIANCE, THEN_MS),
        "held": ObjectLock(legal_hold=True),
        "none": None,
        "retained": ObjectLock(LockMode.GOVERNANCE, FUTURE_MS),
    }
    bucket.store(*(version(key, b"1", lock=lock) for key, lock in locks.items()))
    assert {one.key: one.lock for one in bucket.listed()} == locks
    retained = bucket.targets()[-1]

    revisions = [
        Revision(target=retained, lock=ObjectLock(LockMode.GOVERNANCE, FUTURE_MS + change_ms))
        for change_ms in (-1000, 1000)
    ]
    assert bucket.change("revise", revisions) == [Status.LOCKED, DONE]
    assert bucket.store(version("retained", b"2", follows=retained.origin)) == [Status.LOCKED]
    assert bucket.change("delete", bucket.targets()) == [DONE, Status.LOCKED, DONE, Status.LOCKED]

    bucket.call("put_object_legal_hold", "retained", LegalHold={"Status": "ON"})
    assert bucket.change("revise", revisions[1:]) == [Status.CLIENT_WROTE]


def test_settings_are_validated_and_a_different_one_is_kept(node):
    bucket = Bucket(node)
    policy = (
        '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":"*",'
        f'"Action":"s3:GetObject","Resource":"arn:aws:s3:::{bucket.name}/*"}}]}}'
    ).encode()
    other = policy.replace(b"/*", b"/a*")

    assert bucket.put_setting(BucketSetting.CORS, b"<nonsense") is Status.INVALID
    assert bucket.put_setting(BucketSetting.CORS, b"\x01", is_stored=True) is Status.INVALID
    assert bucket.put_setting(BucketSetting.POLICY, policy) is Status.INVALID
    assert bucket.put_setting(BucketSetting.PUBLIC_ACCESS_BLOCK, b"", is_stored=True) is DONE
    assert bucket.put_setting(BucketSetting.POLICY, policy) is DONE
    assert bucket.put_setting(BucketSetting.POLICY, policy) is UNCHANGED
    assert bucket.put_setting(BucketSetting.POLICY, other) is Status.CLIENT_WROTE
    assert bucket.put_setting(BucketSetting.POLICY, other, replaces=True) is DONE
    assert bucket.call("get_bucket_policy")["Policy"].encode() == other
    assert bucket.store(in_parts("k")) == [DONE]  # The bucket now has an access epoch.


def test_unknown_account_and_missing_bucket_are_reported(node):
    bucket = Bucket(node, account="123456789012")

    assert bucket.created.status is Status.NOT_FOUND
    with pytest.raises(BulkRefused, match="does not exist"):
        bucket.store(version("k", b"x"))


def test_no_s3_request_sets_last_modified_or_an_etag(node):
    bucket = Bucket(node)
    date = "Mon, 01 Jun 2015 00:00:00 GMT"
    requested = {
        "Last-Modified": date,
        "ETag": '"wished"',
        "x-amz-meta-last-modified": date,
    }

    def add_headers(request, **_):
        for name, value in requested.items():
            request.headers[name] = value

    bucket.s3.meta.events.register("before-sign.s3.PutObject", add_headers)
    bucket.call("put_object", "k", Body=b"x")

    (stored,) = bucket.listed()
    assert (stored.etag, stored.origin) == (hashlib.md5(b"x").hexdigest(), None)
    assert stored.modified_ms > THEN_MS


def test_upload_of_an_import_that_died_is_aborted_later(tmp_path):
    clock = tmp_path / "clock"
    with Cluster(tmp_path, count=1, environment={"SOS_TEST_CLOCK_FILE": str(clock)}) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        bucket = Bucket(node)
        bucket.call("create_multipart_upload", "of-a-client")

        async def until_the_node_dies():
            yield WHOLE[:-1]
            await asyncio.to_thread(cluster.wait, lambda: len(bucket.uploads()) == 2, "the upload")
            node.kill()
            raise RuntimeError("the tool died too")

        with pytest.raises(RuntimeError, match="died too"):
            bucket.store((in_parts("k")[0], until_the_node_dies))
        clock.write_text("7200")
        cluster.start()
        cluster.wait(lambda: "ingest.upload.aborted" in node.log_path.read_text(), "the abort")
        clock.write_text("0")

        assert [upload["Key"] for upload in bucket.uploads()] == ["of-a-client"]
        assert bucket.listed() == []
