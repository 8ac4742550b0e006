"""The cluster's totals of bucket snapshots, and its running rollbacks and forks."""

from itertools import islice
from typing import Final

from sos.catalog.rules.history.reads import histories, owning_bucket
from sos.catalog.rules.task_state import running_tasks
from sos.catalog.store.reading.views import View
from sos.status.status_types import HistoryStatus, TaskStatus

_BUCKETS_COUNTED_MAX: Final = 500  # The status is built on Raft's event loop.


def history_status(view: View) -> HistoryStatus:
    """Add up the counters of the buckets that have history."""
    owners = list(islice(histories(view), _BUCKETS_COUNTED_MAX + 1))
    buckets = (owning_bucket(view, owner) for owner in owners[:_BUCKETS_COUNTED_MAX])
    kept = [bucket.history for bucket in buckets if bucket and bucket.history]
    return HistoryStatus(
        snapshots=sum(counters.snapshot_count for counters in kept),
        retained_bytes=sum(counters.retained_bytes for counters in kept),
        is_partial=len(owners) > _BUCKETS_COUNTED_MAX,
        tasks=[
            TaskStatus(
                kind=task.kind.name.lower(),
                state=task.phase.name.lower(),
                bucket=task.bucket,
                done=task.restored + task.deleted,
                total=task.total,
            )
            for task in running_tasks(view)
        ],
    )
