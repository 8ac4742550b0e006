"""Accounts, and the authorization checks that apply itself makes."""

from copy import replace
from pathlib import Path

import pytest

from sos.catalog.schema.commands import (
    CreateAccessKey,
    CreateAccount,
    CreateBucket,
    DeleteBucket,
    PutBucketSetting,
    PutObjectAcl,
)
from sos.catalog.schema.model import (
    ANONYMOUS,
    ROOT_ACCOUNT,
    AccessKeyId,
    AccountId,
    BucketSetting,
    ObjectRecord,
    Stored,
    account_number,
)
from sos.catalog.schema.results import Done, Rejection
from tests.support.samples.catalog import ROOT, Catalog, copy, delete, inline_body, put

TEAM = AccountId("0a" * 32)
KEY = AccessKeyId("TEAMKEY")


@pytest.fixture
def catalog(tmp_path: Path) -> Catalog:
    """A catalog with a bucket of the root account, and a second account with a key."""
    catalog = Catalog(tmp_path / "catalog")
    assert catalog.do(CreateAccount(account=TEAM, name="team", created_ms=1)) == Done(existed=False)
    key = CreateAccessKey(access_key=KEY, secret_key="s", created_ms=1, account=TEAM)
    assert catalog.do(key) == Done(existed=False)
    return catalog


def open_bucket(catalog: Catalog, bucket: str = "bucket") -> int:
    """Change the bucket's access settings and return the new access epoch."""
    before = epoch_of(catalog, bucket)
    setting = PutBucketSetting(
        access_key=ROOT,
        bucket=bucket,
        setting=BucketSetting.OWNERSHIP,
        document=b"ObjectWriter",
        access_epoch=before,
    )
    assert catalog.do(setting) == Done(existed=False)
    return epoch_of(catalog, bucket)


def epoch_of(catalog: Catalog, bucket: str = "bucket") -> int:
    with catalog.store.view() as view:
        record = view.bucket(bucket)
    assert record is not None
    return record.access_epoch


def test_accounts_are_made_once(catalog: Catalog) -> None:
    """A name maps to one account, and a key needs an existing account."""
    again = CreateAccount(account=TEAM, name="team", created_ms=2)
    assert catalog.do(again) is Rejection.ACCOUNT_EXISTS
    other = AccountId("0b" * 32)
    key = CreateAccessKey(access_key=AccessKeyId("K"), secret_key="s", created_ms=1, account=other)
    assert catalog.do(key) is Rejection.NO_SUCH_ACCOUNT
    with catalog.store.view() as view:
        assert [account.name for account in view.accounts(limit=10)] == ["team"]
        assert view.account(account_number(other)) is None
        assert view.scan_digest() == view.digests().record_sum


def test_a_bucket_belongs_to_the_account_of_its_creator(catalog: Catalog) -> None:
    """Bucket names are global. Other accounts cannot change it, and anonymous cannot create one."""
    mine = CreateBucket(access_key=KEY, bucket="mine", created_ms=1)
    assert catalog.do(mine) == Done(existed=False)
    assert catalog.do(mine) is Rejection.BUCKET_ALREADY_OWNED_BY_YOU
    theirs = replace(mine, access_key=ROOT)
    assert catalog.do(theirs) is Rejection.BUCKET_ALREADY_EXISTS
    nobodys = replace(mine, access_key=ANONYMOUS, bucket="nobodys")
    assert catalog.do(nobodys) is Rejection.INVALID_ACCESS_KEY
    for bucket, other_key in (("mine", ROOT), ("bucket", KEY)):
        for command in (
            put("k", bucket=bucket, access_key=other_key),
            replace(delete("k", bucket=bucket), access_key=other_key),
            DeleteBucket(access_key=other_key, bucket=bucket),
        ):
            assert catalog.do(command) is Rejection.ACCESS_CHANGED
        nameless = put("k", bucket=bucket, access_key=ANONYMOUS)
        assert catalog.do(nameless) is Rejection.INVALID_ACCESS_KEY


def test_write_is_authorized_for_one_access_epoch(catalog: Catalog) -> None:
    """A write that was authorized before an access change is rejected, even for the owner."""
    epoch = open_bucket(catalog)
    for stale in (0, epoch - 1, epoch + 1):
        assert catalog.do(replace(put("k"), access_epoch=stale)) is Rejection.ACCESS_CHANGED
    for key in (ROOT, KEY, ANONYMOUS):
        assert isinstance(catalog.do(replace(put("k", access_key=key), access_epoch=epoch)), Stored)
    assert catalog.do(DeleteBucket(access_key=ROOT, bucket="bucket")) is Rejection.ACCESS_CHANGED


def test_copy_checks_the_access_epoch_of_both_buckets(catalog: Catalog) -> None:
    """The source bucket has its own access epoch."""
    catalog.do(put("a", inline_body(1)))
    catalog.do(CreateBucket(access_key=KEY, bucket="mine", created_ms=1))
    theirs = replace(copy("a", "b", bucket="mine"), access_key=KEY)
    assert catalog.do(theirs) is Rejection.ACCESS_CHANGED
    epoch = open_bucket(catalog)
    assert catalog.do(theirs) is Rejection.ACCESS_CHANGED
    assert isinstance(catalog.do(replace(theirs, source_access_epoch=epoch)), Stored)


def test_object_ownership(catalog: Catalog) -> None:
    """An object with an ACL belongs to its writer. Otherwise it belongs to the bucket's owner."""
    epoch = open_bucket(catalog)

    def owner(key: AccessKeyId, acl: str) -> str:
        catalog.do(replace(put("k", access_key=key), access_epoch=epoch, acl=acl))
        record = catalog.object("k")
        assert record is not None
        return record.owner

    assert owner(KEY, "private") == TEAM
    assert owner(KEY, "") == ""
    assert owner(ROOT, "public-read") == ""
    assert owner(ANONYMOUS, "private") == "nobody"
    catalog.do(CreateBucket(access_key=KEY, bucket="mine", created_ms=1))
    own = CreateBucket(
        access_key=KEY,
        bucket="open",
        created_ms=1,
        settings=((BucketSetting.OWNERSHIP, b"ObjectWriter"),),
    )
    catalog.do(own)
    written = put("k", bucket="open", access_key=ROOT)
    catalog.do(replace(written, access_epoch=epoch_of(catalog, "open"), acl="private"))
    with catalog.store.view() as view:
        bucket = view.bucket("open")
        assert bucket is not None
        record = view.object(bucket.bucket_id, "k")
    assert record is not None
    assert record.owner == ROOT_ACCOUNT


def test_an_acl_replaces_the_one_that_was_seen(catalog: Catalog) -> None:
    """The old ACL may have authorized the request, so a changed ACL or object forces a new
    check.
    """
    epoch = open_bucket(catalog)
    catalog.do(replace(put("k", access_key=KEY), access_epoch=epoch, acl="private"))
    command = PutObjectAcl(
        access_key=KEY,
        bucket="bucket",
        key="k",
        acl="public-read",
        seen_acl="private",
        seen_owner=TEAM,
        access_epoch=epoch,
    )
    for other in (
        replace(command, seen_acl=""),
        replace(command, seen_owner=AccountId("")),
        replace(command, access_epoch=0),
    ):
        assert catalog.do(other) is Rejection.ACCESS_CHANGED
    assert isinstance(catalog.do(command), Stored)
    record = catalog.object("k")
    assert isinstance(record, ObjectRecord)
    assert (record.acl, record.owner) == ("public-read", TEAM)
    assert catalog.do(command) is Rejection.ACCESS_CHANGED
