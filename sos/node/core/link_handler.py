"""Handles the requests that a node's gateways send to its core."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

from sos.base.errors import EXIT_DAMAGE, Corruption, FatalStop, Unavailable
from sos.base.reporting.telemetry import log
from sos.catalog.integrity import check_markers
from sos.catalog.integrity.scan import scan_running
from sos.catalog.schema.keys import describe
from sos.cluster.reporting.metrics import CoreMetrics
from sos.link import protocol as m
from sos.link.key_filter import FILTER_BYTES
from sos.link.protocol import Answer
from sos.link.server import GatewayConnection
from sos.node.core.state import CoreState


class CoreLinkHandler:
    """The core's ``LinkHandler``. It rejects requests until the node belongs to a cluster."""

    def __init__(
        self,
        state: CoreState,
        *,
        metrics: CoreMetrics,
        catalog: Path,
        stop: Callable[[BaseException], None],
    ) -> None:
        self._state = state
        self._metrics = metrics
        self._crash_check = CrashCheck(catalog, stop)
        self._stop = stop
        self._handlers: dict[type, Callable[[GatewayConnection, Any], None]] = {
            m.Propose: self._on_propose,
            m.BarrierRequest: self._on_barrier,
            m.CatchUp: self._on_catch_up,
            m.WatchFeed: self._on_watch,
            m.Holders: self._on_holders,
            m.LossesUnknown: self._on_losses_unknown,
            m.InventoryTaken: self._on_inventory,
            m.JobReport: self._on_job,
            m.JobDone: self._on_job,
            m.Damage: self._on_damage,
            m.Restore: self._on_restore,
            m.Metrics: self._on_metrics,
            m.TraceBatch: self._on_trace,
        }

    def on_gateway(self, connection: GatewayConnection) -> None:
        """Log the new gateway, and scan the catalog if the gateway replaces one that crashed."""
        log.info("core.gateway", gateway=connection.gateway)
        if self._state.replica is not None:
            self._crash_check.start_if_needed()

    def on_gateway_lost(self, connection: GatewayConnection) -> None:
        """Fail the gateway's jobs, and drop its watches.

        Unless the gateway reported all lost replicas, the node needs a new inventory comparison.
        """
        log.info("core.gateway_lost", gateway=connection.gateway)
        self._metrics.forget(connection)
        if (member := self._state.member) is not None:
            member.jobs.gateway_lost(connection)
            member.consensus.feeds.forget_gateway(connection)
            member.replication.inventory.on_gateway_exit(
                has_reported_losses=connection.has_reported_losses
            )

    def on_request(self, connection: GatewayConnection, request: m.Message) -> None:
        """Pass ``request`` to the handler of its type. Raises: ProtocolError, if there is none."""
        handler = self._handlers.get(type(request))
        if handler is None:
            raise m.ProtocolError(f"unexpected {type(request).__name__}")
        handler(connection, request)

    def _on_propose(self, connection: GatewayConnection, sent: m.Propose) -> None:
        replica = self._state.replica
        if replica is not None and not replica.epoch_fence.is_checking:
            replica.member.consensus.proposer.submit(sent.rows, connection)
            return
        for row in sent.rows:
            connection.answer(row[0], Answer.NO_LEADER)

    def _on_barrier(self, connection: GatewayConnection, sent: m.BarrierRequest) -> None:
        member = self._state.member

        def done(index: int | None) -> None:
            if member is None or index is None:
                connection.send(m.BarrierFailed(sent.round_number, sent.is_for_keys))
            elif sent.is_for_keys:
                keys = member.consensus.barriers.unapplied.through(index).to_bytes(FILTER_BYTES)
                catalog = (member.store.generation, member.raft.applied_index)
                connection.send(m.KeyBarrierPassed(sent.round_number, *catalog, index, keys))
            else:
                connection.send(m.BarrierPassed(sent.round_number, member.store.generation, index))

        if member is None:
            done(None)
        elif sent.is_for_keys:
            member.consensus.barriers.request_for_keys(done)
        else:
            member.consensus.barriers.request(done)

    def _on_catch_up(self, connection: GatewayConnection, sent: m.CatchUp) -> None:
        replica = self._state.replica

        def done(_: int | None) -> None:
            if replica is not None:
                replica.position.publish()
            connection.send(m.CatchUpEnded())

        if replica is None:
            done(None)
        elif sent.is_for_keys:
            replica.member.consensus.barriers.catch_up_for_keys(sent.term, sent.index, done)
        else:
            replica.member.consensus.barriers.catch_up(sent.term, sent.index, done)

    def _on_watch(self, connection: GatewayConnection, sent: m.WatchFeed) -> None:
        # The gateway repeats its watches when it learns that the node belongs to a cluster.
        if (member := self._state.member) is not None:
            member.consensus.feeds.set_watch(connection, sent.bucket_id, sent.watch)

    def _on_holders(self, connection: GatewayConnection, sent: m.Holders) -> None:
        """Queue the replicas that this node gained or lost, and reply whether that committed."""
        if (member := self._state.member) is None:
            connection.send(m.HoldersAnswer(sent.report, False))
        else:
            member.replication.replica_reports.add(
                sent.gained,
                sent.lost,
                lambda is_done: connection.send(m.HoldersAnswer(sent.report, is_done)),
                sent.checked_index,
            )

    def _on_losses_unknown(self, connection: GatewayConnection, sent: m.LossesUnknown) -> None:
        """Require a full inventory comparison, because a replica may be lost without a report."""
        if (member := self._state.member) is not None:
            member.replication.inventory.invalidate()

    def _on_inventory(self, connection: GatewayConnection, sent: m.InventoryTaken) -> None:
        if (member := self._state.member) is not None:
            member.replication.inventory.note_pass(sent.began_at_ms)

    def _on_job(self, connection: GatewayConnection, sent: m.JobReport | m.JobDone) -> None:
        if (member := self._state.member) is not None:
            member.jobs.receive(connection, sent)

    def _on_damage(self, connection: GatewayConnection, sent: m.Damage) -> None:
        """Stop the node, because a gateway read a record that fails its checksum."""
        self._stop(FatalStop(f"gateway: {sent.text}", exit_code=EXIT_DAMAGE))

    def _on_restore(self, connection: GatewayConnection, sent: m.Restore) -> None:
        """Overwrite a corrupt catalog row with the bytes that a gateway recovered.

        The request is dropped while the catalog accepts no writes. The gateway then reads the
        corrupt row again, and reports the damage.
        """
        member = self._state.member
        if member is None or member.consensus.ticker.is_stopped:
            return
        try:
            member.raft.release_machine()
            if member.storage.disk_admission.can_apply() and member.store.restore_row(
                sent.row_key, sent.original
            ):
                log.error("core.catalog.restored", row=describe(sent.row_key))
        except FatalStop as error:
            self._stop(error)

    def _on_trace(self, connection: GatewayConnection, sent: m.TraceBatch) -> None:
        if (member := self._state.member) is not None:
            member.traces.forward_batch(sent.origin, sent.batch)

    def _on_metrics(self, connection: GatewayConnection, sent: m.Metrics) -> None:
        self._metrics.answer(connection, sent.scrape, sent.samples)


class CrashCheck:
    """Scans the catalog after a gateway has died of a signal that corruption could explain.

    The scan is not a gateway job, because the request that crashed one gateway may crash the next.
    """

    def __init__(self, catalog: Path, stop: Callable[[Corruption], None]) -> None:
        self._catalog = catalog
        self._stop = stop
        self._task: asyncio.Task[None] | None = None

    def start_if_needed(self) -> None:
        """Start a scan if the supervisor left its marker. Called whenever a gateway connects."""
        if (self._task is None or self._task.done()) and check_markers.is_suspect(self._catalog):
            self._task = asyncio.get_running_loop().create_task(self._scan())

    async def _scan(self) -> None:
        log.warning("core.catalog.suspect")
        try:
            await scan_running(self._catalog)
        except Corruption as error:
            self._stop(error)
        except Unavailable as error:
            log.warning("core.catalog.unread", why=str(error))
        else:
            await asyncio.to_thread(check_markers.clear, self._catalog)
            log.info("core.catalog.sound")
