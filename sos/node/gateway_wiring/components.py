"""Builds the components of a gateway: catalog access, blob storage and the blob port."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.base.crypto.key_wrapping import KeyWrapper
from sos.base.disk_health import HUNG_S
from sos.base.errors import (
    EXIT_DAMAGE,
    Corruption,
    FatalStop,
)
from sos.base.free_space import EncodingRoom
from sos.base.reporting.metrics import Metrics
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.cpu_waits import CpuWaits
from sos.blob.disks.attached import AttachedDisks
from sos.blob.ids import BlobIds
from sos.blob.location import Location
from sos.blob.rate_limit import DiskBudget, Throttle, TokenBucket, resync_throttle
from sos.blob.reader import BlobReader
from sos.blob.replica_pull import ReplicaPuller
from sos.blob.rpc.batch_fetch import BatchReader, BatchServer
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.handshake import PeerIdentity
from sos.blob.rpc.server import PeerServer
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.blob.store.layout import FAN_OUT
from sos.blob.upload_memory import UploadMemory
from sos.catalog.rules.replicas.drops import may_have_drops
from sos.catalog.rules.replicas.erasure import encoding_room
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.store.reader import ViewSource
from sos.catalog.store.reading.drops import read_fences
from sos.config.disk_sizes import disk_sizes
from sos.config.master_key import MasterKeys
from sos.config.model import Config
from sos.host.gateway_locks import GatewayLocks
from sos.host.memory.memory_budget import MemorySizes, sizes_for
from sos.host.memory.shared_usage import SharedUsage
from sos.host.storage.disk_interface import Disk
from sos.link import CoreLink, NodeState
from sos.link.protocol import InventoryTaken, LossesUnknown
from sos.node.gateway_wiring.identities import IdentityServices
from sos.node.startup.inheritance import Inheritance
from sos.peer.credentials import NodeCredentials
from sos.service.catalog_access.client import CatalogClient
from sos.service.erasure.file_writer import FileWriter
from sos.service.quorum_read.connections import OpenStreams, serve_positions
from sos.service.quorum_read.rounds import QuorumReads
from sos.service.replicas.peers import MemberAddresses
from sos.service.replicas.read_repair import PeerRows, serve_rows
from sos.workers.erasure.recoder import Recoder
from sos.workers.inventory.passes import Inventory
from sos.workers.repair.orders import Orders
from sos.workers.replicas.dropped_replicas import DroppedReplicaCollector
from sos.workers.replicas.replica_drop import ReplicaDropper
from sos.workers.replicas.reports import ReplicaReporter
from sos.workers.resync.pull import Puller
from sos.workers.resync.snapshot_transfer import SnapshotServer

_PREPARE_POLL_S: Final = 0.02


class GatewayPlatform(Struct, frozen=True, kw_only=True):
    """A gateway's access to its machine. The simulation substitutes its own implementation."""

    clock: Clock
    ids: IdSource
    disk: Disk
    open_reader: Callable[[Path], ViewSource]  # Raises Corruption.
    # Verifies a catalog snapshot. Raises Unavailable.
    verify_copy: Callable[[Path, Callable[[], object]], Awaitable[None]]
    scan_catalog: Callable[[Path], Awaitable[None]]  # Raises Corruption or Unavailable.
    die: Callable[[FatalStop], None]  # Exits the process. Any thread may call it.


class Gateway(Struct, frozen=True, kw_only=True):
    """The components of a running gateway that its jobs and services share."""

    config: Config
    platform: GatewayPlatform
    number: int
    link: CoreLink
    reader: ViewSource
    siblings: GatewayLocks
    upload_memory: UploadMemory
    access: CatalogClient
    members: MemberAddresses
    files: BlobFiles
    peers: PeerClient
    blob_reader: BlobReader
    peer_rows: PeerRows
    notices: ReplicaReporter
    dropped: DroppedReplicaCollector
    puller: Puller
    disk_budget: DiskBudget
    inventory: Inventory
    orders: Orders
    snapshots: SnapshotServer
    self_id: NodeId
    master_keys: KeyWrapper
    identities: IdentityServices
    metrics: Metrics

    @property
    def clock(self) -> Clock:
        return self.platform.clock


class _Base(Struct, frozen=True, kw_only=True):
    """The parts that the other components are built on: the catalog, the files and the peers."""

    config: Config
    platform: GatewayPlatform
    link: CoreLink
    metrics: Metrics
    self_id: NodeId
    reader: ViewSource
    siblings: GatewayLocks
    members: MemberAddresses
    files: BlobFiles
    throttle: Throttle  # Limits the rate of resync traffic.
    identity: PeerIdentity
    peers: PeerClient
    peer_rows: PeerRows
    position_streams: OpenStreams
    quorum_reads: QuorumReads
    access: CatalogClient


def memory_sizes(config: Config) -> MemorySizes:
    return sizes_for(config.node.memory_bytes, config.node.gateways)


def _open_upload_memory(inheritance: Inheritance, stack: AsyncExitStack) -> UploadMemory:
    config = inheritance.config
    shared = None
    if inheritance.usage_file is not None:
        drive_count = config.drive.count if config.drive else 1
        shared = SharedUsage(inheritance.usage_file, drive_count * config.node.gateways)
        stack.callback(shared.close)
    return UploadMemory(memory_sizes(config).uploads, shared=shared)


async def open_gateway(
    inheritance: Inheritance,
    link: CoreLink,
    state: NodeState,
    stack: AsyncExitStack,
    platform: GatewayPlatform,
    metrics: Metrics,
) -> Gateway:
    """Build the catalog client and the blob components, and start serving the blob port.

    ``stack`` closes the components in the reverse order, so the blob port closes first.
    """
    config = inheritance.config
    base = await _open_base(inheritance, link, state, stack, platform, metrics)
    notices = _open_replica_reporter(base, stack)
    blob_reader = _open_blob_reader(base, notices, stack)
    sent = metrics.counter(
        "sos_resync_sent_bytes", "Bytes that other members pulled from this node"
    )
    upload_memory = _open_upload_memory(inheritance, stack)
    peer_server = _build_peer_server(base, notices, upload_memory, on_sent=sent.add)
    snapshots = _build_snapshot_server(base)
    snapshots.serve(peer_server)
    if inheritance.gateway == 0:
        snapshots.remove_leftovers()
    dropped = _build_dropped_collector(base, notices)
    puller = _build_puller(base, blob_reader, notices, dropped)
    BatchServer(base.files, throttle=base.throttle, on_sent=sent.add).serve(peer_server)
    puller.serve(peer_server)
    disk_budget = DiskBudget(platform.clock, base.files.is_behind)
    inventory = _build_inventory(base, puller, disk_budget)
    orders = _build_orders(base, blob_reader, notices, puller, inventory)
    orders.serve(peer_server)
    if listener := inheritance.sockets.get("blob"):
        await peer_server.start(listener, inheritance.sockets.get("local-blob"))
    stack.push_async_callback(peer_server.close)
    master_keys = MasterKeys.of(config.secrets, inheritance.key_memory)
    return Gateway(
        config=config,
        platform=platform,
        master_keys=master_keys,
        identities=IdentityServices(
            base.access,
            master_keys,
            clock=base.access.dating_clock(platform.clock),
            ids=platform.ids,
            metrics=metrics,
            minio_compat=config.s3.compat == "minio",
        ),
        number=inheritance.gateway,
        link=link,
        reader=base.reader,
        siblings=base.siblings,
        upload_memory=upload_memory,
        access=base.access,
        members=base.members,
        files=base.files,
        peers=base.peers,
        blob_reader=blob_reader,
        peer_rows=base.peer_rows,
        notices=notices,
        dropped=dropped,
        puller=puller,
        disk_budget=disk_budget,
        inventory=inventory,
        orders=orders,
        metrics=metrics,
        snapshots=snapshots,
        self_id=base.self_id,
    )


async def _open_base(
    inheritance: Inheritance,
    link: CoreLink,
    state: NodeState,
    stack: AsyncExitStack,
    platform: GatewayPlatform,
    metrics: Metrics,
) -> _Base:
    """Open the catalog, the blob files and the client for the other members' blob ports."""
    config = inheritance.config
    data = Path(config.node.data)
    reader = _open_reader(data / "catalog", link, platform)
    stack.callback(reader.close)
    siblings = GatewayLocks(inheritance.siblings)
    stack.callback(siblings.close)
    overrides = {entry.name: str(entry.address) for entry in config.test.blob_dial}
    members = MemberAddresses(link, overrides)

    def read_room() -> EncodingRoom:
        return access.peek(encoding_room)  # ``access`` is built below, before the first upload.

    files = await _open_files(
        inheritance, f"{data}/blobs", platform, siblings, read_room, link.slowdown.cpu
    )
    stack.callback(files.close)
    throttle = resync_throttle(
        TokenBucket(platform.clock, config.node.resync_bytes_s), files.is_behind
    )
    link.is_disk_hung = lambda: files.is_behind(HUNG_S)
    # The state may have changed while the files were opened.
    credentials = NodeCredentials(link.state.tls, inheritance.local_ports)
    link.on_state(lambda new: credentials.update(new.tls))
    identity = PeerIdentity(cluster_id=state.cluster_id, node=state.node, credentials=credentials)
    peers = PeerClient(
        identity,
        ids=platform.ids,
        belongs=lambda node: members.has_any((node,)),
        slowdown=link.slowdown,
    )
    stack.push_async_callback(peers.close)
    peer_rows = PeerRows(members=members, peers=peers, self_id=state.node)
    position_streams = OpenStreams(credentials)
    quorum_reads = QuorumReads(
        link,
        inheritance.position_page,
        members=members,
        client=peers,
        streams=position_streams,
        clock=platform.clock,
        metrics=metrics,
    )
    stack.callback(quorum_reads.close)
    access = CatalogClient(
        link,
        reader,
        barrier=quorum_reads.barrier,
        find_original=peer_rows.find_original,
        on_fatal=platform.die,
    )
    link.on_state(access.follow_generation)
    return _Base(
        config=config,
        platform=platform,
        link=link,
        metrics=metrics,
        self_id=state.node,
        reader=reader,
        siblings=siblings,
        members=members,
        files=files,
        throttle=throttle,
        identity=identity,
        peers=peers,
        peer_rows=peer_rows,
        position_streams=position_streams,
        quorum_reads=quorum_reads,
        access=access,
    )


def _open_replica_reporter(base: _Base, stack: AsyncExitStack) -> ReplicaReporter:
    notices = ReplicaReporter(
        base.link,
        self_id=base.self_id,
        members=base.members,
        peers=base.peers,
        files=base.files,
        metrics=base.metrics,
        holders_of=lambda blob: base.access.peek(lambda view: view.holders(blob)),
        fences_of=lambda blobs: base.access.peek(
            lambda view: read_fences(view, base.self_id, blobs)
        ),
    )
    stack.push_async_callback(notices.close)
    return notices


def _open_blob_reader(base: _Base, notices: ReplicaReporter, stack: AsyncExitStack) -> BlobReader:
    decoded = base.metrics.counter(
        "sos_erasure_decoded_bytes",
        "Bytes of fragments that this node computed from other fragments",
    )
    blob_reader = BlobReader(
        base.files,
        base.peers,
        self_id=base.self_id,
        members=base.members.all,
        on_lost=notices.lost,
        locate=partial(_locate, base.access, base.members),
        unreachable=base.members.unreachable,
        read_ahead_bytes=memory_sizes(base.config).read_ahead,
        on_decoded=decoded.add,
    )
    stack.push_async_callback(blob_reader.close)
    return blob_reader


def _build_peer_server(
    base: _Base,
    notices: ReplicaReporter,
    upload_memory: UploadMemory,
    *,
    on_sent: Callable[[int], None],
) -> PeerServer:
    """Build the blob port's server. It also answers requests for log positions and catalog rows."""
    peer_server = PeerServer(
        base.files,
        base.identity,
        is_named=base.access.is_named,
        was_deleted=base.access.was_deleted,
        on_lost=notices.lost,
        throttle=base.throttle,
        on_sent=on_sent,
        ledger=upload_memory.ledger,
        held_bytes_max=memory_sizes(base.config).uploads,
        ids=base.platform.ids,
        clock=base.platform.clock,
        slowdown=base.link.slowdown,
    )
    notices.serve(peer_server)
    serve_positions(peer_server, base.position_streams, base.quorum_reads.position)
    serve_rows(peer_server, base.access)
    return peer_server


def _build_snapshot_server(base: _Base) -> SnapshotServer:
    return SnapshotServer(
        Path(base.config.node.data) / "catalog",
        floor_bytes=disk_sizes(base.config).floor,
        reader=base.reader,
        clock=base.platform.clock,
        throttle=base.throttle,
        siblings=base.siblings,
        repair_inline_bodies=base.access.repair_inline_bodies,
        on_fatal=base.platform.die,
    )


def _build_dropped_collector(base: _Base, notices: ReplicaReporter) -> DroppedReplicaCollector:
    return DroppedReplicaCollector(
        access=base.access,
        files=base.files,
        siblings=base.siblings,
        clock=base.platform.clock,
        self_id=base.self_id,
        unlink_delay_s=base.config.test.unlink_delay_s,
        on_kept=lambda blob: notices.late(blob, base.self_id),
    )


def _build_puller(
    base: _Base, blob_reader: BlobReader, notices: ReplicaReporter, dropped: DroppedReplicaCollector
) -> Puller:
    return Puller(
        access=base.access,
        members=base.members,
        files=base.files,
        replicas=ReplicaPuller(base.files, blob_reader.blocks, self_id=base.self_id),
        bundles=BatchReader(base.files, base.peers, self_id=base.self_id),
        link=base.link,
        throttle=base.throttle,
        metrics=base.metrics,
        self_id=base.self_id,
        on_missed=notices.missed,
        take_back=dropped.take_back,
    )


def _build_inventory(base: _Base, puller: Puller, disk_budget: DiskBudget) -> Inventory:
    """Build the comparison of this node's files with the catalog, which reports to the core."""
    inventory = Inventory(
        access=base.access,
        files=base.files,
        verify=partial(puller.pull, download=False),
        budget=disk_budget,
        clock=base.platform.clock,
        self_id=base.self_id,
        position_path=Path(base.config.node.data) / "blobs" / "inventory",
    )
    inventory.on_completed(lambda completed: base.link.send(InventoryTaken(completed.began_ms)))
    inventory.on_incomplete(lambda: base.link.send(LossesUnknown()))
    return inventory


def _build_orders(
    base: _Base,
    blob_reader: BlobReader,
    notices: ReplicaReporter,
    puller: Puller,
    inventory: Inventory,
) -> Orders:
    """Build the executor of the leader's orders to pull, drop and recode replicas."""
    dropper = ReplicaDropper(
        access=base.access,
        members=base.members,
        peers=base.peers,
        puller=puller,
        self_id=base.self_id,
    )
    recoder = Recoder(
        access=base.access,
        members=base.members,
        reader=blob_reader,
        writer=FileWriter(
            members=base.members,
            files=base.files,
            peers=base.peers,
            throttle=base.throttle,
            self_id=base.self_id,
        ),
        ids=BlobIds(base.platform.ids),
        notify=notices.late,
        metrics=base.metrics,
    )
    return Orders(
        access=base.access,
        members=base.members,
        inventory=inventory,
        peers=base.peers,
        puller=puller,
        dropper=dropper,
        recoder=recoder,
        self_id=base.self_id,
    )


async def _locate(access: CatalogClient, members: MemberAddresses, blob: BlobId) -> Location:
    """Return a blob's current location, unless blobs never move. Raises: Unavailable."""
    if not access.peek(may_have_drops):
        return Location()
    record = await access.read(lambda view: view.blob_file(blob))
    return Location() if record is None else members.locate(record)


def _open_reader(directory: Path, link: CoreLink, platform: GatewayPlatform) -> ViewSource:
    """Open the catalog. Corruption stops the node, as restarting the gateway would not fix it."""
    try:
        return platform.open_reader(directory)
    except Corruption as error:
        link.report_damage(str(error))
        raise FatalStop(str(error), exit_code=EXIT_DAMAGE) from error


async def _open_files(
    inheritance: Inheritance,
    directory: str,
    platform: GatewayPlatform,
    siblings: GatewayLocks,
    read_room: Callable[[], EncodingRoom],
    cpu: CpuWaits,
) -> BlobFiles:
    """Open the blob directory. Gateway 0 creates any missing subdirectories."""
    if inheritance.gateway == 0:
        prepare_directories(directory, platform.disk)
    while not platform.disk.is_directory(f"{directory}/{FAN_OUT[-1]}"):  # noqa: ASYNC110 - another process
        await asyncio.sleep(_PREPARE_POLL_S)
    if inheritance.gateway != 0:
        platform.disk.fsync_directory(directory)  # Gateway 0 may not have synced the directory yet.
    config = inheritance.config
    attached = AttachedDisks(
        config.node.data,
        disk=platform.disk,
        clock=platform.clock,
        cpu=cpu,
        ids=platform.ids,
        hung_s=config.test.disk_hung_s,
    )
    files = BlobFiles(
        directory,
        on_fatal=platform.die,
        disk=platform.disk,
        clock=platform.clock,
        cpu=cpu,
        ids=platform.ids,
        reserve_bytes=disk_sizes(config).reserve,
        siblings=siblings,
        attached=attached,
        encoding_room=read_room,
    )
    await files.remove_leftovers()
    await attached.refresh()
    if inheritance.gateway == 0:
        await files.renumber_quarantined()
    return files
