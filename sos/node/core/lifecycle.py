"""The lifecycle of the core process: start order, graceful shutdown and fatal stops."""

import asyncio
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NoReturn

from sos.admin.channel import ChannelServer
from sos.admin.open_reads import OpenReads
from sos.admin.server import AdminServer
from sos.base.errors import (
    EXIT_BUG,
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_FULL,
    EXIT_SHORT,
    Corruption,
    FatalStop,
    MajorityLostWrites,
    Shortage,
    StartRefused,
    cause_of,
    is_shortage,
)
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.slowdown import Slowdown
from sos.catalog.integrity.check_markers import record_crashes, suspect
from sos.catalog.schema.model import FormationRecord, NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.bootstrap import single_node
from sos.cluster.bootstrap.formation import form
from sos.cluster.bootstrap.formation_record import FormationConfig, member_nodes
from sos.cluster.bootstrap.identity import DataDirectory, Formed, damaged_message
from sos.cluster.disks.monitor import DiskMonitor
from sos.cluster.disks.requests import NodeDisks
from sos.cluster.disks.survey import check_flagged_disks
from sos.cluster.health.disk_latency import MeasuredDisk
from sos.cluster.inventory.clean_mark import CleanMark
from sos.cluster.local_member import LocalMember
from sos.cluster.node_tls.key_delivery import KeyDelivery
from sos.cluster.node_tls.local import LocalTls
from sos.cluster.recovery import rebuild
from sos.cluster.recovery.directory_checks import OpenDirectory
from sos.cluster.recovery.rebuild_quorum import RebuildQuorum
from sos.cluster.reporting.metrics import CoreMetrics
from sos.cluster.time.stop_record import StopRecord
from sos.config.master_key import MasterKeys
from sos.host.storage.io_errors import (
    is_caused_by_full_disk,
    is_disk_fault,
    misplaced_path_refusal,
    start_refusal,
)
from sos.link.address import Address
from sos.link.server import LinkServer
from sos.net.address import reachable_address
from sos.node.core import startup
from sos.node.core.admin_backend import CoreAdminBackend
from sos.node.core.clean_start import check_clean_start
from sos.node.core.epoch_fencing import stop_left_behind
from sos.node.core.link_handler import CoreLinkHandler
from sos.node.core.listed_hosts import LastLogin
from sos.node.core.replica import Replica
from sos.node.core.state import CoreState
from sos.node.core.wiring import CoreResources, build_replica
from sos.node.startup.inheritance import Inheritance
from sos.raft.log.journal import FileJournal
from sos.raft.transport.boot_numbers import PeerBoots
from sos.raft.transport.identity_rules import LocalIdentity
from sos.raft.transport.node_transport import NodeTransport
from sos.status.migration import MigrationStatus

_LEADER_TRANSFER_S: Final = 1.5  # How long a shutdown waits for another member to take over.
_CORE_MODULES: Final = (
    "sos.raft",
    "sos.cluster",
    "sos.catalog",
    "sos.node.core",
    "sos.link.server",
)
_SHARED_MODULES: Final = ("sos.base", "sos.host", "sos.net")
OpenCatalog = Callable[[DataDirectory, FormationRecord, FileJournal, int], CatalogStore]


def is_core_error(error: BaseException) -> bool:
    """Whether an uncaught error on a shared loop is the core's, judged by its outermost frames.

    The gateway and the admin server survive such errors, which a client may be able to cause.
    """
    if isinstance(error, FatalStop):
        return True
    for frame, _ in traceback.walk_tb(error.__traceback__):
        module: str = frame.f_globals.get("__name__", "")
        if module.startswith("sos.") and not module.startswith(_SHARED_MODULES):
            return module.startswith(_CORE_MODULES)
    return False


class CoreProcess:
    """Starts and stops one core."""

    def __init__(
        self,
        inheritance: Inheritance,
        opened: OpenDirectory,
        *,
        clock: Clock,
        ids: IdSource,
        disk: MeasuredDisk,
        open_catalog: OpenCatalog = startup.open_catalog,
    ) -> None:
        self._directory = opened.directory
        self._lock = opened.lock  # The lock is held until the process exits.
        self._listed = opened.listed
        self._config = inheritance.config
        self._inheritance = inheritance
        self._clock = clock
        self._ids = ids
        self._disk = disk
        self.slowdown: Final = Slowdown(disk.times.waits.cpu, disk.times.waits.assumed_s)
        self._open_catalog = open_catalog
        self._journal: FileJournal | None = None
        self._start_check: asyncio.Task[None] | None = None
        self._state = CoreState()
        self._catalog = Path(opened.directory.part("catalog"))
        self._metrics = CoreMetrics(slowdown=self.slowdown)

    async def run(self, stop: asyncio.Event) -> int:
        """Run until ``stop`` is set, and return the exit code. Raises: StartRefused, FatalStop."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(self._on_loop_error)
        config = self._config
        single_node.check_directory(config.node, self._directory)
        self._tls = LocalTls(
            config,
            disk=self._disk,
            clock=self._clock,
            ids=self._ids,
            local_ports=self._inheritance.local_ports,
            key_memory=self._inheritance.key_memory,
        )
        await self._start_link(self._inheritance.link_address(), self._inheritance.link_token)
        if self._directory.is_formed:
            # The journal is checked before any peer can connect. Otherwise members that lost their
            # disks would take this node for healthy, join its cluster, and wait for a leader that
            # none of them can become.
            self._journal = startup.open_log(config, self._directory, disk=self._disk)
        self._make_transport()
        self._make_admin_backend()
        routes = AdminServer(
            self._admin_backend,
            clock=self._clock,
            ids=self._ids,
            cluster_key=self._tls.cluster_key,
            directory=config.node.data,
            needs_credential=OpenReads(config.admin, config.s3.trusted_proxies).needs_credential,
            token=config.secrets.admin_token,
        )
        admin = ChannelServer(routes.handle, listener=self._inheritance.sockets["private-admin"])
        startup.record_addresses(config)
        admin.start()
        starting = loop.create_task(self._become_member())
        stopping = loop.create_task(stop.wait())
        await asyncio.wait({starting, stopping}, return_when=asyncio.FIRST_COMPLETED)
        if starting.done():
            error = starting.exception()
            if error is not None:
                is_disk = isinstance(error, OSError) and start_refusal(config.node.data, error)
                is_refusal = isinstance(error, StartRefused | FatalStop) or is_disk
                if is_refusal and not is_caused_by_full_disk(error):
                    raise error
                self.stop_now(error)
            await stopping
        else:
            starting.cancel()
        await self._shut_down(admin)
        return 0

    def migration_status(self) -> MigrationStatus | None:
        return self._state.migration_status()

    async def _start_link(self, address: Address, token: str) -> None:
        handler = CoreLinkHandler(
            self._state, metrics=self._metrics, catalog=self._catalog, stop=self.stop_now
        )
        self._link = LinkServer(address=address, token=token, handler=handler)
        await self._link.start()

    def _make_admin_backend(self) -> None:
        self._admin_backend = CoreAdminBackend(
            self._state,
            config=self._config,
            directory=self._directory,
            disk=self._disk,
            clock=self._clock,
            transport=self._transport,
            link=self._link,
            metrics=self._metrics,
            drives=self._inheritance.seen_drives,
            stop=self.stop_now,
        )

    def _make_transport(self) -> None:
        identity = self._directory.identity
        formation = identity.formation
        self._transport = NodeTransport(
            identity=LocalIdentity(
                node=identity.node,
                boot=identity.boot,
                cluster_id=formation.cluster_id if isinstance(formation, Formed) else None,
                epoch=identity.epoch,
            ),
            credentials=self._tls.credentials,
            listener=self._inheritance.sockets.get("node"),
            local_listener=self._inheritance.sockets.get("local-node"),
            clock=self._clock,
            slowdown=self.slowdown,
            ids=self._ids,
            boots=PeerBoots.load(self._disk, self._config.node.data),
            left_behind=self._on_later_epoch,
            stop=self.stop_now,
        )
        if self._directory.damage is not None and self._listed is not None:
            self._transport.set_membership(members=self._listed, removed=())

    def _on_later_epoch(self, epoch: int, by: str) -> None:
        """Handle the peer ``by``, which runs in an epoch that `sos recover` has started since."""
        if self._directory.damage is not None:
            data = self._config.node.data
            stop_left_behind(self._directory, epoch, data=data, stop=self.stop_now)
        # Before the replica exists the event is dropped, and the transport reports it again later.
        elif self._state.replica is not None:
            self._state.replica.epoch_fence.on_later_epoch(epoch, by)

    async def _become_member(self) -> None:
        config = self._config
        directory = self._directory
        was_formed = directory.is_formed
        marked_disks = await check_flagged_disks(config, directory)
        if config.hosts:
            await asyncio.to_thread(LastLogin, config)
        if config.has_generated_key:
            delivery = KeyDelivery(config, self._tls, self._clock)
            await delivery.obtain(self._ids, self._on_waiting)
            self._key_offers = asyncio.create_task(delivery.offer_until_formed(directory))
        if not was_formed:
            await self._transport.start()
        record = await self._formation_record(marked_disks)
        if directory.damage is not None:
            await self._quarantine_when_safe()
        disks = DiskMonitor(
            config,
            cluster_id=record.cluster_id,
            incarnation=directory.identity.incarnation,
            ids=self._ids,
            clock=self._clock,
            cpu=self.slowdown.cpu,
            gateway_waits_s=lambda: [gateway.disk_wait_s for gateway in self._link.connections],
        )
        await disks.open()
        kept_comparison = await self._clean_mark(disks).read()
        journal = self._journal
        if journal is None:
            journal = startup.open_log(config, directory, disk=self._disk)
        store = self._open_catalog(directory, record, journal, config.test.dedupe_entries)
        resources = CoreResources(
            config=config,
            directory=directory,
            journal=journal,
            store=store,
            transport=self._transport,
            tls=self._tls,
            link=self._link,
            position_page=self._inheritance.position_page,
            key_memory=self._inheritance.key_memory,
            clock=self._clock,
            slowdown=self.slowdown,
            ids=self._ids,
            disk=self._disk,
            blob_disks=disks.usage,
            check_blob_disks=disks.check_writes,
            drives=self._inheritance.seen_drives,
            scrape=self._admin_backend.scrape,
            is_new_cluster=not was_formed and directory.identity.node in member_nodes(record),
            kept_comparison=kept_comparison,
            time_at_last_stop=self._stop_record(record).read(),
            stop=self.stop_now,
        )
        replica = build_replica(resources)
        self._start_replica(replica, disks, record)
        if kept_comparison is not None:
            self._start_check = asyncio.create_task(check_clean_start(replica.member))
            # A bug or corruption reaches the event loop's handler, which stops the process.
            self._start_check.add_done_callback(lambda task: task.cancelled() or task.result())
        # A formed node starts its transport only now that it knows the current and the removed
        # members. Otherwise a node that is no member could make it stop.
        if was_formed:
            await self._transport.start()
        log.info(
            "core.started",
            applied=store.applied()[0],
            journal_first=journal.first_index,
            journal_last=journal.last_index,
            boot=directory.identity.boot,
        )

    def _start_replica(self, replica: Replica, disks: DiskMonitor, record: FormationRecord) -> None:
        """Run the last checks, give the admin backend and the link the replica, and start it."""
        config = self._config
        single_node.check_members(config.node, self._directory, replica.member.raft.members.nodes)
        if config.node.single_process:
            record_crashes(self._catalog)
        replica.master_key.check_at_start()
        replica.root_key.start()
        log.info("core.formed", cluster=record.cluster_id, root_keys=replica.root_key.path)
        self._state.replica = replica
        self._state.waiting_for = ()
        self._metrics.observe(replica.member, self._admin_backend.node_warnings)
        self._state.disks = NodeDisks(
            disks,
            replica.member.jobs,
            ids=self._ids,
            on_change=replica.member.replication.inventory.invalidate,
        )
        self._admin_backend.open_stores(replica, self._state.disks, self._ids)
        replica.start(on_migrated=self._state.disks.start)
        self._state.has_started.set()

    async def _quarantine_when_safe(self) -> None:
        """Wait until a majority runs without this node, then quarantine the damaged directory."""
        config = self._config
        assert self._directory.damage is not None
        self._state.waiting_for = (damaged_message(self._directory.damage),)
        log.warning("core.damaged.waits", why=self._directory.damage)
        quorum = RebuildQuorum(config.node.name)
        self._transport.set_raft_handler(quorum)
        await quorum.reached.wait()
        rebuild.replace_damaged(
            self._directory, disk=self._disk, path=config.node.data, clock=self._clock
        )
        self._transport.notify_unformed_peers()

    async def _formation_record(self, marked_disks: dict[str, bytes]) -> FormationRecord:
        """Form or join the cluster, and return its formation record.

        A formed node returns at once, and keeps answering unformed peers.
        """
        config = self._config
        return await form(
            transport=self._transport,
            directory=self._directory,
            founder=FormationConfig(
                name=config.node.name,
                seeds=config.node.seeds,
                blob_address=str(
                    reachable_address(config.node.blob_listen, config.node.address.host)
                ),
                s3_address=str(config.s3.listen),
                region=config.s3.region,
                root_access_key=config.secrets.root_access_key or None,
                root_secret_key=config.secrets.root_secret_key or None,
                join=tuple(map(str, config.node.join)),
                alone_s=single_node.listen_duration_s(config),
                master_keys=MasterKeys(config.secrets.master_key),
                marked_disks=tuple(marked_disks.items()),
                may_change_root=bool(config.hosts),
            ),
            clock=self._clock,
            ids=self._ids,
            dial={over.name: str(over.address) for over in config.test.dial},
            on_waiting=self._on_waiting,
        )

    def _on_waiting(self, reasons: tuple[str, ...]) -> None:
        self._state.waiting_for = reasons

    async def _shut_down(self, admin: ChannelServer) -> None:
        """Transfer leadership, and close the parts in an order that acknowledges nothing early."""
        replica = self._state.replica
        if self._start_check is not None:
            self._start_check.cancel()
        if replica is not None:
            # Drives stop together, so an election would only add syncs. A drive that fails alone
            # is replaced as after a crash.
            if self._config.drive is None:
                await replica.transfer_leadership(_LEADER_TRANSFER_S)
            await replica.quiesce()
        await admin.close()
        if self._state.disks is not None:
            self._state.disks.close()
        await self._link.close()
        await self._transport.close()
        if replica is not None:
            saving_usage = asyncio.create_task(replica.usage_recorder.close())
            await self._write_clean_mark(replica.member)
            if (time := replica.member.consensus.trusted_clock.running_time()) is not None:
                await self._stop_record(replica.member.record).write(time)
            await replica.member.consensus.upgrade_timer.close()
            await saving_usage
            replica.close()
            # The reason tells the operator what to do next, so it is repeated as the last line.
            if (reason := replica.member_list.removal_reason) is not None:
                log.error("core.stopped", why=reason)
                return
        log.info("core.stopped")

    def _stop_record(self, record: FormationRecord) -> StopRecord:
        return StopRecord(self._disk, self._config.node.data, record.cluster_id)

    def _clean_mark(self, disks: DiskMonitor) -> CleanMark:
        in_service = [disk.path for disk in disks.record.disks if disk.state.is_read]
        return CleanMark(
            self._disk, self._directory.identity, [disks.home, *in_service], slowdown=self.slowdown
        )

    async def _write_clean_mark(self, member: LocalMember) -> None:
        """Store the last inventory comparison, so that the next start need not repeat it.

        The comparison is valid only if the catalog knows of every replica that was lost since. If a
        loss may be unreported, no mark is written, and the next start compares again.
        """
        disks = self._state.disks
        assert disks is not None
        disks.report_changes()
        inventory = member.replication.inventory
        is_in_doubt = (
            inventory.may_be_rolled_back
            or member.replication.replica_reports.has_losses
            or not all(gateway.has_reported_losses for gateway in self._link.connections)
        )
        if inventory.comparison is not None and not is_in_doubt:
            await self._clean_mark(disks.monitor).write(inventory.comparison)

    def stop_now(self, error: BaseException) -> NoReturn:
        """Exit the process at once, because nothing may be acknowledged after a fatal error."""
        code = EXIT_BUG
        error = misplaced_path_refusal(error) or error
        if is_shortage(error):
            code = EXIT_SHORT
            log.error("core.fatal", why=str(error) or repr(error), exit_code=code)
        elif is_caused_by_full_disk(error):
            code = EXIT_FULL
            log.error("core.fatal", why=str(error), exit_code=code)
        elif isinstance(error, FatalStop | StartRefused):
            code = error.exit_code
            log.error("core.fatal", why=str(error), exit_code=code)
        elif is_disk_fault(error):
            code = EXIT_DISK
            log.error("core.fatal", why=str(error), exit_code=code)
        elif isinstance(error, Corruption):
            code = EXIT_DAMAGE
            log.error("core.damaged", why=str(error), exit_code=code)
        else:
            text = "".join(traceback.format_exception(error))
            log.error("core.bug", why=repr(error), traceback=text, exit_code=code)
        try:
            # Corruption can look like a bug. The marker makes the next start, and `sos recover`,
            # check the whole catalog instead of a small part.
            if code in (EXIT_DAMAGE, EXIT_BUG):
                suspect(self._catalog)
            if code == EXIT_DAMAGE:
                self._note_damage(cause_of(error))
            if isinstance(error, MajorityLostWrites):
                self._directory.write_knows_more()
        finally:  # If a marker could not be written, the next start detects the problem again.
            self._inheritance.exit_now(code)

    def _note_damage(self, why: str) -> None:
        """Make the next start rebuild this node, if other members exist to rebuild it from."""
        if self._directory.damage is not None:
            return  # The damage is recorded already, and no new incarnation has started.
        listed = self._listed
        if (member := self._state.member) is not None:
            listed = {NodeId(row.node) for row in member.raft.members.members}
        # After a shortage the node stays down, because a restart might miss the damage and serve
        # corrupt data.
        with suppress(Shortage):
            rebuild.note_damage(
                self._config,
                disk=self._disk,
                identity=self._directory.identity,
                listed=listed,
                why=why,
            )

    def _on_loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Stop the process if a callback or task failed.

        An OSError that is not a disk fault comes from a socket or a resource shortage, and is only
        logged.
        """
        error = context.get("exception")
        if isinstance(error, asyncio.CancelledError):
            return  # The loop cancels its own stream tasks when it shuts down.
        if isinstance(error, BaseException):
            is_own = is_core_error(error) or not self._config.node.single_process
            if is_disk_fault(error) or (is_own and not isinstance(error, OSError)):
                self.stop_now(error)
        log.warning("core.loop", message=context.get("message"), why=repr(error))
