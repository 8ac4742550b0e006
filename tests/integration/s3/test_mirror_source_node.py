"""A real node as the source of a mirror: ciphertext, expiry and the deletion of a bucket."""

import os
from types import SimpleNamespace

import pytest

from sos.base.checksum import crc64nvme
from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.catalog.schema.security.encryption import stored_size
from sos.service.encryption.blocks import BodyCipher, Decryptor
from sos.service.mirror.messages import sealing_key
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import post, run_json, s3_client
from tests.support.s3.mirror_source import Source
from tests.support.s3.raw_client import Credentials, RawClient

SSE_S3 = {"ServerSideEncryption": "AES256"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    environment = {"SOS_MASTER_KEY": MASTER_KEY, "SOS_S3_SUPERSET": "true"}
    with Cluster(tmp_path_factory.mktemp("node"), count=1, environment=environment) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def s3(cluster):
    return s3_client(cluster.nodes[0])


@pytest.fixture(scope="module")
def key(cluster):
    made = run_json(cluster.nodes[0], "user", "create", "site", "--policy", "SOSMirrorAccess")
    return Credentials(access_key=made["access_key"], secret_key=made["secret_key"])


@pytest.fixture
def source(cluster, key):
    host, port = cluster.nodes[0].host, cluster.nodes[0].s3_port
    root = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    endpoint = SimpleNamespace(host=host, port=port, client=lambda: RawClient(host, port, root))
    made = Source(endpoint, RawClient(host, port, key))
    with made.owner, made.guest, made.client:
        yield made


def test_only_the_callers_secret_opens_the_ciphertext(source, s3, key):
    target = {"Bucket": source.name, "Key": "k"}
    pieces = {1: os.urandom(5 * 2**20 + 1), 3: b"inline"}
    target["UploadId"] = s3.create_multipart_upload(**target, **SSE_S3)["UploadId"]
    parts = [
        {"PartNumber": n, "ETag": s3.upload_part(**target, PartNumber=n, Body=piece)["ETag"]}
        for n, piece in pieces.items()
    ]
    s3.complete_multipart_upload(**target, MultipartUpload={"Parts": parts})
    source.round()
    source.write("k", b"", "DELETE")

    entry, stored = source.entries()["k"], source.body("k").body
    assert entry.crc64 == crc64nvme(stored).to_bytes(8)
    for left in (0, 5, 100):
        assert source.body("k", start=len(stored) - left).body == stored[len(stored) - left :]
    ciphertext = entry.version.ciphertext
    with pytest.raises(MasterKeyUnavailable):
        sealing_key(ROOT_SECRET_KEY).unwrap(ciphertext.encryption.wrapped_key)
    data_key = sealing_key(key.secret_key).unwrap(ciphertext.encryption.wrapped_key)
    assert data_key not in source.ask("GET").body
    for (number, piece), part in zip(pieces.items(), ciphertext.parts, strict=True):
        decryptor = Decryptor(BodyCipher(data_key, part.salt, number), len(piece), 0, len(piece))
        assert decryptor.update(stored[: stored_size(len(piece))]) == piece
        stored = stored[stored_size(len(piece)) :]


def test_customer_key_stays_the_only_way_to_its_object(source, s3, key):
    customer = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    s3.put_object(Bucket=source.name, Key="k", Body=b"confidential", **customer)
    source.round()
    entry = source.entries()["k"]
    assert entry.data == source.body("k").body
    assert b"confidential" not in source.ask("GET").body
    with pytest.raises(MasterKeyUnavailable):
        sealing_key(key.secret_key).unwrap(entry.version.ciphertext.encryption.wrapped_key)


def test_leader_deletes_an_abandoned_snapshot(source, cluster):
    source.round()
    source.round(lease_s=1)
    cluster.wait(lambda: not source.snapshots(), "the snapshot has expired")
    assert source.round().changes is None


def test_forced_deletion_stops_the_mirror_before_it_deletes_objects(source, cluster):
    source.write("k")
    source.round()
    for name in "abc":  # With these, the first request ends just before the bucket is deleted.
        source.write("", b"", query=[("sos-snapshots", ""), ("name", name)])
    post(cluster.nodes[0], "/buckets/delete", name=source.name, force=True)
    assert source.owner.request("GET", f"/{source.name}/k").code == "NoSuchKey"
    assert b"is being deleted" in source.ask("POST").body
