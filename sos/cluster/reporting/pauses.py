"""What the pauses of lifecycle rules hold back, for the status."""

from typing import Final

from msgspec import Struct

from sos.catalog.rules.buckets.lifecycle import is_idle_pause
from sos.catalog.rules.history.schedules import expires_history
from sos.catalog.schema.backups import LifecyclePause
from sos.catalog.schema.tables import LIFECYCLE_PAUSES, WHOLE_CLUSTER
from sos.catalog.store.reading.views import View

_BUCKETS_COUNTED_MAX: Final = 500  # The status is built on Raft's event loop.


class ClusterPause(Struct, frozen=True):
    """The pause of the whole cluster. See ``ClusterStatus``."""

    is_set: bool = False
    is_idle: bool = False
    holds_history: bool = False


def cluster_pause(view: View) -> ClusterPause:
    """Describe the cluster's pause. With too many buckets to look at, it never counts as idle."""
    if (pause := view.get(LIFECYCLE_PAUSES, WHOLE_CLUSTER)) is None:
        return ClusterPause()
    buckets = view.buckets(limit=_BUCKETS_COUNTED_MAX + 1)
    return ClusterPause(
        is_set=True,
        is_idle=len(buckets) <= _BUCKETS_COUNTED_MAX and is_idle_pause(pause, buckets),
        holds_history=any(expires_history(view, bucket) for bucket in buckets),
    )


def is_bucket_pause_idle(view: View, name: str, pause: LifecyclePause) -> bool:
    bucket = view.bucket(name)
    return is_idle_pause(pause, [bucket] if bucket else [])


def count_paused_buckets(view: View) -> int:
    """Count the buckets that have a pause of their own which is not idle."""
    paused = view.paused_buckets(limit=_BUCKETS_COUNTED_MAX)
    # A later bucket may have rules, so a full page is reported as it is.
    if len(paused) == _BUCKETS_COUNTED_MAX:
        return len(paused)
    return sum(not is_bucket_pause_idle(view, name, pause) for name, pause in paused)
