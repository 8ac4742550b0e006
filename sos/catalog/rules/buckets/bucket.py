"""The rules for buckets. Pure."""

from copy import replace
from typing import Final, Protocol

from sos.catalog.rules.buckets.leading_slash import slash_setting_refusal
from sos.catalog.rules.feed.deliveries import delivery_writes
from sos.catalog.rules.feed.feed_state import expire_events, setting_writes
from sos.catalog.rules.history.leased_snapshots import has_own_history, leased
from sos.catalog.rules.history.trimming import snapshot_removal
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.security.fencing import account_of, has_other_rights, is_outdated_identity
from sos.catalog.rules.task_state import conflicts_with_mirror, conflicts_with_switch, named_keys
from sos.catalog.rules.view import (
    AbandonUploads,
    CatalogView,
    Decision,
    DeleteRow,
    DropUploads,
    PutBucket,
    PutSetting,
    RemoveBucket,
    Write,
)
from sos.catalog.schema.all_tables import REMOVED_WITH_BUCKET
from sos.catalog.schema.backups import PauseReason
from sos.catalog.schema.buckets.bucket_aspects import ACCESS_SETTINGS, Owner
from sos.catalog.schema.commands import (
    AbortUpload,
    CreateBucket,
    CreateUpload,
    DeleteBucket,
    Position,
    PutBucketSetting,
    SetVersioning,
    UploadPart,
)
from sos.catalog.schema.feed.changes import RECORDING_BITS, is_recording
from sos.catalog.schema.mirroring.mirrors import is_staging
from sos.catalog.schema.model import (
    NOBODY,
    AccessKeyId,
    AccountId,
    BucketRecord,
    BucketSetting,
    History,
    Versioning,
)
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.signers import operator_account
from sos.catalog.schema.snapshots.history_tables import MIRROR_LEASES
from sos.catalog.schema.tables import LIFECYCLE_PAUSES, RUNNING_TASKS
from sos.shared.since import field_levels

_LATER_FIELDS: Final = tuple(field_levels(BucketRecord))


class AuthorizedCommand(Protocol):
    """A command whose request was authorized against a bucket's access settings."""

    @property
    def access_key(self) -> AccessKeyId: ...

    @property
    def bucket(self) -> str: ...

    @property
    def access_epoch(self) -> int: ...


def authorized_bucket(view: CatalogView, command: AuthorizedCommand) -> BucketRecord | Rejection:
    """Return the command's bucket, unless the key was revoked or the authorization is stale.

    A bucket that never had access settings admits only its owner. A running switch admits no
    command that touches its keys.
    """
    account = account_of(view, command.access_key)
    bucket = view.bucket(command.bucket)
    if account is None or (account == NOBODY and (bucket is None or not bucket.access_epoch)):
        return Rejection.INVALID_ACCESS_KEY
    if bucket is None or (is_staging(bucket.name) and not _is_staged_upload(command)):
        return Rejection.NO_SUCH_BUCKET
    if not is_still_authorized(bucket, account, command.access_epoch):
        return Rejection.ACCESS_CHANGED
    if has_other_rights(view, command.access_key):
        return Rejection.ACCESS_CHANGED
    if bucket.is_mirror and conflicts_with_mirror(command):
        return Rejection.BUCKET_IS_MIRROR
    if bucket.switch is not None and conflicts_with_switch(bucket, command):
        return Rejection.BUCKET_SWITCHING
    if bucket.drops_leading_slash:
        for key in named_keys(command):
            if key.startswith("/"):  # The request began before the setting was turned on.
                return Rejection.SLASH_IN_KEY
    return bucket


def _is_staged_upload(command: AuthorizedCommand) -> bool:
    is_operator = operator_account(command.access_key) is not None
    return is_operator and isinstance(command, CreateUpload | UploadPart | AbortUpload)


def is_still_authorized(bucket: BucketRecord, account: AccountId, access_epoch: int) -> bool:
    """Return whether an authorization made at ``access_epoch`` is still valid."""
    return access_epoch == bucket.access_epoch and (access_epoch > 0 or account == bucket.owner)


@rule_for(CreateBucket)
def decide_create_bucket(view: CatalogView, command: CreateBucket, position: Position) -> Decision:
    """Create an empty bucket. The S3 handler chooses the response if the owner already has it."""
    if any(RECORDING_BITS >> setting.value & 1 for setting, _ in command.settings):
        return Decision(Rejection.UNKNOWN_COMMAND)  # As in the releases without these settings.
    owner = account_of(view, command.access_key)
    if owner is None or owner == NOBODY:
        return Decision(Rejection.INVALID_ACCESS_KEY)
    if is_outdated_identity(view, command.access_key):
        return Decision(Rejection.ACCESS_CHANGED)
    if (refusal := name_refusal(view, command.bucket, owner)) is not None:
        return Decision(refusal)
    bucket_id = position.number
    settings = dict(command.settings)
    record = BucketRecord(
        name=command.bucket,
        created_ms=command.created_ms,
        object_count=0,
        size_bytes=0,
        bucket_id=bucket_id,
        owner=owner,
        access_epoch=0 if ACCESS_SETTINGS.isdisjoint(settings) else bucket_id,
        configured=sum(1 << setting.value for setting in settings),
        versioning=Versioning.ENABLED  # Object lock requires versioning.
        if BucketSetting.OBJECT_LOCK in settings
        else Versioning.NEVER,
    )
    rows = [PutSetting(bucket_id, setting, document) for setting, document in settings.items()]
    return Decision(Done(existed=False), [*rows, PutBucket(record)])


def name_refusal(view: CatalogView, name: str, owner: AccountId | None) -> Rejection | None:
    """Return why ``owner`` cannot have a new bucket with this name, or None."""
    if (there := view.bucket(name)) is None:
        return None if view.get(RUNNING_TASKS, name) is None else Rejection.FORK_IN_PROGRESS
    is_own = there.owner == owner
    return Rejection.BUCKET_ALREADY_OWNED_BY_YOU if is_own else Rejection.BUCKET_ALREADY_EXISTS


def removal_writes(bucket: BucketRecord) -> list[Write]:
    """Return the writes that remove a bucket's row and its configuration documents."""
    settings = filter(bucket.has, BucketSetting)
    return [
        RemoveBucket(bucket.name),
        *(PutSetting(bucket.bucket_id, setting, None) for setting in settings),
    ]


@rule_for(DeleteBucket)
def decide_delete_bucket(view: CatalogView, command: DeleteBucket, position: Position) -> Decision:
    """Delete a bucket that has no objects, versions or delete markers, and abort its uploads."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    if bucket.object_count or bucket.version_count:
        return Decision(Rejection.BUCKET_NOT_EMPTY)
    if has_own_history(view, bucket):
        return Decision(Rejection.BUCKET_HAS_HISTORY)
    writes = removal_writes(bucket) + _end_leases(view, bucket, position)
    for table in REMOVED_WITH_BUCKET:
        key = bucket.name if table.life.owner is Owner.BUCKET_NAME else bucket.bucket_id
        if view.get(table, key) is not None:
            writes.append(DeleteRow(table, key))
    if is_recording(bucket):
        writes.append(expire_events(bucket, position))
        writes += delivery_writes(view, bucket, None, position, keeps_events=command.keeps_events)
    if bucket.upload_count:
        ending = AbandonUploads if command.abandons_uploads else DropUploads
        writes.append(ending(bucket.bucket_id))
    return Decision(Done(), writes)


def _end_leases(view: CatalogView, bucket: BucketRecord, position: Position) -> list[Write]:
    """Return the writes that remove the leases of a bucket's mirrors, and their snapshots."""
    if (row := view.get(MIRROR_LEASES, bucket.bucket_id)) is None:
        return []
    writes: list[Write] = [DeleteRow(MIRROR_LEASES, bucket.bucket_id)]
    for snapshot in leased(view, bucket, row.leases):
        writes += snapshot_removal(view, bucket.bucket_id, snapshot, position.number)
    return writes


@rule_for(SetVersioning)
def decide_set_versioning(
    view: CatalogView, command: SetVersioning, position: Position
) -> Decision:
    """Enable or suspend versioning (S3 API: PutBucketVersioning)."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    if bucket.versioning is command.versioning:
        return Decision(Done())
    if bucket.has(BucketSetting.OBJECT_LOCK):
        return Decision(Rejection.BUCKET_STATE)
    return Decision(Done(), [PutBucket(replace(bucket, versioning=command.versioning))])


@rule_for(PutBucketSetting)
def decide_put_bucket_setting(
    view: CatalogView, command: PutBucketSetting, position: Position
) -> Decision:
    """Set or remove a configuration document. Removing an absent one changes nothing."""
    if command.setting is BucketSetting.CHANGES:
        return Decision(Rejection.UNKNOWN_COMMAND)  # As in the releases without this setting.
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    setting = command.setting
    document = command.document
    keeps_all = bucket.versioning is Versioning.ENABLED
    if setting is BucketSetting.OBJECT_LOCK and (document is None or not keeps_all):
        return Decision(Rejection.BUCKET_STATE)
    existed = bucket.has(setting)
    if command.if_document is not None:
        stored = view.setting(bucket.bucket_id, setting) if existed else b""
        if stored != command.if_document:
            return Decision(Rejection.PRECONDITION_FAILED_IF_MATCH)
    if document is None and not existed:
        return Decision(Done(existed=False))
    if refusal := slash_setting_refusal(view, bucket, command):
        return Decision(refusal)
    if setting in ACCESS_SETTINGS:
        bucket = replace(bucket, access_epoch=position.number)
    writes = setting_writes(bucket, setting, document, position)
    if setting is BucketSetting.NOTIFICATION:
        writes += delivery_writes(
            view, bucket, document, position, keeps_events=command.keeps_events
        )
    elif setting is BucketSetting.LIFECYCLE and document is None:
        # A client can cause this pause with a rollback, so a client must be able to end it.
        pause = view.get(LIFECYCLE_PAUSES, bucket.name)
        if pause is not None and pause.reason is PauseReason.ROLLBACK:
            writes.append(DeleteRow(LIFECYCLE_PAUSES, bucket.name))
    return Decision(Done(existed=existed), writes)


def recounted(
    bucket: BucketRecord,
    objects: int,
    size_bytes: int,
    *,
    versions: int = 0,
    uploads: int = 0,
    history: History | None = None,
) -> PutBucket:
    """Return the write that adds these differences to the bucket's counters."""
    object_count = bucket.object_count + objects
    bytes_now = bucket.size_bytes + size_bytes
    version_count = bucket.version_count + versions
    upload_count = bucket.upload_count + uploads
    assert object_count >= 0, "a bucket has a negative number of objects"
    assert bytes_now >= 0, "a bucket has a negative number of bytes"
    assert version_count >= 0, "a bucket has a negative number of versions"
    assert upload_count >= 0, "a bucket has a negative number of uploads"
    # Every write runs this, and the constructor is much faster than ``replace``.
    record = BucketRecord(
        name=bucket.name,
        created_ms=bucket.created_ms,
        object_count=object_count,
        size_bytes=bytes_now,
        bucket_id=bucket.bucket_id,
        versioning=bucket.versioning,
        version_count=version_count,
        owner=bucket.owner,
        access_epoch=bucket.access_epoch,
        configured=bucket.configured,
        upload_count=upload_count,
        quota=bucket.quota,
        history=history or bucket.history,
        switch=bucket.switch,
    )
    if _LATER_FIELDS:
        record = replace(record, **{name: getattr(bucket, name) for name in _LATER_FIELDS})
    return PutBucket(record)
