"""Operations that manage the buckets of every account."""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from sos.admin.messages import ROOT_ACCOUNT, JsonObject
from sos.admin.operations.codes import Code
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
from sos.base.names.admin_actions import Admin
from sos.base.text.validation import text_form
from sos.shared.events import KEEP_MAX_S

_Name = Annotated[str, Meta(min_length=1, max_length=63, description="The name of the bucket.")]
_Limit = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class ExistingBucket(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name


class NewBucket(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    account: Annotated[str, Meta(description="The account that owns the bucket.")] = ROOT_ACCOUNT


# JavaScript clients would round a 63-bit number.
_Digits = Annotated[str, text_form("[0-9]{1,19}", "1 to 19 digits")]


class DeletionPosition(Struct, frozen=True, kw_only=True):
    """How far the deletion of a bucket has come. The client returns it with its next request."""

    bucket_id: _Digits
    checked: int = 0  # the number of versions that were found to be unlocked
    deleted: int = 0
    is_checked: bool = False  # the search for locked versions is over
    # The last version that was checked.
    key: Annotated[str, Meta(max_length=1024)] = ""
    version: _Digits = "0"
    order: _Digits = "0"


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


class QuotaRow(Struct, frozen=True, kw_only=True):
    """The limits of a bucket. None means no limit."""

    bytes: int | None
    objects: int | None


class FeedRow(Struct, frozen=True, kw_only=True):
    """Why a bucket records its changes, and the times of the events that it keeps."""

    is_enabled: bool = False
    has_notifications: bool = False
    has_listeners: bool = False
    keep_s: int | None = None  # None while the bucket does not record.
    oldest_event: str | None = None
    newest_event: str | None = None


class BucketRow(Struct, frozen=True, kw_only=True):
    """A bucket with its usage. docs/reference/admin-api.md describes the fields."""

    name: str
    account: str
    created: str
    objects: int
    bytes: int
    versions: int
    uploads: int
    upload_bytes: int
    is_counting: bool
    quota: QuotaRow
    versioning: str
    has_object_lock: bool
    is_public: bool
    public_grants: tuple[str, ...]
    public_prefixes: tuple[str, ...]
    allows_public_acls: bool
    lifecycle_paused: Literal["bucket", "cluster"] | None
    default_encryption: Literal["bucket", "cluster"] | None
    default_kms_key: str | None  # The key's name, if the bucket's default is aws:kms.
    changes: FeedRow
    snapshots: int
    retained_bytes: int
    history_keep_s: int | None
    allows_erasure: bool
    drops_leading_slash: bool
    is_mirror: bool
    mirrored_by: tuple[JsonObject, ...]
    exposure: str  # An ``ExposureKind``.
    exposure_text: str  # Its explanation.
    is_lifecycle_pause_idle: bool  # The pause is a precaution, and there is no rule.


class DeletionProgress(Struct, frozen=True, kw_only=True):
    """The state of a bucket's deletion. ``left`` counts versions and delete markers."""

    state: Literal["checking", "deleting", "deleted"]
    position: DeletionPosition
    left: int
    name: str


class NamedFeed(FeedRow, frozen=True, kw_only=True):
    name: str


class BucketPage(Struct, frozen=True):
    buckets: list[BucketRow]


class SettingRow(Struct, frozen=True):
    name: str  # as declared in ``bucket_aspects``
    label: str
    lines: tuple[str, ...]


class Settings(Struct, frozen=True):
    settings: list[SettingRow]


class AccessQuestion(Struct, frozen=True, forbid_unknown_fields=True):
    name: _Name
    after: Annotated[
        str, text_form("[ -~]{0,200}", "a position"), Meta(description="The previous `next`.")
    ] = ""


class AccessRow(Struct, frozen=True):
    kind: str  # "everyone", "user", "group", "role", "key", "sign-on group" or "earlier sign-in"
    may: str
    name: str = ""
    account: str = ""
    label: str = ""  # a key's name, or the issuer of a sign-on group or a sign-in


class AccessPage(Struct, frozen=True):
    access: list[AccessRow]
    next: str


class Namesakes(Struct, frozen=True):
    allowed: list[str]
    missing: list[str]


class ErasureProgress(Struct, frozen=True):
    name: str
    state: str


_PUBLISH = (*PUT_POLICY, "s3:PutBucketPublicAccessBlock")
_EMPTY = (*DELETE_OBJECTS, "sos:DeleteSnapshot", "s3:ForceDeleteBucket")

LIST_BUCKETS = Operation(
    "GET",
    "/buckets",
    body=Page,
    reply=BucketPage,
    needs=Admin.BUCKETS,
    audit=Audit("bucket.list", is_polled=True),
)
DESCRIBE_BUCKET = Operation(
    "GET",
    "/buckets/info",
    body=ExistingBucket,
    reply=BucketRow,
    errors=(Code.NOT_FOUND,),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, LIST),
    audit=Audit("bucket.info", arguments=("name",)),
)
DESCRIBE_SETTINGS = Operation(
    "GET",
    "/buckets/settings",
    body=ExistingBucket,
    reply=Settings,
    errors=(Code.NOT_FOUND,),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, LIST),
    audit=Audit("bucket.settings", arguments=("name",)),
)
LIST_ACCESS = Operation(
    "GET",
    "/buckets/access",
    body=AccessQuestion,
    reply=AccessPage,
    errors=(Code.NOT_FOUND,),
    needs=Admin.IDENTITIES,
    resource=OnBuckets(Lookup.NAME, ("s3:GetBucketPolicy",)),
    audit=Audit("bucket.access", arguments=("name",), is_polled=True),
)
CREATE_BUCKET = Operation(
    "POST",
    "/buckets",
    body=NewBucket,
    reply=BucketRow,
    errors=(Code.CONFLICT,),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, ("s3:CreateBucket",)),
    audit=Audit("bucket.create", arguments=("name", "account")),
)
DELETE_BUCKET = Operation(
    "POST",
    "/buckets/delete",
    body=Deletion,
    reply=DeletionProgress,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, ("s3:DeleteBucket",), if_set={"force": _EMPTY}),
    audit=Audit(
        "bucket.delete",
        arguments=("name", "force"),
        result=("state",),
        is_polled=True,
        final_states=("deleted",),
    ),
    always_sends=("force",),
)
MAKE_PUBLIC = Operation(
    "POST",
    "/buckets/public",
    body=PublicPrefix,
    reply=BucketRow,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, (*_PUBLISH, "s3:GetObject")),
    audit=Audit("bucket.public", arguments=("name", "prefix")),
    always_sends=("prefix",),
)
MAKE_PRIVATE = Operation(
    "POST",
    "/buckets/private",
    body=ExistingBucket,
    reply=BucketRow,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, (*_PUBLISH, "s3:DeleteBucketPolicy")),
    audit=Audit("bucket.private", arguments=("name",), result=("is_public",)),
)
ALLOW_NAMESAKES = Operation(
    "POST",
    "/buckets/allow-namesakes",
    body=ExistingBucket,
    reply=Namesakes,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, PUT_POLICY),
    audit=Audit("bucket.allow_namesakes", arguments=("name",), result=("allowed",)),
)
SET_QUOTA = Operation(
    "POST",
    "/buckets/quota",
    body=NewQuota,
    reply=BucketRow,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, PUT_POLICY),
    audit=Audit("bucket.quota", arguments=NewQuota.__struct_fields__),
)
SET_BUCKET_ERASURE = Operation(
    "POST",
    "/buckets/erasure",
    body=BucketErasure,
    reply=ErasureProgress,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, PUT_LIFECYCLE),
    audit=Audit("bucket.erasure", arguments=BucketErasure.__struct_fields__, result=("state",)),
)
DESCRIBE_FEED = Operation(
    "GET",
    "/buckets/changes",
    body=ExistingBucket,
    reply=NamedFeed,
    errors=(Code.NOT_FOUND,),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, ("s3:GetBucketNotification",)),
    audit=Audit("bucket.changes.status", arguments=("name",)),
)
ENABLE_FEED = Operation(
    "POST",
    "/buckets/changes/enable",
    body=NewFeed,
    reply=NamedFeed,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, PUT_NOTIFICATION),
    audit=Audit("bucket.changes.enable", arguments=NewFeed.__struct_fields__),
    always_sends=("keep_s",),
)
DISABLE_FEED = Operation(
    "POST",
    "/buckets/changes/disable",
    body=ExistingBucket,
    reply=NamedFeed,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.NAME, PUT_NOTIFICATION),
    audit=Audit("bucket.changes.disable", arguments=("name",)),
)
