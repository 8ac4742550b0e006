"""Every kind of upload goes straight to its fragments, or else falls back to replicas."""

import io

import pytest
import urllib3
from botocore.exceptions import ClientError

from tests.support.cluster.backups import admin, run, succeed
from tests.support.cluster.fragments import QUICK_UNLINKS, WAIT_S, files_of, record_of
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.objects import (
    BUCKET,
    MIB,
    blobs_on_disk,
    content,
    get_settled,
    make_bucket,
    metric,
    put,
    put_ok,
    referenced_blobs,
    until,
)
from tests.support.cluster.operator import run_json, s3_client
from tests.support.cluster.restores import sos_json

pytestmark = pytest.mark.timeout(900)

BODY = content("body", 3 * MIB + 5)
IN_TWO_PARTS = content("parts", 9 * MIB + 1)  # boto3 sends parts of 8 MiB.


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    """The target has the scheme. Its background pass encodes nothing for ten minutes."""
    directory = tmp_path_factory.mktemp("arrival")
    variables = QUICK_UNLINKS | {"SOS_MASTER_KEY": content("key", 32).hex()}
    with two_sites(directory, target_count=3, target_environment=variables) as sites:
        make_bucket(sites.target.nodes[0])
        run_json(sites.target.nodes[0], "cluster", "set", "erasure", "2+1", "--yes")
        yield sites


@pytest.fixture
def node(sites):
    """The first node, once it encodes again after an earlier test."""
    node = sites.target.nodes[0]
    until(lambda: is_encoded_by_put(node, "probe"), "uploads are encoded", WAIT_S)
    return node


def is_encoded_by_put(node, key, body=BODY[:MIB]):
    put_ok(node, key, body)
    assert get_settled(node, key).body == body
    return record_of(node, key).scheme is not None


def arrivals(node, outcome):
    return metric(node, f'sos_erasure_arrivals_total{{outcome="{outcome}"')


def schemes_of_new_blobs(node, action):
    def schemes():
        s3_client(node).list_buckets()  # A read waits until this node has applied all writes.
        return {one.blob: str(one.scheme) for one in referenced_blobs(node) if one.parent is None}

    known = schemes()
    action()
    return [scheme for blob, scheme in schemes().items() if blob not in known]


def wait_without_leftovers(cluster):
    def is_clean(node):
        return blobs_on_disk(node) <= {one.blob for one in referenced_blobs(node)}

    until(lambda: all(map(is_clean, cluster.nodes)), "all files are listed", WAIT_S)


@pytest.mark.parametrize("size", [MIB, 2 * MIB, 2 * MIB + 1, 5 * MIB + 3])
def test_put_is_acknowledged_with_all_fragments_and_no_replica(sites, node, size):
    assert is_encoded_by_put(node, "put", content("put", size))

    record = record_of(node, "put")
    assert [len(files_of(sites.target, one.blob)) for one in record.fragments] == [1, 1, 1]
    assert not files_of(sites.target, record.blob)
    until(lambda: arrivals(node, "encoded"), "the metric counts the body", WAIT_S)


def encrypted(s3, key):
    s3.put_object(Bucket=BUCKET, Key=key, Body=BODY, ServerSideEncryption="AES256")


def with_trailer(s3, key):
    def move_checksum(params, **_):  # By itself, botocore sends trailers only over HTTPS.
        params["context"]["checksum"]["request_algorithm"]["in"] = "trailer"

    def check(request, **_):
        assert request.headers["Content-Encoding"] == b"aws-chunked"

    s3.meta.events.register("before-call.s3.PutObject", move_checksum)
    s3.meta.events.register("before-send.s3.PutObject", check)
    s3.put_object(Bucket=BUCKET, Key=key, Body=BODY, ChecksumAlgorithm="CRC32")


def form(s3, key, body=BODY):
    signed = s3.generate_presigned_post(BUCKET, key)
    with urllib3.PoolManager() as pool:
        reply = pool.request("POST", signed["url"], fields=signed["fields"] | {"file": ("f", body)})
    assert reply.status == 204


def rewriting_copy(s3, key):
    source = f"{BUCKET}/source"
    s3.copy_object(Bucket=BUCKET, Key=key, CopySource=source, ServerSideEncryption="AES256")


@pytest.mark.parametrize("upload", [encrypted, with_trailer, form, rewriting_copy])
def test_each_kind_of_upload_is_encoded(node, upload):
    put_ok(node, "source", BODY)

    assert schemes_of_new_blobs(node, lambda: upload(s3_client(node), "kind")) == ["2+1"]
    assert get_settled(node, "kind").body == BODY


def test_each_part_is_encoded(node):
    def upload():
        s3_client(node).upload_fileobj(io.BytesIO(IN_TWO_PARTS), BUCKET, "parts")

    assert schemes_of_new_blobs(node, upload) == ["2+1"] * 2
    assert get_settled(node, "parts").body == IN_TWO_PARTS


@pytest.mark.parametrize("tool", ["import", "mirror", "restore"])
def test_transfers_are_encoded(sites, node, tool, tmp_path):
    source = sites.source.nodes[0]
    sites.source_s3.create_bucket(Bucket=tool)
    sites.source_s3.put_object(Bucket=tool, Key="whole", Body=BODY)
    sites.source_s3.upload_fileobj(io.BytesIO(IN_TWO_PARTS), tool, "parts")

    def transfer():
        keys = {"AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY}
        if tool == "import":
            sos_json("import", "--from", source.endpoint, "--bucket", tool, *admin(node), **keys)
        elif tool == "mirror":
            sites.add(tool)
            sites.wait_equal(tool)
        else:
            succeed("backup", "create", tmp_path / "backup", *admin(source))
            succeed("restore", tmp_path / "backup", "--bucket", tool, "--into", tool, *admin(node))

    assert schemes_of_new_blobs(node, transfer) == ["2+1"] * 3
    assert sites.target_s3.get_object(Bucket=tool, Key="parts")["Body"].read() == IN_TWO_PARTS


@pytest.mark.long
def test_lost_blobs_return_as_fragments(sites, node, tmp_path):
    assert is_encoded_by_put(node, "encoded", BODY)
    run_json(node, "bucket", "erasure", BUCKET, "disable")
    assert not is_encoded_by_put(node, "replicated", BODY)
    run_json(node, "bucket", "erasure", BUCKET, "enable")
    sites.target.wait_in_sync(deadline_s=WAIT_S)
    succeed("backup", "create", tmp_path / "backup", *admin(node))
    for lost in (record_of(node, "replicated"), *record_of(node, "encoded").fragments[1:]):
        for file in files_of(sites.target, lost.blob):
            file.unlink()
    run("scrub", "--now", *admin(node))
    until(lambda: node.status()["damaged_blobs"], "the loss is listed", WAIT_S)

    result = succeed("restore", tmp_path / "backup", "--missing", *admin(node))

    assert (result["restored_count"], result["missing_count"]) == (2, 0)
    for key in ("encoded", "replicated"):
        assert get_settled(node, key).body == BODY
        assert str(record_of(node, key).scheme) == "2+1"
    until(lambda: not node.status()["damaged_blobs"], "nothing is damaged", WAIT_S)


def test_small_bodies_stay_replicated(node):
    small = BODY[: MIB - 1]
    assert not is_encoded_by_put(node, "small", small)
    assert schemes_of_new_blobs(node, lambda: form(s3_client(node), "form", small)) == ["None"]
    assert get_settled(node, "form").body == small


@pytest.mark.parametrize("age", ["1h", "10m"])
def test_an_age_that_the_operator_has_set_keeps_young_blobs_replicated(node, age):
    assert not run_json(node, "cluster", "set", "erasure-after", age)["encodes_on_arrival"]
    try:
        assert not is_encoded_by_put(node, "young")
    finally:
        assert run_json(node, "cluster", "set", "erasure-after", "default")["encodes_on_arrival"]
    until(lambda: node.status()["replication"]["encodes_on_arrival"], "status says so", WAIT_S)


def test_rejected_uploads_leave_no_fragments(sites, node):
    s3 = s3_client(node)
    with pytest.raises(ClientError, match="BadDigest"):
        s3.put_object(Bucket=BUCKET, Key="bad", Body=BODY, ChecksumCRC32="AAAAAA==")
    url = s3.generate_presigned_url("put_object", {"Bucket": BUCKET, "Key": "late"})

    def exempt_meanwhile():
        yield IN_TWO_PARTS
        run_json(node, "bucket", "erasure", BUCKET, "disable")
        yield b"!"

    with urllib3.PoolManager() as pool:
        length = {"Content-Length": str(len(IN_TWO_PARTS) + 1)}
        reply = pool.request("PUT", url, body=exempt_meanwhile(), headers=length)
    run_json(node, "bucket", "erasure", BUCKET, "enable")

    assert reply.status == 200
    assert get_settled(node, "late").body == IN_TWO_PARTS + b"!"
    assert record_of(node, "late").is_replicated
    wait_without_leftovers(sites.target)


def test_frozen_target_fails_no_upload_and_keeps_no_fragment(sites, node):
    frozen = next(at for at in (1, 2) if sites.target.nodes[at].name != node.status()["leader"])
    sites.target.pause(frozen)
    try:
        assert [put(node, f"frozen{n}", BODY[:MIB]) for n in range(4)] == [200] * 4
        assert get_settled(node, "frozen0").body == BODY[:MIB]
        assert record_of(node, "frozen0").is_replicated
    finally:
        sites.target.resume(frozen)
    wait_without_leftovers(sites.target)
