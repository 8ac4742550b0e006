"""The commands that hold garbage collection for a backup, and that pause and track lifecycle.

Pure.
"""

from typing import Annotated

from sos.base.values import value
from sos.catalog.schema.backups import CompletedBackup, HoldId, LifecyclePause, PauseReason
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.fields import BucketName, Codec, bucket_name


@value()
class BeginHold:
    """Hold garbage collection from this log index on."""

    hold: HoldId
    lease_s: int


@value()
class RenewHold:
    """Start the lease of a hold again, and narrow the hold to the snapshot at this index."""

    hold: HoldId
    snapshot_index: int | None = None


@value()
class EndHold:
    """End a hold, and record ``backup`` as the last one.

    The leader expires a hold with ``if_renewals``, so that a renewal which commits first wins.
    """

    hold: HoldId
    backup: CompletedBackup | None = None
    if_renewals: int | None = None


_BucketOrCluster = Annotated[
    str | None, Codec(lambda item: None if item is None else bucket_name(item))
]


@value()
class PauseLifecycle:
    """Pause the lifecycle rules of a bucket, or of the whole cluster if ``bucket`` is None."""

    bucket: _BucketOrCluster
    pause: LifecyclePause


@value()
class ResumeLifecycle:
    """End a pause. With ``if_reason``, a pause that has another reason stays."""

    bucket: _BucketOrCluster
    if_reason: PauseReason | None = None


@value()
class SetLifecycleProgress:
    """Store the position of a bucket's lifecycle scan, or with None discard it."""

    bucket: BucketName
    progress: LifecycleProgress | None
