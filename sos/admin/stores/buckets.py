"""Lists, creates and configures the buckets of every account."""

import asyncio
from copy import replace
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct, structs

from sos.admin.messages import ROOT_ACCOUNT
from sos.admin.operations.buckets import (
    BucketRow,
    DeletionPosition,
    DeletionProgress,
    FeedRow,
    NewQuota,
    QuotaRow,
    SettingRow,
)
from sos.admin.stores.bucket_deletion import BucketDeletion
from sos.admin.stores.bucket_settings import describe_settings
from sos.admin.stores.catalog import OperatorCatalog, signer_for
from sos.admin.stores.keys import AccessKeys, account_name
from sos.admin.stores.object_acls import QUICK_ROWS, THOROUGH_ROWS, search_object_acls
from sos.base.errors import Conflict, FeatureNotEnabled, Unavailable
from sos.base.names.bucket_names import check_bucket_name
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.base.timing.clock import Clock
from sos.catalog.rules.buckets.encryption_default import (
    bucket_encryption,
    default_scope,
    has_cluster_default,
)
from sos.catalog.rules.buckets.lifecycle import has_only_idle_pauses, pause_scope
from sos.catalog.rules.feed.feed_state import feed_setting, has_notifications, retention_s
from sos.catalog.rules.objects.versions import has_lock
from sos.catalog.schema.commands import (
    AbortUpload,
    CreateBucket,
    PutBucketSetting,
    SetBucketQuota,
    SetDefaultEncryption,
)
from sos.catalog.schema.feed.changes import KEEP_DEFAULT_S, SetFeed, is_recording
from sos.catalog.schema.model import BucketRecord, BucketSetting, Quota, UploadId
from sos.catalog.schema.replicas.erasure_tables import EXEMPT_BUCKETS
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.encryption_default import DEFAULT_WAIT_S
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.store.listing.changes import event_times_ms
from sos.catalog.store.reading.views import View
from sos.cluster.local_member import LocalMember
from sos.cluster.monitors.remote_mirrors import remote_mirrors
from sos.s3.access.administration import Login
from sos.s3.access.buckets import publishing
from sos.s3.access.buckets.bucket_settings import block_of
from sos.s3.access.buckets.public_read import PublicAccess, public_access
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.access.kms import serves_anonymous_clients
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.context import context_of_time
from sos.s3.access.reports.exposure import exposure_of
from sos.s3.documents.create_bucket import new_bucket_settings
from sos.s3.protection.carrying import carry
from sos.s3.protection.comparison import has_same_statements, unconfirmed_names
from sos.s3.protection.description import describe
from sos.s3.settings import S3Settings
from sos.service.catalog_access.session import conflict_attempts
from sos.shared.dates import format_iso_ms

_PAGE_ROWS: Final = 50  # Each row may need a policy to be parsed.
# After an upgrade, a byte limit must wait until the uploaded parts are counted.
_QUOTA_ATTEMPTS: Final = 10
_QUOTA_RETRY_S: Final = 0.5


class _Stored(Struct, frozen=True):
    """What one view shows of a bucket. The row still lacks its exposure."""

    row: BucketRow
    rules: BucketRules
    public: PublicAccess


class _CatalogAccess:
    """Implements ``publishing.AccessSettings`` with commands that carry the access epoch."""

    def __init__(self, catalog: OperatorCatalog, bucket: str) -> None:
        self._catalog = catalog
        self.bucket = bucket
        self.slowdown = catalog.slowdown

    async def read(self) -> publishing.Access:
        async with self._catalog.bucket(self.bucket) as (view, bucket):
            self._signer = signer_for(view, bucket.owner)
            self._epoch = bucket.access_epoch
            block = block_of(view.setting(bucket.bucket_id, BucketSetting.PUBLIC_ACCESS_BLOCK))
            return publishing.Access(view.setting(bucket.bucket_id, BucketSetting.POLICY), block)

    async def write(self, setting: BucketSetting, document: bytes | None) -> bool:
        command = PutBucketSetting(
            access_key=self._signer,
            bucket=self.bucket,
            setting=setting,
            document=document,
            access_epoch=self._epoch,
        )
        return isinstance(await self._catalog.propose(self.bucket, command), Done)


class Buckets:
    """The buckets of every account.

    Methods raise Unavailable or OutcomeUnknown, and NotFound if the bucket does not exist.
    """

    def __init__(
        self, member: LocalMember, keys: AccessKeys, *, clock: Clock, s3: S3Settings
    ) -> None:
        self._catalog = OperatorCatalog(member)
        self._deletion = BucketDeletion(self._catalog, clock, member.consensus.trusted_clock)
        self._store = member.store
        self._keys = keys
        self._master_keys = member.master_keys
        self._clock = clock
        self._s3 = s3
        self.kms_key = s3.kms_key

    async def list_buckets(self, after: str) -> list[BucketRow]:
        """Return the page of buckets after the name ``after``. An empty page is the end."""
        with await self._catalog.view() as view:
            page = [self._stored(view, row) for row in view.buckets(after=after, limit=_PAGE_ROWS)]
        return [(await self._with_exposure(stored, QUICK_ROWS))[0] for stored in page]

    async def describe(self, name: str, *, rows_max: int = QUICK_ROWS) -> BucketRow:
        """Return one bucket, after a search for public ACLs in ``rows_max`` of its versions."""
        async with self._catalog.bucket(name) as (view, bucket):
            stored = self._stored(view, bucket)
        return (await self._with_exposure(stored, rows_max))[0]

    async def inspect(self, name: str) -> BucketRow:
        """Like a thorough ``describe``, but name a public object. The caller may list the keys."""
        async with self._catalog.bucket(name) as (view, bucket):
            stored = self._stored(view, bucket)
        row, public_key = await self._with_exposure(stored, THOROUGH_ROWS)
        if not public_key:
            return row
        return replace(row, exposure_text=f"{row.exposure_text}, such as {public_key!r}")

    def _stored(self, view: View, bucket: BucketRecord) -> _Stored:
        public = public_access(partial(view.setting, bucket.bucket_id), bucket.name)
        row = _row(view, bucket, public, self._clock, self.kms_key.name)
        return _Stored(row, read_rules(view, bucket), public)

    async def _with_exposure(self, stored: _Stored, rows_max: int) -> tuple[BucketRow, str]:
        """Return the complete row, and the key of an object whose ACL is public or ""."""
        context = context_of_time(self._clock.wall_ms())
        objects = await search_object_acls(self._store, stored.rules, context, rows_max)
        kind, text = exposure_of(stored.rules, stored.public, objects, context)
        if kind == "public" and stored.row.default_kms_key:
            with self._store.view() as view:
                if not serves_anonymous_clients(view, self.kms_key):
                    text += "; its aws:kms objects need a signed request"
        await asyncio.sleep(0)  # Many policies must not delay Raft's heartbeats.
        return replace(stored.row, exposure=kind, exposure_text=text), objects.public_key

    async def settings(self, name: str, login: Login | None) -> list[SettingRow]:
        """Describe every setting, for root or for the administrator ``login``."""
        async with self._catalog.bucket(name) as (view, bucket):
            return describe_settings(view, bucket, self._stored(view, bucket).row, login, self._s3)

    async def create(self, name: str, account: str = ROOT_ACCOUNT, *, policy: bytes = b"") -> bool:
        """Create a bucket as CreateBucket does. Returns False if it exists. Raises: ValueError."""
        check_bucket_name(name)
        owner = await self._keys.find_account(account)
        with await self._catalog.view() as view:
            if view.bucket(name) is not None:
                return False
            signer = signer_for(view, owner)
        settings = new_bucket_settings(self._s3)
        if policy:
            settings = ((BucketSetting.POLICY, policy), *settings)
        command = CreateBucket(
            access_key=signer,
            bucket=name,
            created_ms=self._clock.wall_ms(),
            settings=settings,
        )
        return not isinstance(await self._catalog.propose(name, command), Rejection)

    async def delete(
        self, name: str, *, force: bool, position: DeletionPosition | None
    ) -> DeletionProgress:
        """Take the next steps of a deletion. Raises: Conflict, if the bucket must be kept."""
        return await self._deletion.advance(name, force=force, position=position)

    async def abort_upload(self, bucket: str, key: str, upload_id: str) -> None:
        """Abort a multipart upload, unless it has already ended."""
        async with self._catalog.bucket(bucket) as (view, record):
            signer = signer_for(view, record.owner)
        command = AbortUpload(
            access_key=signer,
            bucket=bucket,
            key=key,
            upload=UploadId(bytes.fromhex(upload_id)),
            aborted_ms=self._clock.wall_ms(),
            access_epoch=record.access_epoch,
        )
        if await self._catalog.propose(bucket, command) is Rejection.ACCESS_CHANGED:
            raise Unavailable(f"the access settings of {bucket} have just changed: try again")

    async def set_quota(self, name: str, new: NewQuota) -> None:
        """Change the quota of a bucket. None removes a limit."""
        change = msgspec.to_builtins(new)  # without the limits that are unset
        async with self._catalog.bucket(name) as (view, bucket):
            old = view.usage(bucket).quota
        wanted = change.get("bytes", old.size_bytes), change.get("objects", old.object_count)
        if wanted == (old.size_bytes, old.object_count):
            return
        # Apply fills in an omitted limit, because another request may change that limit first.
        command = SetBucketQuota(
            bucket=name,
            quota=Quota(size_bytes=change.get("bytes"), object_count=change.get("objects")),
            keeps_size_bytes="bytes" not in change,
            keeps_object_count="objects" not in change,
        )
        for _ in range(_QUOTA_ATTEMPTS):
            if await self._catalog.propose(name, command) is not Rejection.USAGE_BEING_COUNTED:
                return
            await asyncio.sleep(_QUOTA_RETRY_S)
        raise Unavailable(f"the uploaded parts of {name} are still being counted: try again")

    async def set_feed(self, name: str, keep_s: int | None) -> None:
        """Enable the change feed, or disable it with 0. None keeps the retention, if any."""
        async with self._catalog.bucket(name) as (view, bucket):
            old_s = feed_setting(view, bucket).keep_s
        if keep_s is None:
            keep_s = old_s or KEEP_DEFAULT_S
        if keep_s != old_s:
            await self._catalog.propose(name, SetFeed(bucket=name, keep_s=keep_s))

    async def make_public(self, name: str, prefix: str) -> None:
        """Let everyone read the keys that start with ``prefix``. Raises: ValueError."""
        await publishing.make_public(_CatalogAccess(self._catalog, name), prefix, FeatureNotEnabled)

    async def make_private(self, name: str) -> None:
        """Undo ``make_public`` for every prefix."""
        await publishing.make_private(_CatalogAccess(self._catalog, name))

    async def allow_namesakes(self, name: str) -> tuple[list[str], list[str]]:
        """Confirm the grants of a carried policy. Return the confirmed names, and those left."""
        for _ in conflict_attempts(self._catalog.slowdown):
            async with self._catalog.bucket(name) as (view, bucket):
                old = describe(view, bucket)
                signer = signer_for(view, bucket.owner)
                new = carry(view, old, bucket=name, owner=bucket.owner, allows_namesakes=True)
            if bucket.is_mirror:
                raise Conflict(f"{name} is a mirror: use `sos mirror promote --allow-namesakes`")
            if not has_same_statements(old, new):
                raise Conflict(f"the policy of {name} would exceed its limits: shorten it first")
            left = unconfirmed_names(new)
            confirmed = [namesake for namesake in unconfirmed_names(old) if namesake not in left]
            command = PutBucketSetting(
                access_key=signer,
                bucket=name,
                setting=BucketSetting.POLICY,
                document=new.documents.get(BucketSetting.POLICY),
                access_epoch=bucket.access_epoch,
            )
            if not confirmed or isinstance(await self._catalog.propose(name, command), Done):
                return confirmed, left
        raise Conflict(f"other clients keep changing the access settings of {name}: try again")

    def has_master_key(self) -> bool:
        """Return whether SSE-S3 is available, according to this node's catalog."""
        return self._master_keys.state() is not None

    async def has_default_encryption(self) -> bool:
        """Return whether SSE-S3 is the default in every bucket."""
        with await self._catalog.view() as view:
            return has_cluster_default(view)

    async def set_default_encryption(self, *, is_enabled: bool) -> None:
        """Change the cluster-wide default. Raises: Conflict, if there is no master key."""
        with await self._catalog.view() as view:
            if not is_enabled and not has_cluster_default(view):
                return
            if is_enabled and view.get(MASTER_KEYS, None) is None:
                raise Conflict(
                    "default encryption needs a master key: start every node with "
                    f"{MASTER_KEY_SETTING}"
                )
        await self._catalog.propose("the cluster", SetDefaultEncryption(is_enabled=is_enabled))
        await asyncio.sleep(DEFAULT_WAIT_S)


def _row(
    view: View, bucket: BucketRecord, public: PublicAccess, clock: Clock, kms_key_name: str
) -> BucketRow:
    usage = view.usage(bucket)
    encryption = bucket_encryption(view, bucket)
    return BucketRow(
        name=bucket.name,
        account=account_name(view, bucket.owner),
        created=format_iso_ms(bucket.created_ms),
        objects=usage.object_count,
        bytes=usage.size_bytes,
        versions=usage.version_count,
        uploads=usage.upload_count,
        upload_bytes=usage.part_bytes,
        is_counting=usage.is_counting,
        quota=QuotaRow(bytes=usage.quota.size_bytes, objects=usage.quota.object_count),
        versioning=bucket.versioning.name.lower(),
        has_object_lock=has_lock(bucket),
        is_public=bool(public.grants),
        public_grants=public.grants,
        public_prefixes=public.prefixes,
        allows_public_acls=public.allows_acls,
        lifecycle_paused=pause_scope(view, bucket.name),
        is_lifecycle_pause_idle=has_only_idle_pauses(view, bucket),
        default_encryption=default_scope(view, bucket),
        default_kms_key=kms_key_name if encryption and encryption.is_kms else None,
        changes=_feed_row(view, bucket),
        snapshots=usage.snapshot_count,
        retained_bytes=usage.retained_bytes,
        history_keep_s=bucket.window.keep_s if bucket.window else None,
        drops_leading_slash=bucket.drops_leading_slash,
        allows_erasure=view.get(EXEMPT_BUCKETS, bucket.name) is None,
        is_mirror=bucket.is_mirror,
        exposure="",
        exposure_text="",
        mirrored_by=tuple(map(structs.asdict, remote_mirrors(view, [bucket], clock.wall_ms()))),
    )


def _feed_row(view: View, bucket: BucketRecord) -> FeedRow:
    """Return why the bucket records its changes, and which events it keeps."""
    if not is_recording(bucket):
        return FeedRow()
    setting = feed_setting(view, bucket)
    times_ms = event_times_ms(view, bucket)
    oldest, newest = (None, None) if times_ms is None else map(format_iso_ms, times_ms)
    return FeedRow(
        is_enabled=setting.keep_s > 0,
        has_notifications=has_notifications(bucket),
        has_listeners=setting.lease > 0,
        keep_s=retention_s(bucket, setting),
        oldest_event=oldest,
        newest_event=newest,
    )
