"""Operations that manage this cluster's mirrors."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from sos.admin.operations.declaration import Audit, Operation
from sos.admin.operations.resources import (
    DELETE_OBJECTS,
    PUT_POLICY,
    Lookup,
    OnBuckets,
)
from sos.base.admin_actions import Admin
from sos.base.bucket_names import check_bucket_name
from sos.base.validation import text_form
from sos.catalog.schema.mirrors import ALL_BUCKETS, CA_CHARS_MAX

_AccessKey = Annotated[str, text_form("[!-~]{1,128}", "1 to 128 ASCII characters without spaces")]
_Secret = Annotated[str, Meta(min_length=1, max_length=1024)]
_Pem = Annotated[str, Meta(max_length=CA_CHARS_MAX)]
_Rate = Annotated[int, Meta(ge=0, le=2**62)]


class Selection(Struct, frozen=True, forbid_unknown_fields=True):
    bucket: Annotated[str, Meta(description="Required: a bucket, or `*` for all.")] = ""

    def __post_init__(self) -> None:
        if self.bucket != ALL_BUCKETS:
            check_bucket_name(self.bucket)


class Listing(Selection, frozen=True):
    bucket: Annotated[str, Meta(description="A bucket, or `*` for all.")] = ALL_BUCKETS


class Promotion(Selection, frozen=True):
    allow_namesakes: Annotated[bool, Meta(description="Map the source's Allows by name.")] = False


class Preview(Promotion, frozen=True):
    command: Annotated[
        Literal["add", "verify", "promote", "remove"], Meta(description="The command to report on.")
    ] = "verify"


class Connection(Selection, frozen=True):
    url: Annotated[str | None, Meta(description="The source's S3 endpoint.")] = None
    access_key: Annotated[_AccessKey | None, Meta(description="A key of the source.")] = None
    secret_key: Annotated[_Secret | None, Meta(description="The secret of that key.")] = None
    sealed_secret_key: Annotated[_Secret | None, Meta(description="As in `POST /keys`.")] = None
    ca: Annotated[_Pem | None, Meta(description="Trusted PEM certificates, or empty.")] = None
    bandwidth_bytes_per_s: Annotated[_Rate | None, Meta(description="0 means no limit.")] = None
    access: Annotated[
        Literal["source", "own"] | None, Meta(description="As `--access` of `sos mirror create`.")
    ] = None


class NewMirror(Connection, frozen=True):
    adopt: Annotated[bool, Meta(description="Turn an existing bucket into the mirror.")] = False
    force: Annotated[bool, Meta(description="Adopt also from an empty bucket or a mirror.")] = False


def _audit(action: str, *arguments: str) -> Audit:
    return Audit(f"mirror.{action}", arguments=("bucket", *arguments))


_MANAGE = ("s3:PutReplicationConfiguration",)
_REPLACE = ("s3:PutObject", *DELETE_OBJECTS, *PUT_POLICY)

LIST_MIRRORS = Operation(
    "GET", "/mirrors", body=Listing, needs=Admin.MIRRORS, audit=Audit("mirror.list", is_polled=True)
)
PREVIEW_PROTECTION = Operation(
    "GET",
    "/mirrors/protection",
    body=Preview,
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, ("s3:GetBucketPolicy",)),
    audit=Audit("mirror.preview", is_polled=True),
)
ADD_MIRROR = Operation(
    "POST",
    "/mirrors",
    body=NewMirror,
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.NEW_MIRRORS, ("s3:CreateBucket", *_MANAGE, *_REPLACE)),
    audit=_audit("add", "url", "access_key", "adopt", "access", "force", "bandwidth_bytes_per_s"),
)
SET_SOURCE = Operation(
    "POST",
    "/mirrors/set",
    body=Connection,
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE, if_set={"url": _REPLACE, "access": PUT_POLICY}),
    audit=_audit("set", "url", "access_key", "access", "bandwidth_bytes_per_s"),
)
PAUSE_MIRROR = Operation(
    "POST",
    "/mirrors/pause",
    body=Selection,
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE),
    audit=_audit("pause"),
)
RESUME_MIRROR = Operation(
    "POST",
    "/mirrors/resume",
    body=Selection,
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE),
    audit=_audit("resume"),
)
SYNC_MIRROR = Operation(
    "POST",
    "/mirrors/sync",
    body=Selection,
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE),
    audit=_audit("sync"),
)
PROMOTE_MIRROR = Operation(
    "POST",
    "/mirrors/promote",
    body=Promotion,
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE + PUT_POLICY),
    audit=_audit("promote", "allow_namesakes"),
)
REMOVE_MIRROR = Operation(
    "POST",
    "/mirrors/remove",
    body=Selection,
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE + PUT_POLICY),
    audit=_audit("remove"),
)
