"""The commands that hold garbage collection for a backup, and that pause and track lifecycle.

Pure.
"""

from typing import Annotated

from msgspec import Struct

from sos.catalog.schema.backups import CompletedBackup, HoldId, LifecyclePause, PauseReason
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.fields import BucketName, Codec, bucket_name
from sos.catalog.schema.footprints import footprint, no_keys


class BeginHold(Struct, frozen=True, kw_only=True):
    """Hold garbage collection from this log index on."""

    hold: HoldId
    lease_s: int


@footprint(no_keys)
class RenewHold(Struct, frozen=True, kw_only=True):
    """Start the lease of a hold again, and narrow the hold to the snapshot at this index."""

    hold: HoldId
    snapshot_index: int | None = None


class EndHold(Struct, frozen=True, kw_only=True):
    """End a hold, and record ``backup`` as the last one.

    The leader expires a hold with ``if_renewals``, so that a renewal which commits first wins.
    """

    hold: HoldId
    backup: CompletedBackup | None = None
    if_renewals: int | None = None


_BucketOrCluster = Annotated[
    str | None, Codec(lambda item: None if item is None else bucket_name(item))
]


class PauseLifecycle(Struct, frozen=True, kw_only=True):
    """Pause the lifecycle rules of a bucket, or of the whole cluster if ``bucket`` is None."""

    bucket: _BucketOrCluster
    pause: LifecyclePause


class ResumeLifecycle(Struct, frozen=True, kw_only=True):
    """End a pause. With ``if_reason``, a pause that has another reason stays."""

    bucket: _BucketOrCluster
    if_reason: PauseReason | None = None


@footprint(no_keys)
class SetLifecycleProgress(Struct, frozen=True, kw_only=True):
    """Store the position of a bucket's lifecycle scan, or with None discard it."""

    bucket: BucketName
    progress: LifecycleProgress | None
