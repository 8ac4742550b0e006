"""The jobs that the leader repeats. ``jobs`` registers their handlers."""

from typing import Final

from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.store.listing.changes import list_deliveries
from sos.cluster.schedulers.leader_jobs import LeaderJob
from sos.link.jobs import Job
from sos.workers.lifecycle import ExpireDue
from sos.workers.webhooks.delivery import DeliverEvents

# Lifecycle rules are evaluated once in this many GC periods, which is hourly by default. So a new
# rule takes effect within an hour, and so does an expiration that falls due at midnight.
_GC_PERIODS_PER_SCAN: Final = 60


class PullMirrors(Job[None, None], frozen=True):
    """Runs while the cluster has a mirror."""


LIFECYCLE_JOB: Final = LeaderJob(
    next_job=lambda _, now_ms: None if now_ms is None else ExpireDue(now_ms),
    pause_s=lambda config: config.test.sweep_period_s * _GC_PERIODS_PER_SCAN,
    failure_event="core.expiry.later",
)
LEADER_JOBS: Final = (
    LIFECYCLE_JOB,
    LeaderJob(
        next_job=lambda view, _: DeliverEvents() if list_deliveries(view, limit=1) else None,
        pause_s=lambda _: 0.0,
        failure_event="core.delivery.stopped",
    ),
    LeaderJob(
        next_job=lambda view, _: PullMirrors() if view.has_rows(MIRRORS.prefix) else None,
        pause_s=lambda _: 0.0,
        failure_event="core.mirrors.stopped",
    ),
)
