"""`sos import` from real MinIO, Garage and SeaweedFS nodes, checked against what was written."""

import base64
import gzip
import io
import os
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.operator import s3_client
from tests.support.s3.imports import import_report, put_in_parts
from tests.support.s3.minio import PROGRAM, serve_minio
from tests.support.s3.stores import serve_garage, serve_seaweedfs

pytestmark = pytest.mark.timeout(400)

MIB = 1024 * 1024
# In key order, the last two groups come first. A store that walks directories finds them last.
PAGED_KEYS = [
    *(f"photos/{number:04d}" for number in range(1010)),
    *(f"photos-old/{number}" for number in range(10)),
    "photos.csv",
]
KMS = {"MINIO_KMS_SECRET_KEY": "key:" + base64.b64encode(bytes(32)).decode()}
SERVERS = {
    "minio": partial(serve_minio, settings=KMS),
    "garage": serve_garage,
    "seaweedfs": serve_seaweedfs,
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("import")
    with Cluster(directory, count=1, environment={"SOS_MASTER_KEY": MASTER_KEY}) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module", params=SERVERS)
def name(request):
    return request.param


@pytest.fixture(scope="module")
def store(name, tmp_path_factory):
    if name == "minio" and not PROGRAM.exists():
        pytest.skip("MinIO is not installed: run python3 scripts/clients.py --install")
    with SERVERS[name](tmp_path_factory.mktemp(name)) as running:
        yield running


def run(node, store, bucket, *words):
    report = import_report(node, store.endpoint, store.variables, bucket, *words)
    assert not report["problems"], "\n".join(map(str, report["problems"]))
    return report


def listed(s3, bucket, kind="Versions"):
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
    return [entry["Key"] for page in pages for entry in page.get(kind, [])]


@pytest.mark.long_except("minio")
def test_more_than_a_page_of_keys_arrives_with_all_versions(node, name, store):
    old, new, bucket = store.client(), s3_client(node), f"{name}-paged"
    old.create_bucket(Bucket=bucket)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: old.put_object(Bucket=bucket, Key=key, Body=key), PAGED_KEYS))

    compared = run(node, store, bucket)["comparison"]["totals"]

    assert listed(new, bucket) == sorted(PAGED_KEYS)
    assert compared["source_versions"] == compared["equal"] == len(PAGED_KEYS)
    if name == "garage":  # It has no versioning.
        return
    old.put_object(Bucket=bucket, Key="a", Body=b"older than versioning")
    old.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    written = ["a", "photos-old/1", "photos-old/1", "photos-old/deleted", "photos.csv"]
    for key in written:
        old.put_object(Bucket=bucket, Key=key, Body=b"new")
    old.delete_object(Bucket=bucket, Key="photos-old/deleted")

    run(node, store, bucket, "--delete")

    assert listed(new, bucket) == sorted([*PAGED_KEYS, "a", *written])
    assert listed(new, bucket, "DeleteMarkers") == ["photos-old/deleted"]
    assert new.get_object(Bucket=bucket, Key="a")["Body"].read() == b"new"
    run(node, store, bucket, "--verify")


def test_bodies_arrive_however_they_were_uploaded(node, name, store):
    old, new, bucket = store.client(), s3_client(node), f"{name}-bodies"
    old.create_bucket(Bucket=bucket)
    data = os.urandom(9 * MIB)
    bodies = dict.fromkeys(("default", "large-parts", "one-part", "single", "copied"), data)
    old.upload_fileobj(io.BytesIO(data), bucket, "default")
    put_in_parts(old, bucket, "large-parts", [data[:-9], data[-9:]], "SHA256")
    put_in_parts(old, bucket, "one-part", [data], "CRC32")
    old.put_object(Bucket=bucket, Key="single", Body=data)
    old.copy_object(Bucket=bucket, Key="copied", CopySource=f"{bucket}/large-parts")
    onto_itself = {"Key": "default", "CopySource": f"{bucket}/default", "Metadata": {"a": "b"}}
    old.copy_object(Bucket=bucket, MetadataDirective="REPLACE", **onto_itself)
    bodies["gzip"] = gzip.compress(bytes(5000))
    old.put_object(Bucket=bucket, Key="gzip", Body=bodies["gzip"], ContentEncoding="gzip")
    if name != "garage":
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
        old.put_bucket_encryption(
            Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]}
        )
    bodies["later"] = data
    old.upload_fileobj(io.BytesIO(data), bucket, "later")
    small = {"dir/": b"", "a b+c%20é": b"odd", "foo": b"parent"}
    if name != "minio":  # It would hide this key.
        small["foo/bar"] = b"child"
    for key, body in small.items():
        old.put_object(Bucket=bucket, Key=key, Body=body)
    bodies |= small

    report = run(node, store, bucket, "--deep")

    assert listed(new, bucket) == sorted(bodies)
    for key, body in bodies.items():
        reply = new.get_object(Bucket=bucket, Key=key)
        assert reply["Body"].read() == body, key
        original = old.get_object(Bucket=bucket, Key=key)
        original["Body"].close()
        assert reply["ETag"] == original["ETag"], key
    assert report["totals"]["verified_by_size_only"] == 0
    assert report["comparison"]["totals"]["compared_bytes"] == sum(map(len, bodies.values()))
    assert run(node, store, bucket, "--delete")["totals"]["unchanged"] == len(bodies)


def test_object_without_retention_arrives_from_a_lock_bucket(node, name, store):
    old, bucket = store.client(), f"{name}-lock"
    old.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=name != "garage")
    old.put_object(Bucket=bucket, Key="k", Body=b"free")

    run(node, store, bucket)

    assert listed(s3_client(node), bucket) == ["k"]
