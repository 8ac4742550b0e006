"""Versioned bytes of commands: one encoder and one decoder each, written by hand because a PUT pays for them. Pure."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, TypeVar

from sos.base.features import FIFTH, FIRST, FOURTH, SECOND, SEVENTH, SIXTH, THIRD, UNKNOWN
from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema import upload_codec
from sos.catalog.schema.commands import (
    FINGERPRINT_BYTES,
    Command,
    ConditionalWrite,
    CopyObject,
    CreateAccessKey,
    CreateAccount,
    CreateBucket,
    CreateUpload,
    DeleteBucket,
    DeleteEntry,
    DeleteObject,
    DeleteObjects,
    DueUpload,
    DueVersion,
    Expire,
    Idempotent,
    NewBytes,
    PutBucketSetting,
    PutObject,
    PutObjectAcl,
    PutObjectLock,
    PutObjectTags,
    RaiseLevel,
    RaiseSweepFloor,
    ReportHolders,
    RevokeAccessKey,
    RotateRootKey,
    SeenSource,
    SetVersioning,
)
from sos.catalog.schema.fields import (
    ALGORITHM_NUMBERS,
    ALGORITHMS,
    DIGEST_BYTES_MAX,
    FIRST_ALGORITHMS,
    access_key_id,
    account_id,
    blob_id,
    body_fields,
    body_from,
    bucket_name,
    checksum_fields,
    checksum_from,
    condition_fields,
    condition_from,
    etag_field,
    exact_bytes,
    flag,
    headers_fields,
    headers_from,
    items,
    key_text,
    lock_fields,
    lock_from,
    node_id,
    number,
    refuse,
    source_condition_fields,
    source_condition_from,
    tags_from,
    text,
    text_or_none,
    version_or_none,
)
from sos.catalog.schema.model import (
    STANDARD_CLASS,
    AccountId,
    BucketSetting,
    Checksum,
    ObjectLock,
    Versioning,
)

_Value = TypeVar("_Value")
_REPORT_TAG: Final = 7  # of ``ReportHolders``, which is also told without decoding it
_IDEMPOTENT_TAG: Final = 37


# --- encoders ---------------------------------------------------------------------------
# What a later release added to a command is one more field of version 2, a list; without any of it, version 1 is written.
def _put_object_fields(c: PutObject) -> tuple[object, ...]:
    if c.headers.storage_class != STANDARD_CLASS:
        plain = replace(c, headers=upload_codec.in_standard_class(c.headers))
        return upload_codec.classed_fields(_put_object_fields(plain), c.headers.storage_class)
    if c.lock is not None:
        return upload_codec.locked_fields(_put_object_fields(replace(c, lock=None)), c.lock)
    if c.spares_others:
        return (3, 3, *_plain_put_fields(c), (c.tags, c.acl, c.access_epoch, True))
    is_later = c.checksum.algorithm not in FIRST_ALGORITHMS
    if is_later or c.tags or c.acl or c.access_epoch:
        return (3, 2, *_plain_put_fields(c), (c.tags, c.acl, c.access_epoch))
    return (3, 1, *_plain_put_fields(c))


def _plain_put_fields(c: PutObject) -> tuple[object, ...]:
    return (
        c.access_key,
        c.bucket,
        c.key,
        body_fields(c.body),
        etag_field(c.etag, c.md5),
        c.md5,
        c.modified_ms,
        ALGORITHM_NUMBERS[c.checksum.algorithm],
        c.checksum.digest,
        headers_fields(c.headers),
        condition_fields(c.condition),
    )


def _copy_object_fields(c: CopyObject) -> tuple[object, ...]:
    if c.storage_class != STANDARD_CLASS:
        plain = replace(c, storage_class=STANDARD_CLASS)
        return upload_codec.classed_fields(_copy_object_fields(plain), c.storage_class)
    if c.lock is not None:
        return upload_codec.locked_fields(_copy_object_fields(replace(c, lock=None)), c.lock)
    more: tuple[object, ...] = (
        c.source_version,
        c.tags,
        c.acl,
        None if c.new is None else (body_fields(c.new.body), c.new.md5),
        c.access_epoch,
    )
    if c.spares_others or c.seen_source is not None:
        seen = (c.source_access_epoch, c.spares_others, c.seen_source)
        return (4, 4, *_plain_copy_fields(c), (*more, *seen))
    if c.source_access_epoch:
        return (4, 3, *_plain_copy_fields(c), (*more, c.source_access_epoch))
    is_later = c.checksum is not None and c.checksum.algorithm not in FIRST_ALGORITHMS
    if is_later or more != _NOTHING_MORE_TO_COPY:
        return (4, 2, *_plain_copy_fields(c), more)
    return (4, 1, *_plain_copy_fields(c))


_NOTHING_MORE_TO_COPY: Final = (None, None, "", None, 0)


def _plain_copy_fields(c: CopyObject) -> tuple[object, ...]:
    return (
        c.access_key,
        c.source_bucket,
        c.source_key,
        c.bucket,
        c.key,
        c.modified_ms,
        headers_fields(c.headers and upload_codec.in_standard_class(c.headers)),
        checksum_fields(c.checksum),
        c.expect_commit_index,
        c.changes_something,
        source_condition_fields(c.source_condition),
        condition_fields(c.condition),
    )


def _delete_object_fields(c: DeleteObject) -> tuple[object, ...]:
    if c.bypasses:
        return (34, 1, pack(_delete_object_fields(replace(c, bypasses=False))))
    plain = (c.access_key, c.bucket, c.key, condition_fields(c.condition))
    if c.spares_others:
        return (5, 3, *plain, (c.modified_ms, c.version, c.access_epoch, True))
    if c.version is None and not c.modified_ms and not c.access_epoch:
        return (5, 1, *plain)
    return (5, 2, *plain, (c.modified_ms, c.version, c.access_epoch))


def _delete_objects_fields(c: DeleteObjects) -> tuple[object, ...]:
    if c.bypasses:
        return (34, 1, pack(_delete_objects_fields(replace(c, bypasses=False))))
    if not (
        c.modified_ms
        or c.access_epoch
        or any(e.version is not None or e.spares_others for e in c.entries)
    ):
        entries = [(entry.key, entry.etag, entry.version_id) for entry in c.entries]
        return (6, 1, c.access_key, c.bucket, entries)
    versions = [(entry.key, entry.etag, entry.version_id, entry.version) for entry in c.entries]
    more = (c.modified_ms, c.access_epoch)
    if any(entry.spares_others for entry in c.entries):
        sparing = [
            (*row, entry.spares_others) for row, entry in zip(versions, c.entries, strict=True)
        ]
        return (6, 3, c.access_key, c.bucket, sparing, more)
    return (6, 2, c.access_key, c.bucket, versions, more)


def _create_access_key_fields(c: CreateAccessKey) -> tuple[object, ...]:
    plain = (c.access_key, c.secret_key, c.created_ms)
    more = (c.name, c.read_only, c.buckets, c.prefixes)
    if c.objects_only:
        return (9, 4, *plain, (*more, c.account or None))
    if c.account:
        return (9, 3, *plain, (*more, c.account))
    return (9, 1, *plain) if more == _UNLIMITED else (9, 2, *plain, more)


_UNLIMITED: Final = ("", False, (), ())


def _create_bucket_fields(c: CreateBucket) -> tuple[object, ...]:
    plain = (c.access_key, c.bucket, c.created_ms)
    if not c.settings:
        return (1, 1, *plain)
    return (1, 2, *plain, [(setting.value, document) for setting, document in c.settings])


def _delete_bucket_fields(c: DeleteBucket) -> tuple[object, ...]:
    plain = (c.access_key, c.bucket)
    if c.abandons_uploads:
        return (2, 3, *plain, c.access_epoch)
    return (2, 2, *plain, c.access_epoch) if c.access_epoch else (2, 1, *plain)


def _put_object_acl_fields(c: PutObjectAcl) -> tuple[object, ...]:
    seen = (c.seen_acl, c.seen_owner)
    return (41, 1, c.access_key, c.bucket, c.key, c.acl, *seen, c.version, c.access_epoch)


def _put_bucket_setting_fields(c: PutBucketSetting) -> tuple[object, ...]:
    """Version 2 has the same fields: it keeps settings that mean something from nodes that would overlook them."""
    version = 1 if c.setting in _SETTINGS_OF_SECOND else 2
    return (30, version, c.access_key, c.bucket, c.setting.value, c.document, c.access_epoch)


_SETTINGS_OF_SECOND: Final = frozenset({BucketSetting.TAGGING, BucketSetting.CORS})
_COMMAND_FIELDS: Final[dict[type, Callable[[Any], tuple[object, ...]]]] = {
    CreateBucket: _create_bucket_fields,
    DeleteBucket: _delete_bucket_fields,
    PutObject: _put_object_fields,
    CopyObject: _copy_object_fields,
    DeleteObject: _delete_object_fields,
    DeleteObjects: _delete_objects_fields,
    ReportHolders: lambda c: (_REPORT_TAG, 1 + c.owes_lost, c.node, c.sequence, c.gained, c.lost),
    RaiseSweepFloor: lambda c: (8, 1, c.floor_index),
    RaiseLevel: lambda c: (12, {FOURTH: 1, FIFTH: 2, SEVENTH: 3}[c.level]),
    CreateAccessKey: _create_access_key_fields,
    RevokeAccessKey: lambda c: (10, 1, c.access_key),
    RotateRootKey: lambda c: (42, 1, c.access_key, c.secret_key, c.created_ms, c.replaces),
    SetVersioning: lambda c: (11, 1, c.access_key, c.bucket, c.versioning.value, c.access_epoch),
    CreateAccount: lambda c: (40, 1, c.account, c.name, c.created_ms),
    PutObjectAcl: _put_object_acl_fields,
    PutBucketSetting: _put_bucket_setting_fields,
    PutObjectTags: lambda c: (
        31,
        1,
        c.access_key,
        c.bucket,
        c.key,
        c.tags,
        c.version,
        c.access_epoch,
    ),
    PutObjectLock: lambda c: (
        *(35, 1, c.access_key, c.bucket, c.key, c.now_ms),
        lock_fields(ObjectLock(c.mode, c.until_ms, c.legal_hold)),
        *(c.bypasses, c.version, c.access_epoch),
    ),
    Expire: lambda c: (32, 1, c.bucket, c.now_ms, c.versions, c.uploads),
    Idempotent: lambda c: (_IDEMPOTENT_TAG, 1, c.fingerprint, c.now_ms, encode_command(c.write)),
    **upload_codec.ENCODERS,
}


def encode_command(command: Command) -> bytes:
    """The bytes of ``command`` as they stand in an operation."""
    return pack(_COMMAND_FIELDS[type(command)](command))


# --- commands: decoders ---------------------------------------------------------------------------
def _create_bucket(fields: list[Any]) -> CreateBucket:
    access_key, bucket, created_ms, *settings = fields
    rows = items(settings[0]) if settings else []
    return CreateBucket(
        access_key=access_key_id(access_key),
        bucket=bucket_name(bucket),
        created_ms=number(created_ms),
        settings=tuple([_setting_row(items(row)) for row in rows]),
    )


def _setting_row(fields: list[Any]) -> tuple[BucketSetting, bytes]:
    setting, document = fields
    if type(document) is not bytes:
        raise refuse("document")
    return BucketSetting(number(setting)), document


def _delete_bucket(fields: list[Any]) -> DeleteBucket:
    access_key, bucket, *epoch = fields
    return DeleteBucket(
        access_key=access_key_id(access_key),
        bucket=bucket_name(bucket),
        access_epoch=number(epoch[0]) if epoch else 0,
    )


def _put_object(fields: list[Any]) -> PutObject:
    (
        access_key,
        bucket,
        key,
        body,
        etag,
        md5,
        modified_ms,
        algorithm,
        digest,
        headers,
        condition,
        *more,
    ) = fields
    tags, acl, access_epoch, *spares = items(more[0]) if more else ([], "", 0)
    if type(digest) is not bytes or not 4 <= len(digest) <= DIGEST_BYTES_MAX:
        raise refuse("digest")
    md5 = exact_bytes(md5, 16)
    return PutObject(
        access_key=access_key_id(access_key),
        bucket=bucket_name(bucket),
        key=key_text(key),
        body=body_from(body),
        etag=text(etag) or md5.hex(),
        md5=md5,
        modified_ms=number(modified_ms),
        checksum=Checksum(algorithm=ALGORITHMS[algorithm], digest=digest),
        headers=headers_from(headers),
        condition=condition_from(condition),
        tags=tags_from(tags),
        acl=text(acl),
        access_epoch=number(access_epoch),
        spares_others=_one_flag(spares),
    )


def _one_flag(fields: list[Any]) -> bool:
    """A flag that only the last version of a command has."""
    return flag(fields[0]) if fields else False


def _new_bytes(value: object) -> NewBytes:
    body, md5 = items(value)
    return NewBytes(body=body_from(body), md5=exact_bytes(md5, 16))


def _copy_object(fields: list[Any]) -> CopyObject:
    (
        access_key,
        source_bucket,
        source_key,
        bucket,
        key,
        modified_ms,
        headers,
        checksum,
        expect,
        changes,
        source_condition,
        condition,
        *more,
    ) = fields
    version, tags, acl, new, access_epoch, *later = (
        items(more[0]) if more else _NOTHING_MORE_TO_COPY
    )
    later += _NOTHING_SEEN[len(later) :]
    source_epoch, spares, seen = later
    return CopyObject(
        access_key=access_key_id(access_key),
        source_bucket=bucket_name(source_bucket),
        source_key=key_text(source_key),
        bucket=bucket_name(bucket),
        key=key_text(key),
        modified_ms=number(modified_ms),
        headers=None if headers is None else headers_from(headers),
        checksum=None if checksum is None else checksum_from(checksum),
        expect_commit_index=None if expect is None else number(expect),
        changes_something=flag(changes),
        source_condition=source_condition_from(source_condition),
        condition=condition_from(condition),
        source_version=version_or_none(version),
        tags=None if tags is None else tags_from(tags),
        acl=text(acl),
        new=None if new is None else _new_bytes(new),
        access_epoch=number(access_epoch),
        source_access_epoch=number(source_epoch),
        spares_others=flag(spares),
        seen_source=None if seen is None else _seen_source(seen),
    )


_NOTHING_SEEN: Final = (0, False, None)


def _seen_source(value: object) -> SeenSource:
    tags, acl = items(value)
    return SeenSource(tags_from(tags), text(acl))


def _delete_object(fields: list[Any]) -> DeleteObject:
    access_key, bucket, key, condition, *more = fields
    modified_ms, version, access_epoch, *spares = items(more[0]) if more else (0, None, 0)
    return DeleteObject(
        access_key=access_key_id(access_key),
        bucket=bucket_name(bucket),
        key=key_text(key),
        condition=condition_from(condition),
        modified_ms=number(modified_ms),
        version=version_or_none(version),
        access_epoch=number(access_epoch),
        spares_others=_one_flag(spares),
    )


def _delete_entry(fields: list[Any]) -> DeleteEntry:
    key, etag, version_id, *more = fields
    version, *spares = more or (None,)
    return DeleteEntry(
        key=key_text(key),
        etag=text_or_none(etag),
        version_id=text_or_none(version_id),
        version=version_or_none(version),
        spares_others=_one_flag(spares),
    )


def _delete_objects(fields: list[Any]) -> DeleteObjects:
    access_key, bucket, entries, *more = fields
    modified_ms, access_epoch = items(more[0]) if more else (0, 0)
    return DeleteObjects(
        access_key=access_key_id(access_key),
        bucket=bucket_name(bucket),
        entries=tuple(_delete_entry(items(entry)) for entry in items(entries)),
        modified_ms=number(modified_ms),
        access_epoch=number(access_epoch),
    )


def _report_holders(fields: list[Any]) -> ReportHolders:
    node, sequence, gained, lost = fields
    return ReportHolders(
        node=node_id(node),
        sequence=number(sequence),
        gained=tuple(blob_id(blob) for blob in items(gained)),
        lost=tuple(blob_id(blob) for blob in items(lost)),
    )


def _raise_level(fields: list[Any], level: int) -> RaiseLevel:
    () = fields
    return RaiseLevel(level=level)


def _raise_sweep_floor(fields: list[Any]) -> RaiseSweepFloor:
    (floor_index,) = fields
    return RaiseSweepFloor(floor_index=number(floor_index))


def _create_access_key(fields: list[Any]) -> CreateAccessKey:
    access_key, secret_key, created_ms, *more = fields
    name, read_only, buckets, prefixes, *account = items(more[0]) if more else ("", False, [], [])
    return CreateAccessKey(
        access_key=access_key_id(access_key),
        secret_key=text(secret_key),
        created_ms=number(created_ms),
        name=text(name),
        read_only=flag(read_only),
        buckets=tuple(bucket_name(bucket) for bucket in items(buckets)),
        prefixes=tuple(text(prefix) for prefix in items(prefixes)),
        account=AccountId("") if account in ([], [None]) else account_id(account[0]),
    )


def _revoke_access_key(fields: list[Any]) -> RevokeAccessKey:
    (access_key,) = fields
    return RevokeAccessKey(access_key=access_key_id(access_key))


def _rotate_root_key(fields: list[Any]) -> RotateRootKey:
    access_key, secret_key, created_ms, replaces = fields
    return RotateRootKey(
        access_key=access_key_id(access_key),
        secret_key=text(secret_key),
        created_ms=number(created_ms),
        replaces=access_key_id(replaces),
    )


def _set_versioning(fields: list[Any]) -> SetVersioning:
    access_key, bucket, versioning, access_epoch = fields
    state = Versioning(number(versioning))
    if state is Versioning.NEVER:
        raise refuse("versioning state")
    return SetVersioning(
        access_key=access_key_id(access_key),
        bucket=bucket_name(bucket),
        versioning=state,
        access_epoch=number(access_epoch),
    )


def _put_bucket_setting(fields: list[Any]) -> PutBucketSetting:
    access_key, bucket, setting, document, access_epoch = fields
    if document is not None and type(document) is not bytes:
        raise refuse("document")
    return PutBucketSetting(
        access_key=access_key_id(access_key),
        bucket=bucket_name(bucket),
        setting=BucketSetting(number(setting)),
        document=document,
        access_epoch=number(access_epoch),
    )


def _put_object_tags(fields: list[Any]) -> PutObjectTags:
    access_key, bucket, key, tags, version, access_epoch = fields
    return PutObjectTags(
        access_key=access_key_id(access_key),
        bucket=bucket_name(bucket),
        key=key_text(key),
        tags=tags_from(tags),
        version=version_or_none(version),
        access_epoch=number(access_epoch),
    )


def _expire(fields: list[Any]) -> Expire:
    bucket, now_ms, versions, uploads = fields
    return Expire(
        bucket=bucket_name(bucket),
        now_ms=number(now_ms),
        versions=tuple(_due_version(items(one)) for one in items(versions)),
        uploads=tuple(_due_upload(items(one)) for one in items(uploads)),
    )


def _with_lock(fields: list[Any]) -> Command:
    """A command that makes a version, with what protects it; the command itself is as it was before there were locks."""
    data, lock = fields
    command = decode_command(data)
    if not isinstance(command, PutObject | CopyObject | CreateUpload) or command.lock is not None:
        raise refuse("locked command")
    return replace(command, lock=lock_from(lock))


def _with_storage_class(fields: list[Any]) -> Command:
    data, label = fields
    command = decode_command(data)
    if isinstance(command, CopyObject):
        return replace(command, storage_class=text(label))
    if not isinstance(command, PutObject | CreateUpload):
        raise refuse("command with a storage class")
    return replace(command, headers=replace(command.headers, storage_class=text(label)))


def _idempotent(fields: list[Any]) -> Idempotent:
    fingerprint, now_ms, data = fields
    write = decode_command(data)
    if not isinstance(write, ConditionalWrite):
        raise refuse("idempotent command")
    return Idempotent(
        fingerprint=exact_bytes(fingerprint, FINGERPRINT_BYTES), now_ms=number(now_ms), write=write
    )


def _bypassing(fields: list[Any]) -> Command:
    (data,) = fields
    command = decode_command(data)
    if not isinstance(command, DeleteObject | DeleteObjects) or command.bypasses:
        raise refuse("delete")
    return replace(command, bypasses=True)


def _put_object_lock(fields: list[Any]) -> PutObjectLock:
    access_key, bucket, key, now_ms, lock, bypasses, version, access_epoch = fields
    mode, until_ms, legal_hold = lock_from(lock)
    return PutObjectLock(
        access_key=access_key_id(access_key),
        bucket=bucket_name(bucket),
        key=key_text(key),
        now_ms=number(now_ms),
        mode=mode,
        until_ms=until_ms,
        legal_hold=legal_hold,
        bypasses=flag(bypasses),
        version=version_or_none(version),
        access_epoch=number(access_epoch),
    )


def _due_version(fields: list[Any]) -> DueVersion:
    key, rule, version = fields
    return DueVersion(key_text(key), number(rule), version_or_none(version))


def _due_upload(fields: list[Any]) -> DueUpload:
    upload, rule = fields
    return DueUpload(upload_codec.upload_id(upload), number(rule))


def _create_account(fields: list[Any]) -> CreateAccount:
    account, name, created_ms = fields
    return CreateAccount(
        account=account_id(account), name=text(name), created_ms=number(created_ms)
    )


def _put_object_acl(fields: list[Any]) -> PutObjectAcl:
    access_key, bucket, key, acl, seen_acl, seen_owner, version, access_epoch = fields
    return PutObjectAcl(
        access_key=access_key_id(access_key),
        bucket=bucket_name(bucket),
        key=key_text(key),
        acl=text(acl),
        seen_acl=text(seen_acl),
        seen_owner=AccountId(text(seen_owner)),
        version=version_or_none(version),
        access_epoch=number(access_epoch),
    )


# Tags: 1-10 of the first level; 11-19 versions, 20-29 multipart, 30-39 settings, tags and forms, 40-49 keys and access.
_COMMANDS: Final[dict[tuple[int, int], Callable[[list[Any]], Command]]] = {
    (1, 1): _create_bucket,
    (2, 1): _delete_bucket,
    (3, 1): _put_object,
    (4, 1): _copy_object,
    (5, 1): _delete_object,
    (6, 1): _delete_objects,
    (_REPORT_TAG, 1): _report_holders,
    (_REPORT_TAG, 2): lambda fields: replace(_report_holders(fields), owes_lost=True),
    (8, 1): _raise_sweep_floor,
    (9, 1): _create_access_key,
    (10, 1): _revoke_access_key,
    (3, 2): _put_object,
    (4, 2): _copy_object,
    (5, 2): _delete_object,
    (6, 2): _delete_objects,
    (3, 3): _put_object,
    (4, 4): _copy_object,
    (5, 3): _delete_object,
    (6, 3): _delete_objects,
    (9, 2): _create_access_key,
    (11, 1): _set_versioning,
    (12, 1): lambda fields: _raise_level(fields, FOURTH),
    (12, 2): lambda fields: _raise_level(fields, FIFTH),
    (30, 1): _put_bucket_setting,
    (30, 2): _put_bucket_setting,
    (1, 2): _create_bucket,
    (2, 2): _delete_bucket,
    (2, 3): lambda fields: replace(_delete_bucket(fields), abandons_uploads=True),
    (4, 3): _copy_object,
    (9, 3): _create_access_key,
    (40, 1): _create_account,
    (41, 1): _put_object_acl,
    (31, 1): _put_object_tags,
    (32, 1): _expire,
    (33, 1): _with_lock,
    (34, 1): _bypassing,
    (35, 1): _put_object_lock,
    (9, 4): lambda fields: replace(_create_access_key(fields), objects_only=True),
    (12, 3): lambda fields: _raise_level(fields, SEVENTH),
    (36, 1): _with_storage_class,
    (_IDEMPOTENT_TAG, 1): _idempotent,
    (42, 1): _rotate_root_key,
    **upload_codec.DECODERS,
}


# The release's level that brought each (tag, version): a new one gets the next level (``sos.base.features``).
_OF_THIRD: Final = frozenset(
    {
        *((30, 2), (1, 2), (2, 2), (4, 3), (9, 3), (40, 1), (41, 1)),
        *((32, 1), (33, 1), (34, 1), (35, 1)),
        *((3, 3), (4, 4), (5, 3), (6, 3), (22, 2)),
    }
)
_OF_SEVENTH: Final = frozenset({(9, 4), (12, 3), (36, 1), (_IDEMPOTENT_TAG, 1), (42, 1)})
COMMAND_LEVELS: Final[dict[tuple[int, int], int]] = {
    **{(tag, n): FIRST if n == 1 and tag <= 10 else SECOND for tag, n in _COMMANDS},
    **dict.fromkeys(_OF_THIRD, THIRD),
    (12, 1): FOURTH,
    (12, 2): FIFTH,
    (2, 3): SIXTH,
    **dict.fromkeys(_OF_SEVENTH, SEVENTH),
}
_LEVEL_OF_START: Final = {bytes(start): level for start, level in COMMAND_LEVELS.items()}
_LONG_REPORT_BYTES: Final = 600  # 32 ids and a node's: they take as long to apply as a commit does
_DELETES_TAGS: Final = (bytes([6]), bytes([34]))  # DeleteObjects, and a delete that bypasses locks
_IDEMPOTENT_START: Final = bytes([_IDEMPOTENT_TAG])
_KEYS_WEIGHT: Final = 64  # a thousand keys are 20 KB and 20 ms


def is_long_report(data: bytes) -> bool:
    """Whether ``data`` begins as a ``ReportHolders`` and is long enough for the blobs of a bundle."""
    return len(data) > _LONG_REPORT_BYTES and data[1] == _REPORT_TAG


def command_weight(data: bytes) -> int:
    """How many bytes of ordinary commands take about as long to apply as ``data``; of any bytes."""
    if data[1:2] == _IDEMPOTENT_START:
        with suppress(PackingError):
            match unpack(data):
                case [_, _, _, _, bytes(write)]:
                    data = write
    return len(data) * (_KEYS_WEIGHT if data[1:2] in _DELETES_TAGS else 1)


def command_level(data: bytes) -> int:
    """Which level a node needs to apply ``data``; the first for bytes that are no command of any release.

    Every proposal and every applied command passes here: three bytes tell it of what this release knows.
    """
    level = _LEVEL_OF_START.get(data[1:3])
    # An array of at most 15 fields, as msgpack has it.
    if level is not None and data[0] & 0xF0 == 0x90:
        return level
    try:
        fields = unpack(data)
    except PackingError:
        return FIRST
    match fields:
        case [int(tag), int(version), *_]:
            return COMMAND_LEVELS.get((tag, version), UNKNOWN)
    return FIRST


def decode_versioned(
    table: dict[tuple[int, int], Callable[[list[Any]], _Value]], data: bytes, what: str
) -> _Value:
    """The value in ``data`` by its tag and version. Raises: PackingError."""
    fields = unpack(data)
    try:
        return table[fields[0], fields[1]](fields[2:])
    except PackingError:
        raise
    except (ValueError, TypeError, KeyError, IndexError) as error:
        raise PackingError(f"not a valid {what}: {type(error).__name__}") from error


def decode_command(data: bytes) -> Command:
    """The command in ``data``. Raises: PackingError."""
    return decode_versioned(_COMMANDS, data, "command")
