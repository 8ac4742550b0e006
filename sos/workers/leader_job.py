"""The declaration of a job that the leader repeats. See docs/contributing/changing.md."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from sos.base.clock import Clock
from sos.base.key_wrapping import KeyWrapper
from sos.base.metrics import Metrics
from sos.base.values import value
from sos.catalog.schema.feed.changes import FeedEntry
from sos.catalog.schema.feed.notifications import EventSource, NotificationRule
from sos.catalog.store.views import View
from sos.config.model import Config
from sos.link.jobs import Handler, Job
from sos.service.catalog_client import CatalogClient

# Renders the body that a rule sends for an event (``sos.s3.documents.webhook_bodies``).
RenderEvent = Callable[[FeedEntry, EventSource, NotificationRule], dict[str, Any]]


@value()
class JobServices:
    """The components of gateway 0 from which a job's handler is built."""

    access: CatalogClient
    clock: Clock
    master_keys: KeyWrapper
    metrics: Metrics
    render_event: RenderEvent
    pull_mirrors: Callable[[], Awaitable[None]]


@value()
class LeaderJob:
    """When the leader's core starts a job, and how its gateway 0 runs it.

    A change of leader cancels the job, and the new leader starts it at once. So the job must be
    safe to interrupt, and to overlap with its predecessor.
    """

    job: type[Job[Any, Any]]
    # Returns the job to start, if any. It gets the time that a majority of the clocks has passed,
    # or None if that is unknown. It runs on the core's event loop, so it must be quick.
    next_job: Callable[[View, int | None], Job[Any, Any] | None]
    pause_s: Callable[[Config], float]  # From the end of a job to the next call of ``next_job``.
    open_handler: Callable[[JobServices], Handler[Any]]
    failure_event: str  # The name under which the core logs a failure.
