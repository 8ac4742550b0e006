"""No command can stop the cluster: anything that decodes can be applied to any state."""

from contextlib import closing
from copy import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from hypothesis import given, settings
from hypothesis import strategies as st

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.features import LEVEL
from sos.base.packing import PackingError
from sos.catalog.integrity.audit import audit
from sos.catalog.schema.backups import CompletedBackup, LifecyclePause, PauseReason
from sos.catalog.schema.buckets.lifecycle import pack_rules
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.buckets.object_lock import DefaultRetention, pack_retention
from sos.catalog.schema.buckets.website import DeployWebsite, Pin, SetWebsite, Website
from sos.catalog.schema.codec import (
    command_level,
    decode_command,
    decode_result,
    encode_command,
    encode_entry,
)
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
    RecordConversion,
    RenewHold,
    ReportHolders,
    RequireTls,
    ResumeLifecycle,
    ReviseImported,
    RevokeAccessKey,
    RewrapKeys,
    RotateRootKey,
    SetBucketQuota,
    SetDefaultEncryption,
    SetKeyLimits,
    SetLifecycleProgress,
    SetVersioning,
    SharedParts,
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
from sos.catalog.schema.keys import access_key_key
from sos.catalog.schema.mirroring import mirrors
from sos.catalog.schema.mirroring.mirror_leases import EndMirrorLeases, SetMirrorLease
from sos.catalog.schema.model import (
    ANONYMOUS,
    NULL_VERSION,
    AccessKeyId,
    AccountId,
    BlobBody,
    BlobId,
    BucketSetting,
    Checksum,
    ChecksumAlgorithm,
    CopySourceCondition,
    Encryption,
    EncryptionMode,
    Extent,
    Fragment,
    InlineBody,
    LockMode,
    NodeId,
    ObjectLock,
    Quota,
    RequestId,
    StoredHeaders,
    UploadId,
    Versioning,
    VersionNumber,
    WriteCondition,
)
from sos.catalog.schema.numbering import SkipNumbers
from sos.catalog.schema.replicas.drops import ClearDropped, DropReplicas, Surplus
from sos.catalog.schema.replicas.erasure import (
    AbandonFragments,
    AgeMark,
    AgeMarks,
    DecodeBlob,
    EncodeBlob,
    MarkExempt,
    RecordAgeMarks,
    ReplaceFragments,
    SetBucketErasure,
    SetErasure,
    SetErasureAge,
    Swap,
)
from sos.catalog.schema.replicas.placement import (
    NodeCapacity,
    RebalancePass,
    RecordCapacities,
    RecordRebalance,
    SetAwayTime,
    SetNodeOut,
    SetReplicas,
    SetRetiring,
)
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.aws_mode import RecordAwsMode
from sos.catalog.schema.security.identities import ChangeIdentities, DeletedRow, SeenRows
from sos.catalog.schema.security.identity_tables import ACCESS_KEYS, IDENTITIES
from sos.catalog.schema.security.master_keys import RewrappedRow
from sos.catalog.schema.security.node_tls import NodeTlsRecord, RotationPhase
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.schema.snapshots.bucket_tasks import (
    AdvanceTask,
    CancelTask,
    RunSchedule,
    SetSnapshotSchedule,
    StartFork,
    StartRollback,
    TaskOptions,
)
from sos.catalog.schema.snapshots.history import (
    CreateSnapshot,
    DeleteSnapshot,
    RepairMarks,
    SetHistoryWindow,
    TrimHistory,
)
from sos.catalog.schema.transaction import (
    CopyKey,
    DeleteKey,
    KeyCondition,
    PutKey,
    Transact,
    UndoKey,
)
from sos.catalog.schema.trusted_time import ClockJump, RecordTime, TrustedTime, WrongDates
from sos.catalog.store.catalog_store import CatalogStore
from sos.shared.events import KEEP_MAX_S
from sos.shared.lifecycle_rule import LifecycleRule
from sos.shared.mirrors import ALL_BUCKETS
from sos.shared.redundancy import Scheme
from tests.support.samples.catalog import NODES, ROOT, Entry, Log, blob_body, formation, put, run
from tests.support.samples.erasure import encoded_body
from tests.support.samples.identities import KEY, POLICY, PROVIDER, SEAL, identity
from tests.support.samples.mirrors import SOURCE, shared

WIDE = "\U0010ffff"  # four bytes of UTF-8
numbers = st.sampled_from([0, 1, 2, 5, 1 << 32, (1 << 46) - 1, 1 << 46, (1 << 63) - 1])
# The longest values that the codec accepts. It counts characters, but LMDB counts bytes.
buckets = st.sampled_from(["b", "b", "b", "c", WIDE * 100, "\x00", "/" * 100])
keys = st.sampled_from(["a", "a", "b", "\x00", WIDE * 1024, "k" * 400, "k" * 401, "k" * 1024, WIDE])
texts = st.sampled_from(["", "x", WIDE, "\x00", "t" * 65536])
texts_or_none = st.none() | texts
access_keys = st.sampled_from(
    [ROOT, ROOT, ROOT, ROOT, AccessKeyId("~" * 128), AccessKeyId("new"), ANONYMOUS]
)
ACCOUNT = AccountId("0a" * 32)
accounts = st.sampled_from([AccountId(""), ACCOUNT])
blobs = st.sampled_from(
    [
        *(BlobId(bytes(16)), BlobId(b"\xff" * 16)),
        *(BlobId(bytes(7) + bytes([number]) + b"12345678") for number in range(6)),
    ]
)
non_members = (NodeId("z" * 32 + "@" + "f" * 16), NodeId("n1@" + "e" * 16))
nodes = st.sampled_from([*NODES, *non_members])
holders = st.lists(nodes, max_size=6).map(tuple) | st.just(NODES[:3])
many_blobs = st.lists(blobs, max_size=8).map(tuple)
conditions = st.builds(
    WriteCondition,
    if_none_match_any=st.booleans(),
    if_match=st.none() | st.sampled_from(["*", "", "e", (b"1" * 16).hex()]),
)
checksums = st.builds(
    Checksum,
    algorithm=st.sampled_from(ChecksumAlgorithm),
    digest=st.binary(min_size=4, max_size=32),
)
headers = st.builds(
    StoredHeaders,
    content_type=texts_or_none,
    expires=texts_or_none,
    user=st.lists(st.tuples(texts, texts), max_size=2).map(tuple),
)


@st.composite
def encoded_bodies(draw):
    """Apply accepts these under 2+1, unless their ids collide."""
    body = encoded_body()
    fragments = (replace(one, blob=draw(blobs)) for one in body.fragments)
    return replace(body, blob=draw(blobs), fragments=tuple(fragments))


bodies = st.one_of(
    st.none(),
    st.builds(InlineBody, blob=blobs, data=st.binary(max_size=5) | st.just(bytes(20_000))),
    st.builds(
        BlobBody, blob=blobs, size_bytes=numbers, crc64=st.just(b"crc64crc"), holders=holders
    ),
    encoded_bodies(),
)
extents = st.builds(Extent, blobs, st.booleans(), numbers, numbers, numbers, st.binary(max_size=9))
etag_lists = st.none() | st.lists(st.sampled_from(["*", "", "e"]), max_size=2).map(tuple)
seconds = st.none() | st.sampled_from([-(1 << 62), 0, 1 << 62])

# One upload that exists, created by the second entry of each run, and one that does not.
UPLOAD = UploadId((3 << 16).to_bytes(8, "big") + b"rrrrrrrr")
uploads = st.sampled_from([UPLOAD, UPLOAD, UPLOAD, UploadId(bytes(16))])
versions = st.none() | st.sampled_from(
    [
        NULL_VERSION,
        *(VersionNumber(index << 16) for index in range(2, 9)),
        VersionNumber((1 << 63) - 1),
    ]
)
tags = st.lists(st.tuples(texts, texts), max_size=2).map(tuple)
epochs = st.sampled_from([0, 0, 0, 1])
good_checksums = st.sampled_from(
    [
        Checksum(algorithm=ChecksumAlgorithm.CRC64NVME, digest=b"crc64crc"),
        Checksum(algorithm=ChecksumAlgorithm.CRC32, digest=b"crc3"),
        Checksum(algorithm=ChecksumAlgorithm.SHA256, digest=b"s" * 32),
    ]
)
second_level: st.SearchStrategy[Command] = st.one_of(
    st.builds(
        CreateUpload,
        access_key=access_keys,
        bucket=buckets,
        key=keys,
        random=st.just(b"rrrrrrrr"),
        initiated_ms=numbers,
        headers=headers,
        algorithm=st.none() | st.sampled_from(ChecksumAlgorithm),
        composite=st.booleans(),
        tags=tags,
    ),
    st.builds(
        UploadPart,
        access_key=access_keys,
        bucket=st.just("b") | buckets,
        key=st.just("a") | keys,
        upload=uploads,
        number=st.sampled_from([1, 2, 3, 10_000]),
        body=bodies,
        md5=st.just(b"1" * 16),
        modified_ms=numbers,
        sent=st.none() | checksums | good_checksums,
        whole=st.none() | checksums | good_checksums,
        extents=st.just(()) | st.lists(extents, max_size=3).map(tuple),
    ),
    st.builds(
        CompleteUpload,
        access_key=access_keys,
        bucket=st.just("b") | buckets,
        key=st.just("a") | keys,
        upload=uploads,
        parts=st.lists(
            st.builds(
                ListedPart,
                number=st.sampled_from([1, 2, 3]) | numbers,
                etag=st.just((b"1" * 16).hex()) | texts,
                checksum=st.none() | checksums,
            ),
            max_size=3,
        ).map(tuple),
        modified_ms=numbers,
        condition=conditions,
        checksum=st.none() | checksums,
        composite=st.none() | st.booleans(),
        size_bytes=st.none() | numbers,
    ),
    st.builds(
        AbortUpload,
        access_key=access_keys,
        bucket=st.just("b"),
        key=st.just("a"),
        upload=uploads,
        aborted_ms=numbers,
    ),
    st.builds(
        SetVersioning,
        access_key=access_keys,
        bucket=st.just("b") | buckets,
        versioning=st.sampled_from([Versioning.ENABLED, Versioning.SUSPENDED]),
    ),
    st.builds(
        PutBucketSetting,
        access_key=access_keys,
        bucket=buckets,
        setting=st.sampled_from(BucketSetting),
        document=st.none() | st.binary(max_size=9),
        access_epoch=epochs,
    ),
    st.builds(
        PutObjectTags,
        access_key=access_keys,
        bucket=buckets,
        key=keys,
        tags=tags,
        version=versions,
        modified_ms=st.just(0) | numbers,
    ),
    st.builds(
        DeleteObject,
        access_key=access_keys,
        bucket=st.just("b"),
        key=keys,
        condition=conditions,
        modified_ms=numbers,
        version=versions,
        access_epoch=epochs,
    ),
    st.builds(
        DeleteObjects,
        access_key=access_keys,
        bucket=st.just("b"),
        entries=st.lists(
            st.builds(DeleteEntry, key=keys, etag=texts_or_none, version=versions), max_size=6
        ).map(tuple),
        modified_ms=numbers,
    ),
    st.builds(
        CopyObject,
        access_key=access_keys,
        source_bucket=st.just("b"),
        source_key=keys,
        bucket=st.just("b"),
        key=keys,
        modified_ms=numbers,
        headers=st.none() | headers,
        checksum=st.none() | checksums,
        source_version=versions,
        tags=st.none() | tags,
        new=st.none() | st.builds(NewBytes, body=bodies, md5=st.just(b"1" * 16)),
        shared_parts=st.none() | st.builds(SharedParts, uploads, st.just(b"1" * 16)),
    ),
    st.builds(
        CreateAccessKey,
        access_key=access_keys,
        secret_key=texts,
        created_ms=numbers,
        name=texts,
        read_only=st.booleans(),
        buckets=st.lists(buckets, max_size=2).map(tuple),
        prefixes=st.lists(texts, max_size=2).map(tuple),
        account=accounts,
    ),
    st.builds(CreateAccount, account=st.just(ACCOUNT), name=texts, created_ms=numbers),
    st.builds(
        CreateBucket,
        access_key=access_keys,
        bucket=buckets,
        created_ms=numbers,
        settings=st.lists(
            st.tuples(st.sampled_from(BucketSetting), st.binary(max_size=9)), max_size=3
        ).map(tuple),
    ),
    st.builds(
        PutObjectAcl,
        access_key=access_keys,
        bucket=buckets,
        key=keys,
        acl=texts,
        seen_acl=texts,
        seen_owner=st.just(AccountId("")),
        version=versions,
        access_epoch=epochs,
    ),
)

rules = st.builds(
    LifecycleRule,
    name=texts,
    is_enabled=st.just(True) | st.booleans(),
    prefix=st.none() | st.just("a"),
    smaller_than=st.none() | numbers,
    days=st.none() | numbers,
    date_ms=st.none() | numbers,
    removes_markers=st.none() | st.booleans(),
    noncurrent_days=st.none() | numbers,
    newer_noncurrent=st.none() | st.just(1) | numbers,
    abort_days=st.none() | numbers,
)
locks = st.builds(
    ObjectLock, st.none() | st.sampled_from(LockMode), numbers, st.none() | st.booleans()
)
third_level: st.SearchStrategy[Command] = st.one_of(
    st.builds(
        PutBucketSetting,
        access_key=access_keys,
        bucket=st.just("b"),
        setting=st.just(BucketSetting.OBJECT_LOCK),
        document=st.sampled_from(
            [
                pack_retention(None),
                pack_retention(DefaultRetention(LockMode.COMPLIANCE, 1, 0)),
                b"?",
            ]
        ),
    ),
    st.builds(
        PutObject,
        access_key=access_keys,
        bucket=st.just("b"),
        key=keys,
        body=bodies,
        etag=texts,
        md5=st.just(b"1" * 16),
        modified_ms=numbers,
        checksum=checksums,
        headers=headers,
        condition=conditions,
        lock=locks,
    ),
    st.builds(
        PutObjectLock,
        access_key=access_keys,
        bucket=st.just("b"),
        key=keys,
        now_ms=numbers,
        mode=st.none() | st.sampled_from(LockMode),
        until_ms=numbers,
        legal_hold=st.none() | st.booleans(),
        bypasses=st.booleans(),
        version=versions,
    ),
    st.builds(
        DeleteObject,
        access_key=access_keys,
        bucket=st.just("b"),
        key=keys,
        modified_ms=numbers,
        version=versions,
        bypasses=st.booleans(),
    ),
    st.builds(
        PutBucketSetting,
        access_key=access_keys,
        bucket=st.just("b"),
        setting=st.just(BucketSetting.LIFECYCLE),
        document=st.lists(rules, max_size=2).map(tuple).map(pack_rules),
    ),
    st.builds(
        Expire,
        bucket=st.just("b") | buckets,
        now_ms=numbers,
        versions=st.lists(
            st.builds(DueVersion, keys, st.sampled_from([0, 0, 1, 9]), versions), max_size=6
        ).map(tuple),
        uploads=st.lists(st.builds(DueUpload, uploads, st.sampled_from([0, 0, 1])), max_size=3).map(
            tuple
        ),
    ),
)

seventh_level = st.one_of(
    st.builds(
        RotateRootKey,
        access_key=access_keys,
        secret_key=texts,
        created_ms=numbers,
        replaces=access_keys,
    ),
    st.builds(
        Idempotent,
        fingerprint=st.sampled_from([bytes(32), b"\xff" * 32]),
        now_ms=numbers,
        write=st.builds(
            DeleteObject,
            access_key=access_keys,
            bucket=st.just("b"),
            key=keys,
            condition=conditions,
            modified_ms=numbers,
        ),
    ),
)

holds = st.sampled_from([b"1" * 16, b"2" * 16])
reasons = st.sampled_from(PauseReason)
backups = st.builds(CompletedBackup, finished_ms=numbers, index=numbers, size_bytes=numbers)
pauses = st.builds(LifecyclePause, reason=reasons, since_ms=numbers)
tls_records = st.builds(
    NodeTlsRecord, rotation=st.integers(0, 2), phase=st.sampled_from(RotationPhase)
)
node_tls_commands = st.just(RequireTls()) | st.builds(AdvanceKeyRotation, to=tls_records)
delivery_commands = st.builds(
    RecordDelivery,
    bucket=buckets,
    webhook=st.just("hook"),
    position=st.builds(EventPosition, numbers, st.integers(0, 2)),
    now_ms=numbers,
    error=st.sampled_from([None, "HTTP 500"]),
    ends_gap=st.booleans(),
)
hold_and_pause_commands = st.one_of(
    st.builds(BeginHold, hold=holds, lease_s=numbers),
    st.builds(RenewHold, hold=holds, snapshot_index=st.none() | numbers),
    st.builds(EndHold, hold=holds, backup=st.none() | backups, if_renewals=st.none() | numbers),
    st.builds(SetDefaultEncryption, is_enabled=st.booleans()),
    st.builds(PauseLifecycle, bucket=st.none() | buckets, pause=pauses),
    st.builds(
        SetLifecycleProgress,
        bucket=buckets,
        progress=st.none() | st.just(LifecycleProgress(rules_digest=b"d", day=5, after_key=None)),
    ),
    st.builds(ResumeLifecycle, bucket=st.none() | buckets, if_reason=st.none() | reasons),
)

master_key_ids = st.sampled_from(["", "old", "new"])
row_keys = st.binary(max_size=8) | access_keys.map(access_key_key)
rewrapped_rows = st.builds(RewrappedRow, row_keys, st.binary(max_size=1), st.binary(max_size=1))
webhook_names = st.sampled_from(["one", "two"])
webhooks = st.builds(
    WebhookRecord,
    name=webhook_names,
    origin=st.just("http://host"),
    created_ms=numbers,
    target=st.builds(WrappedKey, master_key_ids, st.binary(max_size=1)),
)

node_names = st.sampled_from(["n1", "n2", "n9"])
capacities = st.lists(
    st.builds(
        NodeCapacity,
        name=node_names,
        zone=st.sampled_from(["", "a"]),
        capacity_bytes=st.integers(0, 9),
    ),
    max_size=3,
).map(tuple)

key_and_operator_commands = st.one_of(
    st.builds(SetReplicas, replicas=st.none() | st.integers(1, 5), nodes=capacities),
    st.builds(SetAwayTime, away_s=st.integers(1, 600)),
    st.builds(RecordCapacities, nodes=capacities),
    st.builds(SetRetiring, node=st.just("n1@0000000000000001"), is_retiring=st.booleans()),
    st.builds(SetNodeOut, name=node_names, is_out=st.booleans()),
    st.builds(
        RecordRebalance,
        state=st.builds(
            RebalancePass,
            revision=numbers,
            joined_index=numbers,
            after=st.none() | st.binary(max_size=16),
        ),
    ),
    st.builds(
        ChangeIdentities,
        access_key=st.sampled_from([ROOT, ANONYMOUS, "!session 0 0 0 @", "ANN 1 1 0 @ a 1"]),
        seen=st.just(()) | st.tuples(st.builds(SeenRows, row_keys, row_keys, st.binary())),
        identities=st.lists(
            st.builds(
                identity,
                st.sampled_from(["a", "A", "é" * 150]),
                unique_id=st.sampled_from(["a", "b" * 128]),
                groups=st.sampled_from([(), ("a", "a"), ("b" * 128,)]),
            ),
            max_size=3,
        ).map(tuple),
        policies=st.sampled_from([(), (POLICY,)]),
        providers=st.sampled_from([(), (PROVIDER,)]),
        seals=st.sampled_from([(), (SEAL,)]),
        keys=st.sampled_from([(), (replace(KEY, user=""),)]),
        deleted=st.lists(
            st.builds(
                DeletedRow,
                st.sampled_from([IDENTITIES.prefix, ACCESS_KEYS.prefix, b""]),
                st.sampled_from(["a", "ANN", ROOT]),
            ),
            max_size=2,
        ).map(tuple),
    ),
    st.builds(PutWebhook, record=webhooks, replaces=st.booleans()),
    st.builds(RemoveWebhook, name=webhook_names),
    st.builds(AdoptMasterKey, key_id=master_key_ids, replaces=master_key_ids),
    st.builds(
        RewrapKeys,
        step=st.integers(0, 2),
        rows=st.lists(rewrapped_rows, max_size=3).map(tuple),
        rows_scanned=st.integers(0, 1000),
        position=st.none() | row_keys,
    ),
    st.builds(
        SetKeyLimits,
        access_key=access_keys,
        revision=st.integers(0, 1),
        name=texts,
        read_only=st.booleans(),
        objects_only=st.booleans(),
        buckets=st.just(()),
        prefixes=st.just(("p/",)),
    ),
    st.builds(
        CreateAccessKey,
        access_key=access_keys,
        secret_key=texts,
        created_ms=numbers,
        expires_ms=numbers,
    ),
    st.builds(
        DeleteBucket,
        access_key=st.sampled_from([operator_id(ACCOUNT), operator_id(AccountId("")), "new 1"]),
        bucket=buckets,
    ),
)

origins = st.sampled_from([b"1" * 16, b"2" * 16])
imported = {
    "bucket": st.just("b") | buckets,
    "key": st.just("a") | keys,
    "origin": origins,
    "now_ms": numbers,
}
listed_parts = st.builds(ListedPart, number=st.integers(1, 2), etag=st.just((b"1" * 16).hex()))
import_commands = st.one_of(
    st.builds(
        ImportVersion,
        **imported,
        follows=st.none() | origins,
        is_null=st.booleans(),
        modified_ms=numbers,
        whole=st.none()
        | st.builds(WholeContent, body=bodies, md5=st.just(b"1" * 16), checksum=checksums),
        in_parts=st.none()
        | st.builds(
            PartsContent,
            upload=uploads,
            parts=st.lists(listed_parts, max_size=2).map(tuple),
            checksum=st.none() | checksums,
        ),
        etag=texts,
        tags=tags,
        lock=st.none() | locks,
    ),
    st.builds(
        ReviseImported,
        **imported,
        version=st.just(NULL_VERSION) | versions,
        tags=st.none() | tags,
        lock=st.none() | locks,
    ),
    st.builds(RecordConversion, bucket=buckets),
    st.builds(DeleteImported, **imported, version=st.just(NULL_VERSION) | versions),
)

key_conditions = st.builds(
    CopySourceCondition,
    if_match=etag_lists,
    if_none_match=etag_lists,
    if_modified_since_s=seconds,
    if_unmodified_since_s=seconds,
)
key_operations = st.one_of(
    st.builds(PutKey, key=keys, body=bodies, md5=st.just(b"1" * 16), checksum=checksums),
    st.builds(CopyKey, key=keys, source=keys, is_move=st.booleans()),
    st.builds(DeleteKey, key=keys, own_objects_only=st.booleans()),
    st.builds(
        UndoKey,
        key=keys,
        change=st.integers(0, 40),
        replaced=key_conditions,
        removes_marker=st.booleans(),
    ),
)
transactions = st.builds(
    Transact,
    access_key=access_keys,
    bucket=st.just("b") | buckets,
    modified_ms=numbers,
    operations=st.lists(key_operations, max_size=4).map(tuple),
    conditions=st.lists(st.builds(KeyCondition, keys, key_conditions, st.none()), max_size=1).map(
        tuple
    ),
)

command_numbers = st.integers(2, 9).map(lambda index: index << 16) | numbers
feed_commands = st.one_of(
    st.builds(SetFeed, bucket=st.just("b") | buckets, keep_s=st.sampled_from([0, 1, KEEP_MAX_S])),
    st.builds(RenewFeedLease, bucket=st.just("b") | buckets),
    st.builds(EndFeedLease, bucket=st.just("b") | buckets, lease=command_numbers),
    st.builds(
        TrimFeed,
        bucket_id=st.just(2 << 16) | numbers,
        through=st.builds(EventPosition, command_numbers, st.sampled_from([0, (1 << 32) - 1])),
    ),
)

snapshot_names = st.sampled_from(["one", "two", "n" * 63, "a--b"])
in_bucket = {
    "access_key": st.just(ROOT),
    "bucket": st.just("b") | buckets,
    "access_epoch": st.just(0),
}
history_commands = st.one_of(
    st.builds(
        CreateSnapshot, **in_bucket, name=snapshot_names, now_ms=numbers, at_ms=st.none() | numbers
    ),
    st.builds(DeleteSnapshot, **in_bucket, name=snapshot_names),
    st.builds(
        Idempotent,
        fingerprint=st.just(bytes(32)),
        now_ms=numbers,
        write=st.builds(DeleteSnapshot, **in_bucket, name=snapshot_names),
    ),
    st.builds(
        SetWebsite,
        **in_bucket,
        website=st.sampled_from([None, Website("i"), Website("i", pin=Pin("a"))]),
        keeps_pin=st.booleans(),
        keeps_fallback=st.booleans(),
        is_snapshot_missing=st.booleans(),
    ),
    st.builds(DeployWebsite, **in_bucket, snapshot=snapshot_names),
    st.builds(SetHistoryWindow, **in_bucket, keep_s=numbers, now_ms=numbers),
    st.builds(
        StartRollback,
        **in_bucket,
        options=st.none() | st.builds(TaskOptions, keeps_encryption=st.booleans()),
        snapshot=snapshot_names,
        undo_snapshot=snapshot_names,
        prefix=st.sampled_from(["", "k", "é" * 1024]),
        now_ms=numbers,
    ),
    st.builds(
        StartFork,
        **in_bucket,
        options=st.none() | st.builds(TaskOptions, keeps_encryption=st.booleans()),
        target=st.just("\U0001f600" * 100) | buckets,
        snapshot=st.none() | snapshot_names,
        now_ms=numbers,
    ),
    st.builds(CancelTask, **in_bucket, task_id=numbers, is_operator=st.booleans()),
    st.builds(AdvanceTask, target=st.just("b") | buckets, now_ms=numbers),
    st.builds(SetSnapshotSchedule, **in_bucket, every_s=numbers, keep=numbers, now_ms=numbers),
    st.builds(
        SetMirrorLease,
        **in_bucket,
        mirror=st.sampled_from("mn"),
        holder=st.just("h"),
        now_ms=numbers,
        lease_s=numbers,
        base=st.just(0) | numbers,
        takes_snapshot=st.booleans(),
        records_progress=st.booleans(),
    ),
    st.builds(
        EndMirrorLeases, bucket=st.just("b") | buckets, now_ms=numbers, revokes=st.booleans()
    ),
    st.builds(RunSchedule, bucket=st.just("b") | buckets, now_ms=numbers),
    st.just(RecordAwsMode()),
    st.builds(SkipNumbers, skipped=numbers),
    st.builds(RepairMarks, bucket_id=st.just(2 << 16) | numbers, now_ms=numbers),
    st.builds(
        RecordTime,
        time=st.builds(
            TrustedTime,
            trusted_ms=numbers,
            jumps=st.lists(
                st.builds(
                    ClockJump,
                    numbers,
                    numbers | numbers.map(lambda size_ms: -size_ms),
                    st.none() | numbers,
                    numbers,
                ),
                max_size=2,
            ).map(tuple),
            wrong_dates=st.lists(
                st.builds(WrongDates, numbers, numbers, numbers, numbers, numbers), max_size=2
            ).map(tuple),
        ),
        if_revision=st.sampled_from([None, 0]),
    ),
    st.builds(TrimHistory, bucket_id=st.just(2 << 16) | numbers, now_ms=numbers),
)

surplus = st.builds(Surplus, blob=blobs, node=nodes, keep=st.lists(nodes, max_size=4).map(tuple))
drop_commands = st.one_of(
    st.builds(DropReplicas, replicas=st.lists(surplus, max_size=4).map(tuple)),
    st.builds(ClearDropped, node=nodes, round=st.integers(0, 2), blobs=many_blobs),
    st.builds(
        ReportHolders,
        node=nodes,
        sequence=numbers,
        gained=many_blobs,
        lost=many_blobs,
        checked_index=numbers,
    ),
)

schemes = st.just(Scheme(2, 1)) | st.builds(Scheme, numbers, numbers)
fragments = st.builds(Fragment, blobs, numbers, st.just(bytes(8)), nodes)
swaps = st.builds(Swap, old=blobs, new=fragments)
erasure_commands = st.one_of(
    st.builds(SetErasure, scheme=st.none() | schemes, min_bytes=numbers),
    st.builds(SetErasureAge, after_s=numbers),
    st.builds(
        RecordAgeMarks,
        state=st.builds(
            AgeMarks, marks=st.tuples(st.builds(AgeMark, time_ms=numbers, index=numbers))
        ),
    ),
    st.builds(SetBucketErasure, bucket=buckets, is_exempt=st.booleans()),
    st.builds(AbandonFragments, blobs=many_blobs),
    st.builds(MarkExempt, bucket=buckets, blobs=many_blobs),
    st.builds(EncodeBlob, blob=blobs, scheme=schemes, fragments=st.tuples(*[fragments] * 3)),
    st.builds(ReplaceFragments, blob=blobs, swaps=st.lists(swaps, max_size=2).map(tuple)),
    st.builds(DecodeBlob, blob=blobs, holders=holders, checked_index=numbers),
)

positions = st.integers(2, 9).map(lambda index: index << 16)
of_mirror = {"bucket": buckets | st.just(ALL_BUCKETS)}
sources = st.sampled_from([SOURCE, None])
accesses = st.sampled_from([None, *mirrors.MirrorAccess])
source_states = st.builds(
    mirrors.SourceState,
    lineage=st.binary(max_size=1),
    position=numbers,
    time_ms=numbers,
    versioning=st.sampled_from(Versioning),
    settings=st.lists(st.tuples(st.sampled_from(BucketSetting), st.binary(max_size=9))).map(tuple),
)
shared_objects = st.builds(shared, keys, st.integers(0, 2), keeps_body=st.booleans())
mirror_commands = st.one_of(
    st.builds(
        mirrors.AddMirror,
        **of_mirror,
        source=sources,
        access=accesses,
        now_ms=numbers,
        adopts=st.booleans(),
    ),
    st.builds(
        mirrors.ChangeMirror, **of_mirror, source=sources, access=accesses, is_paused=st.booleans()
    ),
    st.builds(mirrors.EndMirror, **of_mirror, promotes=st.booleans()),
    st.builds(mirrors.ReportMirror, **of_mirror, mirror_id=positions, base=source_states),
    st.builds(
        mirrors.BeginRound, **of_mirror, mirror_id=positions, follows=st.none(), state=source_states
    ),
    st.builds(
        mirrors.StageChanges,
        **of_mirror,
        round_id=positions,
        deleted=st.lists(keys, max_size=3).map(tuple),
        shared=st.lists(shared_objects, max_size=3).map(tuple),
    ),
    st.builds(mirrors.CommitRound, **of_mirror, round_id=positions, now_ms=numbers),
    st.builds(mirrors.RecordMirrorContact, **of_mirror, mirror_id=positions, contact_ms=numbers),
    st.builds(mirrors.SweepMirror, now_ms=numbers),
)

commands: st.SearchStrategy[Command] = (
    second_level
    | drop_commands
    | erasure_commands
    | feed_commands
    | history_commands
    | mirror_commands
    | transactions
    | st.builds(Idempotent, fingerprint=st.just(bytes(32)), now_ms=numbers, write=transactions)
    | import_commands
    | seventh_level
    | key_and_operator_commands
    | third_level
    | st.one_of(
        st.builds(
            PutObject,
            access_key=access_keys,
            bucket=buckets,
            key=keys,
            body=bodies,
            etag=texts,
            md5=st.just(b"1" * 16),
            modified_ms=numbers,
            checksum=checksums,
            headers=headers,
            condition=conditions,
        ),
        st.builds(
            CopyObject,
            access_key=access_keys,
            source_bucket=buckets,
            source_key=keys,
            bucket=buckets,
            key=keys,
            modified_ms=numbers,
            headers=st.none() | headers,
            checksum=st.none() | checksums,
            expect_commit_index=st.none() | numbers,
            changes_something=st.booleans(),
            source_condition=st.builds(
                CopySourceCondition,
                if_match=etag_lists,
                if_none_match=etag_lists,
                if_modified_since_s=seconds,
                if_unmodified_since_s=seconds,
            ),
            condition=conditions,
        ),
        st.builds(
            DeleteObject, access_key=access_keys, bucket=buckets, key=keys, condition=conditions
        ),
        st.builds(
            DeleteObjects,
            access_key=access_keys,
            bucket=buckets,
            entries=st.lists(
                st.builds(DeleteEntry, key=keys, etag=texts_or_none, version_id=texts_or_none),
                max_size=6,
            ).map(tuple),
        ),
        st.builds(CreateBucket, access_key=access_keys, bucket=buckets, created_ms=numbers),
        st.builds(
            DeleteBucket,
            access_key=access_keys,
            bucket=buckets,
            abandons_uploads=st.booleans(),
            keeps_events=st.booleans(),
        ),
        st.builds(ReportHolders, node=nodes, sequence=numbers, gained=many_blobs, lost=many_blobs),
        st.builds(RaiseGcWatermark, watermark_index=numbers),
        st.builds(RaiseLevel),
        hold_and_pause_commands,
        delivery_commands,
        node_tls_commands,
        st.builds(
            SetBucketQuota,
            bucket=buckets,
            quota=st.builds(
                Quota, size_bytes=st.none() | numbers, object_count=st.none() | numbers
            ),
        ),
        st.builds(CreateAccessKey, access_key=access_keys, secret_key=texts, created_ms=numbers),
        st.builds(RevokeAccessKey, access_key=access_keys),
    )
)
encryptions = st.builds(
    Encryption,
    st.just(EncryptionMode.SSE_C) | st.sampled_from(EncryptionMode),
    texts,
    st.binary(max_size=3),
    st.sampled_from([b"1" * 16, b"2" * 16]),
)


def _encrypted(command: Command, encryption: Encryption) -> Command:
    """Add encryption to a command that can have it, whether or not its body has a valid size."""
    if isinstance(command, UploadPart):
        return replace(command, salt=encryption.salt)
    return replace(command, encryption=encryption) if hasattr(command, "encryption") else command


commands = st.builds(_encrypted, commands, encryptions) | commands
# Commands of later releases are excluded, because a node stops instead of rejecting them.
encoded = commands.map(encode_command) | st.binary(max_size=20).filter(
    lambda data: command_level(data) <= LEVEL
)
operations = st.builds(
    Operation,
    # There are few ids, so some repeat, even within one entry.
    request_id=st.integers(0, 40).map(lambda number: RequestId(number.to_bytes(16, "big"))),
    first_index=numbers,
    command=encoded,
)


def _is_command(data: bytes) -> bool:
    try:
        decode_command(data)
    except PackingError:
        return False
    return True


@settings(max_examples=150, deadline=None)
@given(
    groups=st.lists(st.lists(operations, min_size=1, max_size=6), max_size=10),
    encryption=st.none() | encryptions,
    has_scheme=st.booleans(),
)
def test_no_operation_stops_the_state_machine(
    groups: list[list[Operation]], encryption: Encryption | None, has_scheme: bool
) -> None:
    """An exception in apply would stop every node, and again at each restart."""
    first = Operation(
        request_id=RequestId(b"f" * 16),
        first_index=1,
        command=encode_command(CreateBucket(access_key=ROOT, bucket="b", created_ms=1)),
    )
    begun = Operation(
        request_id=RequestId(b"g" * 16),
        first_index=1,
        command=encode_command(
            CreateUpload(
                access_key=ROOT,
                bucket="b",
                key="a",
                random=b"rrrrrrrr",
                initiated_ms=1,
                headers=StoredHeaders(),
                encryption=encryption,
            )
        ),
    )
    scheme = encode_command(SetErasure(scheme=Scheme(2, 1)))
    encode = Operation(request_id=RequestId(b"h" * 16), first_index=1, command=scheme)
    groups = [[first, encode] if has_scheme else [first], [begun], *groups]
    entries = [
        Entry(index=index, term=1, payload=encode_entry(group))
        for index, group in enumerate(groups, 2)
    ]

    # Close the stores even after a failure. Each takes address space, and shrinking opens hundreds.
    with (
        TemporaryDirectory() as directory,
        closing(CatalogStore.create(Path(directory) / "catalog", formation())) as store,
    ):
        answers = [store.apply([entry])[0] for entry in entries]

        with store.view() as view:
            assert view.scan_digest() == view.digests().record_sum
            problems: list[tuple[str, str]] = []
            audit(view.transaction, lambda *what: problems.append(what), lambda _: None)
            assert problems == []
    first_answers: dict[RequestId, bytes] = {}
    for group, answered in zip(groups, answers, strict=True):
        assert answered is not None
        for operation, answer in zip(group, answered, strict=True):
            assert first_answers.setdefault(operation.request_id, answer) == answer
            if first_answers[operation.request_id] is answer and not _is_command(operation.command):
                assert decode_result(answer) is Rejection.UNKNOWN_COMMAND


def test_sizes_that_no_disk_has_do_not_overflow_a_counter(tmp_path: Path) -> None:
    """Counters have 64 bits, so the codec rejects sizes that could overflow them."""
    store = CatalogStore.create(tmp_path / "catalog", formation())
    commands = [CreateBucket(access_key=ROOT, bucket="bucket", created_ms=1)]
    sizes = [(1 << 63) - 1] * 3
    log = Log()
    results = run(
        store,
        log,
        *commands,
        *(put(f"k{number}", blob_body(number, size=size)) for number, size in enumerate(sizes)),
    )
    assert results[1:] == [Rejection.UNKNOWN_COMMAND] * 3
    store.close()
