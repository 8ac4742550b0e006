"""Operations that manage this cluster's mirrors."""

from typing import Annotated, Literal, TypedDict

from msgspec import Meta, Struct

from sos.admin.messages import JsonObject
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit, Operation
from sos.admin.operations.resources import DELETE_OBJECTS, PUT_POLICY, Lookup, OnBuckets
from sos.base.names.admin_actions import Admin
from sos.base.names.bucket_names import check_bucket_name
from sos.base.text.validation import text_form
from sos.shared.mirrors import ALL_BUCKETS, CA_CHARS_MAX

MirrorAccess = Literal["source", "own"]
PreviewedCommand = Literal["add", "verify", "promote", "remove"]
_AccessKey = Annotated[str, text_form("[!-~]{1,128}", "1 to 128 ASCII characters without spaces")]
_Secret = Annotated[str, Meta(min_length=1, max_length=1024)]
_Pem = Annotated[str, Meta(max_length=CA_CHARS_MAX)]
_Rate = Annotated[int, Meta(ge=0, le=2**62)]


class Selection(Struct, frozen=True, forbid_unknown_fields=True):
    bucket: Annotated[str, Meta(description="Required: a bucket, or `*` for all.")] = ""

    def check(self) -> None:
        if self.bucket != ALL_BUCKETS:
            check_bucket_name(self.bucket)


class Listing(Selection, frozen=True):
    bucket: Annotated[str, Meta(description="A bucket, or `*` for all.")] = ALL_BUCKETS


class Promotion(Selection, frozen=True):
    allow_namesakes: Annotated[bool, Meta(description="Map the source's Allows by name.")] = False


class Preview(Promotion, frozen=True):
    command: Annotated[PreviewedCommand, Meta(description="The command to report on.")] = "verify"
    fetch_rights: Annotated[
        bool, Meta(description="Ask the source for its present rights. `promote` always does.")
    ] = False


class Connection(Selection, frozen=True):
    url: Annotated[str | None, Meta(description="The source's S3 endpoint.")] = None
    access_key: Annotated[_AccessKey | None, Meta(description="A key of the source.")] = None
    secret_key: Annotated[_Secret | None, Meta(description="The secret of that key.")] = None
    sealed_secret_key: Annotated[_Secret | None, Meta(description="As in `POST /keys`.")] = None
    ca: Annotated[_Pem | None, Meta(description="Trusted PEM certificates, or empty.")] = None
    bandwidth_bytes_per_s: Annotated[_Rate | None, Meta(description="0 means no limit.")] = None
    access: Annotated[
        MirrorAccess | None, Meta(description="As `--access` of `sos mirror create`.")
    ] = None


class NewMirror(Connection, frozen=True):
    adopt: Annotated[bool, Meta(description="Turn an existing bucket into the mirror.")] = False
    force: Annotated[bool, Meta(description="Adopt also from an empty bucket or a mirror.")] = False


def _audit(action: str, *arguments: str) -> Audit:
    return Audit(f"mirror.{action}", arguments=("bucket", *arguments))


class MirrorRow(TypedDict, total=False):
    """A ``MirrorStatus`` with its settings. Commands add the last three fields for ``--json``."""

    bucket: str
    source: str
    state: str
    reached_ms: int | None
    lag_s: int | None
    error: str | None
    staged_objects: int
    staged_bytes: int
    id: str
    access_key: str
    bandwidth_bytes_per_s: int
    adopted_snapshot: str | None
    promotion_warnings: list[str]
    access: str
    has_source_settings: bool
    skipped: list[JsonObject]
    rights_age_s: int | None  # 0 if they were just fetched.
    revision: int
    reached_revision: int
    protection_differences: list[JsonObject]
    changes: list[str]
    caught_up: bool


class MirrorReply(TypedDict, total=False):
    mirrors: list[MirrorRow]
    mirrored_by: list[JsonObject]
    refused: dict[str, str]
    busy: list[str]
    chained: list[str]
    uses_root_key: bool


_MANAGE = ("s3:PutReplicationConfiguration",)
_REPLACE = ("s3:PutObject", *DELETE_OBJECTS, *PUT_POLICY)

LIST_MIRRORS = Operation(
    "GET",
    "/mirrors",
    body=Listing,
    reply=MirrorReply,
    errors=(Code.NOT_FOUND,),
    needs=Admin.MIRRORS,
    audit=Audit("mirror.list", is_polled=True),
)
PREVIEW_PROTECTION = Operation(
    "GET",
    "/mirrors/protection",
    body=Preview,
    reply=MirrorReply,
    errors=(Code.NOT_FOUND,),
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, ("s3:GetBucketPolicy",)),
    audit=Audit("mirror.preview", is_polled=True),
)
ADD_MIRROR = Operation(
    "POST",
    "/mirrors",
    body=NewMirror,
    reply=MirrorReply,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.NEW_MIRRORS, ("s3:CreateBucket", *_MANAGE, *_REPLACE)),
    audit=_audit("add", "url", "access_key", "adopt", "access", "force", "bandwidth_bytes_per_s"),
    always_sends=("bandwidth_bytes_per_s", "adopt", "force"),
)
SET_SOURCE = Operation(
    "POST",
    "/mirrors/set",
    body=Connection,
    reply=MirrorReply,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE, if_set={"url": _REPLACE, "access": PUT_POLICY}),
    audit=_audit("set", "url", "access_key", "access", "bandwidth_bytes_per_s"),
    always_sends=("url", "bandwidth_bytes_per_s"),
)
PAUSE_MIRROR = Operation(
    "POST",
    "/mirrors/pause",
    body=Selection,
    reply=MirrorReply,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE),
    audit=_audit("pause"),
)
RESUME_MIRROR = Operation(
    "POST",
    "/mirrors/resume",
    body=Selection,
    reply=MirrorReply,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE),
    audit=_audit("resume"),
)
SYNC_MIRROR = Operation(
    "POST",
    "/mirrors/sync",
    body=Selection,
    reply=MirrorReply,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE),
    audit=_audit("sync"),
)
PROMOTE_MIRROR = Operation(
    "POST",
    "/mirrors/promote",
    body=Promotion,
    reply=MirrorReply,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE + PUT_POLICY),
    audit=_audit("promote", "allow_namesakes"),
)
REMOVE_MIRROR = Operation(
    "POST",
    "/mirrors/remove",
    body=Selection,
    reply=MirrorReply,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.MIRRORS,
    resource=OnBuckets(Lookup.MIRRORS, _MANAGE + PUT_POLICY),
    audit=_audit("remove"),
)
