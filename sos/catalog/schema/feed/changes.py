"""The change feed: its events, each bucket's state, and the commands that control it. Pure.

See docs/internals/catalog.md.
"""

from enum import Enum
from typing import Annotated, Final, NamedTuple

from msgspec import Struct

from sos.base.packing import pack, unpack
from sos.catalog.schema.fields import BucketName, Codec, number, refuse
from sos.catalog.schema.footprints import footprint, no_keys
from sos.catalog.schema.model import BucketRecord, BucketSetting, StoredHeaders, VersionNumber
from sos.shared.events import KEEP_MAX_S

KEEP_DEFAULT_S: Final = 7 * 86_400
LISTENER_KEEP_S: Final = 300  # The retention of events that are recorded only for listeners.
LEASE_S: Final = 60  # The leader ends a lease that was not renewed for this long.
LEASE_RENEWAL_S: Final = 20  # A gateway that has a listener renews the lease this often.
TRIM_ROWS_MAX: Final = 500  # The most events that one command deletes.

RECORDING_BITS: Final = 1 << BucketSetting.CHANGES.value | 1 << BucketSetting.NOTIFICATION.value


def is_recording(bucket: BucketRecord) -> bool:
    """Return whether changes to the bucket's objects are stored as events."""
    return bool(bucket.configured & RECORDING_BITS)


class Cause(Enum):
    """The operation that caused an event. Values are stored: never reuse one."""

    PUT = 1
    COPY = 2
    COMPLETE_UPLOAD = 3
    MOVE = 4  # The destination of a move or rename. The source has a DELETE event.
    IMPORT = 5
    DELETE = 6
    EXPIRE = 7
    PUT_TAGS = 8
    DELETE_TAGS = 9
    POST = 10  # A form upload. Below level 22, it is a PUT.


_EVENT_TYPES: Final = {
    Cause.PUT: "created",
    Cause.POST: "created",
    Cause.COPY: "created",
    Cause.COMPLETE_UPLOAD: "created",
    Cause.MOVE: "created",
    Cause.IMPORT: "created",
    Cause.DELETE: "deleted",
    Cause.EXPIRE: "expired",
    Cause.PUT_TAGS: "tagged",
    Cause.DELETE_TAGS: "tagged",
}


def _ordinal(item: object) -> int:
    if (ordinal := number(item)) >> 32:
        raise refuse("ordinal of an event")
    return ordinal


class EventPosition(NamedTuple):
    """The place of an event in its bucket's feed. Positions sort in commit order."""

    number: int  # ``Position.number`` of the command.
    ordinal: Annotated[int, Codec(_ordinal)]  # Counts the events of the command from 0.


class CurrentVersion(Struct, frozen=True):
    """The version that a GET of a key returns."""

    version: VersionNumber | None  # None if the bucket was never versioned.
    etag: str
    size_bytes: int


class Event(Struct, frozen=True, kw_only=True):
    """One change to one version of a key.

    An event adds a version, unless it is permanent or changes tags. A new version replaces an
    older one with the same id, which happens only to the null version.
    """

    cause: Cause
    key: str
    version: VersionNumber | None  # None if the bucket was never versioned.
    etag: str  # Without quotes. A delete marker has "" and size 0.
    size_bytes: int
    time_ms: int  # By the proposer's clock, so times need not ascend.
    is_marker: bool = False  # Whether the version is a delete marker.
    is_permanent: bool = False  # Whether the version was removed for good.
    current: CurrentVersion | None = None  # After the event. None if a GET finds no object.
    access_key: str = ""  # "" for anonymous requests, lifecycle rules and the operator.
    in_transaction: bool = False  # All events of the command then belong to one transaction.
    # The version's headers, unless the version is deleted. They are recorded only in a bucket with
    # an arn:minio: rule.
    headers: StoredHeaders | None = None

    @property
    def event_type(self) -> str:
        """The type in the feed's JSON: created, deleted, expired or tagged."""
        event_type = _EVENT_TYPES[self.cause]
        # An import or a restore also creates delete markers.
        return "deleted" if self.is_marker and event_type == "created" else event_type


class FeedEntry(NamedTuple):
    """An event and its position."""

    position: EventPosition
    event: Event

    @property
    def transaction(self) -> str | None:
        """The id that the events of one transaction or rename share."""
        return f"{self.position.number:016x}" if self.event.in_transaction else None


class FeedSetting(NamedTuple):
    """The document of ``BucketSetting.CHANGES``. It is absent while both fields are 0."""

    keep_s: int = 0  # 0 unless the operator has enabled the feed.
    lease: int = 0  # ``Position.number`` of the last renewal of the listeners' lease, or 0.

    def pack(self) -> bytes | None:
        return pack(tuple(self)) if any(self) else None

    @classmethod
    def unpack(cls, document: bytes | None) -> FeedSetting:
        match None if document is None else unpack(document):
            case [int(keep_s), int(lease)]:
                return cls(keep_s, lease)
        return cls()


class FeedRange(Struct, frozen=True, kw_only=True):
    """Where the gapless events of a bucket begin.

    The row exists while the bucket records, and afterwards until its last event is deleted.
    """

    bucket: str
    floor: EventPosition  # Every change after this position has an event. Older rows are garbage.


def _keep_s(item: object) -> int:
    if (keep_s := number(item)) > KEEP_MAX_S:
        raise refuse("retention")
    return keep_s


class SetFeed(Struct, frozen=True, kw_only=True):
    """Enable the feed or change its retention. A ``keep_s`` of 0 disables the feed."""

    bucket: BucketName
    keep_s: Annotated[int, Codec(_keep_s)]


@footprint(no_keys)
class RenewFeedLease(Struct, frozen=True, kw_only=True):
    """Record the bucket's changes for ``LEASE_S`` from now on. All listeners share one lease."""

    bucket: BucketName


class EndFeedLease(Struct, frozen=True, kw_only=True):
    """End the listeners' lease, if its last renewal is still ``lease``."""

    bucket: BucketName
    lease: int


@footprint(no_keys)
class TrimFeed(Struct, frozen=True, kw_only=True):
    """Expire the events up to ``through``, and delete up to ``TRIM_ROWS_MAX`` expired rows.

    The command names the bucket by its id, because the events outlive a deleted bucket.
    """

    bucket_id: int
    through: EventPosition


FeedCommand = SetFeed | RenewFeedLease | EndFeedLease | TrimFeed
