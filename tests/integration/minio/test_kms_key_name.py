"""The KMS key that MINIO_KMS_SECRET_KEY names, in SOS and in real MinIO."""

import base64

import pytest

from tests.support.cluster.encryption import SSE
from tests.support.cluster.kms_label import AES, KMS, configure, kms_rule, label, rule_of, upload
from tests.support.cluster.operator import error_code
from tests.support.s3.bucket_settings import put_policy
from tests.support.s3.minio import PROGRAM, outcome, serve_minio
from tests.support.s3.minio_container import KMS_KEY, Container

ROOT = ("admin", "a-password")
TARGET = {"Bucket": "bucket", "Key": "k"}
NEXT_KEY = "next:" + base64.b64encode(bytes(32)).decode()


def answers(s3):
    s3.create_bucket(Bucket="bucket")
    found = []
    for key_id in (None, "my-key", "arn:aws:kms:my-key"):
        named = {"SSEKMSKeyId": key_id} if key_id else {}
        found += [label(s3.put_object(**TARGET, **KMS, **named)), label(s3.head_object(**TARGET))]
    found += [label(upload(s3, TARGET, **KMS)[1]), label(s3.get_object(**TARGET))]
    found += [outcome(s3.put_object, **TARGET, **more, SSEKMSKeyId="my-key") for more in ({}, AES)]
    for context in ("e30=", "eyJhIjoiYiJ9"):
        s3.put_object(**TARGET, **KMS, SSEKMSKeyId="my-key", SSEKMSEncryptionContext=context)
        found.append(label(s3.get_object(**TARGET)))
    for key_id in ("my-key", "arn:aws:kms:my-key"):
        configure(s3, "bucket", kms_rule(key_id))
        found.append(rule_of(s3, "bucket")["ApplyServerSideEncryptionByDefault"])
        found += [label(s3.put_object(**TARGET, **arguments)) for arguments in ({}, AES)]

    def add_headers(request, **_):
        request.headers[SSE] = "aws:kms"
        request.headers[f"{SSE}-aws-kms-key-id"] = "my-key"
        request.headers[f"{SSE}-context"] = "e30="

    s3.meta.events.register("before-sign.s3", add_headers)
    found += [outcome(s3.list_objects_v2, Bucket="bucket"), outcome(s3.delete_object, **TARGET)]
    return found


@pytest.mark.skipif(not PROGRAM.exists(), reason="MinIO is not installed")
def test_answers_are_those_of_minio(tmp_path):
    (tmp_path / "minio").mkdir()
    with serve_minio(tmp_path / "minio", {"MINIO_KMS_SECRET_KEY": KMS_KEY}) as minio:
        expected = answers(minio.client())
    assert expected[0] == ("aws:kms", "arn:aws:kms:my-key", None)
    with Container(tmp_path).running(*ROOT, KMS_SECRET_KEY=KMS_KEY) as s3:
        assert answers(s3) == expected


def test_objects_and_defaults_follow_a_rotation_to_another_name(tmp_path):
    node = Container(tmp_path)
    renamed = ("aws:kms", "arn:aws:kms:next", None)
    with node.running(*ROOT, KMS_SECRET_KEY=KMS_KEY) as s3:
        s3.create_bucket(Bucket="bucket")
        configure(s3, "bucket", kms_rule("my-key"))
        s3.put_object(**TARGET, Body=b"old")
        assert (
            error_code(s3.put_object, **TARGET, **KMS, SSEKMSKeyId="sos") == "KMS.NotFoundException"
        )

    other = TARGET | {"Key": "other"}
    with node.running(*ROOT, KMS_SECRET_KEY=f"{KMS_KEY},{NEXT_KEY}") as s3:
        assert "can be removed" in node.exec("master-key", "rotate", SOS_ROOT_SECRET_KEY=ROOT[1])
        for operator, expected in (("StringEquals", "AccessDenied"), ("StringNotEquals", "ok")):
            condition = {operator: {"s3:x-amz-server-side-encryption-aws-kms-key-id": "my-key"}}
            deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject"}
            put_policy(s3, "bucket", deny | {"Condition": condition})
            for name in ("my-key", "next"):
                assert outcome(s3.put_object, **other, **KMS, SSEKMSKeyId=name) == expected
        s3.delete_bucket_policy(Bucket="bucket")

    with node.running(*ROOT, KMS_SECRET_KEY=NEXT_KEY) as s3:
        read = s3.get_object(**TARGET)
        assert (label(read), read["Body"].read()) == (renamed, b"old")
        assert rule_of(s3, "bucket") == kms_rule("next")
        assert label(s3.put_object(**other)) == renamed
        assert (
            outcome(s3.put_object, **other, **KMS, SSEKMSKeyId="my-key") == "KMS.NotFoundException"
        )
