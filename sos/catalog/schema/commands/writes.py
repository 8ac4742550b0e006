"""The groups of commands that share a treatment, and the command that makes a write idempotent.

Pure.
"""

from typing import Annotated, Final

from msgspec import Struct

from sos.catalog.schema.commands.buckets import (
    CreateBucket,
    DeleteBucket,
    PutBucketSetting,
    SetVersioning,
)
from sos.catalog.schema.commands.imports import ImportVersion, WholeContent
from sos.catalog.schema.commands.objects import (
    CopyObject,
    DeleteObject,
    DeleteObjects,
    NewBytes,
    PutObject,
)
from sos.catalog.schema.commands.uploads import (
    AbortUpload,
    CompleteUpload,
    CreateUpload,
    UploadPart,
)
from sos.catalog.schema.fields import fixed_bytes
from sos.catalog.schema.footprints import changed_keys, footprint
from sos.catalog.schema.model import BlobBody
from sos.catalog.schema.snapshots.bucket_tasks import StartFork, StartRollback
from sos.catalog.schema.snapshots.history import CreateSnapshot, DeleteSnapshot
from sos.catalog.schema.transaction import PutKey, Transact

# The commands that the operator can send on behalf of an account (see ``signers``).
OperatorCommand = (
    CreateBucket
    | DeleteBucket
    | SetVersioning
    | PutBucketSetting
    | DeleteObjects
    | CreateUpload
    | UploadPart
    | AbortUpload
)
# For each command or part of one, the field that holds its bodies or leads to them.
BODY_FIELDS: Final[dict[type, str]] = {
    PutObject: "body",
    UploadPart: "body",
    CopyObject: "new",
    NewBytes: "body",
    ImportVersion: "whole",
    WholeContent: "body",
    Transact: "operations",
    PutKey: "body",
}


def blob_bodies(part: object) -> list[BlobBody]:
    """Return the bodies in a command, or in a part of one, that are not inline."""
    if name := BODY_FIELDS.get(type(part)):
        return blob_bodies(getattr(part, name))
    if type(part) is Idempotent:
        return blob_bodies(part.write)
    if type(part) is tuple:
        return [body for item in part for body in blob_bodies(item)]
    return [part] if type(part) is BlobBody else []


FINGERPRINT_BYTES: Final = 32
ConditionalWrite = PutObject | CopyObject | DeleteObject | DeleteObjects | CompleteUpload | Transact
SnapshotWrite = CreateSnapshot | DeleteSnapshot | StartRollback | StartFork
# The commands that ``Idempotent`` can enclose.
RetriedWrite = ConditionalWrite | SnapshotWrite


@footprint(lambda command: changed_keys(command.write))
class Idempotent(Struct, frozen=True, kw_only=True):
    """A write that takes effect at most once among all commands with the same ``fingerprint``."""

    fingerprint: Annotated[bytes, fixed_bytes(FINGERPRINT_BYTES)]
    now_ms: int
    write: RetriedWrite
