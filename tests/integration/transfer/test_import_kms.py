"""An import from real MinIO keeps aws:kms, and maps the key's name to the cluster's."""

import pytest

from tests.support.cluster.kms_label import REPORTED_ARN
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.operator import s3_client
from tests.support.s3.imports import import_report, problems
from tests.support.s3.kms import default_of, encryption_of, require_keys, set_kms_default
from tests.support.s3.minio import serve_minio
from tests.support.s3.minio_volumes import content, make_volume, put_parts

KMS = {"MINIO_KMS_SECRET_KEY": f"main:{'B' * 42}A="}
HERE = ("aws:kms", REPORTED_ARN)
BUCKETS = ("from-url", "from-drive", "decrypted")


def fill(store):
    s3 = store.client()
    for bucket in BUCKETS:
        s3.create_bucket(Bucket=bucket)
        set_kms_default(s3, bucket, "main")
        s3.put_object(Bucket=bucket, Key="small", Body=b"text")
        s3.put_object(Bucket=bucket, Key="large", Body=content(300_000))
        s3.put_object(Bucket=bucket, Key="plain", Body=b"text", ServerSideEncryption="AES256")
        put_parts(s3, bucket, "parts", {1: 1000})
        require_keys(s3, bucket, "arn:aws:kms:main")


@pytest.fixture(scope="module")
def drive(tmp_path_factory):
    return make_volume(tmp_path_factory.mktemp("minio"), fill=fill, settings=KMS).drives[0]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    environment = {"SOS_MASTER_KEY": MASTER_KEY}
    with Cluster(tmp_path_factory.mktemp("sos"), count=1, environment=environment) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.mark.parametrize("bucket", BUCKETS[:2])
def test_foreign_key_becomes_the_clusters_with_a_note(node, drive, bucket):
    def from_drive():
        return import_report(node, str(drive), KMS, bucket, "--deep")

    def from_url():
        with serve_minio(drive.parent, KMS, drives=[drive]) as minio:
            return import_report(node, minio.endpoint, minio.variables, bucket, "--deep")

    first, second = (from_url, from_drive) if bucket == "from-url" else (from_drive, from_url)
    report = first()

    assert not problems(report)
    (note,) = (note for note in report["notes"] if "KMS key" in note)
    assert note.startswith(f"{bucket}: the KMS key 'main' becomes SOS's key 'sos'")
    differences = report["protection_differences"]
    assert {(row["aspect"], row["consequence"]) for row in differences} == {("policy", "stricter")}
    assert "does not satisfy statement 1 of the bucket policy. List 'sos'" in str(differences)
    s3 = s3_client(node)
    assert default_of(s3, bucket) == HERE
    labels = dict.fromkeys(("small", "large", "parts"), HERE)
    assert encryption_of(s3, bucket) == labels | {"plain": ("AES256", None)}
    again = second()
    assert not problems(again)
    assert (again["totals"]["copied"], again["totals"]["unchanged"]) == (0, 4)


def test_decrypt_stores_the_objects_of_a_drive_in_clear(node, drive):
    report = import_report(node, str(drive), KMS, "decrypted", "--decrypt", "--deep")

    assert not problems(report)
    assert not any("KMS key" in note for note in report["notes"])
    assert set(encryption_of(s3_client(node), "decrypted").values()) == {(None, None)}
