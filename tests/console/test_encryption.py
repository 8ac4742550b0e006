"""Default encryption and encrypted objects in the console."""

import pytest
from playwright.sync_api import expect

from tests.support.browser import visit
from tests.support.cluster.kms_label import (
    KMS,
    REPORTED_ARN,
    WITH_BUCKET_KEY,
    configure,
    kms_rule,
    label,
)
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.console.objects_page import browse, click, confirm, open_object, stored_keys


@pytest.fixture(scope="module")
def node(browser, tmp_path_factory):
    """A node with a master key, which accepts customer keys over HTTP."""
    options = {"environment": {"SOS_MASTER_KEY": MASTER_KEY}, "flags": ["--s3-superset", "true"]}
    with Cluster(tmp_path_factory.mktemp("console"), count=1, **options) as cluster:
        cluster.start()
        yield cluster.nodes[0]


def test_default_encryption_is_turned_on_and_off(page, s3, bucket):
    visit(page, f"/buckets/{bucket}/settings")
    card = page.get_by_role("region", name="Default encryption", exact=True)
    click(card, "Encrypt new objects")
    expect(card).to_contain_text("Every new object is encrypted")
    assert s3.put_object(Bucket=bucket, Key="k")["ServerSideEncryption"] == "AES256"
    click(card, "Stop encrypting new objects")
    expect(card).to_contain_text("only if their request asks")
    assert "ServerSideEncryption" not in s3.put_object(Bucket=bucket, Key="k")


def test_restored_version_stays_encrypted(page, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=bucket, Key="k", Body=b"first", ServerSideEncryption="AES256")
    s3.put_object(Bucket=bucket, Key="k", Body=b"second")
    browse(page, bucket)
    click(open_object(page, "k", "Versions"), "Restore")
    confirm(page, "Restore")
    expect(page.get_by_text("Restored 1 object.")).to_be_visible()
    restored = s3.get_object(Bucket=bucket, Key="k")
    assert (restored["ServerSideEncryption"], restored["Body"].read()) == ("AES256", b"first")
    page.get_by_role("tab", name="Metadata").click()
    expect(page.get_by_role("region", name="Properties")).to_contain_text("SSE-S3")


def test_restored_version_keeps_its_kms_label(page, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=bucket, Key="k", Body=b"first", **KMS, BucketKeyEnabled=True)
    s3.put_object(Bucket=bucket, Key="k", Body=b"second")
    browse(page, bucket)
    click(open_object(page, "k", "Versions"), "Restore")
    confirm(page, "Restore")
    expect(page.get_by_text("Restored 1 object.")).to_be_visible()
    assert label(s3.head_object(Bucket=bucket, Key="k")) == WITH_BUCKET_KEY
    page.get_by_role("tab", name="Metadata").click()
    expect(page.get_by_role("region", name="Properties")).to_contain_text(
        f"SSE-KMS, key {REPORTED_ARN}"
    )
    configure(s3, bucket, kms_rule())
    visit(page, f"/buckets/{bucket}/settings")
    card = page.get_by_role("region", name="Default encryption", exact=True)
    expect(card).to_contain_text("SSE-KMS")


def test_sse_c_object_has_an_explanation_instead_of_a_preview(page, s3, bucket):
    key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": b"k" * 32}
    s3.put_object(Bucket=bucket, Key="k", Body=b"secret", **key)
    browse(page, bucket)
    expect(open_object(page, "k", "Preview")).to_contain_text("which SOS does not store")
    page.get_by_role("tab", name="Metadata").click()
    expect(page.get_by_role("region", name="Properties")).to_contain_text("SSE-C")


def test_move_encrypts_under_a_default_and_keeps_an_sse_c_object(page, s3, bucket):
    s3.put_object(Bucket=bucket, Key="plain", Body=b"text")
    s3.put_object(Bucket=bucket, Key="own", SSECustomerAlgorithm="AES256", SSECustomerKey=b"k" * 32)
    rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rules)
    browse(page, bucket)
    page.get_by_label("Select all").check()
    click(page, "Move selected")
    page.get_by_label("To folder").fill("new")
    confirm(page, "Continue")
    confirm(page, "Move")
    expect(page.get_by_role("dialog", name="1 object could not be moved")).to_contain_text("SSE-C")
    assert stored_keys(s3, bucket) == ["new/plain", "own"]
    assert s3.head_object(Bucket=bucket, Key="new/plain")["ServerSideEncryption"] == "AES256"


def test_older_objects_are_an_option_only_under_default_encryption(page, s3, bucket):
    visit(page, f"/buckets/{bucket}/snapshots")
    option = page.get_by_label("Accept objects older")
    click(page, "Fork bucket")
    expect(page.get_by_label("New bucket")).to_be_visible()
    expect(option).to_have_count(0)
    click(page, "Cancel")
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})
    click(page, "Fork bucket")
    expect(option).to_be_visible()
