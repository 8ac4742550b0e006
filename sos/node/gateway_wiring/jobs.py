"""Builds the background workers of gateway 0 and dispatches the jobs that the core sends."""

import asyncio
import traceback
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

from sos.base.limits import INVENTORY_PERIOD_S_MAX, SCRUB_PARALLEL
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.telemetry import log
from sos.base.timing.ticks import until_tick_s
from sos.blob.disks.checker import AllDisksChecker
from sos.blob.rate_limit import TokenBucket, resync_throttle
from sos.blob.store.disk_threads import DiskThreads
from sos.blob.store.verify import ReplicaChecker
from sos.cluster.bootstrap.quarantine import has_only_copy
from sos.cluster.monitors.blob_probes import ProbeBlobPort
from sos.config.disk_sizes import disk_sizes
from sos.link.jobs import JobHandlers
from sos.node.gateway_wiring.components import Gateway, memory_sizes
from sos.node.gateway_wiring.leader_jobs import PullMirrors
from sos.node.supervision.disk_errors import SCRUB_NAME
from sos.s3.documents.webhook_bodies import webhook_body
from sos.s3.protocol.version_ids import version_id
from sos.service.buckets.erasure_exemption import MarkBlobs, mark_blobs
from sos.service.services import Services
from sos.workers.disk_moves import DiskMover, MoveBlobs
from sos.workers.gc import GarbageCollector
from sos.workers.inventory.sizes import SampleSizes
from sos.workers.lifecycle import ExpireDue, LifecycleScan
from sos.workers.repair.messages import ResyncMember, WatchReplicas
from sos.workers.repair.resync import Resync
from sos.workers.repair.survey import Surveyor
from sos.workers.replicas.census import TakeCensus
from sos.workers.resync.inline_repair import restore_inline_bodies
from sos.workers.resync.snapshot_transfer import FetchSnapshot, SnapshotFetcher
from sos.workers.scrub.state import ScrubStateFile
from sos.workers.scrub.worker import Scrub, ScrubForever, ScrubNow
from sos.workers.webhooks.delivery import DeliverEvents, WebhookDelivery

_IDLE_CHECK_S: Final = 0.5
_RESTART_DELAY_S: Final = 5.0  # The pause before a failed background task is restarted.


def open_jobs(
    gateway: Gateway, stack: AsyncExitStack, metrics: Metrics, serving: asyncio.Future[Services]
) -> None:
    """Start the work that only one gateway per node does, such as resync, scrub and GC.

    ``serving`` gets its result once the gateway serves requests.
    """
    catalog = Path(gateway.config.node.data) / "catalog"
    fetcher = SnapshotFetcher(
        catalog,
        floor_bytes=disk_sizes(gateway.config).floor,
        members=gateway.members,
        peers=gateway.peers,
        ids=gateway.platform.ids,
        verify=gateway.platform.verify_copy,
        on_fatal=gateway.platform.die,
    )
    collector = GarbageCollector(
        access=gateway.access,
        members=gateway.members,
        files=gateway.files,
        clock=gateway.clock,
        unlink_delay_s=gateway.config.test.unlink_delay_s,
        sweep_period_s=gateway.config.test.sweep_period_s,
        remove_unread=gateway.snapshots.remove_unread,
        has_only_copy=lambda: has_only_copy(gateway.platform.disk, gateway.config.node.data),
    )

    scrub = _open_scrub(gateway, stack)
    rate = TokenBucket(gateway.clock, gateway.config.node.resync_bytes_s)
    mover = DiskMover(
        gateway.files,
        throttle=resync_throttle(rate, gateway.files.is_behind),
        on_lost=gateway.notices.lost,
    )
    lifecycle = LifecycleScan(gateway.access, gateway.clock)
    mandatory: set[str] = set()
    if wanted := gateway.config.provisioning:
        mandatory = {webhook.name for webhook in wanted.webhooks if webhook.is_mandatory}
        mandatory.update(wanted.kept_webhooks)  # Their invalid variables may include MANDATORY.
    delivery = WebhookDelivery(
        gateway.access,
        clock=gateway.clock,
        master_keys=gateway.master_keys,
        metrics=metrics,
        render_event=webhook_body,
        skips_unroutable=lambda name: gateway.config.s3.compat == "minio" and name not in mandatory,
    )

    handlers = JobHandlers()
    handlers.register(ProbeBlobPort, lambda job, _: job.run(gateway.peers, gateway.members))
    handlers.register(ScrubForever, lambda _, report: scrub.run_rate_limited(report))
    handlers.register(ScrubNow, lambda _, report: scrub.run_now(report))
    handlers.register(MarkBlobs, lambda job, _: mark_blobs(gateway.access, job))
    handlers.register(TakeCensus, lambda job, _: job.run(gateway.access))
    handlers.register(WatchReplicas, Surveyor(gateway.access, gateway.orders, gateway.clock).run)
    handlers.register(ResyncMember, Resync(gateway.access, gateway.orders, metrics).run)
    handlers.register(SampleSizes, lambda *_: gateway.inventory.has_right_sizes())
    handlers.register(MoveBlobs, mover.step)
    handlers.register(FetchSnapshot, lambda job, report: fetcher.fetch(job.peer, report))
    handlers.register(ExpireDue, lambda job, _: job.run(gateway.access, lifecycle))
    handlers.register(DeliverEvents, delivery.run)
    handlers.register(PullMirrors, lambda *_: _pull_mirrors(gateway, serving))

    gateway.link.on_job(handlers.run)
    stack.push_async_callback(gateway.link.end_jobs)
    may_sleep = gateway.config.node.let_disks_sleep
    period_s = INVENTORY_PERIOD_S_MAX if may_sleep else gateway.config.test.compare_period_s
    for work in (
        collector.run,
        lambda: gateway.inventory.run_routinely(collector, period_s),
        lambda: gateway.dropped.run(collector.poll_interval_s),
        lambda: restore_inline_bodies(gateway.access, catalog),
    ):
        run_in_background(partial(_after_migration, gateway, work), stack)
    run_in_background(lambda: check_idle_forever(gateway), stack)


async def _after_migration(gateway: Gateway, work: Callable[[], Awaitable[object]]) -> None:
    await gateway.link.wait_migrated()
    await work()


async def check_idle_forever(gateway: Gateway) -> None:
    """Keep a gateway's reads from writing to the lock file of an idle catalog."""
    while True:
        await asyncio.sleep(until_tick_s(_IDLE_CHECK_S))
        gateway.reader.check_idle()


async def _pull_mirrors(gateway: Gateway, serving: asyncio.Future[Services]) -> None:
    services = await asyncio.shield(serving)
    upload_bytes = memory_sizes(gateway.config).uploads

    def load() -> Callable[[], Awaitable[None]]:
        from sos.mirror.job import pull_mirrors  # Only mirrors need aiohttp.
        from sos.mirror.link import Target

        return lambda: pull_mirrors(
            Target(services, gateway.master_keys, gateway.clock, upload_bytes)
        )

    pull = await asyncio.to_thread(load)  # The import would stall the event loop.
    await pull()


def _open_scrub(gateway: Gateway, stack: AsyncExitStack) -> Scrub:
    blobs = Path(gateway.config.node.data) / "blobs"
    # The extra thread rechecks repaired replicas during a manual pass.
    threads = DiskThreads(count=SCRUB_PARALLEL + 1, name="scrub", on_fatal=gateway.platform.die)
    stack.callback(threads.close)
    return Scrub(
        access=gateway.access,
        members=gateway.members,
        files=gateway.files,
        checker=AllDisksChecker(
            ReplicaChecker(str(blobs), threads, disk=gateway.platform.disk), gateway.files
        ),
        on_lost=gateway.notices.lost,
        pull=gateway.puller.pull,
        scan_catalog=lambda: gateway.platform.scan_catalog(blobs.with_name("catalog")),
        self_id=gateway.self_id,
        clock=gateway.clock,
        bytes_s=gateway.config.node.scrub_bytes_s,
        budget=gateway.disk_budget,
        memory=ScrubStateFile(blobs / SCRUB_NAME, gateway.self_id),
        version_id=version_id,
    )


def run_in_background(work: Callable[[], Awaitable[object]], stack: AsyncExitStack) -> None:
    """Run ``work`` until it returns or ``stack`` closes.

    It is restarted after an error, because a dead background task could go unnoticed for months.
    """

    async def supervise() -> None:
        while True:
            # ``work`` runs in its own task, so that an error during cancellation causes no restart.
            (outcome,) = await asyncio.gather(work(), return_exceptions=True)
            if not isinstance(outcome, Exception):
                return
            log.error("gateway.task.failed", traceback="".join(traceback.format_exception(outcome)))
            await asyncio.sleep(_RESTART_DELAY_S)

    stack.callback(asyncio.get_running_loop().create_task(supervise()).cancel)
