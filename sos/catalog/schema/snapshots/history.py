"""The commands and records of bucket snapshots and history windows. Pure.

The state of a bucket *at a number* includes every command up to that ``Position.number``.
"""

from enum import Enum
from typing import Annotated, Final, NamedTuple

from msgspec import Struct

from sos.base.features import LEVEL_TRUSTED_TIME
from sos.base.names.snapshot_names import alias_of, is_snapshot_name
from sos.catalog.schema.fields import BucketName, Codec, Tags, refuse, text
from sos.catalog.schema.footprints import footprint, no_keys
from sos.catalog.schema.model import AccessKeyId
from sos.shared.since import Since

SNAPSHOTS_MAX: Final = 10_000  # In one bucket.
TRIM_ROWS_MAX: Final = 256  # The before-images or time marks that one command examines.


def _snapshot_name(item: object) -> str:
    name = text(item)
    if not is_snapshot_name(name):
        raise refuse("snapshot name")
    return name


SnapshotName = Annotated[str, Codec(_snapshot_name)]


class ReleaseState(Enum):
    """Whether a snapshot was the pin of a website configuration that has been replaced."""

    NONE = 0
    EARLIER = 1
    KEPT = 2  # The website was deleted, and none was created since. A bucket has at most one.


class BucketSnapshot(Struct, frozen=True, kw_only=True):
    """A name for the state of a bucket at ``number``."""

    bucket: str
    name: str
    number: int
    time_ms: int  # The time of that state. It precedes ``created_ms`` if it came from the window.
    created_ms: int
    creator: str = ""  # The id of an access key, if one signed the request.
    owner: str = ""  # The feature that manages the snapshot, such as a schedule. Empty for a user.
    release: ReleaseState = ReleaseState.NONE

    @property
    def alias(self) -> str:
        """The bucket name under which S3 clients read the snapshot."""
        return alias_of(self.bucket, self.name)


class ImageSpan(NamedTuple):
    """A before-image shows ``key`` at the numbers from ``since`` up to, but not at, ``until``."""

    key: str
    since: int
    until: int


class KeyHistory(NamedTuple):
    """The numbers of a key's before-images. Both are 0 for a key that has none."""

    newest: int = 0  # ``ImageSpan.until`` of the newest.
    # The key has no version in any kept state before this number. It is 0 if the key's first
    # before-image is a version, or was written below ``LEVEL_SAFE_DEFAULTS``.
    created: int = 0


class LogBlock(Struct, frozen=True, kw_only=True):
    """Summarizes the rows of ``history_log`` from the number ``start`` through ``end``.

    The *block's keys* are those whose ``KeyHistory.created`` is in that range.
    """

    start: int
    end: int
    row_count: int  # The rows that are not trimmed yet.
    oldest: int  # The least ``ImageSpan.since``, apart from the creations of the block's keys.
    existing: int  # How many of the block's keys have an object now.
    last_deletion: int = 0  # The number at which one of the block's keys last lost its object.


class TimeMark(Struct, frozen=True):
    """At the start of the second ``time_s``, the bucket was in the state at ``number``."""

    opened: int  # ``Window.opened`` of the window that wrote the mark.
    time_s: int
    number: int
    # During the rollback of a prefix, ``number`` lacks the writes to other keys since this time.
    frozen_ms: int | None = None
    # The clock was wrong, so the times of the changes between this second and ``time_s`` are
    # unknown.
    unknown_since_s: Annotated[int | None, Since(LEVEL_TRUSTED_TIME)] = None


class LastTags(NamedTuple):
    """The tags that the object in a before-image was given afterwards."""

    tags: Tags


class TrimRange(Struct, frozen=True):
    """The before-images after ``start`` and through ``end``, which may no longer be needed."""

    start: int
    end: int
    cursor: bytes = b""


class HistoryOwner(Struct, frozen=True):
    """A bucket that has history rows. It may have been deleted since."""

    bucket_id: int
    bucket: str


class CreateSnapshot(Struct, frozen=True, kw_only=True):
    """Name the bucket's current state, or its state at the start of the second of ``at_ms``."""

    access_key: AccessKeyId
    bucket: BucketName
    name: SnapshotName
    now_ms: int
    at_ms: int | None = None
    access_epoch: int = 0


class DeleteSnapshot(Struct, frozen=True, kw_only=True):
    """Delete a snapshot. ``TrimHistory`` then releases what only this snapshot kept."""

    access_key: AccessKeyId
    bucket: BucketName
    name: SnapshotName
    access_epoch: int = 0


class SetHistoryWindow(Struct, frozen=True, kw_only=True):
    """Keep every state of the bucket for ``keep_s`` seconds. 0 discards the window."""

    access_key: AccessKeyId
    bucket: BucketName
    keep_s: int
    now_ms: int
    access_epoch: int = 0


@footprint(no_keys)
class TrimHistory(Struct, frozen=True, kw_only=True):
    """Take one bounded step in deleting the history that no snapshot or window needs."""

    bucket_id: int
    now_ms: int


@Since(LEVEL_TRUSTED_TIME)
class RepairMarks(Struct, frozen=True, kw_only=True):
    """Take one bounded step in replacing the time marks that lie in the future."""

    bucket_id: int
    now_ms: int


HistoryCommand = CreateSnapshot | DeleteSnapshot | SetHistoryWindow | TrimHistory | RepairMarks
