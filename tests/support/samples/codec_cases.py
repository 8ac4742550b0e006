"""A sample of every catalog command and record, for tests that must cover all of them."""

from collections.abc import Callable
from copy import replace

from sos.catalog.schema import keys, records, upload_records
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.buckets.website import (
    DeployWebsite,
    Pin,
    Redirect,
    RoutingRule,
    SetWebsite,
    Website,
    pack_website,
)
from sos.catalog.schema.commands import (
    Command,
    Idempotent,
    PutBucketSetting,
    RaiseLevel,
    RecordConversion,
    RenewHold,
    SetLifecycleProgress,
)
from sos.catalog.schema.feed.notifications import NotificationRule, pack_notifications
from sos.catalog.schema.mirroring.mirrors import SharedObject, StageChanges
from sos.catalog.schema.model import (
    AccessKeyId,
    AccessKeyRecord,
    AccountId,
    AccountRecord,
    BlobRecord,
    BucketRecord,
    BucketSetting,
    Checksum,
    ChecksumAlgorithm,
    FinishedUpload,
    History,
    LockMode,
    Manifest,
    ObjectLock,
    Origin,
    PartRecord,
    Quota,
    Stored,
    StoredHeaders,
    Switch,
    UploadId,
    UploadRecord,
    Versioning,
    Window,
    account_number,
)
from sos.catalog.schema.numbering import SkipNumbers
from sos.catalog.schema.results import MemberReplicas
from sos.catalog.schema.security.aws_mode import RecordAwsMode
from sos.catalog.schema.snapshots.history import KeyHistory, RepairMarks
from sos.catalog.schema.snapshots.history_tables import (
    IMAGE_KEYS,
    decode_key_history,
    encode_key_history,
)
from sos.catalog.schema.tables import ACCOUNTS, BUCKET_PART_BYTES, UPLOAD_PART_BYTES, PartBytes
from sos.catalog.schema.trusted_time import ClockJump, RecordTime, TrustedTime
from sos.shared.origins import ORIGIN_BYTES
from tests.support.samples.catalog import (
    CHECKSUM,
    COMMANDS,
    EIGHTH_COMMANDS,
    NINTH_COMMANDS,
    NODES,
    SECOND_COMMANDS,
    SEVENTH_COMMANDS,
    TENTH_COMMANDS,
    THIRD_COMMANDS,
    blob_id,
    object_record,
    put,
)
from tests.support.samples.erasure import ORPHAN_COMMANDS, SIXTEENTH_COMMANDS, THIRTEENTH_COMMANDS
from tests.support.samples.history import (
    HISTORY_ROWS,
    LEASE_COMMANDS,
    TASK_COMMANDS,
    TWELFTH_COMMANDS,
)
from tests.support.samples.identities import ELEVENTH_COMMANDS
from tests.support.samples.mirrors import MIRROR_COMMANDS, MIRROR_ROWS
from tests.support.samples.tables import TABLE_ROWS

_RULE = RoutingRule(Redirect("host", "https", 302, key_prefix=""), "old/", 404)
_WEBSITE = Website("index", "error", "app", rules=(_RULE,), pin=Pin("v1", 7))
_DEPLOY_POLICY = '{"Statement":{"Effect":"Allow","Action":"sos:DeployWebsite","Resource":"*"}}'
_CHANGE = ELEVENTH_COMMANDS["change_identities"]
_PUT_WEBHOOK = NINTH_COMMANDS["put_webhook"]
ALL_COMMANDS = COMMANDS | SECOND_COMMANDS | THIRD_COMMANDS | SEVENTH_COMMANDS | EIGHTH_COMMANDS
ALL_COMMANDS |= NINTH_COMMANDS | TENTH_COMMANDS | ELEVENTH_COMMANDS | TWELFTH_COMMANDS
ALL_COMMANDS |= THIRTEENTH_COMMANDS | MIRROR_COMMANDS | LEASE_COMMANDS | TASK_COMMANDS
ALL_COMMANDS |= ORPHAN_COMMANDS | SIXTEENTH_COMMANDS
_REDIRECT = StoredHeaders(redirect_location="/new")
_PUT_REDIRECT = replace(put("k"), headers=_REDIRECT)
_SHARED = SharedObject(
    key="k", identity=bytes(ORIGIN_BYTES), modified_ms=1, etag="e", headers=_REDIRECT
)
ALL_COMMANDS |= {
    "redirect_put": _PUT_REDIRECT,
    "redirect_copy": replace(COMMANDS["copy"], redirect_location="/new"),
    "redirect_once": Idempotent(fingerprint=bytes(32), now_ms=1, write=_PUT_REDIRECT),
    "redirect_staged": StageChanges(bucket="bucket", round_id=1, shared=(_SHARED,)),
}
BUCKET = BucketRecord(
    name="bucket", created_ms=1, object_count=2, size_bytes=3, bucket_id=4 << 16 | 5
)
BUCKET_OF_TWO = replace(
    BUCKET,
    versioning=Versioning.SUSPENDED,
    version_count=7,
    owner=AccountId("0" * 64),
    access_epoch=9 << 16,
    configured=1 << BucketSetting.CORS.value,
    upload_count=8,
)
BUCKET_OF_FOUR = replace(
    BUCKET, history=History(1, 7, 2, 1 << 70, Window(60, 3, 4, 5, 6)), switch=Switch("p/", 7)
)
OBJECT_OF_TWO = replace(
    object_record(),
    number=7 << 16 | 1,
    is_null=False,
    is_marker=True,
    older=3,
    null_order=6 << 16,
    composite=True,
    part_count=2,
    manifest=UploadId(b"upload-id-of-two"),
    tags=(("a", "1"), ("b", "")),
    acl="public-read",
    owner=AccountId("1" * 64),
)
LOCKED = replace(OBJECT_OF_TWO, lock=ObjectLock(LockMode.COMPLIANCE, 9, legal_hold=True))
IMPORTED = replace(LOCKED, origin=Origin(b"o" * 16, has_client_lock=True))
BLOB = BlobRecord(
    blob=blob_id(9),
    size_bytes=100_000,
    crc64=b"crc64crc",
    reference_count=2,
    inline=False,
    holders=NODES[:2],
)
MEMBER = MemberReplicas(
    node=NODES[0], since_index=1, report_sequence=2, blobs_missing=3, bytes_missing=4
)
KEY = AccessKeyRecord(
    access_key=AccessKeyId("KEY"), secret_key="s", root=False, enabled=True, created_ms=6
)
UPLOAD = UploadRecord(
    upload=UploadId(b"upload-id-of-one"),
    bucket_id=4 << 16,
    key="key",
    initiated_ms=5,
    headers=StoredHeaders(content_type="a/b"),
    algorithm=ChecksumAlgorithm.CRC32,
    composite=True,
    key_order=6 << 16,
    tags=(("a", "1"),),
    acl="private",
)
PART = PartRecord(
    number=7,
    blob=blob_id(3),
    inline=True,
    size_bytes=5,
    md5=b"m" * 16,
    modified_ms=8,
    sent=Checksum(algorithm=ChecksumAlgorithm.CRC32, digest=b"crc3"),
    whole=CHECKSUM,
)
FINISHED = FinishedUpload(
    bucket_id=4 << 16,
    key="key",
    finished_ms=9,
    parts_digest=b"d" * 16,
    result=Stored(etag="e-2", modified_ms=9, checksum=CHECKSUM, commit_index=10),
)
KEY_OF_TWO = replace(
    KEY,
    name="ci",
    account=AccountId("2" * 64),
    read_only=True,
    buckets=("a", "b"),
    prefixes=("p/",),
)
ACCOUNT = AccountRecord(account=AccountId("2" * 64), name="team", created_ms=5)
STATE = records.CatalogState(
    index=1,
    term=2,
    chain=b"c" * 16,
    record_sum=1 << 127,
    gc_watermark=3,
    bucket_count=4,
    object_count=5,
    size_bytes=6,
    blob_count=7,
    blob_bytes=8,
    forgotten_count=9,
)
Case = tuple[bytes, bytes, Callable[[bytes, bytes], object], object]
CASES: dict[str, Case] = {
    "bucket": (
        keys.bucket_key("bucket"),
        records.encode_bucket(BUCKET),
        records.decode_bucket,
        BUCKET,
    ),
    "object": (
        keys.object_key(4 << 16, b"key"),
        records.encode_object(object_record()),
        records.decode_object,
        object_record(),
    ),
    "bucket_2": (
        keys.bucket_key("bucket"),
        records.encode_bucket(BUCKET_OF_TWO),
        records.decode_bucket,
        BUCKET_OF_TWO,
    ),
    "object_2": (
        keys.object_key(4 << 16, b"key"),
        records.encode_object(OBJECT_OF_TWO),
        records.decode_object,
        OBJECT_OF_TWO,
    ),
    "access_key_2": (
        keys.access_key_key(AccessKeyId("KEY")),
        records.encode_access_key(KEY_OF_TWO),
        records.decode_access_key,
        KEY_OF_TWO,
    ),
    "access_key_4": (
        keys.access_key_key(AccessKeyId("KEY")),
        records.encode_access_key(replace(KEY_OF_TWO, expires_ms=9, revision=2)),
        records.decode_access_key,
        replace(KEY_OF_TWO, expires_ms=9, revision=2),
    ),
    "access_key_7": (
        keys.access_key_key(AccessKeyId("KEY")),
        records.encode_access_key(replace(KEY_OF_TWO, creator="user ann")),
        records.decode_access_key,
        replace(KEY_OF_TWO, creator="user ann"),
    ),
    "setting": (
        keys.setting_key(4 << 16, BucketSetting.CORS),
        records.encode_setting(b"rules"),
        records.decode_setting,
        b"rules",
    ),
    "version": (
        keys.version_key(4 << 16, b"key", 7 << 16 | 1),
        records.encode_object(replace(OBJECT_OF_TWO, is_marker=False)),
        records.decode_object,
        replace(OBJECT_OF_TWO, is_marker=False),
    ),
    "upload": (
        keys.upload_key(UPLOAD.upload),
        upload_records.encode_upload(UPLOAD),
        upload_records.decode_upload,
        UPLOAD,
    ),
    "uploads_of": (
        keys.tree_key(keys.UPLOADS, 4 << 16, b"key"),
        upload_records.encode_uploads_of((UPLOAD.upload,)),
        upload_records.decode_uploads_of,
        (UPLOAD.upload,),
    ),
    "part": (
        keys.part_key(UPLOAD.upload, 7),
        upload_records.encode_part(PART),
        upload_records.decode_part,
        PART,
    ),
    "part_composite": (
        keys.part_key(UPLOAD.upload, 7),
        upload_records.encode_part(replace(PART, whole=None)),
        upload_records.decode_part,
        replace(PART, whole=None),
    ),
    "manifest": (
        keys.manifest_key(UPLOAD.upload),
        upload_records.encode_manifest(Manifest(numbers=(1, 7), ends=(5, 1 << 40))),
        upload_records.decode_manifest,
        Manifest(numbers=(1, 7), ends=(5, 1 << 40)),
    ),
    "finished_upload": (
        keys.finished_upload_key(UPLOAD.upload),
        upload_records.encode_finished_upload(FINISHED),
        upload_records.decode_finished_upload,
        FINISHED,
    ),
    "locked_object": (
        keys.object_key(4 << 16, b"k"),
        records.encode_object(LOCKED),
        records.decode_object,
        LOCKED,
    ),
    "imported_object": (
        keys.object_key(4 << 16, b"k"),
        records.encode_object(IMPORTED),
        records.decode_object,
        IMPORTED,
    ),
    "upload_of_others": (
        keys.upload_key(UPLOAD.upload),
        upload_records.encode_upload(replace(UPLOAD, initiator=AccountId("22" * 32))),
        upload_records.decode_upload,
        replace(UPLOAD, initiator=AccountId("22" * 32)),
    ),
    "locked_upload": (
        keys.upload_key(UPLOAD.upload),
        upload_records.encode_upload(replace(UPLOAD, lock=LOCKED.lock)),
        upload_records.decode_upload,
        replace(UPLOAD, lock=LOCKED.lock),
    ),
    "long_object": (
        keys.object_key(4 << 16, b"k" * 900),
        records.encode_object(object_record()),
        records.decode_object,
        object_record(),
    ),
    "pointer": (
        keys.pointer_keys(4 << 16, b"k" * 900)[0],
        records.encode_pointer(3),
        records.decode_pointer,
        3,
    ),
    "blob": (keys.blob_key(BLOB.blob), records.encode_blob(BLOB), records.decode_blob, BLOB),
    "inline": (
        keys.inline_key(blob_id(1)),
        records.encode_inline(2, b"data"),
        records.decode_inline,
        (2, b"data"),
    ),
    "owed": (
        keys.missing_replica_key(NODES[0], blob_id(1)),
        records.encode_missing_replica(7),
        records.decode_missing_replica,
        7,
    ),
    "tombstone": (
        keys.tombstone_key(blob_id(1)),
        records.encode_tombstone(5),
        records.decode_tombstone,
        5,
    ),
    "member": (
        keys.member_key(NODES[0]),
        records.encode_member(MEMBER),
        lambda row_key, value: records.decode_member(NODES[0], row_key, value),
        MEMBER,
    ),
    "access_key": (
        keys.access_key_key(AccessKeyId("KEY")),
        records.encode_access_key(KEY),
        records.decode_access_key,
        KEY,
    ),
    "account": (
        ACCOUNTS.row_key(account_number(ACCOUNT.account)),
        ACCOUNTS.encode(ACCOUNT),
        ACCOUNTS.decode,
        ACCOUNT,
    ),
    "bucket_with_quota": (
        keys.bucket_key("bucket"),
        records.encode_bucket(replace(BUCKET, quota=Quota(size_bytes=1 << 40))),
        records.decode_bucket,
        replace(BUCKET, quota=Quota(size_bytes=1 << 40)),
    ),
    "upload_part_bytes": (
        UPLOAD_PART_BYTES.row_key(UploadId(b"u" * 16)),
        UPLOAD_PART_BYTES.encode(PartBytes(5)),
        UPLOAD_PART_BYTES.decode,
        PartBytes(5),
    ),
    "bucket_part_bytes": (
        BUCKET_PART_BYTES.row_key(BUCKET.bucket_id),
        BUCKET_PART_BYTES.encode(PartBytes(5)),
        BUCKET_PART_BYTES.decode,
        PartBytes(5),
    ),
    "bucket_4": (
        keys.bucket_key("bucket"),
        records.encode_bucket(BUCKET_OF_FOUR),
        records.decode_bucket,
        BUCKET_OF_FOUR,
    ),
    "history_key": (
        keys.tree_key(IMAGE_KEYS, 2, b"key"),
        encode_key_history(KeyHistory(9)),
        decode_key_history,
        KeyHistory(9),
    ),
    "history_key_2": (
        keys.tree_key(IMAGE_KEYS, 2, b"key"),
        encode_key_history(KeyHistory(9, created=7)),
        decode_key_history,
        KeyHistory(9, created=7),
    ),
    **{
        name: (table.row_key(key), table.encode(record), table.decode, record)
        for name, (table, key, record) in (HISTORY_ROWS | MIRROR_ROWS | TABLE_ROWS).items()
    },
    "backfill_position": (
        keys.COUNTING_KEY,
        records.encode_number_and_bytes(7, b"u" * 16),
        records.decode_number_and_bytes,
        (7, b"u" * 16),
    ),
    "state": (keys.STATE_KEY, records.encode_state(STATE), records.decode_state, STATE),
    "digest": (
        keys.digest_key(1024),
        records.encode_number_and_bytes(1024, b"chain"),
        records.decode_number_and_bytes,
        (1024, b"chain"),
    ),
}


def _notify(**fields: str) -> Command:
    rule = NotificationRule(
        rule_id="id", webhook="hook", event_types=("s3:ObjectCreated:*",), prefix="p", **fields
    )
    return PutBucketSetting(
        access_key="KEY",
        bucket="bucket",
        setting=BucketSetting.NOTIFICATION,
        document=pack_notifications((rule,)),
    )


ALL_COMMANDS |= {
    "copy_from_window": replace(COMMANDS["copy"], reads_window=True),
    "purge": replace(ALL_COMMANDS["bypassing_delete_objects"], if_deleted=True),
    "set_website": SetWebsite(access_key="KEY", bucket="bucket", website=_WEBSITE, keeps_pin=True),
    "deploy_website": DeployWebsite(access_key="KEY", bucket="bucket", snapshot="v1"),
    "deploy_policy": replace(_CHANGE, keys=(replace(_CHANGE.keys[0], policy=_DEPLOY_POLICY),)),
    "website_setting": replace(
        _notify(), setting=BucketSetting.WEBSITE, document=pack_website(_WEBSITE)
    ),
    "slash_setting": replace(_notify(), setting=BucketSetting.LEADING_SLASH, document=b"Drop"),
    "raise_level_17": RaiseLevel(level=17),
    "raise_level_18": RaiseLevel(level=18),
    "raise_level_19": RaiseLevel(level=19),
    "raise_level_20": RaiseLevel(level=20),
    "raise_level_21": RaiseLevel(level=21),
    "raise_level_22": RaiseLevel(level=22),
    "notify_keeping_events": replace(_notify(), keeps_events=True),
    "set_lifecycle_progress": SetLifecycleProgress(
        bucket="bucket", progress=LifecycleProgress(rules_digest=b"d", day=5, after_key="k")
    ),
    "record_time": RecordTime(
        time=TrustedTime(trusted_ms=9, revision=2, jumps=(ClockJump(8, -7, 6),)), if_revision=1
    ),
    "record_aws_mode": RecordAwsMode(),
    "skip_numbers": SkipNumbers(skipped=1 << 40),
    "repair_marks": RepairMarks(bucket_id=2, now_ms=9),
    "record_conversion": RecordConversion(bucket="bucket"),
    "key_with_creator": replace(ALL_COMMANDS["create_sealed_key"], creator="user ann"),
    "user_key_with_creator": replace(_CHANGE, keys=(replace(_CHANGE.keys[0], creator="root"),)),
    "narrow_hold": RenewHold(hold=b"h" * 16, snapshot_index=7),
    "raise_level_5": RaiseLevel(level=5),
    "report_holders_2": replace(COMMANDS["report_holders"], lists_lost_as_missing=True),
    "notification_rule": _notify(),
    "minio_notification_rule": _notify(minio_arn="arn:minio:sqs::hook:webhook"),
    "record_delivery_2": replace(NINTH_COMMANDS["record_delivery"], is_skip=True),
    "put_webhook_2": replace(
        _PUT_WEBHOOK, record=replace(_PUT_WEBHOOK.record, has_auth_token=True)
    ),
}
