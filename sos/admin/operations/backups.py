"""Operations of a backup, a restore and an import: GC holds, lifecycle pauses, bulk sessions."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from sos.admin.messages import HOLD_LEASE_S
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Audit, Changed, Empty, NoArguments, Operation, Page
from sos.admin.operations.resources import PUT_LIFECYCLE, Lookup, OnBuckets
from sos.base.names.admin_actions import Admin
from sos.base.text.validation import text_form

_HoldId = Annotated[
    str, text_form("[0-9a-f]{32}", "32 hexadecimal digits", description="The id of the hold.")
]
_Number = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
_Bucket = Annotated[
    Annotated[str, Meta(min_length=1, max_length=63)] | None,
    Meta(description="The name of the bucket, or null for the whole cluster."),
]
_Reason = Literal["operator", "restore", "import"]


class NewHold(Struct, frozen=True, forbid_unknown_fields=True):
    lease_s: Annotated[
        int, Meta(ge=1, le=3600, description="How long the hold lasts without a renewal.")
    ] = HOLD_LEASE_S


class ExistingHold(Struct, frozen=True, forbid_unknown_fields=True):
    hold: _HoldId


class HeldSnapshot(Struct, frozen=True, forbid_unknown_fields=True):
    hold: _HoldId
    index: Annotated[_Number, Meta(description="The log index of the snapshot.")]


class FinishedBackup(Struct, frozen=True, forbid_unknown_fields=True):
    hold: _HoldId
    index: Annotated[_Number, Meta(description="The log index of the backup.")]
    size_bytes: Annotated[_Number, Meta(description="The size of the data in the backup.")]


class Pause(Struct, frozen=True, forbid_unknown_fields=True):
    bucket: _Bucket = None
    reason: Annotated[_Reason, Meta(description="What pauses the rules.")] = "operator"


class Resumption(Struct, frozen=True, forbid_unknown_fields=True):
    bucket: _Bucket = None
    reason: Annotated[_Reason | None, Meta(description="End only a pause with this reason.")] = None


class PauseRow(Struct, frozen=True, kw_only=True):
    """A pause of lifecycle rules. ``name`` is the bucket, or empty for the whole cluster."""

    name: str
    reason: str
    since: str
    is_idle: bool = False  # SOS set the pause as a precaution, and there is no rule to pause.


class HoldRow(Struct, frozen=True, kw_only=True):
    """A hold on garbage collection."""

    hold: str
    index: int
    lease_s: int


class Pauses(Struct, frozen=True):
    cluster: PauseRow | None
    buckets: list[PauseRow]


class Session(Struct, frozen=True):
    protocol: str


BEGIN_HOLD = Operation(
    "POST",
    "/backup/begin",
    body=NewHold,
    reply=HoldRow,
    errors=(Code.CONFLICT,),
    audit=Audit("backup.begin", result=("hold", "index")),
)
RENEW_HOLD = Operation(
    "POST",
    "/backup/renew",
    body=ExistingHold,
    reply=Empty,
    errors=(Code.NOT_FOUND,),
    audit=Audit("backup.renew", arguments=("hold",), is_polled=True),
)
NARROW_HOLD = Operation(
    "POST",
    "/backup/narrow",
    body=HeldSnapshot,
    reply=Empty,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    audit=Audit("backup.narrow", arguments=HeldSnapshot.__struct_fields__),
)
RELEASE_HOLD = Operation(
    "POST",
    "/backup/abort",
    body=ExistingHold,
    reply=Empty,
    audit=Audit("backup.abort", arguments=("hold",)),
)
COMPLETE_BACKUP = Operation(
    "POST",
    "/backup/end",
    body=FinishedBackup,
    reply=Empty,
    audit=Audit("backup.end", arguments=FinishedBackup.__struct_fields__),
)
LIST_PAUSES = Operation(
    "GET",
    "/lifecycle",
    body=Page,
    reply=Pauses,
    needs=Admin.BUCKETS,
    audit=Audit("lifecycle.status", is_polled=True),
)
PAUSE_LIFECYCLE = Operation(
    "POST",
    "/lifecycle/pause",
    body=Pause,
    reply=Changed,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.BUCKET_OR_ALL, PUT_LIFECYCLE),
    audit=Audit("lifecycle.pause", arguments=("bucket", "reason"), result=("changed",)),
    always_sends=("bucket", "reason"),
)
RESUME_LIFECYCLE = Operation(
    "POST",
    "/lifecycle/resume",
    body=Resumption,
    reply=Changed,
    errors=(Code.NOT_FOUND, Code.CONFLICT),
    needs=Admin.BUCKETS,
    resource=OnBuckets(Lookup.BUCKET_OR_ALL, PUT_LIFECYCLE),
    audit=Audit("lifecycle.resume", arguments=("bucket", "reason"), result=("changed",)),
    always_sends=("bucket",),
)
OPEN_SESSION = Operation(
    "POST", "/bulk/session", body=NoArguments, reply=Session, audit=Audit("bulk.session")
)
