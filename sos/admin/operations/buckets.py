"""Operations that manage the buckets of every account."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from sos.admin.messages import ROOT_ACCOUNT
from sos.admin.operations.declaration import Audit, Operation, Page
from sos.admin.operations.resources import (
    DELETE_OBJECTS,
    LIST,
    PUT_LIFECYCLE,
    PUT_NOTIFICATION,
    PUT_POLICY,
    Lookup,
    OnBuckets,
)
from sos.admin.replies import DeletionPosition
from sos.base.admin_actions import Admin
from sos.catalog.schema.feed.changes import KEEP_MAX_S

_Name = Annotated[str, Meta(min_length=1, max_length=63, description="The name of the bucket.")]
_Limit = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class ExistingBucket(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name


class NewBucket(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    account: Annotated[str, Meta(description="The account that owns the bucket.")] = ROOT_ACCOUNT


class Deletion(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    force: Annotated[
        bool, Meta(description="Also delete all objects, versions and delete markers.")
    ] = False
    position: Annotated[
        DeletionPosition | None, Meta(description="The `position` of the previous response.")
    ] = None


class PublicPrefix(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    prefix: Annotated[str, Meta(description="Only keys that start with this text.")] = ""


class NewQuota(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    bytes: Annotated[
        _Limit | UnsetType | None, Meta(description="The byte limit, or null to remove it.")
    ] = UNSET
    objects: Annotated[
        _Limit | UnsetType | None, Meta(description="The object limit, or null to remove it.")
    ] = UNSET


class BucketErasure(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    enabled: Annotated[bool, Meta(description="False opts the bucket out of erasure coding.")]
    resume: Annotated[bool, Meta(description="Continue to wait for the previous request.")] = False


class NewFeed(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    keep_s: Annotated[
        Annotated[int, Meta(ge=1, le=KEEP_MAX_S)] | None,
        Meta(description="How long to keep events, in seconds. Default: unchanged, or 7 days."),
    ] = None


_PUBLISH = (*PUT_POLICY, "s3:PutBucketPublicAccessBlock")
_EMPTY = (*DELETE_OBJECTS, "sos:DeleteSnapshot", "s3:ForceDeleteBucket")

LIST_BUCKETS = Operation(
    "GET", "/buckets", body=Page, needs=Admin.BUCKETS, audit=Audit("bucket.list", is_polled=True)
)
DESCRIBE_BUCKET = Operation(
    "GET",
    "/buckets/info",
    body=ExistingBucket,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, LIST),
    audit=Audit("bucket.info", arguments=("name",)),
)
CREATE_BUCKET = Operation(
    "POST",
    "/buckets",
    body=NewBucket,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, ("s3:CreateBucket",)),
    audit=Audit("bucket.create", arguments=("name", "account")),
)
DELETE_BUCKET = Operation(
    "POST",
    "/buckets/delete",
    body=Deletion,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, ("s3:DeleteBucket",), if_set={"force": _EMPTY}),
    audit=Audit(
        "bucket.delete",
        arguments=("name", "force"),
        result=("state",),
        is_polled=True,
        final_states=("deleted",),
    ),
)
MAKE_PUBLIC = Operation(
    "POST",
    "/buckets/public",
    body=PublicPrefix,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, _PUBLISH),
    audit=Audit("bucket.public", arguments=("name", "prefix")),
)
MAKE_PRIVATE = Operation(
    "POST",
    "/buckets/private",
    body=ExistingBucket,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, (*_PUBLISH, "s3:DeleteBucketPolicy")),
    audit=Audit("bucket.private", arguments=("name",), result=("is_public",)),
)
ALLOW_NAMESAKES = Operation(
    "POST",
    "/buckets/allow-namesakes",
    body=ExistingBucket,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, PUT_POLICY),
    audit=Audit("bucket.allow_namesakes", arguments=("name",), result=("allowed",)),
)
SET_QUOTA = Operation(
    "POST",
    "/buckets/quota",
    body=NewQuota,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, PUT_POLICY),
    audit=Audit("bucket.quota", arguments=NewQuota.__struct_fields__),
)
SET_BUCKET_ERASURE = Operation(
    "POST",
    "/buckets/erasure",
    body=BucketErasure,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, PUT_LIFECYCLE),
    audit=Audit("bucket.erasure", arguments=BucketErasure.__struct_fields__, result=("state",)),
)
DESCRIBE_FEED = Operation(
    "GET",
    "/buckets/changes",
    body=ExistingBucket,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, ("s3:GetBucketNotification",)),
    audit=Audit("bucket.changes.status", arguments=("name",)),
)
ENABLE_FEED = Operation(
    "POST",
    "/buckets/changes/enable",
    body=NewFeed,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, PUT_NOTIFICATION),
    audit=Audit("bucket.changes.enable", arguments=NewFeed.__struct_fields__),
)
DISABLE_FEED = Operation(
    "POST",
    "/buckets/changes/disable",
    body=ExistingBucket,
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, PUT_NOTIFICATION),
    audit=Audit("bucket.changes.disable", arguments=("name",)),
)
