"""The records and commands of the cluster that holds a mirror (docs/internals/catalog.md). Pure."""

from copy import replace
from typing import Annotated, Final

from msgspec import Struct

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.features import LEVEL_TRUSTED_TIME
from sos.base.text.redaction import repr_without
from sos.catalog.schema.buckets.bucket_aspects import documents_level
from sos.catalog.schema.fields import BucketName, ObjectKey, Tags, fixed_bytes
from sos.catalog.schema.footprints import footprint, no_keys
from sos.catalog.schema.model import (
    BucketSetting,
    Checksum,
    ObjectLock,
    Quota,
    StoredHeaders,
    Versioning,
)
from sos.catalog.schema.results import Rejection
from sos.shared.mirrors import ALL_BUCKETS
from sos.shared.origins import ORIGIN_BYTES
from sos.shared.since import Since, StoredEnum

MIRRORS_MAX: Final = 1000
STAGED_MAX: Final = 256  # The keys that one command stages or sweeps.
HISTORY_DEFAULT_S: Final = 86_400
HISTORY_STOPPED_S: Final = 30 * 86_400
# The source's rights count as current if they were read within this time of the last contact.
RIGHTS_LAG_MS_MAX: Final = 300_000
ROUND_OWNER: Final = "round"  # Owns the snapshot that readers see while a task applies a round.
STAGING_PREFIX: Final = "~/"
# Among a state's settings, this one holds the encoded ``Description``. It is never applied.
_DESCRIPTION: Final = BucketSetting.CHANGES


def staging_name(bucket: str, round_id: int) -> str:
    """Return the name of the hidden bucket that collects a round."""
    return f"{STAGING_PREFIX}{round_id:x}/{bucket}"


def is_staging(name: str) -> bool:
    return name.startswith(STAGING_PREFIX)


def destination_of(name: str) -> str:
    """Return the bucket for which the objects of the bucket ``name`` are meant."""
    return name.split("/", 2)[-1] if is_staging(name) else name


class MirrorAccess(StoredEnum):
    """What controls the access to a mirror. The value is stored."""

    SOURCE = 1  # The source's Denies, and the settings that were put on the mirror.
    OWN = 2  # Only the bucket's own settings.


class MirrorSource(Struct, frozen=True, kw_only=True):
    """How to reach the source. ``secret`` has the key id "" while there is no master key."""

    url: str
    access_key: str
    secret: WrappedKey
    ca: bytes = b""  # PEM certificates that replace the system's.
    bandwidth_bytes_per_s: int = 0  # 0 means no limit.

    __repr__ = repr_without("secret")


class SourceState(Struct, frozen=True, kw_only=True):
    """A snapshot of the source's bucket, and the bucket's settings at that time."""

    lineage: bytes
    position: int  # The snapshot's number.
    time_ms: int  # By the source's clock.
    seen_ms: int = 0  # By the target's clock, a time at which this state was current.
    versioning: Versioning = Versioning.NEVER
    settings: tuple[tuple[BucketSetting, bytes], ...] = ()
    revision: int = 0  # ``MirrorRecord.revision`` before the source was asked for this state.

    @property
    def documents(self) -> dict[BucketSetting, bytes]:
        return {setting: data for setting, data in self.settings if setting is not _DESCRIPTION}

    @property
    def description(self) -> bytes | None:
        """The encoded ``Description``, or None in a state that release 0.6.0 stored."""
        return dict(self.settings).get(_DESCRIPTION)

    def with_description(self, description: bytes) -> SourceState:
        return replace(self, settings=(*self.documents.items(), (_DESCRIPTION, description)))

    @classmethod
    def of_discovery(cls, discovery: bytes, revision: int) -> SourceState:
        """Return the base that stores ``MirrorRecord.discovery``. It describes no snapshot."""
        return cls(lineage=discovery, position=0, time_ms=0, revision=revision)

    def is_same_snapshot(self, other: SourceState) -> bool:
        return (self.lineage, self.position) == (other.lineage, other.position)


class MirrorRound(Struct, frozen=True, kw_only=True):
    """The unfinished transfer of ``state``."""

    round_id: int  # ``Position.number`` of its start, which is also its staging bucket's id.
    state: SourceState
    is_full: bool  # Whether it compares all keys instead of reading a diff.
    cursor: bytes = b""  # Everything before it is staged.
    refusal: Rejection | None = None  # Why the last task did not apply it.


class MirrorRecord(Struct, frozen=True, kw_only=True):
    """A mirror, or the record ``ALL_BUCKETS``."""

    bucket: str
    mirror_id: int  # ``Position.number`` of its creation.
    source: MirrorSource
    created_ms: int
    is_paused: bool = False
    is_from_all: bool = False
    adopted_snapshot: str = ""  # Holds what the bucket had before it became a mirror.
    base: SourceState | None = None  # What readers see. None until the first round has ended.
    round: MirrorRound | None = None
    revision: int = 0  # Counts the ``ChangeMirror`` commands.
    finding: str = ""  # The code of the problem that blocks the mirror, or "".
    detail: str = ""
    is_stopped: bool = False  # Whether the finding needs an operator.
    excluded: tuple[str, ...] = ()  # In ``ALL_BUCKETS``, the promoted and removed mirrors.
    # None for a mirror from before level 15, which behaves like ``OWN``.
    access: MirrorAccess | None = None
    # The access settings that ``SOURCE`` has set aside. Only their Denies apply.
    former_access: tuple[tuple[BucketSetting, bytes], ...] = ()
    # A time at which the source answered, by the target's clock, or 0 if none was recorded. It is
    # updated with each new state, and once more when the rights become outdated.
    contact_ms: Annotated[int, Since(LEVEL_TRUSTED_TIME)] = 0
    # The ``revision`` at which the last pause ended.
    resumed_revision: Annotated[int, Since(LEVEL_TRUSTED_TIME)] = 0

    @property
    def was_paused(self) -> bool:
        """Whether the mirror is paused, or has received no state since a pause."""
        newest = self.states[-1].revision if self.states else 0
        return self.is_paused or newest < self.resumed_revision

    @property
    def has_outdated_rights(self) -> bool:
        """Whether the source still answered, as in a long round, but sent no newer state."""
        return self.contact_ms > 0 and self.predates(self.contact_ms)

    def predates(self, time_ms: int) -> bool:
        """Return whether the newest state is too old to describe the source at ``time_ms``.

        A state from well after ``time_ms`` also counts, because the clock has then gone back.
        """
        return bool(self.states) and abs(time_ms - self.states[-1].seen_ms) > RIGHTS_LAG_MS_MAX

    def without_finding(self) -> MirrorRecord:
        return replace(self, finding="", detail="", is_stopped=False)

    @property
    def discovery(self) -> bytes:
        """The encoded list of the buckets that ``ALL_BUCKETS`` skips, or b"" before it is known."""
        return self.base.lineage if self.base and self.bucket == ALL_BUCKETS else b""

    @property
    def settings(self) -> dict[BucketSetting, bytes]:
        """The source's settings, which await a promotion."""
        return self.base.documents if self.base else {}

    @property
    def states(self) -> list[SourceState]:
        """The base and the open round's state, as far as they exist."""
        return [state for state in (self.base, self.round.state if self.round else None) if state]

    @property
    def has_source_policy(self) -> bool:
        return any(BucketSetting.POLICY in state.documents for state in self.states)

    @property
    def staging(self) -> str:
        """The name of the open round's staging bucket, or ""."""
        return "" if self.round is None else staging_name(self.bucket, self.round.round_id)


class AddMirror(Struct, frozen=True, kw_only=True):
    """Create a mirror and its bucket. Without ``source``, it takes that of ``ALL_BUCKETS``."""

    bucket: BucketName
    source: MirrorSource | None
    now_ms: int
    adopts: bool = False  # Whether the bucket may exist.
    access: MirrorAccess | None = None


class ChangeMirror(Struct, frozen=True, kw_only=True):
    """Pause or resume a mirror, or change how it reaches its source. None keeps a value."""

    bucket: BucketName
    source: MirrorSource | None = None
    is_paused: bool | None = None
    access: MirrorAccess | None = None


class Handover(Struct, frozen=True, kw_only=True):
    """What changes in a bucket when its mirror ends. Each default keeps what the bucket has."""

    basis: bytes  # From ``basis_of``. Apply rejects a handover that was planned for another state.
    settings: tuple[tuple[BucketSetting, bytes | None], ...] = ()  # None removes a setting.
    versioning: Versioning = Versioning.NEVER
    quota: Quota | None = None
    pauses_lifecycle: bool = False
    # Digests of the source's Denies that the bucket takes. The source gets them on the way back.
    inherited_denies: tuple[bytes, ...] = ()

    def content_level(self) -> int:
        return documents_level(self.settings)


class EndMirror(Struct, frozen=True, kw_only=True):
    """Make the bucket writable. A promotion without ``handover`` is one of level 14."""

    bucket: BucketName
    promotes: bool = False
    handover: Handover | None = None
    now_ms: int = 0


class ReportMirror(Struct, frozen=True, kw_only=True):
    """Set or clear the finding, and refresh the times and settings of an unchanged base."""

    bucket: BucketName
    mirror_id: int
    base: SourceState | None = None
    finding: str = ""
    detail: str = ""
    is_stopped: bool = False


@Since(LEVEL_TRUSTED_TIME)
@footprint(no_keys)
class RecordMirrorContact(Struct, frozen=True, kw_only=True):
    """Store ``MirrorRecord.contact_ms``."""

    bucket: BucketName
    mirror_id: int
    contact_ms: int


class BeginRound(Struct, frozen=True, kw_only=True):
    """Open a round in place of any other. ``follows`` is the position of the base, if any."""

    bucket: BucketName
    mirror_id: int
    follows: int | None
    state: SourceState
    is_full: bool = False


class SharedObject(Struct, frozen=True, kw_only=True):
    """An object whose body the target has: under ``identity``, or in the key's current version."""

    key: ObjectKey
    identity: Annotated[bytes, fixed_bytes(ORIGIN_BYTES)]
    modified_ms: int
    etag: str
    headers: StoredHeaders
    tags: Tags = ()
    lock: ObjectLock | None = None
    checksum: Checksum | None = None  # A copy can have another algorithm. None keeps the body's.
    keeps_body: bool = False


class StageChanges(Struct, frozen=True, kw_only=True):
    """Stage the changes that need no bytes, and store the round's cursor unless it is None."""

    bucket: BucketName
    round_id: int
    deleted: tuple[ObjectKey, ...] = ()
    shared: tuple[SharedObject, ...] = ()
    cursor: bytes | None = None


class CommitRound(Struct, frozen=True, kw_only=True):
    """Apply a completely staged round: at once if it is small, or else by a task."""

    bucket: BucketName
    round_id: int
    now_ms: int


class SweepMirror(Struct, frozen=True, kw_only=True):
    """Take one bounded step in deleting what ended rounds and mirrors have left."""

    now_ms: int


MirrorCommand = (
    AddMirror
    | ChangeMirror
    | EndMirror
    | ReportMirror
    | RecordMirrorContact
    | BeginRound
    | StageChanges
    | CommitRound
    | SweepMirror
)
