"""The life cycle of a gateway process (``python -m sos.node.gateway``): start, serve, drain.

The supervisor starts a gateway with inherited sockets, and restarts it if it dies. The S3 port
answers 503, or holds requests, until the cluster is formed and its store is migrated. A gateway
never writes the catalog. ``gateway_wiring`` builds its components and its background work.
"""

import asyncio
import gc
import ssl
import sys
import traceback
from collections.abc import Awaitable
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

from msgspec import Struct

from sos.base import failpoints
from sos.base.disk_health import HUNG_S
from sos.base.errors import (
    EXIT_BUG,
    EXIT_DISK,
    EXIT_FULL,
    EXIT_REMOVED,
    EXIT_SHORT,
    FatalStop,
    StartRefused,
    Unavailable,
    is_shortage,
)
from sos.base.limits import DRAIN_S_MAX, MIB
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.priorities import write_error
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, SystemIds
from sos.base.timing.cpu_waits import CpuWaits
from sos.base.timing.slowdown import Slowdown
from sos.blob.store.buffers import forget_unneeded, size_pool
from sos.catalog.integrity.scan import scan_running
from sos.catalog.store.reader import CatalogReader, StoreReader
from sos.config.model import Config
from sos.host.cpu import event_loop
from sos.host.cpu.cpu_wait import track_cpu_waits
from sos.host.cpu.thread_pool import ThreadPool
from sos.host.kernel_clock import node_clock
from sos.host.memory.allocator import reuse_large_buffers
from sos.host.memory.memory_monitor import MemoryMonitor
from sos.host.storage.disk import SystemDisk
from sos.host.storage.io_errors import is_disk_fault, is_no_space, misplaced_path_refusal
from sos.link import CoreLink
from sos.link.disk_waits import DiskWaits
from sos.net.tls import Certificate
from sos.node.bulk.server import open_bulk
from sos.node.drives.health import GatewayHealth
from sos.node.gateway_wiring.components import (
    Gateway,
    GatewayPlatform,
    memory_sizes,
    open_gateway,
)
from sos.node.gateway_wiring.jobs import check_idle_forever, open_jobs, run_in_background
from sos.node.gateway_wiring.s3_settings import s3_settings
from sos.node.gateway_wiring.services import open_app
from sos.node.startup.folder_buckets import FolderBuckets
from sos.node.startup.inheritance import Inheritance, receive, until_signal
from sos.node.supervision.device_probe import DeviceProbe
from sos.s3.app import S3App
from sos.s3.http.server import HttpServer
from sos.s3.settings import S3Settings
from sos.s3.tracer import Tracer
from sos.s3.upload_health import UploadHealth
from sos.s3.website.port import WebsitePort
from sos.workers.resync.snapshot_transfer import verify_in_child

_DRAIN_S: Final = DRAIN_S_MAX / 2  # The other half of the supervisor's deadline is for the core.
# How long a background thread may hold the GIL while the event loop waits for it. Python's default
# of 5 ms would be added to every wake-up of the loop.
_SWITCH_INTERVAL_S: Final = 0.0005
# Reference cycles are rare here, and the default threshold of 700 objects costs 5% of the CPU time.
_GC_THRESHOLD: Final = 50_000


class _FrontEnd(Struct, frozen=True, kw_only=True):
    """The HTTP side of a gateway, which accepts connections before the cluster is formed."""

    settings: S3Settings
    memory: MemoryMonitor
    uploads: UploadHealth
    app: S3App
    server: HttpServer
    website: WebsitePort


def main() -> None:
    """Run one gateway until SIGTERM. ``sos.base.errors`` defines the exit codes."""
    inheritance = receive(sys.argv[1:])
    config = inheritance.config
    log.configure(
        level=config.log.level,
        node=config.node.name,
        process=f"gateway-{inheritance.gateway}",
    )
    gc.set_threshold(_GC_THRESHOLD, 20, 20)
    try:
        failpoints.arm(config.test.failpoints, test_mode=config.test.enabled)
        health = None
        if config.drive and inheritance.drives:
            health = GatewayHealth(inheritance.drives, config.drive.index)
        event_loop.run(until_signal(partial(serve, inheritance, health)))
    except (StartRefused, FatalStop, OSError, MemoryError, Unavailable) as error:
        raise SystemExit(report_failure(error)) from error


def report_failure(error: BaseException) -> int:
    """Report why ``serve`` failed, and return the exit code."""
    if isinstance(error, FatalStop):
        log.error("gateway.stopped", reason=str(error))
        return error.exit_code
    refused = error if isinstance(error, StartRefused) else misplaced_path_refusal(error)
    if refused is not None:
        write_error(f"sos: {refused}\n")
        return refused.exit_code
    if is_shortage(error):  # The supervisor keeps restarting the gateway.
        log.error("gateway.short", reason=str(error) or repr(error))
        return EXIT_SHORT
    if is_disk_fault(error):
        log.error("gateway.disk.failed", reason=str(error))
        return EXIT_DISK
    if is_no_space(error):  # Unlike EXIT_DISK, this code does not stop the node.
        log.error("gateway.disk.full", reason=str(error))
        return EXIT_FULL
    write_error("".join(traceback.format_exception(error)))
    return EXIT_BUG


async def serve(
    inheritance: Inheritance,
    health: GatewayHealth | None,
    stop: asyncio.Event,
    cpu: CpuWaits | None = None,
) -> None:
    """Serve until ``stop`` is set, and drain. ``cpu`` is given if the core shares the process."""
    config = inheritance.config
    _tune_runtime()
    metrics = Metrics()
    clock = node_clock(config.test.clock_file)
    waits = DiskWaits(clock, inheritance.waits_memory)
    disk_wait_s = partial(health.disk_wait_s, waits) if health else waits.assumed_s
    shared_wait_s = health.shared_wait_s if health else waits.shared_s
    slowdown = Slowdown(cpu or track_cpu_waits(), disk_wait_s, shared_wait_s)
    async with AsyncExitStack() as stack:
        link = CoreLink(
            address=inheritance.link_address(),
            gateway=inheritance.gateway,
            token=inheritance.link_token,
            clock=clock,
            slowdown=slowdown,
            ids=SystemIds(),
            waits=waits,
        )
        stack.push_async_callback(link.close)
        link.on_metrics(metrics.samples)
        front = await _open_front_end(inheritance, link, health, stop, stack, clock, metrics)
        if front is None:
            return
        link.on_state(lambda state: stop.set() if state.is_removed else None)
        provisioned = asyncio.Event()
        link.on_state(lambda state: provisioned.set() if state.is_provisioned else None)
        link.start()
        run_in_background(front.memory.trim_periodically, stack)
        state = await _unless_stopped(link.wait_formed(), stop)
        if state is None:
            _exit_if_removed(link)
            return
        platform = _real_platform(inheritance, clock)
        gateway = await open_gateway(inheritance, link, state, stack, platform, metrics)
        run_in_background(gateway.files.retry_unlinks_forever, stack)
        run_in_background(gateway.files.follow_disks_forever, stack)
        serving = asyncio.get_running_loop().create_future()
        if gateway.number == 0:
            open_jobs(gateway, stack, metrics, serving)
        else:
            run_in_background(partial(check_idle_forever, gateway), stack)
        if await _unless_stopped(link.wait_migrated(), stop) is None:
            _exit_if_removed(link)
            return
        # An earlier request could use a replaced root secret, or store an object unencrypted.
        if config.provisioning and not await _unless_stopped(provisioned.wait(), stop):
            _exit_if_removed(link)
            return
        folders = await _open_folder_buckets(gateway, stack) if config.provisioning else None
        services = open_app(
            front.app, gateway, front.settings, stack, inheritance.addresses, folders, front.website
        )
        serving.set_result(services)
        run_in_background(partial(front.uploads.check_forever, services.bodies.try_upload), stack)
        link.refused_uploads = lambda: front.uploads.report() or services.bodies.space.report()
        open_bulk(gateway, services, inheritance.sockets["private-bulk"], stack)
        link.set_serving()
        _watch_disk(
            gateway, DeviceProbe(config, clock, slowdown.cpu, platform.die), link, health, stack
        )
        stack.callback(link.send_traffic)
        # The last callback runs first, so requests drain before the components close.
        drain = partial(health.drain_together, front.server) if health else front.server.close
        stack.push_async_callback(drain, _DRAIN_S)
        log.info("gateway.ready", node_id=gateway.self_id)
        await stop.wait()
        log.info("gateway.draining")
        _exit_if_removed(link)


def _tune_runtime() -> None:
    sys.setswitchinterval(_SWITCH_INTERVAL_S)
    # Otherwise the heap shrinks after each block of an upload. ``MemoryMonitor`` trims it later.
    reuse_large_buffers(buffer_bytes_max=2 * MIB, kept_bytes=8 * MIB)
    asyncio.get_running_loop().set_default_executor(ThreadPool())


async def _open_front_end(
    inheritance: Inheritance,
    link: CoreLink,
    health: GatewayHealth | None,
    stop: asyncio.Event,
    stack: AsyncExitStack,
    clock: Clock,
    metrics: Metrics,
) -> _FrontEnd | None:
    """Start the HTTP server. Return None if ``stop`` is set while its certificate is awaited."""
    config = inheritance.config
    settings = s3_settings(config)
    sizes = memory_sizes(config)
    size_pool(sizes.uploads)
    memory = MemoryMonitor(sizes.short_at, forget_unneeded)
    stack.callback(memory.close)
    tracer = Tracer(
        clock, SystemIds(), gateway=inheritance.gateway, gateway_count=config.node.gateways
    )
    link.on_trace(tracer.answer)
    uploads = UploadHealth(clock, inheritance.gateway if config.node.gateways > 1 else None)
    app = S3App(
        settings=settings,
        ids=SystemIds(),
        metrics=metrics,
        clock=clock,
        shows_index=config.test.enabled,
        streamed_bytes_max=sizes.responses,
        is_memory_short=memory.is_short,
        tls_bytes_max=sizes.uploads,
        other_domains=link.other_domains,
        trusted_proxies=config.s3.trusted_proxies,
        tracer=tracer,
        upload_health=uploads,
    )
    link.report_traffic(app.traffic.take_increase)
    tls = None
    if config.s3.tls_cert:
        certificate = _watch_certificate(config, stack)
        tls = await _unless_stopped(certificate.context(), stop)
        if tls is None:
            return None
    server = HttpServer(
        app,
        is_memory_short=memory.is_short,
        on_refused=app.count_refused,
        track=health.guard.track if health else None,
        tls_bytes_max=sizes.uploads,
    )
    metrics.gauge(
        "sos_s3_waiting_requests",
        "Long polls and listeners that wait for change feed events",
        lambda: server.waiting.count,
    )
    if health:
        run_in_background(partial(health.shed_clients_forever, server, link), stack)
    website = WebsitePort(
        app,
        domains=config.s3.website_domains,
        console_hosts=("localhost", config.admin.listen.host),
        trusted_proxies=config.s3.trusted_proxies,
    )
    await _listen(inheritance, server, website, tls, health)
    stack.push_async_callback(server.close, _DRAIN_S)
    stack.callback(app.start_ended.set)
    return _FrontEnd(
        settings=settings, memory=memory, uploads=uploads, app=app, server=server, website=website
    )


def _watch_certificate(config: Config, stack: AsyncExitStack) -> Certificate:
    certificate = Certificate(
        config.s3.tls_cert,
        config.s3.tls_key,
        "s3",
        config.secrets.tls_key_password,
        config.other_certificates,
    )
    run_in_background(certificate.watch, stack)
    return certificate


async def _listen(
    inheritance: Inheritance,
    server: HttpServer,
    website: WebsitePort,
    tls: ssl.SSLContext | None,
    health: GatewayHealth | None,
) -> None:
    """Accept connections. During a MinIO conversion, only the private socket is served."""
    config = inheritance.config
    if not config.is_converting:
        may_accept = health.may_accept if health else None
        await server.listen(inheritance.sockets["s3"], tls, may_accept)
        if config.s3.website:
            await server.listen(inheritance.sockets["website"], tls, may_accept, website)
    server.listen_privately(inheritance.sockets["private-s3"])


def _real_platform(inheritance: Inheritance, clock: Clock) -> GatewayPlatform:
    return GatewayPlatform(
        clock=clock,
        ids=SystemIds(),
        disk=SystemDisk(),
        open_reader=StoreReader if inheritance.config.node.single_process else CatalogReader,
        verify_copy=verify_in_child,
        scan_catalog=scan_running,
        die=partial(_exit_on_disk_error, inheritance),
    )


async def _open_folder_buckets(gateway: Gateway, stack: AsyncExitStack) -> FolderBuckets:
    folders = FolderBuckets(gateway.config, gateway.access, gateway.clock)
    await folders.scan()
    if gateway.number == 0:
        run_in_background(folders.watch, stack)
    return folders


def _exit_if_removed(link: CoreLink) -> None:
    """Raise FatalStop if the node was removed, so that the supervisor stops the whole node."""
    if link.state.is_removed:
        raise FatalStop("this node was removed from the cluster", exit_code=EXIT_REMOVED)


async def _unless_stopped[T](awaited: Awaitable[T], stop: asyncio.Event) -> T | None:
    """Return the result of ``awaited``, or None if ``stop`` is set first."""
    result = asyncio.ensure_future(awaited)
    stopped = asyncio.ensure_future(stop.wait())
    await asyncio.wait((result, stopped), return_when=asyncio.FIRST_COMPLETED)
    stopped.cancel()
    if not result.done():
        result.cancel()
        return None
    return result.result()


def _watch_disk(
    gateway: Gateway,
    probe: DeviceProbe,
    link: CoreLink,
    health: GatewayHealth | None,
    stack: AsyncExitStack,
) -> None:
    """Report a failed or hung disk, also while no client uses it."""

    def is_behind(seconds: float) -> bool:
        return probe.is_behind(seconds) or gateway.files.is_behind(seconds)

    link.is_disk_hung = partial(is_behind, HUNG_S)
    link.is_disk_behind = is_behind
    link.disk_checked_at_ms = probe.checked_at_ms
    link.is_disk_unchecked = probe.is_unchecked
    if health:
        run_in_background(partial(health.check_forever, link, is_behind), stack)
    if health or gateway.number == 0:  # Each gateway of a drive decides whether it takes clients.
        run_in_background(probe.run_forever, stack)


def _exit_on_disk_error(inheritance: Inheritance, error: FatalStop) -> None:
    """Exit at once after a disk error, so that no further write is acknowledged.

    Any thread may call this.
    """
    log.error("gateway.disk.failed", reason=str(error))
    inheritance.exit_now(error.exit_code or EXIT_DISK)


if __name__ == "__main__":
    main()
