"""Handles the requests that a node's gateways send to its core."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

from sos.base.errors import EXIT_DAMAGE, Corruption, FatalStop, Unavailable
from sos.base.telemetry import log
from sos.catalog.integrity import check_markers
from sos.catalog.integrity.scan import scan_running
from sos.catalog.schema.keys import describe
from sos.catalog.schema.model import BlobId
from sos.cluster.health.metrics import CoreMetrics
from sos.cluster.proposer import Row
from sos.link.protocol import Answer, Barrier, Watch
from sos.link.server import GatewayConnection
from sos.node.core_state import CoreState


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

    def on_gateway(self, connection: GatewayConnection) -> None:
        log.info("core.gateway", gateway=connection.gateway)
        if self._state.replica is not None:
            self._crash_check.start_if_needed()

    def on_gateway_lost(self, connection: GatewayConnection) -> None:
        log.info("core.gateway_lost", gateway=connection.gateway)
        self._metrics.forget(connection)
        if (member := self._state.member) is not None:
            member.jobs.gateway_lost(connection)
            member.consensus.feeds.forget_gateway(connection)
            # The gateway may have known of lost replicas that it had not reported yet.
            member.replication.inventory_generation.advance()

    def on_operations(self, connection: GatewayConnection, operations: list[Row]) -> None:
        replica = self._state.replica
        if replica is not None and not replica.epoch_fence.is_checking:
            replica.member.consensus.proposer.submit(operations, connection)
            return
        for row in operations:
            connection.answer(row[0], Answer.NO_LEADER)

    def on_barrier(self, connection: GatewayConnection, round_number: int) -> None:
        replica = self._state.replica
        if replica is None:
            connection.fail_barrier(round_number)
            return
        member = replica.member

        def done(index: int | None) -> None:
            if index is None:
                connection.fail_barrier(round_number)
            else:
                barrier = Barrier(generation=member.store.generation, index=index)
                connection.pass_barrier(round_number, barrier)

        member.consensus.barriers.request(done)

    def on_watch(self, connection: GatewayConnection, bucket_id: int, watch: Watch) -> None:
        # The gateway repeats its watches when it learns that the node belongs to a cluster.
        if (member := self._state.member) is not None:
            member.consensus.feeds.set_watch(connection, bucket_id, watch)

    def on_holders(
        self,
        connection: GatewayConnection,
        report: int,
        gained: tuple[BlobId, ...],
        lost: tuple[BlobId, ...],
        checked_index: int,
    ) -> None:
        if (member := self._state.member) is None:
            connection.answer_holders(report, False)
        else:
            member.replication.replica_reports.add(
                gained,
                lost,
                lambda is_done: connection.answer_holders(report, is_done),
                checked_index,
            )

    def on_job_progress(
        self, connection: GatewayConnection, job_id: int, values: dict[str, Any]
    ) -> None:
        if (member := self._state.member) is not None:
            member.replication.resync_scheduler.progress(job_id, values)
            member.replication.balance.take_progress(job_id, values)
            member.jobs.progress(job_id, values)

    def on_job_done(
        self, connection: GatewayConnection, job_id: int, is_done: bool, values: dict[str, Any]
    ) -> None:
        if (member := self._state.member) is not None:
            member.jobs.done(connection, job_id, is_done, values)

    def on_damage(self, connection: GatewayConnection, text: str) -> None:
        """Stop the node, because a gateway read a record that fails its checksum."""
        self._stop(FatalStop(f"gateway: {text}", exit_code=EXIT_DAMAGE))

    def on_restore(self, connection: GatewayConnection, row_key: bytes, original: bytes) -> None:
        """Overwrite a corrupt catalog row with the bytes that a gateway recovered.

        The request is dropped while the catalog accepts no writes. The gateway then reads the
        corrupt row again, and reports the damage.
        """
        member = self._state.member
        if member is None or member.consensus.ticker.is_stopped:
            return
        try:
            if member.storage.disk_admission.can_apply() and member.store.restore_row(
                row_key, original
            ):
                log.error("core.catalog.restored", row=describe(row_key))
        except FatalStop as error:
            self._stop(error)

    def on_metrics(self, connection: GatewayConnection, scrape: int, samples: list[Any]) -> None:
        self._metrics.answer(connection, scrape, samples)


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
            check_markers.clear(self._catalog)
            log.info("core.catalog.sound")
