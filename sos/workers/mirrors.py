"""Declares the leader's job for mirrors. Its handler speaks S3, and so is in ``sos.mirror``."""

from __future__ import annotations

from typing import Final

from sos.catalog.schema.mirror_tables import MIRRORS
from sos.link.jobs import Job
from sos.workers.leader_job import LeaderJob


class PullMirrors(Job[None, None], frozen=True):
    """Runs while the cluster has a mirror."""


JOB: Final = LeaderJob(
    job=PullMirrors,
    next_job=lambda view, _: PullMirrors() if view.has_rows(MIRRORS.prefix) else None,
    pause_s=lambda _: 0.0,
    open_handler=lambda services: lambda *_: services.pull_mirrors(),
    failure_event="core.mirrors.stopped",
)
