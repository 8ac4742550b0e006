"""The core as a process: its start order, what it serves meanwhile, and how it ends."""

from __future__ import annotations

import asyncio
import os
import signal
import traceback
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NoReturn

from sos.admin.server import AdminServer
from sos.base.clock import Clock, IdSource
from sos.base.errors import (
    EXIT_BUG,
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_FULL,
    EXIT_SHORT,
    Corruption,
    FatalStop,
    MajorityForgot,
    Shortage,
    StartRefused,
    is_shortage,
)
from sos.base.telemetry import log
from sos.catalog.integrity.check_markers import suspect
from sos.catalog.schema import codec
from sos.catalog.schema.model import BlobId, FormationRecord, NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.access_keys import AccessKeys
from sos.cluster.bootstrap import single_node
from sos.cluster.bootstrap.formation import form
from sos.cluster.bootstrap.formation_record import Founder, member_nodes
from sos.cluster.bootstrap.identity import DataDirectory, Empty, Formed, damaged_words
from sos.cluster.health.disk_latency import MeasuredDisk
from sos.cluster.health.metrics import CoreMetrics
from sos.cluster.health.status import formed_status, waiting_status
from sos.cluster.proposer import Row
from sos.cluster.recovery import quarantine, rebuild
from sos.cluster.recovery.epoch_fencing import LaterEpochs, end_left_behind
from sos.cluster.recovery.only_member import OnlyMember
from sos.cluster.recovery.rebuild_quorum import Healers
from sos.config.model import reached_at
from sos.host.disk import is_disk_fault, misplaced, only_lacked_room, start_refusal
from sos.link.path import LinkAddress
from sos.link.protocol import Answer
from sos.link.server import Connection, LinkServer
from sos.net.tls import CertificateWarnings
from sos.node import startup
from sos.node.crash_check import CrashInquiry
from sos.node.inheritance import Inheritance
from sos.node.replica import Member
from sos.node.root_key_sync import RootKey
from sos.raft.log.journal import FileJournal
from sos.raft.transport.boot_numbers import PeerBoots
from sos.raft.transport.handshake import LocalIdentity
from sos.raft.transport.node_transport import NodeTransport

_LOOK_S: Final = 1.0  # so long `status` waits to learn whether this node is ready
_HAND_OVER_S: Final = 1.5  # of the drain
OpenCatalog = Callable[[DataDirectory, FormationRecord, FileJournal, int], CatalogStore]


class CoreProcess:
    """Composes one core. ``run`` returns the exit code, or raises StartRefused or FatalStop."""

    def __init__(
        self,
        inheritance: Inheritance,
        opened: startup.OpenDirectory,
        *,
        clock: Clock,
        ids: IdSource,
        disk: MeasuredDisk,
        open_catalog: OpenCatalog = startup.open_catalog,
    ) -> None:
        self._directory = opened.directory
        self._lock = opened.lock  # held until the process ends
        self._listed = opened.listed
        self._config = inheritance.config
        self._inheritance = inheritance
        self._clock = clock
        self._ids = ids
        self._disk = disk
        self._open_catalog = open_catalog
        self._journal: FileJournal | None = None
        self._member: Member | None = None
        self._later_epochs: LaterEpochs | None = None
        self._waiting: tuple[str, ...] = ()
        self._node = opened.directory.identity.node
        self._stopped = asyncio.Event()
        self._catalog = Path(opened.directory.part("catalog"))
        self._inquiry = CrashInquiry(self._catalog, self.stop_now)
        self.metrics = CoreMetrics()
        s3 = self._config.s3
        self._certificate = (
            CertificateWarnings(s3.tls_cert, s3.tls_key, self._clock) if s3.tls_cert else None
        )

    # --- start and end ----------------------------------------------------------------------------
    async def run(self) -> int:
        """Take part until SIGTERM."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(self._on_loop_error)
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stopped.set)
        config = self._config
        self._link = LinkServer(
            address=LinkAddress(config.node.data),
            token=self._inheritance.link_token,
            handler=self,
        )
        await self._link.start()
        if self._directory.is_formed:
            # Damage shows before anybody can ask: members that lost their disks would take this one for a sound one,
            # join what it says it belongs to, and wait there for a leader that none of them can be.
            self._journal = startup.open_log(config, self._directory, disk=self._disk)
        self._make_transport()
        admin = AdminServer(
            self,
            listener=self._inheritance.sockets["admin"],
            clock=self._clock,
            ids=self._ids,
            cluster_key=config.secrets.cluster_key,
            directory=config.node.data,
        )
        await admin.start()
        starting = loop.create_task(self._become_member())
        stopping = loop.create_task(self._stopped.wait())
        await asyncio.wait({starting, stopping}, return_when=asyncio.FIRST_COMPLETED)
        if starting.done():
            error = starting.exception()
            if error is not None:
                is_disk = isinstance(error, OSError) and start_refusal(config.node.data, error)
                is_refusal = isinstance(error, StartRefused | FatalStop) or is_disk
                if is_refusal and not only_lacked_room(error):
                    raise error
                self.stop_now(error)
            await stopping
        else:
            starting.cancel()
        await self._end(admin)
        return 0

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
            key=self._cluster_key(),
            listener=self._inheritance.sockets["node"],
            clock=self._clock,
            ids=self._ids,
            boots=PeerBoots.load(self._disk, self._config.node.data),
            left_behind=self._on_later_epoch,
        )
        if self._directory.damage is not None and self._listed is not None:
            self._transport.set_membership(members=self._listed, removed=())

    def _on_later_epoch(self, epoch: int, by: str) -> None:
        if self._directory.damage is not None:
            data = self._config.node.data
            end_left_behind(self._directory, epoch, data=data, stop=self.stop_now)
        elif self._later_epochs is not None:  # else it hears of it again
            self._later_epochs.heard(epoch, by)

    def _cluster_key(self) -> bytes:
        """A cluster of one without a key answers nobody: a key that no other node can know."""
        key = self._config.secrets.cluster_key.encode()
        return key or self._ids.random_bytes(32)

    async def _become_member(self) -> None:
        config, directory = self._config, self._directory
        was_formed = directory.is_formed
        if not was_formed:
            await self._transport.start()
        record = await self._formation_record()
        if directory.damage is not None:
            await self._take_place()
        journal = self._journal
        if journal is None:
            journal = startup.open_log(config, directory, disk=self._disk)
        store = self._open_catalog(directory, record, journal, config.test.dedupe_entries)
        member = Member(
            config=config,
            identity=directory.identity,
            journal=journal,
            store=store,
            transport=self._transport,
            link=self._link,
            clock=self._clock,
            ids=self._ids,
            sync_times=self._disk.times,
            only_member=OnlyMember(self._disk, config.node.data),
            is_new=not was_formed and directory.identity.node in member_nodes(record),
            became_member=self._forget_healed,
            stop=self.stop_now,
        )
        self._root_key = RootKey(member, given=config.secrets, clock=self._clock)
        self._root_key.start()
        log.info("core.formed", cluster=record.cluster_id, root_keys=self._root_key.path)
        member.change_requests.is_valid_root = self._root_key.is_valid
        self._member = member
        self._waiting = ()
        self.metrics.observe(member, self._warnings)
        self.keys = AccessKeys(member, self._root_key, ids=self._ids, clock=self._clock)
        self._later_epochs = LaterEpochs(
            member,
            directory=directory,
            journal=journal,
            transport=self._transport,
            data=config.node.data,
            stop=self.stop_now,
        )
        member.start()
        # Not before it knows the members, and whom lists removed: nobody else may end it.
        if was_formed:
            await self._transport.start()
        log.info(
            "core.started",
            applied=store.applied()[0],
            journal_first=journal.first_index,
            journal_last=journal.last_index,
            boot=directory.identity.boot,
        )

    def _forget_healed(self) -> None:
        """This node is a member: of what it put aside before the newest is enough."""
        try:
            quarantine.drop_oldest(self._disk, self._config.node.data)
        except OSError as error:
            log.warning("core.quarantine.stays", why=str(error))

    async def _take_place(self) -> None:
        """Put a damaged directory aside once the others run without it, and not before."""
        config = self._config
        assert self._directory.damage is not None
        self._waiting = (damaged_words(self._directory.damage),)
        log.warning("core.damaged.waits", why=self._directory.damage)
        healers = Healers(config.node.name)
        self._transport.set_raft_handler(healers)
        await healers.are_there.wait()
        rebuild.take_place(
            self._directory, disk=self._disk, path=config.node.data, clock=self._clock
        )
        self._transport.greet_unformed()

    async def _formation_record(self) -> FormationRecord:
        """Returns at once on a formed node, and goes on answering nodes that are not formed yet."""
        config = self._config
        return await form(
            transport=self._transport,
            directory=self._directory,
            founder=Founder(
                name=config.node.name,
                seeds=config.node.seeds,
                blob_address=str(reached_at(config.node.blob_listen, config.node.address.host)),
                s3_address=str(config.s3.listen),
                region=config.s3.region,
                root_access_key=config.secrets.root_access_key or None,
                root_secret_key=config.secrets.root_secret_key or None,
                join=tuple(map(str, config.node.join)),
                alone_s=single_node.listens_s(config),
            ),
            codec=codec,
            clock=self._clock,
            ids=self._ids,
            dial={over.name: str(over.address) for over in config.test.dial},
            on_waiting=self._on_waiting,
        )

    def _on_waiting(self, reasons: tuple[str, ...]) -> None:
        self._waiting = reasons

    async def _end(self, admin: AdminServer) -> None:
        """SIGTERM: hand over, then close in the order in which nothing is acknowledged too early."""
        member = self._member
        if member is not None:
            await member.drain(_HAND_OVER_S)
            self._root_key.stop()
            member.quiesce()
            await member.compaction.wait()
        await admin.close()
        await self._link.close()
        await self._transport.close()
        if member is not None:
            member.close()
            if member.removed_why is not None:  # as the last line: it says what to do
                log.error("core.stopped", why=member.removed_why)
                return
        log.info("core.stopped")

    def stop_now(self, error: BaseException) -> NoReturn:
        """End the process at once: nothing may be acknowledged after a fatal stop (design, section 11)."""
        code, error = EXIT_BUG, misplaced(error) or error
        if is_shortage(error):
            code = EXIT_SHORT
            log.error("core.fatal", why=str(error) or repr(error), exit_code=code)
        elif only_lacked_room(error):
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
            # Damage may look like a bug, and a start reads little of a large catalog; so does `sos recover`.
            if code in (EXIT_DAMAGE, EXIT_BUG):
                suspect(self._catalog)
            if code == EXIT_DAMAGE:
                self._note_damage(str(error))
            if isinstance(error, MajorityForgot):
                self._directory.write_knows_more()
        finally:  # what could not be noted, the next start finds out again
            os._exit(code)

    def _note_damage(self, why: str) -> None:
        """The next start comes back as a wiped member, if there is somebody to heal it."""
        if self._directory.damage is not None:
            return  # it is noted, and no other one has begun
        listed = self._listed
        if self._member is not None:
            listed = {NodeId(member.node) for member in self._member.raft.members.members}
        # Then the node stays down: a start might not see this damage, and serve on it.
        with suppress(Shortage):
            rebuild.note_damage(
                self._config,
                disk=self._disk,
                identity=self._directory.identity,
                listed=listed,
                why=why,
            )

    def _on_loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """A callback or task failed. An OSError that tells of no failing disk is that of a socket, or a shortage."""
        error = context.get("exception")
        if isinstance(error, asyncio.CancelledError):
            return  # a task of the loop's own streams, while the loop ends for another reason
        if isinstance(error, BaseException) and (
            is_disk_fault(error) or not isinstance(error, OSError)
        ):
            self.stop_now(error)
        log.warning("core.loop", message=context.get("message"), why=repr(error))

    # --- LinkHandler ------------------------------------------------------------------------------
    def on_gateway(self, connection: Connection) -> None:
        log.info("core.gateway", gateway=connection.gateway)
        if self._member is not None:
            self._inquiry.look()

    def on_gateway_lost(self, connection: Connection) -> None:
        log.info("core.gateway_lost", gateway=connection.gateway)
        self.metrics.forget(connection)
        if self._member is not None:
            self._member.gateway_lost(connection)

    def on_operations(self, connection: Connection, operations: list[Row]) -> None:
        is_in_doubt = self._later_epochs is not None and self._later_epochs.are_in_doubt
        if self._member is not None and not is_in_doubt:
            self._member.submit(connection, operations)
            return
        for row in operations:
            connection.answer(row[0], Answer.NO_LEADER)

    def on_barrier(self, connection: Connection, round_number: int) -> None:
        if self._member is None:
            connection.fail_barrier(round_number)
        else:
            self._member.barrier(connection, round_number)

    def on_holders(
        self,
        connection: Connection,
        report: int,
        gained: tuple[BlobId, ...],
        lost: tuple[BlobId, ...],
    ) -> None:
        if self._member is None:
            connection.answer_holders(report, False)
        else:
            self._member.report_holders(connection, report, gained, lost)

    def on_job_progress(self, connection: Connection, job_id: int, values: dict[str, Any]) -> None:
        if self._member is not None:
            self._member.catch_up.progress(job_id, values)
            self._member.scrubs.progress(job_id, values)
            self._member.snapshots.take_progress(job_id, values)

    def on_job_done(
        self, connection: Connection, job_id: int, is_done: bool, values: dict[str, Any]
    ) -> None:
        if self._member is not None:
            self._member.jobs.done(connection, job_id, is_done, values)

    def on_damage(self, connection: Connection, text: str) -> None:
        """A gateway read a record that fails its checksum: this node stops."""
        self.stop_now(FatalStop(f"gateway: {text}", exit_code=EXIT_DAMAGE))

    def on_restore(self, connection: Connection, row_key: bytes, original: bytes) -> None:
        if self._member is not None:
            self._member.restore_row(row_key, original)

    def on_metrics(self, connection: Connection, scrape: int, samples: list[Any]) -> None:
        self.metrics.answer(connection, scrape, samples)

    # --- what the admin listener asks -------------------------------------------------------------
    async def is_ready(self) -> bool:
        """A gateway serves, and a read barrier succeeds now."""
        return self._member is not None and await self._member.is_ready()

    async def status(self) -> dict[str, Any]:
        if self._member is None:
            return self._waiting_status()
        # Whoever looks is in a hurry: a barrier would wait for a leader, or for all that this node has yet to apply.
        member = self._member
        is_ready = member.leader is not None and await member.is_ready(within_s=_LOOK_S)
        try:
            return formed_status(
                self._member, is_ready=is_ready, warnings=self._warnings() + self._link_troubles()
            )
        except Corruption as error:
            self.stop_now(error)

    def _waiting_status(self) -> dict[str, Any]:
        directory, waiting = self._directory, self._waiting
        if directory.damage is not None:
            waiting += tuple(self._link_troubles())
        elif isinstance(directory.identity.formation, Empty) and not waiting:
            waiting = ("waiting for the other nodes of the seed list",)
        shown = waiting_status(
            node=self._node if directory.old is None else directory.old.node,
            waiting=waiting,
            is_damaged=directory.damage is not None,
        )
        warnings = rebuild.warnings(self._disk, self._config.node.data, is_member=False)
        return shown | {"warnings": warnings}

    def _link_troubles(self) -> list[str]:
        member, status = self._member, self._transport.status
        told = (
            status() if member is None else status(lambda peer: member.peers.clock_ms(NodeId(peer)))
        )
        if member is not None:
            told = tuple(map(member.contacts.as_listed, told))
        links = [link for link in told if link.trouble is not None]
        if self._member is not None and self._member.contacts.is_listed:
            # A member looks for members: at an address of `--join` there may have been one that was removed.
            links = [link for link in links if link.name or link.refusal is not None]
        return [f"{link.where}: {link.trouble}" for link in links]

    def _warnings(self) -> list[str]:
        """What this node put aside, and what else a person has to end; not who is away, which has metrics of its own."""
        is_member = self._member is not None and self._member.contacts.is_listed
        told = rebuild.warnings(self._disk, self._config.node.data, is_member=is_member)
        if self._certificate is not None:
            told += self._certificate.warnings()
        if self._member is not None:
            told += single_node.warnings(self._config.node, self._member.raft.members)
            told += self._root_key.warnings()
        if self._member is not None and self._member.has_rotten_bodies():
            told.append(
                "small bodies have rotted in this node's catalog: they are put back once a majority serves, or else it "
                "comes back empty; wait, and check its disk"
            )
        if self._member is not None and self._member.raft.is_recovering:
            names = ", ".join(member.name for member in self._member.raft.members.members)
            told.append(f"after `sos recover` the first election needs all survivors: {names}")
        return told

    async def scrape(self) -> bytes:
        return await self.metrics.scrape(self._link.connections)

    def access_keys(self) -> AccessKeys | None:
        return None if self._member is None else self.keys

    async def change_members(self, document: object, access_key: str) -> dict[str, Any] | None:
        if self._member is None:
            return None
        return await self._member.change_requests.ask(document, access_key)

    def scrub_states(self) -> list[dict[str, Any]]:
        """One row per member; none before the cluster is formed."""
        return [] if self._member is None else self._member.scrub_states()

    def taken_out(self) -> list[str]:
        """Whom a person removed; nobody before the cluster is formed."""
        return [] if self._member is None else self._member.taken_out()

    def start_scrub(self, request: str | None) -> str | None:
        """Have every node that is connected read all its replicas; the request's id."""
        return None if self._member is None else self._member.scrubs.start_now(request)
