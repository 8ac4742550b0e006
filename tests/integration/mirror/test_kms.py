"""aws:kms through a mirror whose site has another master key, under another name."""

from copy import replace
from types import SimpleNamespace

import pytest

from tests.support.cluster.identity import allow
from tests.support.cluster.kms_label import REPORTED_ARN
from tests.support.cluster.mirror_commands import (
    differences,
    follow,
    promote_without_source,
    put,
    rows,
)
from tests.support.cluster.mirror_rights import create_with
from tests.support.cluster.mirrors import TARGET_MASTER_KEY, Sites
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import MIB
from tests.support.cluster.operator import run
from tests.support.faults.site_link import SiteLink
from tests.support.s3.conversion import Server
from tests.support.s3.kms import (
    default_of,
    deny_other_keys,
    encryption_of,
    require_keys,
    set_kms_default,
)
from tests.support.s3.minio import outcome
from tests.support.s3.minio_volumes import content, put_parts

KMS = {"ServerSideEncryption": "aws:kms"}
HERE = ("aws:kms", REPORTED_ARN)
SSE_S3 = ("AES256", None)
KEY_NAME = ("kms_key", "stricter")


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    """The source runs in MinIO mode, and its key is named ``main``."""
    directory = tmp_path_factory.mktemp("kms")
    server = Server(directory, [directory / "a"])
    server.store = replace(server.store, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    with (
        server.serving(MINIO_KMS_SECRET_KEY=f"main:{'B' * 42}A="),
        Cluster(directory / "b", count=1, environment={"SOS_MASTER_KEY": TARGET_MASTER_KEY}) as b,
    ):
        b.start()
        yield server.store, b


@pytest.fixture
def sites(clusters):
    source, target = clusters
    with SiteLink([source.port]) as link:
        yield Sites(SimpleNamespace(nodes=[SimpleNamespace(s3_port=source.port)]), target, link)


def assert_verified(sites, bucket):
    rows(sites, "wait", bucket)
    done = sites.mirror("verify", bucket, "--deep")
    assert (done.exit_code, ", 0 different" in done.output) == (0, True), done.output


def test_labels_and_the_default_follow_the_source_and_outlast_it(sites):
    old = sites.source_s3
    new = sites.target_s3
    old.create_bucket(Bucket="data")
    set_kms_default(old, "data", "main")
    put(sites, "data", "small")
    put(sites, "data", "large", content(MIB), **KMS, SSEKMSKeyId="main", BucketKeyEnabled=True)
    put(sites, "data", "plain", content(MIB + 1), ServerSideEncryption="AES256")
    put_parts(old, "data", "parts", {1: 5 * MIB, 2: 9})
    follow(sites, "data")
    expected = {"small": HERE, "large": HERE, "plain": SSE_S3, "parts": HERE}
    assert encryption_of(new, "data") == expected
    assert new.head_object(Bucket="data", Key="large")["BucketKeyEnabled"]
    assert_verified(sites, "data")

    # These copies share their bodies at the source, and differ only in the label.
    old.copy_object(Bucket="data", Key="labelled", CopySource="data/plain", **KMS)
    old.copy_object(
        Bucket="data", Key="large", CopySource="data/large", ServerSideEncryption="AES256"
    )
    assert_verified(sites, "data")
    expected |= {"labelled": HERE, "large": SSE_S3}
    assert encryption_of(new, "data") == expected

    found = promote_without_source(sites, "data")

    assert found.keys() == {KEY_NAME}
    assert "named 'sos' here" in found[KEY_NAME]
    assert "names 'main' gets KMS.NotFoundException" in found[KEY_NAME]
    assert new.get_object(Bucket="data", Key="labelled")["Body"].read() == content(MIB + 1)
    assert default_of(new, "data") == HERE
    new.put_object(Bucket="data", Key="later", Body=b"x")
    assert encryption_of(new, "data") == expected | {"later": HERE}
    named = {"Bucket": "data", "Key": "named", **KMS, "SSEKMSKeyId": "main"}
    assert outcome(new.put_object, **named) == "KMS.NotFoundException"


def test_dry_run_names_the_policies_that_require_the_sources_key(sites):
    sites.source_s3.create_bucket(Bucket="strict")
    require_keys(sites.source_s3, "strict", "arn:aws:kms:main")
    (node,) = sites.target.nodes
    write = allow("s3:PutObject", "arn:aws:s3:::strict/*")
    create_with(node, "narrow", write, deny_other_keys("strict", "main"))
    create_with(node, "both", write, deny_other_keys("strict", "main", "sos"))
    create_with(node, "elsewhere", write, deny_other_keys("another", "main"))
    follow(sites, "strict")
    dry_run = ("promote", "strict", "--dry-run")

    found = differences(sites, *dry_run, "--strict", exit_code=1)

    assert "does not satisfy statement 1 of the bucket policy" in found["policy", "stricter"]
    assert "than this cluster's: user narrow. List 'sos'" in found["identities", "stricter"]
    assert "than this cluster's: user narrow" in run(node, "doctor", "--json").stdout

    require_keys(sites.source_s3, "strict", "arn:aws:kms:main", "sos")
    rows(sites, "wait", "strict")
    assert ("policy", "stricter") not in differences(sites, *dry_run)
    promote_without_source(sites, "strict")
    upload = {"Bucket": "strict", "Key": "key"}
    assert outcome(sites.target_s3.put_object, **upload, **KMS, SSEKMSKeyId="sos") == "ok"
    assert outcome(sites.target_s3.put_object, **upload) == "AccessDenied"


def test_key_name_is_reported_only_once_the_bucket_uses_aws_kms(sites):
    sites.source_s3.create_bucket(Bucket="other")
    put(sites, "other", "plain", ServerSideEncryption="AES256")
    follow(sites, "other")
    assert KEY_NAME not in differences(sites, "promote", "other", "--dry-run")

    put(sites, "other", "labelled", **KMS)

    assert KEY_NAME in differences(sites, "promote", "other", "--dry-run")
