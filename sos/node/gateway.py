"""Composition root of a gateway process (``python -m sos.node.gateway``): S3, use cases, blobs, catalog reader.

Started by the supervisor with inherited sockets. The S3 port answers from the first moment, with 503 until
the cluster is formed. A gateway never writes the catalog; when it dies, the supervisor starts another one.
"""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import sys
import traceback
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeVar

import uvloop

from sos.base import failpoints
from sos.base.clock import Clock, IdSource, SystemIds, node_clock
from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_REMOVED,
    EXIT_SHORT,
    Corruption,
    FatalStop,
    StartRefused,
    Unavailable,
    is_shortage,
)
from sos.base.limits import BLOB_DURABLE_S_MAX, DRAIN_S_MAX, SCRUB_PARALLEL
from sos.base.telemetry import Metrics, log
from sos.blob.memory_budget import UploadRoom
from sos.blob.quorum_writer import BlobWriter
from sos.blob.reader import BlobReader
from sos.blob.rpc.batch_fetch import BundleReader, BundleServer
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerIdentity
from sos.blob.rpc.server import PeerServer
from sos.blob.store.buffers import forget_unneeded
from sos.blob.store.disk_threads import DiskThreads
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.blob.store.layout import FAN_OUT
from sos.blob.store.verify import ReplicaChecker
from sos.catalog.integrity.scan import scan_running
from sos.catalog.schema.model import NodeId
from sos.catalog.store.reader import CatalogReader
from sos.cluster.recovery.quarantine import has_only_copy
from sos.config.loader import Config
from sos.host.disk import Disk, SystemDisk, is_disk_fault, is_no_space, misplaced
from sos.host.disk_errors import SCRUB_NAME
from sos.host.disk_sizes import disk_sizes
from sos.host.memory_monitor import FreeMemory
from sos.host.memory_sizes import MemorySizes, sizes_for
from sos.host.shared_memory import Siblings
from sos.host.thread_pool import Pool
from sos.link import CoreLink, NodeState
from sos.link.client import JobProgress
from sos.link.path import LinkAddress
from sos.link.protocol import Job
from sos.net.tls import Certificate
from sos.node.inheritance import Inheritance, receive
from sos.s3.app import S3App
from sos.s3.auth.authenticate import Gate
from sos.s3.handlers import Handlers
from sos.s3.http.server import HttpServer
from sos.s3.http.upload_admission import Intake
from sos.s3.protocol.checksums import new_hasher
from sos.s3.protocol.version_ids import version_id
from sos.s3.routing.target import S3Settings
from sos.service.bodies import BodyStore
from sos.service.buckets import BucketService
from sos.service.catalog_client import CatalogAccess
from sos.service.multipart import UploadService
from sos.service.objects import ObjectService
from sos.service.peer_fallback import Elsewhere
from sos.service.peers import MemberAddresses
from sos.service.server_side_copy import Copier
from sos.workers.gc import Upkeep
from sos.workers.inline_repair import put_back_rotten
from sos.workers.lifecycle import ExpiryWalk
from sos.workers.replica_count import count_copies
from sos.workers.replica_reports import HolderNotices
from sos.workers.resync import Resync
from sos.workers.resync_pull import Puller
from sos.workers.scrub import Scrub
from sos.workers.scrub_state import ScrubMemory
from sos.workers.snapshot_transfer import SnapshotFetcher, SnapshotServer, verify_in_child
from sos.workers.throttle import Courtesy

T = TypeVar("T")

_HASH_THREADS: Final = 4  # MD5 of large bodies; more threads than cores only queue
_DRAIN_S: Final = DRAIN_S_MAX / 2  # the supervisor's own deadline leaves the core its share
_PREPARE_POLL_S: Final = 0.02
_AGAIN_S: Final = 5.0  # after a background task has failed
# A thread that scans, reads or stores for a resync keeps the interpreter for so long while requests wait for it: by
# default 5 ms, each time that the loop wakes up.
_SWITCH_S: Final = 0.0005
_GC_THRESHOLD: Final = 50_000  # cycles are rare here; a full collection per 700 objects costs 5 %


@dataclass(frozen=True, slots=True, kw_only=True)
class Edges:
    """Where a gateway touches its machine; the simulation passes its own (``tests/sim/nodes``)."""

    clock: Clock
    ids: IdSource
    disk: Disk
    open_reader: Callable[[Path], CatalogReader]  # raises Corruption
    verify_copy: Callable[[Path], Awaitable[None]]  # raises Unavailable
    scan_catalog: Callable[[Path], Awaitable[None]]  # raises Corruption, Unavailable
    die: Callable[[FatalStop], None]  # called from any thread; does not return


@dataclass(frozen=True, slots=True, kw_only=True)
class Gateway:
    """The parts of a running gateway that jobs and use cases work with."""

    config: Config
    edges: Edges
    number: int
    link: CoreLink
    access: CatalogAccess
    members: MemberAddresses
    files: BlobFiles
    peers: PeerClient
    peer_server: PeerServer
    blob_reader: BlobReader
    elsewhere: Elsewhere
    notices: HolderNotices
    puller: Puller
    snapshots: SnapshotServer
    self_id: NodeId

    @property
    def clock(self) -> Clock:
        return self.edges.clock


@dataclass(frozen=True, slots=True, kw_only=True)
class UseCases:
    """What S3 requests are answered with."""

    buckets: BucketService
    objects: ObjectService
    uploads: UploadService


def main() -> None:
    """Run one gateway until SIGTERM. Exit codes as in ``sos.base.errors``."""
    inheritance = receive(sys.argv[1:])
    config = inheritance.config
    log.configure(
        level=config.log.level,
        node=config.node.name,
        process=f"gateway-{inheritance.gateway}",
    )
    gc.set_threshold(_GC_THRESHOLD, 20, 20)
    sys.setswitchinterval(_SWITCH_S)
    try:
        failpoints.arm(config.test.failpoints, test_mode=config.test.enabled)
        uvloop.run(_run(inheritance))
    except StartRefused as error:
        sys.stderr.write(f"sos: {error}\n")
        raise SystemExit(error.exit_code) from error
    except (OSError, MemoryError, Unavailable) as error:
        if is_shortage(error):  # as for a full disk, the supervisor tries again and again
            log.error("gateway.short", reason=str(error) or repr(error))
            raise SystemExit(EXIT_SHORT) from error
        if (refused := misplaced(error)) is not None:
            sys.stderr.write(f"sos: {refused}\n")
            raise SystemExit(refused.exit_code) from error
        if is_disk_fault(error):
            log.error("gateway.disk.failed", reason=str(error))
            raise SystemExit(EXIT_DISK) from error
        if not is_no_space(error):
            raise
        # not the code of a disk error, which ends the node: the supervisor tries again and again
        log.error("gateway.disk.full", reason=str(error))
        raise SystemExit(1) from error
    except FatalStop as error:
        log.error("gateway.stopped", reason=str(error))
        raise SystemExit(error.exit_code) from error


async def _run(inheritance: Inheritance) -> None:
    config = inheritance.config
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.set_default_executor(Pool())
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    metrics, clock = Metrics(), node_clock(config.test.clock_file)
    async with AsyncExitStack() as stack:
        link = CoreLink(
            address=LinkAddress(config.node.data),
            gateway=inheritance.gateway,
            token=inheritance.link_token,
            clock=clock,
            ids=SystemIds(),
        )
        stack.push_async_callback(link.close)
        link.on_metrics(metrics.samples)
        settings = S3Settings(
            region=config.s3.region,
            domains=(config.s3.domain,) if config.s3.domain else (),
            scheme="https" if config.s3.tls_cert else "http",
            opens_new_buckets=config.s3.new_bucket_acl == "open",
            superset=config.s3.superset,
            any_region=config.s3.any_region,
            minio_compat=config.s3.compat == "minio",
            sigv2=config.s3.sigv2,
        )
        sizes = _memory(config)
        memory = FreeMemory(sizes.short_at, forget_unneeded)
        stack.callback(memory.close)
        app = S3App(
            settings=settings,
            ids=SystemIds(),
            metrics=metrics,
            clock=clock,
            shows_index=config.test.enabled,
            streamed_bytes_max=sizes.answers,
            is_memory_short=memory.is_short,
            tls_bytes_max=sizes.uploads,
            other_domains=link.other_domains,
            trusted_proxies=config.s3.trusted_proxies,
        )
        tls = None
        if config.s3.tls_cert:
            certificate = Certificate(config.s3.tls_cert, config.s3.tls_key)
            _run_beside(certificate.watch, stack)
            tls = await _unless_stopped(certificate.context(), stop)
            if tls is None:
                return
        server = HttpServer(
            app,
            is_memory_short=memory.is_short,
            on_refused=app.count_refused,
            tls_bytes_max=sizes.uploads,
        )
        await server.listen(inheritance.sockets["s3"], tls)
        stack.push_async_callback(server.close, _DRAIN_S)
        link.on_state(lambda state: stop.set() if state.is_removed else None)
        link.start()
        _run_beside(memory.give_back, stack)
        state = await _unless_stopped(link.wait_formed(), stop)
        if state is None:
            _end_if_removed(link)
            return
        edges = Edges(
            clock=clock,
            ids=SystemIds(),
            disk=SystemDisk(),
            open_reader=CatalogReader,
            verify_copy=verify_in_child,
            scan_catalog=scan_running,
            die=_die,
        )
        gateway = await open_gateway(inheritance, link, state, stack, edges, metrics)
        _run_beside(gateway.files.keep_discarding, stack)
        if gateway.number == 0:
            open_jobs(gateway, stack)
        _open_app(app, gateway, settings, stack)
        link.set_serving()
        # The last callback runs first: requests are answered before anything below them closes.
        stack.push_async_callback(server.close, _DRAIN_S)
        log.info("gateway.ready", node_id=gateway.self_id)
        await stop.wait()
        log.info("gateway.draining")
        _end_if_removed(link)


def _run_beside(work: Callable[[], Awaitable[object]], stack: AsyncExitStack) -> None:
    """Until it returns or ``stack`` closes. After an error it begins again: nobody would miss it for months."""

    async def keep_at_it() -> None:
        while True:
            # A task of its own, so that what it raises while it is cancelled begins nothing again.
            (outcome,) = await asyncio.gather(work(), return_exceptions=True)
            if not isinstance(outcome, Exception):
                return
            log.error("gateway.task.failed", traceback="".join(traceback.format_exception(outcome)))
            await asyncio.sleep(_AGAIN_S)

    stack.callback(asyncio.get_running_loop().create_task(keep_at_it()).cancel)


def _memory(config: Config) -> MemorySizes:
    return sizes_for(config.node.memory_bytes, config.node.gateways)


def _end_if_removed(link: CoreLink) -> None:
    """The supervisor is to end the node, not to start another gateway. Raises: FatalStop."""
    if link.state.is_removed:
        raise FatalStop("this node was removed from the cluster", exit_code=EXIT_REMOVED)


async def _unless_stopped(awaited: Awaitable[T], stop: asyncio.Event) -> T | None:
    """None when the gateway is to end before that comes."""
    came = asyncio.ensure_future(awaited)
    stopped = asyncio.ensure_future(stop.wait())
    await asyncio.wait((came, stopped), return_when=asyncio.FIRST_COMPLETED)
    stopped.cancel()
    if not came.done():
        came.cancel()
        return None
    return came.result()


async def open_gateway(
    inheritance: Inheritance,
    link: CoreLink,
    state: NodeState,
    stack: AsyncExitStack,
    edges: Edges,
    metrics: Metrics,
) -> Gateway:
    """Build what works on the catalog and on blobs, and serve the blob port."""
    config = inheritance.config
    data = Path(config.node.data)
    reader = _open_reader(data / "catalog", link, edges)
    stack.callback(reader.close)
    siblings = Siblings(inheritance.siblings, inheritance.gateway)
    stack.callback(siblings.close)
    courtesy = Courtesy(edges.clock, siblings=siblings)
    overrides = {entry.name: str(entry.address) for entry in config.test.blob_dial}
    members = MemberAddresses(link, overrides)
    files = await _open_files(inheritance, f"{data}/blobs", edges, siblings)
    stack.callback(files.close)
    link.is_disk_hung = lambda: files.is_behind(BLOB_DURABLE_S_MAX)
    # A cluster of one has no peers and may have no key: a key that nobody knows admits nobody.
    key = config.secrets.cluster_key.encode() or edges.ids.random_bytes(32)
    identity = PeerIdentity(cluster_id=state.cluster_id, node=state.node, cluster_key=key)
    peers = PeerClient(identity, ids=edges.ids, belongs=lambda node: members.has_any((node,)))
    stack.push_async_callback(peers.close)
    elsewhere = Elsewhere(members=members, peers=peers, self_id=state.node)
    access = CatalogAccess(link, reader, courtesy=courtesy, find_original=elsewhere.find_original)
    link.on_state(access.follow_generation)
    notices = HolderNotices(
        link,
        self_id=state.node,
        members=members,
        peers=peers,
        files=files,
        metrics=metrics,
        holders_of=lambda blob: access.peek(lambda view: view.holders(blob)),
    )
    stack.push_async_callback(notices.close)
    blob_reader = BlobReader(
        files, peers, self_id=state.node, members=members.all, on_lost=notices.lost
    )
    stack.push_async_callback(blob_reader.close)
    peer_server = PeerServer(
        files,
        identity,
        is_named=access.is_named,
        on_lost=notices.lost,
        pace=courtesy.take,
        lull=courtesy.lull,
        held_bytes_max=_memory(config).uploads,
        ids=edges.ids,
        clock=edges.clock,
    )
    notices.serve(peer_server)
    elsewhere.serve_rows(peer_server, lambda key: access.peek(lambda view: view.stored(key)))
    snapshots = SnapshotServer(
        data / "catalog",
        floor_bytes=disk_sizes(config).floor,
        reader=reader,
        clock=edges.clock,
        courtesy=courtesy,
        siblings=siblings,
        restore_bodies=access.restore_bodies,
        on_fatal=edges.die,
    )
    snapshots.serve(peer_server)
    if inheritance.gateway == 0:
        snapshots.remove_leftovers()
    puller = Puller(
        access=access,
        members=members,
        files=files,
        reader=blob_reader,
        bundles=BundleReader(files, peers, self_id=state.node),
        link=link,
        courtesy=courtesy,
        metrics=metrics,
        self_id=state.node,
        on_missed=notices.missed,
    )
    BundleServer(files, pace=courtesy.take, lull=courtesy.lull).serve(peer_server)
    puller.serve(peer_server)
    await peer_server.start(inheritance.sockets["blob"])
    stack.push_async_callback(peer_server.close)
    return Gateway(
        config=config,
        edges=edges,
        number=inheritance.gateway,
        link=link,
        access=access,
        members=members,
        files=files,
        peers=peers,
        peer_server=peer_server,
        blob_reader=blob_reader,
        elsewhere=elsewhere,
        notices=notices,
        puller=puller,
        snapshots=snapshots,
        self_id=state.node,
    )


def _open_reader(directory: Path, link: CoreLink, edges: Edges) -> CatalogReader:
    """Damage that is met here ends the node as it does later: starting gateways over and over heals nothing."""
    try:
        return edges.open_reader(directory)
    except Corruption as error:
        link.report_damage(str(error))
        raise FatalStop(str(error), exit_code=EXIT_DAMAGE) from error


async def _open_files(
    inheritance: Inheritance, directory: str, edges: Edges, siblings: Siblings
) -> BlobFiles:
    """The blob directory; gateway 0 makes what is missing of it at the first start."""
    if inheritance.gateway == 0:
        prepare_directories(directory, edges.disk)
    while not edges.disk.is_directory(f"{directory}/{FAN_OUT[-1]}"):  # noqa: ASYNC110 - another process makes it
        await asyncio.sleep(_PREPARE_POLL_S)
    if inheritance.gateway != 0:
        edges.disk.fsync_directory(directory)  # gateway 0 may not have come so far
    files = BlobFiles(
        directory,
        on_fatal=edges.die,
        disk=edges.disk,
        clock=edges.clock,
        ids=edges.ids,
        reserve_bytes=disk_sizes(inheritance.config).reserve,
        siblings=siblings,
    )
    await files.remove_leftovers()
    if inheritance.gateway == 0:
        await files.renumber_bad()
    return files


def _die(error: FatalStop) -> None:
    """A sync of a blob failed: this process acknowledges nothing more (design 11). Called from any thread."""
    log.error("gateway.disk.failed", reason=str(error))
    os._exit(error.exit_code or EXIT_DISK)


def open_jobs(gateway: Gateway, stack: AsyncExitStack) -> None:
    """What only one gateway of a node does: resync, copies of the catalog, unlinking."""
    resync = Resync(
        access=gateway.access,
        members=gateway.members,
        files=gateway.files,
        peers=gateway.peers,
        puller=gateway.puller,
        self_id=gateway.self_id,
        ids=gateway.edges.ids,
    )
    catalog = Path(gateway.config.node.data) / "catalog"
    fetcher = SnapshotFetcher(
        catalog,
        floor_bytes=disk_sizes(gateway.config).floor,
        members=gateway.members,
        peers=gateway.peers,
        ids=gateway.edges.ids,
        verify=gateway.edges.verify_copy,
        on_fatal=gateway.edges.die,
    )
    upkeep = Upkeep(
        access=gateway.access,
        members=gateway.members,
        files=gateway.files,
        clock=gateway.clock,
        unlink_delay_s=gateway.config.test.unlink_delay_s,
        sweep_period_s=gateway.config.test.sweep_period_s,
        remove_unread=gateway.snapshots.remove_unread,
        has_only_copy=lambda: has_only_copy(gateway.edges.disk, gateway.config.node.data),
    )

    scrub = _open_scrub(gateway, stack)
    expiry = ExpiryWalk(gateway.access, gateway.clock)

    async def run_job(job: Job, progress: JobProgress) -> dict[str, Any]:
        arguments = job.arguments
        match job.kind:
            case "resync":
                return await resync.run(
                    NodeId(arguments["node"]), full=arguments["full"], report=progress.report
                )
            case "ping":
                await gateway.peers.ping(gateway.members.at(**arguments))
                return {}
            case "try_out":
                await gateway.peers.try_out(gateway.members.at(**arguments))
                return {}
            case "count_copies":
                return await count_copies(gateway.access, **arguments)
            case "scrub":
                return await scrub.run_paced(progress.report)
            case "scrub_now":
                return await scrub.run_now(progress.report)
            case "expire":
                return await expiry.run(arguments["now_ms"])
            case "fetch_snapshot":
                return await fetcher.fetch(NodeId(arguments["peer"]), progress.report)
            case _:
                raise AssertionError(f"no such job: {job.kind}")

    gateway.link.on_job(run_job)
    stack.push_async_callback(gateway.link.end_jobs)
    _run_beside(upkeep.run, stack)
    _run_beside(lambda: put_back_rotten(gateway.access, catalog), stack)


def _open_scrub(gateway: Gateway, stack: AsyncExitStack) -> Scrub:
    blobs = Path(gateway.config.node.data) / "blobs"
    # One thread more than an unpaced pass uses: what was found is looked at again meanwhile.
    threads = DiskThreads(count=SCRUB_PARALLEL + 1, name="scrub", on_fatal=gateway.edges.die)
    stack.callback(threads.close)
    return Scrub(
        access=gateway.access,
        members=gateway.members,
        files=gateway.files,
        checker=ReplicaChecker(str(blobs), threads, disk=gateway.edges.disk),
        on_lost=gateway.notices.lost,
        pull=gateway.puller.pull,
        scan_catalog=lambda: gateway.edges.scan_catalog(blobs.with_name("catalog")),
        self_id=gateway.self_id,
        clock=gateway.clock,
        bytes_s=gateway.config.node.scrub_bytes_s,
        memory=ScrubMemory(blobs / SCRUB_NAME, gateway.self_id),
        version_id=version_id,
    )


def _open_app(app: S3App, gateway: Gateway, settings: S3Settings, stack: AsyncExitStack) -> None:
    """Let the S3 port serve requests."""
    executor = Pool(_HASH_THREADS, thread_name_prefix="hash")
    stack.callback(executor.shutdown)
    cases = open_use_cases(gateway, stack, executor)
    gate = Gate(gateway.access, settings=settings, clock=gateway.clock)
    handlers = Handlers(
        access=gateway.access,
        buckets=cases.buckets,
        objects=cases.objects,
        uploads=cases.uploads,
        gate=gate,
        settings=settings,
        clock=gateway.clock,
        intake=Intake(executor, _memory(gateway.config).uploads),
    )
    app.open(gate, handlers.dispatch, cors=handlers.settings, forms=handlers.forms)
    app.probes.open(gateway.access)


def open_use_cases(gateway: Gateway, stack: AsyncExitStack, executor: Executor) -> UseCases:
    """Buckets, objects and uploads; ``executor`` computes the checksums of copies."""
    clock, ids = gateway.clock, gateway.edges.ids
    writer = BlobWriter(
        gateway.files,
        gateway.peers,
        self_id=gateway.self_id,
        is_named=gateway.access.is_named,
        on_late_holder=gateway.notices.late,
        clock=clock,
        room=UploadRoom(_memory(gateway.config).uploads),
    )
    stack.push_async_callback(writer.close)
    bodies = BodyStore(
        gateway.access,
        members=gateway.members,
        writer=writer,
        reader=gateway.blob_reader,
        ids=ids,
    )
    copier = Copier(new_hasher, executor, _memory(gateway.config).uploads)
    objects = ObjectService(
        gateway.access,
        bodies=bodies,
        copier=copier,
        members=gateway.members,
        reader=gateway.blob_reader,
        clock=clock,
        elsewhere=gateway.elsewhere,
    )
    uploads = UploadService(
        gateway.access,
        bodies=bodies,
        copier=copier,
        objects=objects,
        clock=clock,
        ids=ids,
    )
    gateway.elsewhere.serve(gateway.peer_server, objects)
    return UseCases(buckets=BucketService(gateway.access, clock), objects=objects, uploads=uploads)


if __name__ == "__main__":
    main()
