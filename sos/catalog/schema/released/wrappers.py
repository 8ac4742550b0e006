"""The forms up to level 20 that enclose the bytes of another command. Pure.

Each wrapper except ``Idempotent`` carries one field of several commands, and exists only in the
bytes: the decoded command has that field like any other.
"""

from collections.abc import Callable
from typing import Any, Final, get_args

from msgspec.structs import replace

from sos.base.features import (
    LEVEL_ACCESS_CONTROL,
    LEVEL_ENCODED_BODIES,
    LEVEL_IDEMPOTENT_WRITES,
    LEVEL_PROTECTION,
    LEVEL_QUOTAS,
    LEVEL_SNAPSHOTS,
    LEVEL_TEAMS,
    LEVEL_TRANSACTIONS,
)
from sos.catalog.schema.commands import (
    BODY_FIELDS,
    Command,
    CopyObject,
    CreateAccessKey,
    CreateUpload,
    DeleteObject,
    DeleteObjects,
    Idempotent,
    ImportVersion,
    OperatorCommand,
    PutObject,
    RetriedWrite,
    RotateRootKey,
    SnapshotWrite,
    UploadPart,
    blob_bodies,
)
from sos.catalog.schema.fields import account_id, exact_bytes, number, refuse, text
from sos.catalog.schema.layout import Computed, base_codec
from sos.catalog.schema.model import (
    ANONYMOUS,
    STANDARD_CLASS,
    AccountId,
    BlobBody,
    BlobId,
    Fragment,
)
from sos.catalog.schema.released.commands import (
    BYPASS_TAG,
    COMMAND_FORMS,
    ENCODED_TAG,
    IDEMPOTENT_TAG,
    IF_DELETED_TAG,
)
from sos.catalog.schema.released.values import lock_fields, lock_from
from sos.catalog.schema.released.versions import Version
from sos.catalog.schema.security.encryption import SALT_BYTES, encryption_fields, encryption_from
from sos.catalog.schema.security.master_keys import wrapped_key_fields, wrapped_key_from
from sos.catalog.schema.security.signers import operator_account, operator_id
from sos.catalog.schema.snapshots.bucket_tasks import StartFork, StartRollback
from sos.catalog.schema.transaction import Transact
from sos.shared.redundancy import Scheme


def _join_lock(inner: PutObject | CopyObject | CreateUpload, lock: object) -> Command:
    if inner.lock is not None:
        raise refuse("locked command")
    return replace(inner, lock=lock_from(lock))


COMMAND_FORMS.declare_wrapper(
    33,
    Version(1, LEVEL_ACCESS_CONTROL),
    (PutObject, CopyObject, CreateUpload),
    field="lock",
    split=lambda c: (replace(c, lock=None), lock_fields(c.lock)),
    join=_join_lock,
)


def _join_bypass(inner: DeleteObject | DeleteObjects) -> Command:
    if inner.bypasses:
        raise refuse("delete")
    return replace(inner, bypasses=True)


COMMAND_FORMS.declare_wrapper(
    BYPASS_TAG,
    Version(1, LEVEL_ACCESS_CONTROL),
    (DeleteObject, DeleteObjects),
    field="bypasses",
    unset=False,
    split=lambda c: (replace(c, bypasses=False),),
    join=_join_bypass,
)


def _header_fields(name: str) -> dict[type, str]:
    """Return where each command keeps a header that ``CopyObject`` has as a field of its own."""
    in_headers = (PutObject, CreateUpload, ImportVersion)
    return {CopyObject: name, **dict.fromkeys(in_headers, f"headers.{name}")}


def _storage_class(write: PutObject | CopyObject | CreateUpload) -> str:
    return write.storage_class if isinstance(write, CopyObject) else write.headers.storage_class


def _with_storage_class(write: PutObject | CopyObject | CreateUpload, label: object) -> Command:
    if isinstance(write, CopyObject):
        return replace(write, storage_class=text(label))
    return replace(write, headers=replace(write.headers, storage_class=text(label)))


COMMAND_FORMS.declare_wrapper(
    36,
    Version(1, LEVEL_IDEMPOTENT_WRITES),
    (PutObject, CopyObject, CreateUpload),
    field=_header_fields("storage_class"),
    unset=STANDARD_CLASS,
    split=lambda c: (_with_storage_class(c, STANDARD_CLASS), _storage_class(c)),
    join=_with_storage_class,
)


def _join_expiry(inner: CreateAccessKey, expires_ms: object) -> Command:
    if inner.expires_ms:
        raise refuse("expiring key")
    return replace(inner, expires_ms=number(expires_ms))


COMMAND_FORMS.declare_wrapper(
    46,
    Version(1, LEVEL_QUOTAS),
    (CreateAccessKey,),
    field="expires_ms",
    unset=0,
    split=lambda c: (replace(c, expires_ms=0), c.expires_ms),
    join=_join_expiry,
)


def _join_sealed_secret(inner: CreateAccessKey | RotateRootKey, sealed: object) -> Command:
    if inner.secret_key or inner.sealed_secret is not None:
        raise refuse("sealed secret")
    return replace(inner, sealed_secret=wrapped_key_from(sealed))


COMMAND_FORMS.declare_wrapper(
    73,
    Version(1, LEVEL_QUOTAS),
    (CreateAccessKey, RotateRootKey),
    field="sealed_secret",
    split=lambda c: (replace(c, sealed_secret=None), wrapped_key_fields(c.sealed_secret)),
    join=_join_sealed_secret,
)


def _join_creator(inner: CreateAccessKey, creator: object) -> Command:
    if inner.creator:
        raise refuse("creator")
    return replace(inner, creator=text(creator))


COMMAND_FORMS.declare_wrapper(
    9,
    Version(5, LEVEL_TEAMS),
    (CreateAccessKey,),
    field="creator",
    unset="",
    split=lambda c: (replace(c, creator=""), c.creator),
    join=_join_creator,
)


def _join_encryption(inner: PutObject | CopyObject | CreateUpload, encryption: object) -> Command:
    if inner.encryption is not None:
        raise refuse("encrypted command")
    return replace(inner, encryption=encryption_from(encryption))


COMMAND_FORMS.declare_wrapper(
    67,
    Version(1, LEVEL_QUOTAS),
    (PutObject, CopyObject, CreateUpload),
    field="encryption",
    split=lambda c: (c, encryption_fields(c.encryption)),  # The inner encoders omit the field.
    join=_join_encryption,
)


def _join_salt(inner: UploadPart, salt: object) -> Command:
    if inner.salt:
        raise refuse("encrypted part")
    return replace(inner, salt=exact_bytes(salt, SALT_BYTES))


COMMAND_FORMS.declare_wrapper(
    68,
    Version(1, LEVEL_QUOTAS),
    (UploadPart,),
    field="salt",
    unset=b"",
    split=lambda c: (replace(c, salt=b""), c.salt),
    join=_join_salt,
)


def _join_operator(inner: OperatorCommand, account: object) -> Command:
    if inner.access_key != ANONYMOUS:
        raise refuse("operator command")
    owner = AccountId("") if account == "" else account_id(account)
    return replace(inner, access_key=operator_id(owner))


COMMAND_FORMS.declare_wrapper(
    47,
    Version(1, LEVEL_QUOTAS, when=lambda c: operator_account(c.access_key) is not None),
    get_args(OperatorCommand),
    split=lambda c: (replace(c, access_key=ANONYMOUS), operator_account(c.access_key)),
    join=_join_operator,
)

_Encoding = tuple[BlobId, Scheme, tuple[Fragment, ...]]
_ENCODINGS: Final = base_codec(tuple[_Encoding, ...])


def _change_bodies(part: Any, change: Callable[[BlobBody], BlobBody]) -> Any:  # noqa: ANN401
    if name := BODY_FIELDS.get(type(part)):
        return replace(part, **{name: _change_bodies(getattr(part, name), change)})
    if type(part) is tuple:
        return tuple(_change_bodies(item, change) for item in part)
    return change(part) if type(part) is BlobBody else part


def _encodings(write: Command) -> list[_Encoding]:
    return [(body.blob, body.scheme, body.fragments) for body in blob_bodies(write) if body.scheme]


def _has_encodings(write: Command) -> bool:
    if type(write) is PutObject:  # Every PUT runs this, and the general search is slower.
        return type(write.body) is BlobBody and write.body.scheme is not None
    return bool(_encodings(write))


def _join_encodings(inner: Command, item: object) -> Command:
    encodings = list(_ENCODINGS.decode(item))
    by_blob = {blob: (scheme, fragments) for blob, scheme, fragments in encodings}

    def with_fragments(body: BlobBody) -> BlobBody:
        if body.holders:
            return body
        scheme, fragments = by_blob[body.blob]
        return replace(body, scheme=scheme, fragments=fragments)

    joined: Command = _change_bodies(inner, with_fragments)
    if _encodings(joined) != encodings:
        raise refuse("encoded bodies")
    return joined


COMMAND_FORMS.declare_wrapper(
    ENCODED_TAG,
    Version(1, LEVEL_ENCODED_BODIES, when=_has_encodings),
    (PutObject, UploadPart, CopyObject, ImportVersion, Transact),
    split=lambda c: (c, _encodings(c)),  # The inner encoders omit the schemes and fragments.
    join=_join_encodings,
)
COMMAND_FORMS.declare_wrapper(
    126,
    Version(1, LEVEL_ENCODED_BODIES),
    (CopyObject,),
    field="reads_window",
    unset=False,
    split=lambda c: (replace(c, reads_window=False),),
    join=lambda inner: replace(inner, reads_window=True),
)
COMMAND_FORMS.declare_wrapper(
    IF_DELETED_TAG,
    Version(1, LEVEL_ENCODED_BODIES),
    (DeleteObjects,),
    field="if_deleted",
    unset=False,
    split=lambda c: (replace(c, if_deleted=False),),
    join=lambda inner: replace(inner, if_deleted=True),
)

_WriteWithHeaders = PutObject | CopyObject | CreateUpload | ImportVersion


def _redirect_location(write: _WriteWithHeaders) -> str | None:
    return (write if isinstance(write, CopyObject) else write.headers).redirect_location


def _has_redirect(write: Command) -> bool:
    return isinstance(write, _WriteWithHeaders) and _redirect_location(write) is not None


def _with_redirect(write: _WriteWithHeaders, location: str | None) -> Command:
    if isinstance(write, CopyObject):
        return replace(write, redirect_location=location)
    return replace(write, headers=replace(write.headers, redirect_location=location))


COMMAND_FORMS.declare_wrapper(
    98,
    Version(1, LEVEL_TEAMS),
    get_args(_WriteWithHeaders),
    field=_header_fields("redirect_location"),
    split=lambda c: (_with_redirect(c, None), _redirect_location(c)),
    join=lambda inner, location: _with_redirect(inner, text(location)),
)


def _retried_write(data: bytes) -> RetriedWrite:
    write = COMMAND_FORMS.decode(data)
    if not isinstance(write, RetriedWrite):
        raise refuse("idempotent command")
    return write


def _has_encryption(once: Idempotent) -> bool:
    return isinstance(once.write, PutObject | CopyObject) and once.write.encryption is not None


def _restores_or_purges(once: Idempotent) -> bool:
    if isinstance(once.write, CopyObject):
        return once.write.reads_window
    return isinstance(once.write, DeleteObjects) and once.write.if_deleted


def _has_task_options(once: Idempotent) -> bool:
    return isinstance(once.write, (StartRollback, StartFork)) and once.write.options is not None


# All versions have the same fields. Only the outermost tag and version give a command's level.
_IDEMPOTENT_VERSIONS: Final = (
    Version(1, LEVEL_IDEMPOTENT_WRITES),
    Version(2, LEVEL_QUOTAS, when=_has_encryption),
    Version(3, LEVEL_TRANSACTIONS, when=lambda c: isinstance(c.write, Transact)),
    Version(4, LEVEL_SNAPSHOTS, when=lambda c: isinstance(c.write, SnapshotWrite)),
    Version(5, LEVEL_PROTECTION, when=_has_task_options),
    Version(6, LEVEL_ENCODED_BODIES, when=lambda c: bool(_encodings(c)) or _restores_or_purges(c)),
    Version(7, LEVEL_TEAMS, when=lambda c: _has_redirect(c.write)),
)
COMMAND_FORMS.declare(
    IDEMPOTENT_TAG,
    *_IDEMPOTENT_VERSIONS,
    fenced=False,
    computed={"write": Computed(_retried_write, lambda _, c: COMMAND_FORMS.encode(c.write))},
)(Idempotent)
