"""What the admin routes need from the core process, and the values that they exchange with it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Final, Literal, NamedTuple, NoReturn, Protocol, TypedDict

from msgspec import Meta

from sos.admin.authentication import RootKeySource
from sos.admin.disk_store import DiskStore
from sos.admin.messages import JsonObject
from sos.base.errors import FatalStop

ROOT_ACCOUNT: Final = "root"  # the account that every cluster has from its formation
ACCESS_LEVELS: Final = ("read", "write", "admin")
HOLD_LEASE_S: Final = 300  # the default time for which a GC hold outlives its last renewal


class KeyPair(NamedTuple):
    """A new access key with its secret."""

    access_key: str
    secret_key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyRow:
    """An access key in a listing, without its secret."""

    access_key: str
    root: bool
    enabled: bool
    name: str = ""
    read_only: bool = False
    objects_only: bool = False
    buckets: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    account: str = ROOT_ACCOUNT  # the account's name
    expires_ms: int = 0  # 0 if the key never expires
    is_expired: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class AccountRow:
    """An account with the three identifiers that clients may use for it."""

    name: str
    canonical_id: str
    number: str


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyLimits:
    """The name and permissions of a new access key. An empty tuple means no restriction."""

    name: str = ""
    read_only: bool = False
    objects_only: bool = False
    buckets: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    account: str = ROOT_ACCOUNT  # the account's name, number or canonical id
    lifetime_s: int = 0  # 0 if the key never expires


class KeyChange(TypedDict, total=False):
    """The fields of an existing key to replace."""

    name: str
    read_only: bool
    objects_only: bool
    buckets: tuple[str, ...]
    prefixes: tuple[str, ...]


class KeyStore(RootKeySource, Protocol):
    """The cluster's accounts and access keys. Methods raise Unavailable or OutcomeUnknown."""

    async def list_accounts(self, after: str) -> list[AccountRow]:
        """Return the page of accounts after the number ``after``. An empty page is the end."""

    async def create_account(self, name: str) -> AccountRow:
        """Return the account ``name``, creating it if necessary. Raises: ValueError."""

    async def list_keys(self, after: str) -> list[KeyRow]:
        """Return the page of keys after the id ``after``. An empty page is the end."""

    async def create(self, limits: KeyLimits) -> KeyPair:
        """Create an access key. Raises: ValueError, if the account does not exist."""

    async def import_pair(self, pair: KeyPair, limits: KeyLimits) -> None:
        """Create a key from an existing pair. Raises: ValueError; Conflict, if the id was used."""

    async def change_limits(self, access_key: str, change: KeyChange) -> KeyRow:
        """Change a key for all later requests on every node. Raises: NotFound, Conflict."""

    async def rotate(self, access_key: str) -> KeyPair | None:
        """Create a key with the limits of ``access_key``, which stays valid.

        Returns None if ``access_key`` is unknown, revoked, expired or a root key.
        """

    async def rotate_root(self, replaces: str) -> KeyPair | None:
        """Replace the root key ``replaces``. Returns None if another rotation committed first."""

    async def revoke(self, access_key: str) -> bool:
        """Revoke ``access_key``. Returns False if it is unknown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QuotaRow:
    """The limits of a bucket. None means no limit."""

    bytes: int | None
    objects: int | None


class QuotaChange(TypedDict, total=False):
    """The limits of a bucket to replace. None removes a limit."""

    bytes: int | None
    objects: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class FeedRow:
    """Why a bucket records its changes, and the times of the events that it keeps."""

    is_enabled: bool = False
    has_notifications: bool = False
    has_listeners: bool = False
    keep_s: int | None = None  # None while the bucket does not record.
    oldest_event: str | None = None
    newest_event: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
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


# JavaScript clients would round a 63-bit number.
_Digits = Annotated[str, Meta(pattern=r"\A[0-9]{1,19}\Z")]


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


class BucketStore(Protocol):
    """The buckets of every account.

    Methods raise Unavailable or OutcomeUnknown, and NotFound if the bucket does not exist.
    """

    async def list_buckets(self, after: str) -> list[BucketRow]:
        """Return the page of buckets after the name ``after``. An empty page is the end."""

    async def describe(self, name: str) -> BucketRow:
        """Return one bucket."""

    async def create(self, name: str, account: str = ROOT_ACCOUNT) -> bool:
        """Create a bucket as CreateBucket does. Returns False if it exists. Raises: ValueError."""

    async def delete(
        self, name: str, *, force: bool, position: DeletionPosition | None
    ) -> DeletionProgress:
        """Take the next steps of a deletion. Raises: Conflict, if the bucket must be kept."""

    async def abort_upload(self, bucket: str, key: str, upload_id: str) -> None:
        """Abort a multipart upload, unless it has already ended."""

    async def set_quota(self, name: str, change: QuotaChange) -> None:
        """Change the quota of a bucket."""

    async def set_feed(self, name: str, keep_s: int | None) -> None:
        """Enable the change feed, or disable it with 0. None keeps the retention, if any."""

    async def make_public(self, name: str, prefix: str) -> None:
        """Let everyone read the keys that start with ``prefix``. Raises: ValueError."""

    async def make_private(self, name: str) -> None:
        """Undo ``make_public`` for every prefix."""

    async def has_default_encryption(self) -> bool:
        """Return whether SSE-S3 is the default in every bucket."""

    async def set_default_encryption(self, *, is_enabled: bool) -> None:
        """Change the cluster-wide default. Raises: Conflict, if there is no master key."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HoldRow:
    """A hold on garbage collection."""

    hold: str
    index: int
    lease_s: int


class HoldStore(Protocol):
    """The GC holds of backups. Methods raise Unavailable or OutcomeUnknown."""

    async def begin(self, lease_s: int) -> HoldRow:
        """Add a hold. Raises: Conflict, if a member is too old or there are too many holds."""

    async def renew(self, hold: bytes) -> None:
        """Start the lease again. Raises: NotFound, if the hold has expired or ended."""

    async def release(self, hold: bytes) -> None:
        """End a hold, if it exists."""

    async def complete(self, hold: bytes, *, index: int, size_bytes: int) -> None:
        """End a hold, if it exists, and record a successful backup."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PauseRow:
    """A pause of lifecycle rules. ``name`` is the bucket, or empty for the whole cluster."""

    name: str
    reason: str
    since: str


class PauseStore(Protocol):
    """The pauses of lifecycle rules. A ``bucket`` of None stands for the whole cluster.

    Methods raise Unavailable or OutcomeUnknown, and NotFound if the bucket does not exist.
    """

    async def of_cluster(self) -> PauseRow | None:
        """Return the pause of the whole cluster."""

    async def of_buckets(self, after: str) -> list[PauseRow]:
        """Return the page of paused buckets after the name ``after``. An empty page is the end."""

    async def pause(self, bucket: str | None, reason: str) -> bool:
        """Pause the rules, and return whether that changed anything."""

    async def resume(self, bucket: str | None, reason: str | None) -> bool:
        """End a pause that has ``reason``, or any pause. Return whether one was ended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WebhookRow:
    """A webhook and the buckets that name it. ``origin`` is its URL's scheme, host and port."""

    name: str
    arn: str
    origin: str
    created: str
    buckets: list[str]
    lag_s: int  # These three fields are those of the webhook in the status.
    last_error: str | None
    gaps: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AddedWebhook:
    """A new webhook with its signing secret."""

    name: str
    arn: str
    origin: str
    secret: str


class WebhookStore(Protocol):
    """The targets of event notifications. Methods raise Unavailable or OutcomeUnknown."""

    async def list_all(self) -> list[WebhookRow]:
        """Return every webhook, sorted by name."""

    async def add(
        self, name: str, url: str, *, origin: str, secret: str | None, replaces: bool
    ) -> AddedWebhook:
        """Register a webhook, with a new secret if ``secret`` is None. Raises: Conflict."""

    async def remove(self, name: str, *, even_if_used: bool) -> list[str]:
        """Remove a webhook, and return the buckets that name it. Raises: NotFound, Conflict."""


@dataclass(frozen=True, slots=True, kw_only=True)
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


class CompactionControl(Protocol):
    """Starts and reports the compactions of the members' catalogs."""

    def rows(self) -> list[CompactionRow]:
        """Return one row for each member, ordered by name."""

    def start(self, name: str, request: str) -> None:
        """Ask the member ``name`` to compact its catalog. Raises: NotFound, Conflict."""


@dataclass(frozen=True, slots=True, kw_only=True)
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


class ReplicationStore(Protocol):
    """The replication settings. Methods raise Unavailable or OutcomeUnknown."""

    async def show(self) -> Replication:
        """Return the current settings."""

    async def set_replicas(
        self, replicas: int | None, *, may_lower: bool, is_dry_run: bool
    ) -> Replication:
        """Set the number of replicas. None means every member. Raises: Conflict."""

    async def set_repair_delay(self, delay_s: int) -> Replication:
        """Set how long a member may be away before its replicas are restored."""


class AdminBackend(Protocol):
    """The core process, as the routes see it."""

    async def is_ready(self) -> bool:
        """Whether a gateway is serving and a read barrier succeeds now."""

    async def status(self) -> JsonObject:
        """Return the document of `GET /status`."""

    async def scrape(self) -> bytes:
        """Return the node's metrics in the Prometheus text format."""

    def access_keys(self) -> KeyStore | None:
        """Return the key store, or None until the node belongs to a cluster."""

    def buckets(self) -> BucketStore | None:
        """Return the bucket store, or None until the node belongs to a cluster."""

    def disks(self) -> DiskStore | None:
        """Return this node's disks, or None until the node belongs to a cluster."""

    def holds(self) -> HoldStore | None:
        """Return the GC holds, or None until the node belongs to a cluster."""

    def pauses(self) -> PauseStore | None:
        """Return the lifecycle pauses, or None until the node belongs to a cluster."""

    def replication(self) -> ReplicationStore | None:
        """Return the replication settings, or None until the node belongs to a cluster."""

    def webhooks(self) -> WebhookStore | None:
        """Return the webhooks, or None until the node belongs to a cluster."""

    async def rotate_cluster_key(self, key: str) -> tuple[str, list[str]] | None:
        """Begin a rotation to ``key``, unless it has begun. Raises: Conflict.

        Return its phase and the members that it waits for, or None until the node belongs to a
        cluster.
        """

    async def rotate_master_key(self) -> bool | None:
        """Begin a rotation to this node's newest unused master key, and return whether it has one.

        Returns None until the node belongs to a cluster. Raises: Conflict.
        """

    def compactions(self) -> CompactionControl | None:
        """Return the members' compactions, or None until the node belongs to a cluster."""

    def scrub_states(self) -> list[JsonObject]:
        """Return each member's scrub progress, or nothing until the node belongs to a cluster."""

    def removed_incarnations(self) -> list[str]:
        """Return the incarnations that an operator has removed from the cluster."""

    async def change_members(self, document: object, access_key: str) -> JsonObject | None:
        """Request a membership change and return its progress.

        The change advances only while the client repeats the request. ``access_key`` is the root
        key that signed it. Returns None until the node belongs to a cluster.

        Raises: ValueError, if ``document`` is invalid.
        """

    def start_scrub(self, request: str | None) -> str | None:
        """Start a scrub on every member, or announce the scrub with the id ``request`` again.

        Returns the scrub's id, or None until the node belongs to a cluster.
        """

    def stop_now(self, error: FatalStop) -> NoReturn:
        """Terminate the process."""
