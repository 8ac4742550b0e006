"""Draws commands that mostly succeed, for a catalog whose few keys use every feature.

Keys share blobs and manifests, and have versions, uploads and history. Buckets have policies,
lifecycle rules and feeds, and are rolled back, forked and mirrored in small steps.
"""

import json
from copy import replace
from itertools import product

from sos.catalog.rules.history.reads import snapshots_of
from sos.catalog.rules.objects.undo import change_id
from sos.catalog.rules.replicas.drops import drop_progress
from sos.catalog.schema import commands as c
from sos.catalog.schema.buckets.lifecycle import pack_rules
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.extents import extents_of
from sos.catalog.schema.feed.changes import EventPosition, RenewFeedLease, SetFeed, TrimFeed
from sos.catalog.schema.feed.webhooks import RecordDelivery
from sos.catalog.schema.mirroring import mirrors
from sos.catalog.schema.mirroring.mirror_leases import SetMirrorLease
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.model import (
    SOURCE_ALWAYS,
    BucketSetting,
    LockMode,
    Quota,
    Stored,
    Versioning,
    WriteCondition,
)
from sos.catalog.schema.replicas import erasure
from sos.catalog.schema.replicas.drops import ClearDropped, DropReplicas, Surplus
from sos.catalog.schema.replicas.placement import RebalancePass, RecordRebalance, SetReplicas
from sos.catalog.schema.results import Done, UploadCreated
from sos.catalog.schema.security.identities import ChangeIdentities
from sos.catalog.schema.snapshots.bucket_tasks import AdvanceTask, StartFork, StartRollback
from sos.catalog.schema.snapshots.history import (
    CreateSnapshot,
    DeleteSnapshot,
    SetHistoryWindow,
    TrimHistory,
)
from sos.catalog.schema.tables import RUNNING_TASKS, TRUSTED_TIME
from sos.catalog.schema.transaction import CopyKey, DeleteKey, KeyCondition, Transact, UndoKey
from sos.catalog.schema.trusted_time import ClockJump, RecordTime, TrustedTime, WrongDates
from sos.s3.access.buckets.bucket_settings import REMOVED
from sos.shared.lifecycle_rule import DAY_MS, LifecycleRule
from tests.support.samples import catalog as samples
from tests.support.samples.catalog import NODES, ROOT
from tests.support.samples.codec_cases import ALL_COMMANDS
from tests.support.samples.erasure import SCHEME, SIZE_BYTES, encoded_body
from tests.support.samples.identities import KEY, identity
from tests.support.samples.mirrors import ADOPT, imported
from tests.support.samples.uploads import CRC, NOW

MIRROR = "bucket"  # The name that the samples of mirrors use.
BUCKETS = ("plain", "rich", "locked", "fork", MIRROR)
KEYS = ("a", "/a", "a/b", "long" * 200)
MEMBERS = NODES[:3]
_HOLD = b"h" * 16
_PUBLIC = (("public", "yes"),)
_RULE = LifecycleRule(name="rule", is_enabled=True, days=1, noncurrent_days=1, abort_days=1)

GENERATORS = {}  # Maps each command class to its method of ``RandomCommands``, and a weight.


def _generates(cls, weight=1.0):
    def register(method):
        GENERATORS[cls] = method, weight
        return method

    return register


def _policy(**fields):
    statement = {"Effect": "Allow", "Action": ["s3:GetObject", "s3:GetObjectVersion"]} | fields
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


class RandomCommands:
    """Sets up the sample ``catalog``, and then draws commands from its current state."""

    def __init__(self, catalog, draw):
        self._catalog = catalog
        self._draw = draw
        self._now_ms = NOW
        self._number = 0
        self._view = None
        self._uploads = []  # Ended uploads stay, so that later commands name them too.
        self._blobs = [samples.blob_id(0)]
        self._last_write = None
        self._set_up()

    def _set_up(self):
        lock = ((BucketSetting.OBJECT_LOCK, b""),)
        webhook = ALL_COMMANDS["put_webhook"]
        unsealed = replace(webhook.record.target, key_id="")
        for command in (
            samples.create_bucket("plain"),
            samples.create_bucket("rich"),
            replace(samples.create_bucket("locked"), settings=lock),
            c.SetVersioning(access_key=ROOT, bucket="rich", versioning=Versioning.ENABLED),
            SetHistoryWindow(access_key=ROOT, bucket="rich", keep_s=86_400, now_ms=NOW),
            SetFeed(bucket="rich", keep_s=3600),
            replace(webhook, record=replace(webhook.record, target=unsealed)),
            replace(ALL_COMMANDS["notification_rule"], access_key=ROOT, bucket="rich"),
            self._setting("rich", BucketSetting.LIFECYCLE, pack_rules((_RULE,))),
            self._setting("rich", BucketSetting.PUBLIC_ACCESS_BLOCK, REMOVED),
            replace(self._user(), keys=(KEY,)),
            SetReplicas(replicas=2),
            erasure.SetErasure(scheme=SCHEME),
            c.BeginHold(hold=_HOLD, lease_s=300),
            ADOPT,
        ):
            assert isinstance(self._catalog.do(command), Done), command

    def draw(self):
        """Return a command, or None for an entry without one."""
        methods, weights = zip(*GENERATORS.values(), strict=True)
        (method,) = self._draw.choices(methods, weights)
        self._now_ms += self._pick(1000, 1000, DAY_MS)
        with self._catalog.store.view() as self._view:
            return method(self)

    def note(self, command, result):
        """Remember what later commands refer to."""
        if isinstance(result, UploadCreated):
            self._uploads.append((command.bucket, command.key, result.upload))
        elif isinstance(result, Stored) and isinstance(command, c.PutObject):
            self._last_write = command, result

    # --- parts of commands ------------------------------------------------------------------------
    def _pick(self, *values):
        return self._draw.choice(values)

    def _fresh(self):
        self._number += 1
        return self._number

    def _bucket(self):
        name = self._pick("plain", "rich", "rich", *BUCKETS)
        return self._view.bucket(name) or self._view.bucket("plain")

    def _signed(self, bucket):
        return {"access_key": ROOT, "bucket": bucket.name, "access_epoch": bucket.access_epoch}

    def _key(self):
        return self._pick(*KEYS)

    def _versions(self, bucket, key):
        current = self._view.object(bucket.bucket_id, key)
        return [current, *self._view.older_versions(bucket.bucket_id, key)] if current else []

    def _version(self, bucket, key):
        return self._pick(None, *(record.version for record in self._versions(bucket, key)))

    def _stored_key(self, bucket):
        """Return a key that has a version, if there is one."""
        return self._pick(*[key for key in KEYS if self._versions(bucket, key)] or KEYS)

    def _target(self):
        bucket = self._bucket()
        key = self._stored_key(bucket)
        return self._signed(bucket) | {"key": key, "version": self._version(bucket, key)}

    def _body(self):
        # Fragments take the ids from ten times the number on.
        number = 1000 * self._fresh() + 1
        body = self._pick(
            samples.inline_body(number, b"%d" % number),
            samples.blob_body(number, MEMBERS[:2], size=SIZE_BYTES),
            samples.blob_body(number, MEMBERS, size=SIZE_BYTES),
            encoded_body(number),
        )
        first_index = self._view.applied_index.to_bytes(8)  # Above the GC watermark.
        body = replace(body, blob=first_index + body.blob[8:])
        if fragments := getattr(body, "fragments", ()):
            renamed = (one._replace(blob=first_index + one.blob[8:]) for one in fragments)
            body = replace(body, fragments=tuple(renamed))
        self._blobs.append(body.blob)
        return body

    def _all_versions(self):
        """Return the bucket, key and record of each version."""
        places = product(filter(None, map(self._view.bucket, BUCKETS)), KEYS)
        return [(*place, record) for place in places for record in self._versions(*place)]

    def _some_blobs(self):
        """Return some blobs that have files and belong to a version, and one that may not."""
        records = (record for _, _, record in self._all_versions())
        live = [record.blob for record in records if record.blob and not record.inline]
        return (*self._draw.sample(live, min(len(live), 6)), self._pick(*self._blobs))

    def _condition(self):
        conditions = WriteCondition(if_none_match_any=True), WriteCondition(if_match="*")
        return self._pick(*conditions, *[WriteCondition()] * 4)

    def _upload(self):
        """Return the fields that name a recent upload, rarely with the wrong key."""
        name, key, upload = self._pick(*self._uploads[-3:] or [("plain", "a", b"u" * 16)])
        key = self._pick(*[key] * 7, self._key())
        return self._signed(self._view.bucket(name)) | {"key": key, "upload": upload}

    def _setting(self, bucket, setting, document, access_epoch=0):
        return c.PutBucketSetting(
            access_key=ROOT,
            bucket=bucket,
            setting=setting,
            document=document,
            access_epoch=access_epoch,
        )

    def _snapshot_name(self, bucket):
        names = [snapshot.name for snapshot in snapshots_of(self._view, bucket.bucket_id)]
        return self._pick(*names or ["missing"])

    def _imported(self):
        """Return the fields that name an imported version."""
        versions = [
            {"bucket": name, "key": key, "version": record.version, "origin": record.origin.digest}
            for name in ("plain", "rich")
            for key in KEYS
            for record in self._versions(self._view.bucket(name), key)
            if record.origin
        ]
        return versions and self._pick(*versions) | {"now_ms": self._now_ms}

    # --- objects ----------------------------------------------------------------------------------
    @_generates(c.PutObject, 8)
    def _put(self):
        put = samples.put(self._key(), self._body(), md5=self._fresh().to_bytes(16))
        return replace(
            put,
            **self._signed(self._bucket()),
            modified_ms=self._now_ms,
            condition=self._condition(),
            tags=self._pick((), _PUBLIC),
            is_form=self._pick(False, True),
        )

    @_generates(c.CopyObject, 5)
    def _copy(self):
        in_parts = [version for version in self._all_versions() if version[-1].part_count]
        if in_parts and self._draw.random() < 0.4:
            return self._copy_parts(*self._pick(*in_parts))
        source = self._bucket()
        source_key = self._stored_key(source)
        alias = self._pick(*(one.alias for one in snapshots_of(self._view, source.bucket_id)), None)
        return replace(
            samples.copy(source_key, self._key(), source_bucket=alias or source.name),
            **self._signed(self._bucket()),
            modified_ms=self._now_ms,
            source_version=self._pick(None, self._version(source, source_key)),
            source_access_epoch=source.access_epoch,
            condition=self._condition(),
        )

    def _copy_parts(self, source, source_key, record):
        return replace(
            samples.copy(source_key, self._key(), source_bucket=source.name),
            **self._signed(self._bucket()),
            modified_ms=self._now_ms,
            source_version=record.version,
            source_access_epoch=source.access_epoch,
            checksum=CRC,
            shared_parts=c.SharedParts(record.manifest, samples.MD5),
        )

    @_generates(c.DeleteObject, 3)
    def _delete(self):
        return c.DeleteObject(**self._target(), modified_ms=self._now_ms)

    @_generates(c.DeleteObjects, 2)
    def _delete_many(self):
        bucket = self._bucket()
        entries = tuple(
            c.DeleteEntry(
                key=key, version=self._version(bucket, key), size_bytes=self._pick(None, SIZE_BYTES)
            )
            for key in self._draw.choices(KEYS, k=2)
        )
        return c.DeleteObjects(**self._signed(bucket), entries=entries, modified_ms=self._now_ms)

    @_generates(Transact, 6)
    def _transact(self):
        bucket = self._bucket()
        source = self._stored_key(bucket)
        first, second = self._draw.sample([key for key in KEYS if key != source], 2)
        operations = (
            CopyKey(key=first, source=source, is_move=self._pick(False, True)),
            self._pick(samples.put_key(second, self._body()), DeleteKey(key=second)),
        )
        if self._last_write and self._draw.random() < 0.3:
            put, stored = self._last_write
            bucket = self._view.bucket(put.bucket)
            operations = (
                UndoKey(key=put.key, change=change_id(stored, 0), replaced=SOURCE_ALWAYS),
            )
        return Transact(
            **self._signed(bucket),
            modified_ms=self._now_ms,
            operations=operations,
            conditions=(KeyCondition(self._key(), SOURCE_ALWAYS),),
        )

    @_generates(c.Idempotent, 4)
    def _idempotent(self):
        objects = self._put, self._copy, self._delete, self._delete_many, self._transact
        write = self._pick(*objects, self._complete, self._rollback, self._fork)()
        fingerprint = self._pick(0, self._fresh(), self._fresh()).to_bytes(c.FINGERPRINT_BYTES)
        return c.Idempotent(fingerprint=fingerprint, now_ms=self._now_ms, write=write)

    @_generates(c.PutObjectTags, 2)
    def _tag(self):
        tags = self._pick((), _PUBLIC)
        return c.PutObjectTags(**self._target(), tags=tags, modified_ms=self._now_ms)

    @_generates(c.PutObjectAcl, 2)
    def _acl(self):
        return c.PutObjectAcl(
            **self._target(),
            acl="public-read",
            seen_acl="",
            seen_owner="",
            is_correction=self._pick(False, True),
        )

    @_generates(c.PutObjectLock)
    def _lock(self):
        bucket = self._view.bucket("locked")
        return c.PutObjectLock(
            **self._signed(bucket),
            key=self._stored_key(bucket),
            now_ms=self._now_ms,
            mode=LockMode.GOVERNANCE,
            until_ms=self._now_ms + DAY_MS,
        )

    @_generates(c.Expire, 2)
    def _expire(self):
        bucket = self._view.bucket("rich")
        keys = self._draw.sample(KEYS, 2)
        return c.Expire(
            bucket=bucket.name,
            now_ms=self._now_ms,
            versions=tuple(c.DueVersion(key, 0, self._version(bucket, key)) for key in keys),
            uploads=(c.DueUpload(self._upload()["upload"], 0),),
        )

    # --- uploads and imports ----------------------------------------------------------------------
    @_generates(c.CreateUpload, 3)
    def _create_upload(self):
        return c.CreateUpload(
            **self._signed(self._bucket()),
            key=self._key(),
            random=b"r" * 8,
            initiated_ms=self._now_ms,
            headers=samples.PLAIN,
        )

    @_generates(c.UploadPart, 9)
    def _part(self):
        """Upload a part, or copy it from the whole or the end of other keys' bodies."""
        stored = [extent for *_, record in self._all_versions() for extent in extents_of(record)]
        sources = self._draw.sample(stored, min(len(stored), self._pick(0, 0, 1, 2)))
        extents = tuple(
            self._pick(extent, extent._replace(start=1, crc64=bytes(8))) for extent in sources
        )
        return c.UploadPart(
            **self._upload(),
            number=self._pick(1, 2, 3),
            body=None if extents else self._body(),
            extents=extents,
            md5=self._fresh().to_bytes(16),
            modified_ms=self._now_ms,
            sent=None,
            whole=CRC,
        )

    @_generates(c.CompleteUpload, 4)
    def _complete(self):
        upload = self._upload()
        parts = list(self._view.parts(upload["upload"]).items())[self._pick(0, 0, 1) :]
        listed = tuple(c.ListedPart(number=number, etag=part.md5.hex()) for number, part in parts)
        return c.CompleteUpload(**upload, parts=listed, modified_ms=self._now_ms)

    @_generates(c.AbortUpload)
    def _abort(self):
        return c.AbortUpload(**self._upload(), aborted_ms=self._now_ms)

    @_generates(c.ImportVersion, 5)
    def _import(self):
        mirror = self._view.get(MIRRORS, MIRROR)
        name = self._pick("plain", "rich", mirror.staging if mirror.round else "plain")
        return imported(name, self._key(), self._fresh(), self._body())

    @_generates(c.ReviseImported)
    def _revise_imported(self):
        fields = self._imported()
        return c.ReviseImported(**fields, tags=_PUBLIC, lock=None) if fields else None

    @_generates(c.DeleteImported)
    def _delete_imported(self):
        fields = self._imported()
        return c.DeleteImported(**fields) if fields else None

    # --- settings and access ----------------------------------------------------------------------
    @_generates(c.SetVersioning)
    def _set_versioning(self):
        versioning = self._pick(Versioning.ENABLED, Versioning.SUSPENDED)
        return c.SetVersioning(**self._signed(self._view.bucket("rich")), versioning=versioning)

    @_generates(c.PutBucketSetting, 2)
    def _put_setting(self):
        bucket = self._bucket()
        policy = _policy(
            Principal="*",
            Resource=f"arn:aws:s3:::{bucket.name}/*",
            Condition={"StringEquals": {"s3:ExistingObjectTag/public": "yes"}},
        )
        setting, document = self._pick(
            *[(BucketSetting.POLICY, policy.encode())] * 3,
            (BucketSetting.POLICY, None),
            (BucketSetting.OWNERSHIP, b"ObjectWriter"),
            (BucketSetting.LEADING_SLASH, b"Drop"),
            (BucketSetting.LIFECYCLE, pack_rules((_RULE,))),
        )
        return self._setting(bucket.name, setting, document, bucket.access_epoch)

    @_generates(c.SetBucketQuota, 0.5)
    def _set_quota(self):
        quota = Quota(object_count=self._pick(4, 50))
        return c.SetBucketQuota(bucket=self._bucket().name, quota=quota)

    def _user(self):
        policy = _policy(Resource=f"arn:aws:s3:::{self._pick('*', 'rich/*', 'plain/a*')}")
        user = identity("ann", inline_policies=(("own", policy),))
        return ChangeIdentities(access_key=ROOT, seen=(), identities=(user,))

    @_generates(ChangeIdentities, 0.5)
    def _change_user(self):
        return self._user()

    @_generates(RecordTime)
    def _record_time(self):
        old = self._view.get(TRUSTED_TIME, None)
        time = TrustedTime(
            trusted_ms=self._now_ms + 30 * DAY_MS,
            jumps=self._pick((), (ClockJump(self._now_ms, DAY_MS),)),
            wrong_dates=self._pick((), (WrongDates(0, self._now_ms, early_ms=DAY_MS),)),
        )
        return RecordTime(time=time, if_revision=old and old.revision)

    # --- history and mirrors ----------------------------------------------------------------------
    @_generates(CreateSnapshot, 2)
    def _snapshot(self):
        name = f"s{self._fresh()}"
        return CreateSnapshot(**self._signed(self._bucket()), name=name, now_ms=self._now_ms)

    @_generates(DeleteSnapshot)
    def _delete_snapshot(self):
        bucket = self._bucket()
        return DeleteSnapshot(**self._signed(bucket), name=self._snapshot_name(bucket))

    @_generates(StartRollback)
    def _rollback(self):
        bucket = self._bucket()
        return StartRollback(
            **self._signed(bucket),
            snapshot=self._snapshot_name(bucket),
            undo_snapshot=f"undo{self._fresh()}",
            now_ms=self._now_ms,
            prefix=self._pick("", "a"),
        )

    @_generates(StartFork, 0.5)
    def _fork(self):
        bucket = self._bucket()
        snapshot = self._snapshot_name(bucket)
        return StartFork(
            **self._signed(bucket), target="fork", now_ms=self._now_ms, snapshot=snapshot
        )

    @_generates(AdvanceTask, 5)
    def _advance(self):
        targets = [name for name in BUCKETS if self._view.get(RUNNING_TASKS, name)]
        return AdvanceTask(target=self._pick(*targets), now_ms=self._now_ms) if targets else None

    @_generates(TrimHistory, 4)
    def _trim_history(self):
        return TrimHistory(bucket_id=self._bucket().bucket_id, now_ms=self._now_ms)

    @_generates(SetMirrorLease, 2)
    def _lease(self):
        return SetMirrorLease(
            **self._signed(self._bucket()),
            mirror="mirror",
            holder="holder",
            now_ms=self._now_ms,
            lease_s=self._pick(60, 60, 0),
            takes_snapshot=self._pick(True, True, False),
            records_progress=self._pick(False, True),
        )

    @_generates(mirrors.CommitRound, 2)
    def _begin_or_commit_round(self):
        mirror = self._view.get(MIRRORS, MIRROR)
        if mirror.round is None:
            follows = mirror.base and mirror.base.position
            state = mirrors.SourceState(lineage=b"l", position=self._fresh(), time_ms=self._now_ms)
            return mirrors.BeginRound(
                bucket=MIRROR, mirror_id=mirror.mirror_id, follows=follows, state=state
            )
        round_id = mirror.round.round_id
        return mirrors.CommitRound(bucket=MIRROR, round_id=round_id, now_ms=self._now_ms)

    @_generates(mirrors.RecordMirrorContact)
    def _record_contact(self):
        mirror_id = self._view.get(MIRRORS, MIRROR).mirror_id
        return mirrors.RecordMirrorContact(
            bucket=MIRROR, mirror_id=mirror_id, contact_ms=self._now_ms
        )

    # --- feeds ------------------------------------------------------------------------------------
    def _recent_position(self):
        return EventPosition((self._view.applied_index - self._pick(0, 9)) << 16, 0)

    @_generates(RenewFeedLease)
    def _renew_feed_lease(self):
        return RenewFeedLease(bucket=self._bucket().name)

    @_generates(TrimFeed)
    def _trim_feed(self):
        return TrimFeed(bucket_id=self._bucket().bucket_id, through=self._recent_position())

    @_generates(RecordDelivery)
    def _record_delivery(self):
        return RecordDelivery(
            bucket="rich", webhook="hook", position=self._recent_position(), now_ms=self._now_ms
        )

    # --- replicas and other background work -------------------------------------------------------
    @_generates(c.ReportHolders, 3)
    def _report_holders(self):
        records = filter(None, map(self._view.blob, self._some_blobs()))
        files = tuple(one.blob for record in records for one in (record, *record.fragments))
        return c.ReportHolders(
            node=self._pick(*NODES),
            sequence=self._fresh(),
            gained=files,
            lost=self._pick((), (), files[:2]),
            checked_index=self._pick(1, self._view.applied_index),
        )

    @_generates(DropReplicas, 2)
    def _drop(self):
        node, *keep = self._draw.sample(MEMBERS, 3)
        surplus = (Surplus(blob=blob, node=node, keep=tuple(keep)) for blob in self._some_blobs())
        return DropReplicas(replicas=tuple(surplus))

    @_generates(ClearDropped)
    def _clear_dropped(self):
        node = self._pick(*MEMBERS)
        number = drop_progress(self._view, node).round
        return ClearDropped(node=node, round=number, blobs=tuple(self._blobs))

    @_generates(erasure.EncodeBlob, 2)
    def _encode(self):
        blob = self._pick(*self._some_blobs())
        while not (fragments := getattr(self._body(), "fragments", ())):
            pass
        return erasure.EncodeBlob(blob=blob, scheme=SCHEME, fragments=fragments)

    @_generates(erasure.AbandonFragments)
    def _abandon(self):
        records = filter(None, map(self._view.blob, self._some_blobs()))
        listed = (fragment.blob for record in records for fragment in record.fragments)
        return erasure.AbandonFragments(blobs=(*listed, *self._some_blobs(), self._body().blob))

    @_generates(erasure.SetBucketErasure, 0.5)
    def _exempt(self):
        return erasure.SetBucketErasure(bucket="locked", is_exempt=self._pick(True, True, False))

    @_generates(erasure.MarkExempt)
    def _mark_exempt(self):
        return erasure.MarkExempt(bucket="locked", blobs=self._some_blobs())

    @_generates(erasure.RecordAgeMarks, 0.5)
    def _record_age_marks(self):
        mark = erasure.AgeMark(time_ms=self._now_ms, index=self._view.applied_index)
        return erasure.RecordAgeMarks(state=erasure.AgeMarks(marks=(mark,)))

    @_generates(RecordRebalance, 0.5)
    def _record_rebalance(self):
        return RecordRebalance(state=RebalancePass(revision=self._fresh(), joined_index=1))

    @_generates(c.RaiseGcWatermark)
    def _raise_watermark(self):
        return c.RaiseGcWatermark(watermark_index=self._view.applied_index)

    @_generates(c.RenewHold, 0.5)
    def _renew_hold(self):
        return c.RenewHold(hold=_HOLD, snapshot_index=self._pick(None, self._view.applied_index))

    @_generates(c.SetLifecycleProgress, 0.5)
    def _set_lifecycle_progress(self):
        progress = LifecycleProgress(rules_digest=b"d", day=self._fresh(), after_key=self._key())
        return c.SetLifecycleProgress(bucket="rich", progress=progress)
