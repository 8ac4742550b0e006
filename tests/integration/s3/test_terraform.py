"""Terraform's AWS provider manages buckets, with the provider block of the manual."""

import json
import shutil
import socket
from pathlib import Path

import pytest

from tests.support.cluster.kms_label import REPORTED_ARN
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.operator import error_code, s3_client
from tests.support.manual import read_blocks
from tests.support.s3.aws_tools import opentofu

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]


@pytest.fixture
def node(tmp_path_factory):
    environment = {"SOS_MASTER_KEY": MASTER_KEY}
    with Cluster(tmp_path_factory.mktemp("node"), count=1, environment=environment) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture
def tofu(node, tmp_path):
    """A service that the manual's block omits gets a port that refuses connections."""
    blocks = read_blocks("docs/reference/policies.md")
    (provider,) = (block.code for block in blocks if block.language == "hcl")
    (tmp_path / "provider.tf").write_text(provider.replace("http://127.0.0.1:9000", node.endpoint))
    shutil.copy(Path(__file__).with_name("buckets.tf"), tmp_path)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        nowhere = f"http://127.0.0.1:{closed.getsockname()[1]}"
        variables = {"AWS_ENDPOINT_URL": nowhere, "AWS_MAX_ATTEMPTS": "2"}
        with opentofu(node, tmp_path, **variables) as run:
            yield run


def test_provider_applies_changes_tags_and_destroys(tofu, node, tmp_path):
    s3 = s3_client(node)

    def apply(tags):
        variables = {"tags": tags, "key_arn": REPORTED_ARN}
        (tmp_path / "terraform.tfvars.json").write_text(json.dumps(variables))
        output = tofu("apply", "-auto-approve")
        assert "Warning" not in output
        tofu("plan", "-detailed-exitcode")
        return output

    def stored_tags():
        found = s3.get_bucket_tagging(Bucket="tagged")["TagSet"]
        return {tag["Key"]: tag["Value"] for tag in found}

    first = {"team": "blue", "cost centre": "a/b+c", "kept": ""}
    apply(first)
    assert stored_tags() == first
    for bucket, key, has_bucket_key in (
        *(("unnamed", "file", False), ("named", "file", True), ("arn", "file", False)),
        *(("tagged", "unnamed", False), ("tagged", "named", True)),
    ):
        head = s3.head_object(Bucket=bucket, Key=key)
        assert head["ServerSideEncryption"] == "aws:kms"
        assert head.get("BucketKeyEnabled", False) == has_bucket_key

    second = {"team": "green", "new": "1", "kept": ""}
    assert "0 added, 1 changed, 0 destroyed" in apply(second)
    assert stored_tags() == second

    apply({})
    assert error_code(stored_tags) == "NoSuchTagSet"

    tofu("destroy", "-auto-approve")
    assert s3.list_buckets()["Buckets"] == []
    # The provider falls back to S3's tagging calls after some errors.
    log = node.log_path.read_text()
    for operation in ("ListTagsForResource", "TagResource", "UntagResource"):
        assert f'"{operation}"' in log
    assert "PutBucketTagging" not in log
