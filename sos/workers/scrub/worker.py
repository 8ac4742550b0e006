"""Scrub: periodically re-reads all local replicas and catalog records to find corruption.

A corrupt or missing replica is reported as lost, and resync replaces it. A corrupt inline body is
restored from another member. Any other catalog damage stops the node, which is rebuilt after its
restart. A blob with no valid replica left fails reads, and is listed as damaged until its objects
are overwritten or deleted.

There are two jobs: a rate-limited ("paced") one that repeats forever, and a manual pass at full
speed (``sos scrub --now``). ``scan`` reads, ``repair`` handles the findings, and
``progress`` keeps the figures.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from sos.base.errors import DiskFull, Unavailable
from sos.base.limits import (
    LARGE_SCRUB_BYTES,
    LARGE_STORE_BLOBS,
    SCRUB_PERIOD_S,
    SCRUB_PERIOD_S_MAX,
    SCRUB_REPAIR_S_MAX,
    SCRUB_START_S,
)
from sos.base.reporting.telemetry import log
from sos.blob.rate_limit import DiskBudget, TokenBucket
from sos.catalog.schema.model import BlobId
from sos.link.jobs import Job, Report
from sos.workers.scrub.lost_blobs import VersionId
from sos.workers.scrub.state import Position

if TYPE_CHECKING:
    from sos.service.catalog_access.client import CatalogClient
    from sos.workers.resync.protocol import Outcomes

from sos.base.reporting.scrub_figures import ScrubFigures
from sos.base.timing.clock import Clock
from sos.blob.store.files import BlobFiles
from sos.blob.store.verify import Checker
from sos.catalog.schema.model import NodeId
from sos.service.replicas.peers import MemberAddresses
from sos.workers.scrub.progress import ScrubProgress
from sos.workers.scrub.repair import ScrubRepairer
from sos.workers.scrub.scan import ScrubScanner
from sos.workers.scrub.state import ScrubStateFile

# Attempts of 3 s each. They cover an election, or replaying the log after a restart.
_BARRIER_ATTEMPTS: Final = 6
_BARRIER_RETRY_S: Final = 0.25
# How often the rate-limited job checks on repairs and reports its figures.
WATCH_INTERVAL_S: Final = 5.0
_REPORT_S: Final = 0.5
_NAMES_S: Final = 60.0
# A restore can leave more lost blobs than this. Each check then covers only this many, and the
# search for their objects pauses for ``_NAMES_PAUSE_FACTOR`` times its duration.
_FEW_LOST_BLOBS: Final = 2000
_NAMES_PAUSE_FACTOR: Final = 20
_RETRY_S: Final = 60.0
_DURATION_MARGIN: Final = 1.25  # The next pass may meet more data and busier disks.


class ScrubForever(Job[ScrubFigures, None], frozen=True):
    """Repeats the rate-limited pass."""


class ScrubNow(Job[ScrubFigures, ScrubFigures], frozen=True):
    """Runs one manual pass."""


def pause_between_passes_s(
    *, blob_count: int, size_bytes: int, bytes_s: int, last_pass_s: float
) -> float:
    """Return the pause, which grows with the store but lets the next pass finish within a month."""
    size_share = max(blob_count / LARGE_STORE_BLOBS, size_bytes / LARGE_SCRUB_BYTES)
    wanted_s = max(size_share * SCRUB_PERIOD_S_MAX, SCRUB_PERIOD_S)
    next_pass_s = _DURATION_MARGIN * max(last_pass_s, size_bytes / bytes_s)
    return max(min(wanted_s, SCRUB_PERIOD_S_MAX - next_pass_s), 0.0)


class Scrub:
    """Runs the scrub jobs of a node, in gateway 0."""

    def __init__(
        self,
        *,
        access: CatalogClient,
        members: MemberAddresses,
        files: BlobFiles,
        checker: Checker,
        on_lost: Callable[[BlobId], None],
        pull: Callable[[Sequence[BlobId]], AsyncGenerator[Outcomes]],
        scan_catalog: Callable[[], Awaitable[None]],
        self_id: NodeId,
        clock: Clock,
        bytes_s: int,
        budget: DiskBudget,
        memory: ScrubStateFile,
        version_id: VersionId,
        start_s: float = SCRUB_START_S,
        repair_s_max: float = SCRUB_REPAIR_S_MAX,
    ) -> None:
        """``on_lost`` reports a lost replica to the catalog, and ``pull`` is ``Puller.pull``.

        ``scan_catalog`` verifies the checksum over all records in one consistent view.
        """
        self._access = access
        self._clock = clock
        self._bytes_s = bytes_s
        self._start_s = start_s
        self._progress = ScrubProgress(access, self_id, clock, memory)
        self._repairer = ScrubRepairer(
            access=access,
            members=members,
            files=files,
            checker=checker,
            progress=self._progress,
            on_lost=on_lost,
            pull=pull,
            self_id=self_id,
            clock=clock,
            version_id=version_id,
            repair_s_max=repair_s_max,
        )
        self._scanner = ScrubScanner(
            access=access,
            checker=checker,
            progress=self._progress,
            repairer=self._repairer,
            budget=budget,
            scan_catalog=scan_catalog,
            self_id=self_id,
            clock=clock,
        )

    async def run_rate_limited(self, report: Report[ScrubFigures]) -> None:
        """Run rate-limited passes until cancelled."""
        watch = asyncio.get_running_loop().create_task(self._watch(report))
        try:
            await asyncio.sleep(self._start_s)
            while True:
                try:
                    await self._wait_until_due()
                    await self._paced_pass()
                except Unavailable as error:
                    log.warning("scrub.paused", why=str(error))
                    await asyncio.sleep(_RETRY_S)
        finally:
            watch.cancel()
            await asyncio.gather(watch, return_exceptions=True)

    async def run_now(self, report: Report[ScrubFigures]) -> ScrubFigures:
        """Run one pass at full speed, then wait for the repair of what it found.

        Raises: Unavailable, or the first other error.
        """
        self._progress.no_manual_pass.clear()
        self._progress.manual = position = Position()
        self._progress.start("now")
        known = frozenset(self._repairer.lost_blobs.blobs)
        reporter = asyncio.get_running_loop().create_task(self._report_periodically(report))
        try:
            await self._catch_up()
            await self._scanner.scan(position, None)
            self._progress.manual = None
            await self._progress.finish_pass(position)
            await self._scanner.verify_catalog_checksum()
            await self._repairer.wait_repaired(known)
        finally:
            self._progress.manual = None
            self._progress.mode = "resting"
            self._progress.no_manual_pass.set()
            reporter.cancel()
            await asyncio.gather(reporter, return_exceptions=True)
        return self.values()

    def values(self) -> ScrubFigures:
        """Return the figures that ``sos scrub`` and the status show."""
        repairer = self._repairer
        return self._progress.values(repairer.lost_blobs, unrepaired=len(repairer.unrepaired))

    async def _catch_up(self) -> None:
        """Wait for a read barrier, because a restarted node may lack recent writes.

        Raises: Unavailable.
        """
        for _ in range(_BARRIER_ATTEMPTS - 1):
            with suppress(Unavailable):
                return await self._access.read(lambda _: None)
            await asyncio.sleep(_BARRIER_RETRY_S)
        return await self._access.read(lambda _: None)

    async def _wait_until_due(self) -> None:
        """Wait until the next rate-limited pass is due."""
        while True:
            await self._progress.no_manual_pass.wait()
            if self._progress.last_pass_ms is None or self._progress.position != Position():
                return
            passed_s = (self._clock.wall_ms() - self._progress.last_pass_ms) / 1000
            pause_s = pause_between_passes_s(
                blob_count=self._access.peek(lambda view: view.counters().blob_count),
                size_bytes=self._progress.bytes_total(),
                bytes_s=self._bytes_s,
                last_pass_s=self._progress.paced_s,
            )
            # A pass is also due if the clock went backwards.
            if not 0 <= passed_s < pause_s:
                return
            await asyncio.sleep(min(pause_s - passed_s, _RETRY_S))

    async def _paced_pass(self) -> None:
        position = self._progress.position
        if position.began_ms is None:
            position.began_ms = self._clock.wall_ms()
        self._progress.start("paced")
        try:
            await self._scanner.scan(position, TokenBucket(self._clock, self._bytes_s))
        finally:
            if self._progress.mode == "paced":
                self._progress.mode = "resting"
        if position is self._progress.position:  # Otherwise a manual pass has superseded this one.
            await self._progress.finish_pass(position)

    async def _watch(self, report: Report[ScrubFigures]) -> None:
        """Periodically check on repairs and lost blobs, and report the figures.

        Every node finds all lost blobs in its own catalog, so no other member is asked.
        """
        lost_blobs = self._repairer.lost_blobs
        searched_at = self._clock.monotonic()
        search_s = 0.0
        while True:
            try:
                await self._repairer.scan_missing()
                if self._progress.manual is None:
                    await self._repairer.check_unrepaired()
                    await self._repairer.check_lost(unchanged_max=_FEW_LOST_BLOBS)
                # Finding names scans every key, so it does not run for each page.
                pause_s = 0.0 if self._repairer.has_scanned_missing else _NAMES_S
                if len(lost_blobs) > _FEW_LOST_BLOBS:
                    pause_s = max(pause_s, _NAMES_PAUSE_FACTOR * search_s)
                if (began_at := self._clock.monotonic()) - searched_at >= pause_s:
                    await lost_blobs.find_names()
                    searched_at = self._clock.monotonic()
                    search_s = searched_at - began_at
                report(self.values())
            except (Unavailable, DiskFull) as error:
                log.info("scrub.unseen", why=str(error))
            except Exception:  # noqa: BLE001 - otherwise the status would silently go stale
                log.error("scrub.unseen", exc_info=True)
            await asyncio.sleep(WATCH_INTERVAL_S)

    async def _report_periodically(self, report: Report[ScrubFigures]) -> None:
        while True:
            with suppress(Unavailable):
                report(self.values())
            await asyncio.sleep(_REPORT_S)
