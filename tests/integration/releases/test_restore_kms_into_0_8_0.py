"""A cluster with a node of 0.8.0 cannot store aws:kms, so a restored bucket gets SSE-S3."""

import pytest

from tests.support.cluster.kms_label import SSE_S3, configure, kms_rule, label, upload
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.operator import s3_client
from tests.support.cluster.releases import RELEASE_0_8_0, checkout
from tests.support.cluster.restores import admin_of, back_up, sos_json


@pytest.mark.timeout(300)
def test_objects_and_the_default_get_sse_s3_and_the_restore_reports_it(tmp_path):
    environment = {"SOS_MASTER_KEY": MASTER_KEY}
    backup = tmp_path / "backup"
    with Cluster(tmp_path / "new", count=1, environment=environment) as source:
        source.start()
        s3 = s3_client(source.nodes[0])
        s3.create_bucket(Bucket="data")
        configure(s3, "data", kms_rule("sos"))
        s3.put_object(Bucket="data", Key="whole", Body=b"data")
        upload(s3, {"Bucket": "data", "Key": "parts"})
        back_up(source.nodes[0], backup)

    with Cluster(tmp_path / "mixed", count=2, environment=environment) as target:
        target.nodes[1].program = checkout(RELEASE_0_8_0, tmp_path)
        target.start()
        for node in target.nodes:
            into = f"through-{node.name}"
            words = ("--bucket=data", f"--into={into}", "--allow-denied-readers")
            report = sos_json("restore", backup, *words, *admin_of(node))

            found = {row["aspect"]: row["message"] for row in report["protection_differences"]}
            assert found.keys() == {"encryption", "object_encryption"}
            assert "SSE-KMS objects become SSE-S3 objects" in found["object_encryption"]
            s3 = s3_client(node)
            s3.put_object(Bucket=into, Key="later", Body=b"data")
            for key in ("whole", "parts", "later"):
                read = s3.get_object(Bucket=into, Key=key)
                assert (label(read), read["Body"].read()) == (SSE_S3, b"data")
