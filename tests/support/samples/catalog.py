"""Sample catalog values: a formation record, every command and result, and log entries."""

import cProfile
from collections.abc import Callable
from copy import replace
from dataclasses import dataclass, field
from pathlib import Path

from sos.base.crypto.key_wrapping import WrappedKey
from sos.catalog.schema.backups import CompletedBackup, LifecyclePause, PauseReason
from sos.catalog.schema.codec import decode_result, encode_command, encode_entry
from sos.catalog.schema.commands import (
    AbortUpload,
    AdoptMasterKey,
    AdvanceKeyRotation,
    BeginHold,
    Command,
    CompleteUpload,
    CopyObject,
    CreateAccessKey,
    CreateAccount,
    CreateBucket,
    CreateUpload,
    DeleteBucket,
    DeleteEntry,
    DeleteImported,
    DeleteObject,
    DeleteObjects,
    DueUpload,
    DueVersion,
    EndHold,
    Expire,
    Idempotent,
    ImportVersion,
    ListedPart,
    NewBytes,
    Operation,
    PartsContent,
    PauseLifecycle,
    PutBucketSetting,
    PutObject,
    PutObjectAcl,
    PutObjectLock,
    PutObjectTags,
    RaiseGcWatermark,
    RaiseLevel,
    RenewHold,
    ReportHolders,
    RequireTls,
    ResumeLifecycle,
    ReviseImported,
    RevokeAccessKey,
    RewrapKeys,
    RotateRootKey,
    SeenSource,
    SetBucketQuota,
    SetDefaultEncryption,
    SetKeyLimits,
    SetVersioning,
    UploadPart,
    WholeContent,
)
from sos.catalog.schema.feed.changes import (
    EndFeedLease,
    EventPosition,
    RenewFeedLease,
    SetFeed,
    TrimFeed,
)
from sos.catalog.schema.feed.webhooks import (
    PutWebhook,
    RecordDelivery,
    RemoveWebhook,
    WebhookRecord,
)
from sos.catalog.schema.model import (
    NULL_VERSION,
    AccessKeyId,
    AccountId,
    BlobBody,
    BlobId,
    Body,
    BucketSetting,
    Checksum,
    ChecksumAlgorithm,
    CopySourceCondition,
    Encryption,
    EncryptionMode,
    Expiry,
    FormationRecord,
    InlineBody,
    LockMode,
    Member,
    NodeId,
    ObjectLock,
    ObjectRecord,
    Quota,
    RequestId,
    Stored,
    StoredHeaders,
    UploadId,
    Versioning,
    VersionNumber,
    WriteCondition,
)
from sos.catalog.schema.replicas.drops import ClearDropped, DropReplicas, Surplus
from sos.catalog.schema.replicas.placement import (
    NodeCapacity,
    RebalancePass,
    RecordCapacities,
    RecordRebalance,
    SetAwayTime,
    SetNodeOut,
    SetReplicas,
)
from sos.catalog.schema.results import (
    Deleted,
    DeletedMany,
    Done,
    PartFault,
    PartRefused,
    Rejection,
    Result,
    TaskStarted,
    Transacted,
    TransactionRefused,
    UploadCreated,
)
from sos.catalog.schema.security.master_keys import RewrappedRow
from sos.catalog.schema.security.node_tls import NodeTlsRecord, RotationPhase
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.schema.transaction import (
    CopyKey,
    DeleteKey,
    KeyCondition,
    PutKey,
    SeenVersion,
    Transact,
)
from sos.catalog.store.catalog_store import CatalogStore

ROOT = AccessKeyId("ROOTKEY")
MD5 = bytes(range(16))
CHECKSUM = Checksum(
    algorithm=ChecksumAlgorithm.CRC64NVME, digest=b"\x01\x02\x03\x04\x05\x06\x07\x08"
)
PLAIN = StoredHeaders(content_type="text/plain")
NODES = tuple(NodeId(f"n{number}@{number:016x}") for number in range(1, 5))


def member(node: NodeId) -> Member:
    name = node.partition("@")[0]
    return Member(
        node=node,
        address=f"127.0.0.1:{11000 + int(name[1:])}",
        blob_address=f"127.0.0.1:{12000 + int(name[1:])}",
        s3_address=f"127.0.0.1:{9000 + int(name[1:])}",
    )


def formation(members: int = 3) -> FormationRecord:
    return FormationRecord(
        cluster_id=b"c" * 16,
        members=tuple(member(node) for node in NODES[:members]),
        root_access_key=ROOT,
        root_secret_key="root-secret",
        token_secret=b"t" * 32,
        owner_id="0" * 64,
        region="us-east-1",
        created_ms=1_760_000_000_000,
    )


def blob_id(number: int, first_index: int = 1) -> BlobId:
    return BlobId(first_index.to_bytes(8, "big") + number.to_bytes(8, "big"))


def blob_body(
    number: int, holders: tuple[NodeId, ...] = NODES[:3], *, size: int = 100_000
) -> BlobBody:
    return BlobBody(blob=blob_id(number), size_bytes=size, crc64=b"crc64crc", holders=holders)


def inline_body(number: int, data: bytes = b"inline") -> InlineBody:
    return InlineBody(blob=blob_id(number), data=data)


def put(
    key: str,
    body: Body | None = None,
    *,
    bucket: str = "bucket",
    md5: bytes = MD5,
    condition: WriteCondition | None = None,
    access_key: AccessKeyId = ROOT,
    modified_ms: int = 1_760_000_000_123,
) -> PutObject:
    return PutObject(
        access_key=access_key,
        bucket=bucket,
        key=key,
        body=body,
        etag=md5.hex(),
        md5=md5,
        modified_ms=modified_ms,
        checksum=CHECKSUM,
        headers=PLAIN,
        condition=condition or WriteCondition(),
    )


def copy(
    source: str, key: str, *, bucket: str = "bucket", source_bucket: str = "bucket"
) -> CopyObject:
    return CopyObject(
        access_key=ROOT,
        source_bucket=source_bucket,
        source_key=source,
        bucket=bucket,
        key=key,
        modified_ms=1_760_000_000_456,
        headers=None,
        checksum=None,
    )


def delete(key: str, *, if_match: str | None = None, bucket: str = "bucket") -> DeleteObject:
    return DeleteObject(
        access_key=ROOT, bucket=bucket, key=key, condition=WriteCondition(if_match=if_match)
    )


def put_key(key, body=None, *, md5=MD5, **more):
    return PutKey(key=key, body=body, md5=md5, checksum=CHECKSUM, **more)


def move_key(source, key, **more):
    return CopyKey(key=key, source=source, is_move=True, **more)


def transact(*operations, **more):
    return Transact(
        access_key=ROOT,
        bucket="bucket",
        modified_ms=1_760_000_000_789,
        operations=operations,
        **more,
    )


def create_bucket(name: str = "bucket") -> CreateBucket:
    return CreateBucket(access_key=ROOT, bucket=name, created_ms=1_760_000_000_001)


def object_record(key_number: int = 1) -> ObjectRecord:
    return ObjectRecord(
        blob=blob_id(key_number),
        inline=True,
        size_bytes=6,
        etag=MD5.hex(),
        md5=MD5,
        modified_ms=1_760_000_000_123,
        checksum=CHECKSUM,
        headers=PLAIN,
        commit_index=7,
    )


RICH_HEADERS = StoredHeaders(
    content_type="a/b",
    cache_control="no-cache",
    content_disposition="inline",
    content_encoding="gzip",
    content_language="de",
    expires="never",
    user=(("a", "1"), ("b", "2")),
)

# One sample of each command, named as in the golden file.
COMMANDS: dict[str, Command] = {
    "create_bucket": create_bucket(),
    "delete_bucket": DeleteBucket(access_key=ROOT, bucket="bucket"),
    "put_empty": put("empty"),
    "put_inline": put("käse/\x00", inline_body(1)),
    "put_blob": put("big", blob_body(2), condition=WriteCondition(if_none_match_any=True)),
    "put_rich": PutObject(
        access_key=ROOT,
        bucket="bucket",
        key="rich",
        body=None,
        etag="0123-2",
        md5=MD5,
        modified_ms=0,
        checksum=Checksum(algorithm=ChecksumAlgorithm.SHA256, digest=b"s" * 32),
        headers=RICH_HEADERS,
        condition=WriteCondition(if_match="abc"),
    ),
    "copy": copy("a", "b"),
    "copy_rich": CopyObject(
        access_key=ROOT,
        source_bucket="source",
        source_key="a",
        bucket="bucket",
        key="b",
        modified_ms=5,
        headers=StoredHeaders(),
        checksum=CHECKSUM,
        expect_commit_index=9,
        changes_something=False,
        source_condition=CopySourceCondition(
            if_match=("a", "*"),
            if_none_match=("b",),
            if_modified_since_s=-1,
            if_unmodified_since_s=2,
        ),
        condition=WriteCondition(if_match="d"),
    ),
    "delete": delete("key", if_match="*"),
    "delete_objects": DeleteObjects(
        access_key=ROOT,
        bucket="bucket",
        entries=(DeleteEntry(key="a"), DeleteEntry(key="b", etag="e", version_id="null")),
    ),
    "report_holders": ReportHolders(
        node=NODES[0], sequence=3, gained=(blob_id(1), blob_id(2)), lost=(blob_id(3),)
    ),
    "raise_sweep_floor": RaiseGcWatermark(watermark_index=77),
    "raise_level": RaiseLevel(),
    "delete_bucket_3": DeleteBucket(access_key=ROOT, bucket="bucket", abandons_uploads=True),
    "create_access_key": CreateAccessKey(
        access_key=AccessKeyId("AKIANEW"), secret_key="secret", created_ms=1
    ),
    "revoke_access_key": RevokeAccessKey(access_key=AccessKeyId("AKIANEW")),
}

# Commands and fields that need feature level 2.
SECOND_COMMANDS: dict[str, Command] = {
    "put_2": replace(
        put("tagged"), tags=(("a", "1"), ("b", "")), acl="public-read", access_epoch=9 << 16
    ),
    "copy_2": replace(
        copy("a", "b"),
        source_version=VersionNumber(3 << 16),
        tags=(),
        acl="private",
        new=NewBytes(body=inline_body(4), md5=MD5),
        access_epoch=1 << 16,
    ),
    "delete_2": replace(delete("key"), modified_ms=5, version=NULL_VERSION, access_epoch=1 << 16),
    "create_access_key_2": CreateAccessKey(
        access_key=AccessKeyId("AKIANEW"),
        secret_key="secret",
        created_ms=1,
        name="ci",
        read_only=True,
        buckets=("a",),
        prefixes=("p/", "q/"),
    ),
    "set_versioning": SetVersioning(
        access_key=ROOT, bucket="bucket", versioning=Versioning.SUSPENDED, access_epoch=3
    ),
    "put_bucket_setting": PutBucketSetting(
        access_key=ROOT,
        bucket="bucket",
        setting=BucketSetting.CORS,
        document=b"rules",
        access_epoch=3,
    ),
    "put_object_tags": PutObjectTags(
        access_key=ROOT,
        bucket="bucket",
        key="k",
        tags=(("a", "1"),),
        version=VersionNumber(5),
        access_epoch=3,
    ),
    "create_upload": CreateUpload(
        access_key=ROOT,
        bucket="bucket",
        key="k",
        random=b"rrrrrrrr",
        initiated_ms=1,
        headers=PLAIN,
        algorithm=ChecksumAlgorithm.SHA256,
        composite=True,
        tags=(("a", "1"),),
        acl="private",
        access_epoch=2,
    ),
    "upload_part": UploadPart(
        access_key=ROOT,
        bucket="bucket",
        key="k",
        upload=UploadId(b"u" * 16),
        number=10_000,
        body=inline_body(5),
        md5=MD5,
        modified_ms=3,
        sent=None,
        whole=CHECKSUM,
    ),
    "complete_upload": CompleteUpload(
        access_key=ROOT,
        bucket="bucket",
        key="k",
        upload=UploadId(b"u" * 16),
        parts=(
            ListedPart(number=1, etag="e"),
            ListedPart(number=2, etag="f", checksum=CHECKSUM),
        ),
        modified_ms=4,
        condition=WriteCondition(if_none_match_any=True),
        checksum=CHECKSUM,
        composite=False,
        size_bytes=9,
    ),
    "abort_upload": AbortUpload(
        access_key=ROOT, bucket="bucket", key="k", upload=UploadId(b"u" * 16), aborted_ms=5
    ),
    "delete_objects_2": DeleteObjects(
        access_key=ROOT,
        bucket="bucket",
        entries=(
            DeleteEntry(key="a", version=VersionNumber(3 << 16)),
            DeleteEntry(key="b", etag="e", version_id="odd"),
        ),
        modified_ms=5,
        access_epoch=1 << 16,
    ),
}

# Commands and fields that need feature level 3.
THIRD_COMMANDS: dict[str, Command] = {
    "put_bucket_setting_2": PutBucketSetting(
        access_key=ROOT,
        bucket="bucket",
        setting=BucketSetting.POLICY,
        document=b"policy",
        access_epoch=3,
    ),
    "expire": Expire(
        bucket="bucket",
        now_ms=5,
        versions=(DueVersion("k", 0), DueVersion("k", 1, NULL_VERSION)),
        uploads=(DueUpload(UploadId(b"u" * 16), 2),),
    ),
    "create_bucket_2": replace(
        create_bucket("bucket"), settings=((BucketSetting.OWNERSHIP, b"ObjectWriter"),)
    ),
    "delete_bucket_2": DeleteBucket(access_key=ROOT, bucket="bucket", access_epoch=4),
    "copy_3": replace(copy("a", "b"), access_epoch=1 << 16, source_access_epoch=2 << 16),
    "copy_4": replace(
        copy("a", "b"),
        access_epoch=1 << 16,
        source_access_epoch=2 << 16,
        own_objects_only=True,
        seen_source=SeenSource((("a", "1"),), "private"),
    ),
    "put_3": replace(put("k"), acl="private", access_epoch=1 << 16, own_objects_only=True),
    "delete_3": replace(delete("key"), access_epoch=1 << 16, own_objects_only=True),
    "delete_objects_3": DeleteObjects(
        access_key=ROOT,
        bucket="bucket",
        entries=(DeleteEntry(key="a", own_objects_only=True), DeleteEntry(key="b", etag="e")),
        access_epoch=1 << 16,
    ),
    "complete_upload_2": CompleteUpload(
        access_key=ROOT,
        bucket="bucket",
        key="k",
        upload=UploadId(b"u" * 16),
        parts=(ListedPart(number=1, etag="e"),),
        modified_ms=4,
        access_epoch=1 << 16,
        own_objects_only=True,
    ),
    "create_access_key_3": CreateAccessKey(
        access_key=AccessKeyId("AKIANEW"),
        secret_key="secret",
        created_ms=1,
        account=AccountId("0a" * 32),
    ),
    "create_account": CreateAccount(account=AccountId("0a" * 32), name="team", created_ms=1),
    "put_locked": replace(put("k"), lock=ObjectLock(LockMode.GOVERNANCE, 9, legal_hold=None)),
    "copy_locked": replace(copy("a", "b"), lock=ObjectLock(legal_hold=True)),
    "create_locked_upload": CreateUpload(
        access_key=ROOT,
        bucket="bucket",
        key="k",
        random=b"rrrrrrrr",
        initiated_ms=1,
        headers=PLAIN,
        algorithm=None,
        composite=False,
        lock=ObjectLock(LockMode.COMPLIANCE, 9, legal_hold=False),
    ),
    "bypassing_delete": replace(
        delete("key"), modified_ms=5, version=VersionNumber(5), bypasses=True
    ),
    "bypassing_delete_objects": DeleteObjects(
        access_key=ROOT,
        bucket="bucket",
        entries=(DeleteEntry(key="a", version=VersionNumber(5)),),
        modified_ms=5,
        bypasses=True,
    ),
    "put_object_lock": PutObjectLock(
        access_key=ROOT,
        bucket="bucket",
        key="k",
        now_ms=5,
        mode=LockMode.GOVERNANCE,
        until_ms=9,
        bypasses=True,
        version=VersionNumber(5),
        access_epoch=3,
    ),
    "put_object_acl": PutObjectAcl(
        access_key=ROOT,
        bucket="bucket",
        key="k",
        acl="public-read",
        seen_acl="private",
        seen_owner=AccountId(""),
        version=VersionNumber(5),
        access_epoch=3,
    ),
}

_INFREQUENT = replace(PLAIN, storage_class="STANDARD_IA")
SEVENTH_COMMANDS: dict[str, Command] = {
    "raise_level_7": RaiseLevel(level=7),
    "put_in_class": replace(put("key", inline_body(1)), headers=_INFREQUENT),
    "copy_in_class": replace(copy("from", "to"), storage_class="STANDARD_IA"),
    "create_upload_in_class": CreateUpload(
        access_key=ROOT,
        bucket="bucket",
        key="key",
        random=b"r" * 8,
        initiated_ms=5,
        headers=_INFREQUENT,
    ),
    "create_key_for_objects": CreateAccessKey(
        access_key=AccessKeyId("WRITER"), secret_key="secret", created_ms=5, objects_only=True
    ),
    "rotate_root_key": RotateRootKey(
        access_key=AccessKeyId("NEWROOT"), secret_key="secret", created_ms=5, replaces=ROOT
    ),
    "idempotent": Idempotent(fingerprint=b"f" * 32, now_ms=5, write=delete("key", if_match="e")),
}

_IMPORTED = {"bucket": "bucket", "key": "key", "origin": b"o" * 16, "now_ms": 5}
EIGHTH_COMMANDS: dict[str, Command] = {
    "raise_level_8": RaiseLevel(level=8),
    "require_tls": RequireTls(),
    "advance_key_rotation": AdvanceKeyRotation(
        to=NodeTlsRecord(rotation=1, phase=RotationPhase.TRUST)
    ),
    "begin_hold": BeginHold(hold=b"h" * 16, lease_s=300),
    "renew_hold": RenewHold(hold=b"h" * 16),
    "expire_hold": EndHold(hold=b"h" * 16, if_renewals=2),
    "complete_backup": EndHold(
        hold=b"h" * 16, backup=CompletedBackup(finished_ms=5, index=6, size_bytes=7)
    ),
    "pause_lifecycle": PauseLifecycle(
        bucket=None, pause=LifecyclePause(reason=PauseReason.RESTORE, since_ms=5)
    ),
    "resume_lifecycle": ResumeLifecycle(bucket="bucket", if_reason=PauseReason.IMPORT),
    "set_default_encryption": SetDefaultEncryption(is_enabled=True),
    "set_quota": SetBucketQuota(bucket="bucket", quota=Quota(size_bytes=1 << 40, object_count=5)),
    "import_marker": ImportVersion(**_IMPORTED, follows=None, is_null=True, modified_ms=3),
    "import_whole": ImportVersion(
        **_IMPORTED,
        follows=b"f" * 16,
        is_null=False,
        modified_ms=3,
        whole=WholeContent(body=inline_body(1), md5=b"m" * 16, checksum=object_record().checksum),
        etag="etag-2",
        headers=StoredHeaders(content_type="text/plain"),
        tags=(("a", "b"),),
        acl="public-read",
        owner=AccountId("root"),
        lock=ObjectLock(LockMode.COMPLIANCE, 4, True),
    ),
    "import_parts": ImportVersion(
        **_IMPORTED,
        follows=None,
        is_null=True,
        modified_ms=3,
        in_parts=PartsContent(
            upload=UploadId(b"u" * 16), parts=(ListedPart(number=1, etag="e"),), checksum=None
        ),
    ),
    "revise_imported": ReviseImported(
        **_IMPORTED, version=NULL_VERSION, tags=(), lock=ObjectLock()
    ),
    "delete_imported": DeleteImported(**_IMPORTED, version=VersionNumber(9 << 16)),
    "clear_quota": SetBucketQuota(bucket="bucket", quota=Quota()),
    "create_expiring_key": CreateAccessKey(
        access_key=AccessKeyId("BRIEF"), secret_key="secret", created_ms=5, expires_ms=9
    ),
    "adopt_master_key": AdoptMasterKey(key_id="new", replaces="old"),
    "rewrap_keys": RewrapKeys(
        step=3, rows=(RewrappedRow(b"row", b"old", b"new"),), rows_scanned=7, position=b"next"
    ),
    "create_sealed_key": CreateAccessKey(
        access_key=AccessKeyId("SEALED"),
        secret_key="",
        created_ms=5,
        expires_ms=9,
        sealed_secret=WrappedKey("id", b"sealed"),
    ),
    "rotate_sealed_root_key": RotateRootKey(
        access_key=AccessKeyId("NEWROOT"),
        secret_key="",
        created_ms=5,
        replaces=ROOT,
        sealed_secret=WrappedKey("id", b"sealed"),
    ),
    "set_key_limits": SetKeyLimits(
        access_key=AccessKeyId("WRITER"),
        revision=1,
        name="ci",
        read_only=False,
        objects_only=True,
        buckets=("bucket",),
        prefixes=("p/",),
    ),
    "create_bucket_as_operator": CreateBucket(
        access_key=operator_id(AccountId("0a" * 32)), bucket="bucket", created_ms=5
    ),
    "policy_with_escape": PutBucketSetting(
        access_key=ROOT, bucket="bucket", setting=BucketSetting.POLICY, document=b"2012-10-17 ${*}"
    ),
}

NINTH_COMMANDS: dict[str, Command] = {
    "raise_level_9": RaiseLevel(level=9),
    "report_holders_3": ReportHolders(
        node=NODES[0], sequence=3, gained=(blob_id(1),), lost=(), checked_index=77
    ),
    "drop_replicas": DropReplicas(
        replicas=(Surplus(blob=blob_id(1), node=NODES[0], keep=(NODES[1], NODES[2])),)
    ),
    "clear_dropped": ClearDropped(node=NODES[0], round=2, blobs=(blob_id(1),)),
    "record_delivery": RecordDelivery(
        bucket="bucket",
        webhook="hook",
        position=EventPosition(9 << 16, 2),
        now_ms=5,
        error="HTTP 500",
        ends_gap=True,
    ),
    "set_feed": SetFeed(bucket="bucket", keep_s=60),
    "renew_feed_lease": RenewFeedLease(bucket="bucket"),
    "end_feed_lease": EndFeedLease(bucket="bucket", lease=9 << 16),
    "trim_feed": TrimFeed(bucket_id=2 << 16, through=EventPosition(9 << 16, 3)),
    "put_tags_with_time": PutObjectTags(
        access_key=ROOT, bucket="bucket", key="key", tags=(("a", "b"),), modified_ms=5
    ),
    "put_webhook": PutWebhook(
        record=WebhookRecord(
            name="hook", origin="http://host", created_ms=5, target=WrappedKey("id", b"sealed")
        ),
        replaces=True,
    ),
    "set_replicas": SetReplicas(
        replicas=3, nodes=(NodeCapacity(name="n1", zone="a", capacity_bytes=5),)
    ),
    "set_away_time": SetAwayTime(away_s=60),
    "record_capacities": RecordCapacities(
        nodes=(NodeCapacity(name="n1", zone="", capacity_bytes=5),)
    ),
    "set_node_out": SetNodeOut(name="n1", is_out=True),
    "record_rebalance": RecordRebalance(
        state=RebalancePass(revision=1, joined_index=2, after=b"x")
    ),
    "remove_webhook": RemoveWebhook(name="hook"),
    "transact": transact(
        put_key(
            "a",
            inline_body(1),
            headers=PLAIN,
            encryption=Encryption(EncryptionMode.SSE_S3, "id", b"wrapped", b"s" * 16),
            acl="private",
        ),
        move_key(
            "b",
            "c",
            source_condition=CopySourceCondition(if_match=("e",)),
            seen=SeenVersion(7, (("t", "1"),), "private"),
        ),
        DeleteKey(key="d", own_objects_only=True),
        conditions=(KeyCondition("e", CopySourceCondition(if_none_match=("*",)), SeenVersion(0)),),
        request_digest=b"digest",
        access_epoch=3,
    ),
    "idempotent_transact": Idempotent(
        fingerprint=b"f" * 32, now_ms=5, write=transact(CopyKey(key="a", source="b"))
    ),
}

RESULTS: dict[str, Result] = {
    "stored": Stored(etag=MD5.hex(), modified_ms=5, checksum=CHECKSUM, commit_index=9),
    "done": Done(),
    "done_absent": Done(existed=False),
    "deleted_many": DeletedMany(outcomes=(None, Rejection.NO_SUCH_KEY)),
    "rejection": Rejection.PRECONDITION_FAILED_IF_MATCH,
    "stored_2": Stored(
        etag="0123-2",
        modified_ms=5,
        checksum=CHECKSUM,
        commit_index=9,
        version=VersionNumber(9 << 16),
        composite=True,
        source_version=NULL_VERSION,
    ),
    "upload_created": UploadCreated(upload=UploadId(b"u" * 16)),
    "stored_3": Stored(
        etag="e",
        modified_ms=5,
        checksum=CHECKSUM,
        commit_index=9,
        expiry=Expiry(86_400_000, "old logs"),
    ),
    "upload_created_2": UploadCreated(
        upload=UploadId(b"u" * 16), expiry=Expiry(86_400_000, "old logs")
    ),
    "part_refused": PartRefused(fault=PartFault.TOO_SMALL, number=3, size_bytes=5),
    "deleted": Deleted(version=VersionNumber(9 << 16), is_marker=True),
    "task_started": TaskStarted(task_id=9 << 16),
    "transacted": Transacted(
        commit_index=9,
        version=VersionNumber(9 << 16),
        copied_etags=("e",),
        request_digest=b"digest",
    ),
    "transaction_refused": TransactionRefused(
        reason=Rejection.CONDITIONS_FAILED, conditions=(0, 2), request_digest=b"digest"
    ),
    "deleted_many_2": DeletedMany(
        outcomes=(None, Deleted(version=NULL_VERSION, is_marker=False), Rejection.NO_SUCH_KEY)
    ),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """A log entry with the fields that the catalog needs."""

    index: int
    term: int
    payload: bytes
    decoded: None = None


@dataclass(slots=True)
class Log:
    """Builds consecutive entries with fresh request ids."""

    index: int = 1
    requests: int = 0
    term: int = 1
    entries: list[Entry] = field(default_factory=list)

    def request_id(self) -> RequestId:
        self.requests += 1
        return RequestId(b"session1" + self.requests.to_bytes(8, "big"))

    def operation(self, command: Command) -> Operation:
        return Operation(
            request_id=self.request_id(), first_index=self.index, command=encode_command(command)
        )

    def payload(self, data: bytes) -> Entry:
        self.index += 1
        entry = Entry(index=self.index, term=self.term, payload=data)
        self.entries.append(entry)
        return entry

    def entry(self, *commands: Command) -> Entry:
        return self.payload(encode_entry([self.operation(command) for command in commands]))


def run(store: CatalogStore, log: Log, *commands: Command) -> list[Result]:
    """Apply the commands as one entry and return their results."""
    (results,) = store.apply([log.entry(*commands)])
    assert results is not None
    return [decode_result(result) for result in results]


def with_calls[T](work: Callable[[], T]) -> tuple[T, int]:
    """Return the result and the number of function calls, a cost that machine load cannot
    affect.
    """
    with cProfile.Profile() as profile:
        result = work()
    return result, sum(entry.callcount for entry in profile.getstats())


TENTH_COMMANDS: dict[str, Command] = {"raise_level_10": RaiseLevel(level=10)}


class Catalog:
    """A store with its log, for tests that run a sequence of commands."""

    def __init__(self, path: Path, members: int = 3) -> None:
        self.log = Log()
        self.store = CatalogStore.create(path, formation(members))
        self.do(create_bucket())

    def do(self, command: Command) -> Result:
        return run(self.store, self.log, command)[0]

    def object(self, key: str) -> ObjectRecord | None:
        with self.store.view() as view:
            bucket = view.bucket("bucket")
            assert bucket is not None
            return view.object(bucket.bucket_id, key)
