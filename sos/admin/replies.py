"""The replies of admin routes, which a node encodes and the command line decodes.

The field names are released. A field that an older node omits needs a default.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, Literal, TypedDict

from msgspec import Meta, Struct

from sos.admin.messages import JsonObject
from sos.base.validation import text_form
from sos.base.values import value
from sos.catalog.schema.replicas.placement import ERASURE_AFTER_DEFAULT_S

# JavaScript clients would round a 63-bit number.
_Digits = Annotated[str, text_form("[0-9]{1,19}", "1 to 19 digits")]


@value()
class AccountRow:
    """An account with the three identifiers that clients may use for it."""

    name: str
    canonical_id: str
    number: str


@value()
class QuotaRow:
    """The limits of a bucket. None means no limit."""

    bytes: int | None
    objects: int | None


@value()
class FeedRow:
    """Why a bucket records its changes, and the times of the events that it keeps."""

    is_enabled: bool = False
    has_notifications: bool = False
    has_listeners: bool = False
    keep_s: int | None = None  # None while the bucket does not record.
    oldest_event: str | None = None
    newest_event: str | None = None


@value()
class BucketRow:
    """A bucket with its usage. docs/guides/buckets.md describes the fields."""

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
    lifecycle_paused: Literal["bucket", "cluster"] | None = None
    default_encryption: Literal["bucket", "cluster"] | None = None
    changes: FeedRow = FeedRow()
    snapshots: int = 0
    retained_bytes: int = 0
    history_keep_s: int | None = None
    allows_erasure: bool = True
    drops_leading_slash: bool = False
    is_mirror: bool = False
    mirrored_by: tuple[JsonObject, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletionPosition:
    """How far the deletion of a bucket has come. The client returns it with its next request."""

    bucket_id: _Digits
    checked: int = 0  # the number of versions that were found to be unlocked
    deleted: int = 0
    is_checked: bool = False  # the search for locked versions is over
    # The last version that was checked.
    key: Annotated[str, Meta(max_length=1024)] = ""
    version: _Digits = "0"
    order: _Digits = "0"


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletionProgress:
    """The state of a bucket's deletion. ``left`` counts versions and delete markers."""

    state: Literal["checking", "deleting", "deleted"]
    position: DeletionPosition
    left: int


@value()
class PauseRow:
    """A pause of lifecycle rules. ``name`` is the bucket, or empty for the whole cluster."""

    name: str
    reason: str
    since: str


@value()
class WebhookRow:
    """A webhook and the buckets that name it. ``origin`` is its URL's scheme, host and port."""

    name: str
    arn: str
    origin: str
    created: str
    buckets: list[str]
    lag_s: int  # These four fields are those of the webhook in the status.
    last_error: str | None
    gaps: int
    skipped: int = 0
    has_auth_token: bool = False
    # The event types that its rules name and that SOS does not have.
    never_fires: list[str] = field(default_factory=list)


@value()
class AddedWebhook:
    """A new webhook with its signing secret, which is None if the old one was kept."""

    name: str
    arn: str
    origin: str
    secret: str | None


@value()
class CompactionRow:
    """A member's compaction. The last three fields describe the last one that ended."""

    name: str
    obstacle: str | None  # Why the member cannot be asked to compact.
    phase: str
    requests: tuple[str, ...]
    copied_bytes: int
    before_bytes: int | None
    after_bytes: int | None
    error: str | None


@value()
class Replication:
    """The replication settings, and the losses that they survive on the current members."""

    replicas: int | Literal["all"]
    previous: int | Literal["all"]  # ``replicas`` before the request
    raises: bool = False  # whether the request adds replicas to existing blobs
    lowers: bool = False  # whether it deletes some
    repair_after_s: int
    members: int  # without those that are leaving
    voters: int
    zones: list[str]
    write_quorum: int
    survives_at_once: int  # lost nodes, from the moment that a write is acknowledged
    survives_when_replicated: int  # lost nodes, for a blob that has all its replicas
    survives_voters: int  # lost voters, for the catalog
    survives_zone: bool  # whether blobs and catalog survive the loss of any one zone
    erasure: str = "off"  # a scheme, or "off"
    erasure_after_s: int = ERASURE_AFTER_DEFAULT_S
    encodes_on_arrival: bool = False
    overhead: float = 0.0  # the bytes on disk for each byte of a large blob, once it has settled
    survives_when_settled: int = 0  # lost nodes, for such a blob
    survives_until_converted: int | None = None  # if blobs in an earlier scheme survive fewer
    survives: int = 0  # lost nodes, for all blobs and the catalog


@value()
class ErasureChange:
    """A change of the erasure scheme, and its effect on the blobs that exist."""

    before: Replication
    after: Replication
    lowers: bool  # whether large blobs survive fewer lost nodes, or no longer a lost zone
    raises_level: bool  # whether the change rules out a downgrade
    size_bytes: int  # of the blobs that change their form
    raw_before_bytes: int
    raw_after_bytes: int
    is_upper_bound: bool  # the sizes include small blobs, because the large ones are not indexed
    obstacle: str = ""  # why no blob can be encoded now, if that is so


class AccessDecision(Struct, frozen=True):
    is_allowed: bool
    reason: str
    statement: str
    notes: tuple[str, ...]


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
    bandwidth_bytes_per_s: int
    adopted_snapshot: str | None
    promotion_warnings: list[str]
    access: str  # 0.6.0 omits this field and the next two.
    has_source_settings: bool
    skipped: object
    revision: int
    reached_revision: int
    protection_differences: list[JsonObject]
    changes: list[str]
    caught_up: bool


class MirrorReply(TypedDict, total=False):
    mirrors: list[MirrorRow]
    mirrored_by: object
    refused: dict[str, str]
    busy: list[str]
    chained: list[str]
    uses_root_key: bool


class KeyReply(TypedDict, total=False):
    """An access key. Each route returns some of the fields, and a command may add ``rights``."""

    access_key: str
    secret_key: str
    name: str
    account: str
    user: str
    access: str
    expires: str
    root: bool
    enabled: bool
    active: bool
    is_expired: bool
    read_only: bool
    has_policy: bool
    buckets: list[str]
    prefixes: list[str]
    rights: JsonObject
