"""The command that changes many keys of a bucket atomically, and its parts. Pure.

``commands`` explains the fields that ``Transact`` shares with other commands.
"""

from typing import Annotated, Any, Final, NamedTuple

from msgspec import Struct

from sos.base.features import LEVEL_TRUSTED_TIME
from sos.base.limits import TRANSACTION_OPERATIONS_MAX
from sos.catalog.schema.fields import (
    NO_HEADERS,
    BucketName,
    Codec,
    Md5,
    ObjectKey,
    Tags,
    items,
    number,
    refuse,
)
from sos.catalog.schema.footprints import Footprint, footprint
from sos.catalog.schema.layout import Layout
from sos.catalog.schema.model import (
    SOURCE_ALWAYS,
    AccessKeyId,
    Body,
    Checksum,
    CopySourceCondition,
    Encryption,
    ObjectRecord,
    StoredHeaders,
)
from sos.catalog.schema.security.encryption import encryption_fields, encryption_from
from sos.shared.since import Since

REQUEST_DIGEST_BYTES_MAX: Final = 32


class SeenVersion(NamedTuple):
    """The current version of a key when reading it was authorized.

    ``commit_index`` is 0 if the key was absent or had a delete marker. Apply returns SOURCE_CHANGED
    if the key differs.
    """

    commit_index: int
    tags: Tags = ()
    acl: str = ""


def seen_version(current: ObjectRecord | None) -> SeenVersion:
    """Return the fencing token for a read of the key that has this current version."""
    if current is None or current.is_marker:
        return SeenVersion(0)
    return SeenVersion(current.commit_index, current.tags, current.acl)


class KeyCondition(NamedTuple):
    """A precondition on the current version of a key, with the semantics of RFC 9110, 13.2.2.

    An absent key or a delete marker fails ``if_match`` and ``if_modified_since_s``, and passes the
    other tests.
    """

    key: ObjectKey
    condition: CopySourceCondition
    seen: SeenVersion | None = None


class PutKey(Struct, frozen=True, kw_only=True):
    """Store ``body`` under ``key``. The ETag is the MD5 in hex. A body of None is empty."""

    key: ObjectKey
    body: Body | None
    md5: Md5
    checksum: Checksum
    headers: StoredHeaders = NO_HEADERS
    encryption: Annotated[Encryption, Codec(encryption_from, encryption_fields)] | None = None
    acl: str = ""
    own_objects_only: bool = False


class CopyKey(Struct, frozen=True, kw_only=True):
    """Make ``key`` share the bytes of the current version of ``source``.

    The new version keeps the ETag, checksum, headers, tags and data key of the source, but not its
    time, ACL or lock. With ``is_move``, the operation also deletes ``source``, and
    ``own_objects_only`` covers both keys.
    """

    key: ObjectKey
    source: ObjectKey
    is_move: bool = False
    source_condition: CopySourceCondition = SOURCE_ALWAYS
    seen: SeenVersion | None = None
    acl: str = ""
    own_objects_only: bool = False


class DeleteKey(Struct, frozen=True, kw_only=True):
    """Remove ``key``, or add a delete marker if the bucket was ever versioned."""

    key: ObjectKey
    own_objects_only: bool = False


@Since(LEVEL_TRUSTED_TIME)
class UndoKey(Struct, frozen=True, kw_only=True):
    """Return ``key`` to its state before ``change``, which must be its last change.

    - ``replaced`` must hold for the version below the current one, unless the history window has
      the change (see ``rules.objects.undo``).
    - ``seen`` is the earlier object on which the operation was authorized.
    - With ``removes_marker``, a deletion is undone by removing its delete marker. Otherwise the
      earlier object becomes a new version, like the destination of a ``CopyKey``.
    """

    key: ObjectKey
    change: int
    replaced: CopySourceCondition
    seen: SeenVersion | None = None
    removes_marker: bool = False
    acl: str = ""
    own_objects_only: bool = False


KeyOperation = PutKey | CopyKey | DeleteKey | UndoKey

# An operation is stored as ``[kind, fields...]``. Never reuse a kind.
_KINDS: Final[dict[int, type]] = {1: PutKey, 2: CopyKey, 3: DeleteKey, 4: UndoKey}
_LAYOUTS: Final = {kind: Layout(cls) for kind, cls in _KINDS.items()}
_ENCODERS: Final = {cls: _LAYOUTS[kind].encoder(1, kind) for kind, cls in _KINDS.items()}


def _operation_from(item: object) -> object:
    kind, *fields = items(item)
    return _KINDS[number(kind)](**_LAYOUTS[kind].decode(fields))


_Operation = Annotated[KeyOperation, Codec(_operation_from, lambda op: _ENCODERS[type(op)](op))]


def _written_pairs(command: Transact) -> Footprint:
    keys = (key for operation in command.operations for key in written_keys(operation))
    return [(command.bucket, key) for key in keys]


@footprint(_written_pairs)
class Transact(Struct, frozen=True, kw_only=True):
    """Perform all ``operations`` at one log position if all ``conditions`` hold, or else none.

    Conditions and sources see the state before the command. The result is ``Transacted``,
    ``TransactionRefused``, or a plain ``Rejection`` that concerns the bucket or the access key, or
    that the proposer can correct.

    ``request_digest`` identifies the client's request. Inside ``Idempotent``, the command gets
    TOKEN_REUSED if the saved result has another digest.
    """

    access_key: AccessKeyId
    bucket: BucketName
    modified_ms: int
    operations: tuple[_Operation, ...]
    conditions: tuple[KeyCondition, ...] = ()
    request_digest: bytes = b""
    access_epoch: int = 0


def check_limits(fields: dict[str, Any]) -> None:
    """Refuse to decode a command that would stall apply or leave a large result."""
    if max(len(fields["operations"]), len(fields["conditions"])) > TRANSACTION_OPERATIONS_MAX:
        raise refuse("number of operations or conditions")
    if len(fields["request_digest"]) > REQUEST_DIGEST_BYTES_MAX:
        raise refuse("request digest")


def written_keys(operation: KeyOperation) -> tuple[str, ...]:
    """Return the keys that an operation writes. A move also writes its source."""
    if isinstance(operation, CopyKey) and operation.is_move:
        return operation.key, operation.source
    return (operation.key,)
