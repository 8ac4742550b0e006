"""Key files and key commands that release 0.9.0 read differently."""

import base64

from tests.support.cluster.master_keys import KeyProgram
from tests.support.cluster.nodes import MASTER_KEY, REPOSITORY, Cluster
from tests.support.cluster.operator import s3_client
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.release.upgrades import stop

NAMED = f"app-key:{base64.b64encode(bytes.fromhex(MASTER_KEY)).decode()}"
TARGET = {"Bucket": "bucket", "Key": "k"}


def test_data_under_a_misnamed_key_opens_under_the_right_name(tmp_path):
    program = KeyProgram(tmp_path / "program", f"MINIO_KMS_SECRET_KEY={NAMED}")
    with Cluster(tmp_path / "site", count=1) as cluster:
        (node,) = cluster.nodes
        node.flags = ["--master-key-command", program.command]
        node.program = checkout(RELEASE_0_9_0, tmp_path)
        cluster.start()
        s3 = s3_client(node)
        s3.create_bucket(Bucket="bucket")
        misnamed = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "MINIO_KMS_SECRET_KEY=app-key"}
        rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": misnamed}]}
        s3.put_bucket_encryption(Bucket="bucket", ServerSideEncryptionConfiguration=rules)
        assert s3.put_object(**TARGET, Body=b"old")["SSEKMSKeyId"] == misnamed["KMSMasterKeyID"]
        stop(cluster, node)

        node.program = REPOSITORY
        cluster.start()
        s3 = s3_client(node)
        assert s3.get_object(**TARGET)["Body"].read() == b"old"
        for named in ({}, {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "app-key"}):
            key_id = s3.put_object(**TARGET, **named)["SSEKMSKeyId"]
            assert key_id.rpartition("/")[2] == "app-key"
