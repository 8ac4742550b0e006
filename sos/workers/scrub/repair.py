"""Quarantines the bad replicas that scrub finds, and tracks them until they are repaired."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence, Set
from contextlib import aclosing, suppress
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from sos.base.errors import Unavailable
from sos.base.failpoints import hit
from sos.base.limits import (
    MIB,
    RESYNC_BATCH_BLOBS,
)
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.base.timing.progress_deadline import progress_timeout
from sos.blob.store.files import BlobFiles
from sos.blob.store.verify import Checked, Checker, Expected, ReplicaState
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.catalog.store.reading.views import View
from sos.service.replicas.peers import MemberAddresses
from sos.workers.scrub.lost_blobs import LostBlobs, VersionId
from sos.workers.scrub.progress import ScrubProgress

if TYPE_CHECKING:
    from sos.service.catalog_access.client import CatalogClient
    from sos.workers.resync.protocol import Outcomes

PAGE_ROWS: Final = 500  # Catalog rows that scrub decodes between two yields to the event loop.
REPAIR_POLL_S: Final = 0.25
# The expected time for repair to start, and its speed, when it rebuilds a lost blob from
# quarantined replicas. A manual pass waits that long before it calls the blob lost.
_REBUILD_START_S: Final = 5.0
_REBUILD_BYTES_S: Final = 10 * MIB


class _ScanPosition(NamedTuple):
    """Where the scan for lost blobs continues. The default is the start."""

    last: HolderSet | None = None  # The last holder set, if the catalog has the holder index.
    after: bytes = b""  # The last blob of a list or holder set that has more.


class _BadFile(NamedTuple):
    """A corrupt or missing local file that is not replaced yet."""

    expected: Expected
    whole: BlobId  # The blob itself for a replica, and the parent for a fragment.


class ScrubRepairer:
    """Reports bad replicas as lost, so that resync replaces them, and verifies the result."""

    def __init__(
        self,
        *,
        access: CatalogClient,
        members: MemberAddresses,
        files: BlobFiles,
        checker: Checker,
        progress: ScrubProgress,
        on_lost: Callable[[BlobId], None],
        pull: Callable[[Sequence[BlobId]], AsyncGenerator[Outcomes]],
        self_id: NodeId,
        clock: Clock,
        version_id: VersionId,
        repair_s_max: float,
    ) -> None:
        self._access = access
        self._members = members
        self._files = files
        self._checker = checker
        self._progress = progress
        self._on_lost = on_lost
        self._pull = pull
        self._self_id = self_id
        self._clock = clock
        self._repair_s_max = repair_s_max
        self.unrepaired: dict[BlobId, _BadFile] = {}
        self.lost_blobs = LostBlobs(access, members, version_id)
        self._scanned = _ScanPosition()
        self._next_lost = 0  # The position in ``lost_blobs`` at which ``check_lost`` continues.

    @property
    def has_scanned_missing(self) -> bool:
        """Whether ``scan_missing`` has reached the end of the blobs that may be lost."""
        return self._scanned == _ScanPosition()

    async def report_bad(self, checked: Checked) -> bool:
        """Quarantine a bad replica and report it. Return False if nothing is newly lost."""
        expected = checked.expected
        blob = expected.blob_id
        record = self._record(blob)
        self.lost_blobs.note(blob, record)
        if record is None or self._self_id not in record.holders or blob in self.unrepaired:
            return False  # The blob was deleted, or the loss has already been reported.
        hit("scrub.found")
        if not await self._quarantine(checked):
            return False
        log.error("scrub.replica.lost", blob=blob.hex(), state=checked.state.value, why=checked.why)
        hit("scrub.put_away")
        self._progress.found += 1
        self.unrepaired[blob] = _BadFile(expected, record.parent or blob)
        self._on_lost(blob)
        return True

    async def pull_unheld(self, page: Sequence[BlobRecord]) -> None:
        """Try to pull the blobs in ``page`` that seem to be lost, and list those that still are.

        A new member lists older blobs as missing only after its inventory comparison, and may have
        unreported replicas of them.
        """
        unheld = [
            record.blob
            for record in page
            if record.parent is None
            and record.blob not in self.lost_blobs
            and self._members.is_lost(record)
        ]
        await self._pull_blobs(unheld)
        for blob in unheld:
            self.lost_blobs.note(blob, self._record(blob))

    async def wait_repaired(self, known: Set[BlobId]) -> None:
        """Wait until each bad file is replaced, deleted or lost everywhere, or progress stops.

        ``known`` holds the blobs that were lost before this pass. Any progress extends the
        deadline. The wait still ends, because a blob counts as progress at most twice: when it
        gains a replica anywhere, and when its local file is replaced.
        """
        # Try the lost blobs now. An operator may have restored a file, and the leader retries them
        # only with back-off.
        await self._pull_blobs(self.lost_blobs.blobs)
        # The last time that an unrepaired blob had a valid replica somewhere.
        repairable_at = self._clock.monotonic()
        deadline = repairable_at + self._repair_s_max
        recovered: set[BlobId] = set()
        lost = set(self.lost_blobs.blobs)
        fewest_unrepaired = len(self.unrepaired)
        while True:
            await self.refresh()
            now = self._clock.monotonic()
            lost_before = lost
            lost = set(self.lost_blobs.blobs)
            newly_recovered = lost_before - lost - recovered
            if newly_recovered or len(self.unrepaired) < fewest_unrepaired:
                recovered |= newly_recovered
                fewest_unrepaired = min(fewest_unrepaired, len(self.unrepaired))
                repairable_at = now
                deadline = now + self._repair_s_max
            are_all_lost = all(bad.whole in self.lost_blobs for bad in self.unrepaired.values())
            if are_all_lost:
                # No source is left. Wait only as long as a rebuild from quarantine would take.
                if now >= min(repairable_at + self._rebuild_s(known), deadline):
                    await self.lost_blobs.find_names(anew=True)
                    return
            elif now >= deadline:
                log.error("scrub.unrepaired", blobs=len(self.unrepaired))
                return
            else:
                repairable_at = now
            await asyncio.sleep(REPAIR_POLL_S)

    async def refresh(self) -> None:
        """Update the state of each unrepaired replica and each lost blob."""
        await self.check_unrepaired()
        await self.check_lost(unchanged_max=len(self.lost_blobs))

    async def check_lost(self, *, unchanged_max: int) -> None:
        """Check the lost blobs round-robin, until ``unchanged_max`` of them are still lost."""
        blobs = self.lost_blobs.blobs
        start = self._next_lost if self._next_lost < len(blobs) else 0
        unchanged_count = 0
        for number, blob in enumerate(blobs[start:] + blobs[:start], start=1):
            if unchanged_count == unchanged_max:
                break
            if number % PAGE_ROWS == 0:
                await asyncio.sleep(0)  # Yield to client requests.
            self.lost_blobs.note(blob, self._record(blob))
            unchanged_count += blob in self.lost_blobs
        self._next_lost = start + unchanged_count

    async def check_unrepaired(self) -> None:
        """Update the state of each unrepaired replica."""
        policy = self._access.peek(placement_policy)
        for number, blob in enumerate(list(self.unrepaired), start=1):
            if number % PAGE_ROWS == 0:
                await asyncio.sleep(0)  # Yield to client requests.
            if (bad := self.unrepaired.get(blob)) is None:
                continue
            record = self._record(blob)
            whole = self._record(bad.whole)
            self.lost_blobs.note(bad.whole, whole)
            if whole is None:  # The blob was deleted.
                del self.unrepaired[blob]
            elif record is None:
                self._count_repaired(blob)  # A rebuilt fragment has a new id.
            elif self._self_id in record.holders:
                (checked,) = await self._checker.check([bad.expected])
                await self._recheck_listed(checked)
            elif (
                not self._members.redundancy(policy).of(whole.scheme).missing_replicas(whole.nodes)
            ):
                self._count_repaired(blob)  # The replacement went to another member.

    async def scan_missing(self) -> None:
        """Check the next page of the blobs that may be lost.

        The scan continues while it finds new ones, so the count is complete soon after a restart.
        """
        while True:
            before = len(self.lost_blobs)
            page, scanned = self._access.peek(self._next_candidates)
            if any(map(self._seems_newly_lost, page)):
                # Confirm after a read barrier. A catalog that is catching up may list only former
                # members as the holders of a blob that has since been repaired.
                try:
                    await self._access.read(lambda _: None)
                except Unavailable:
                    return
            self._scanned = scanned
            for blob in page:
                self.lost_blobs.note(blob, self._record(blob))
            if self.has_scanned_missing or len(self.lost_blobs) <= before:
                return
            await asyncio.sleep(0)  # Yield to client requests.

    def _seems_newly_lost(self, blob: BlobId) -> bool:
        record = None if blob in self.lost_blobs else self._record(blob)
        return record is not None and self._members.is_lost(record)

    def _next_candidates(self, view: View) -> tuple[list[BlobId], _ScanPosition]:
        """Return the next blobs that may be lost, and the position after them.

        They are the blobs of the holder sets with too few members.
        """
        last, after = self._scanned
        if last is None or not after:
            rest = view.holder_sets(last.holders, last.scheme) if last else view.holder_sets()
            sets = list(islice(rest, PAGE_ROWS))
            redundancy = self._members.redundancy(placement_policy(view))
            lost = (
                holder_set
                for holder_set in sets
                if redundancy.of(holder_set.scheme).is_lost(holder_set.holders)
            )
            last = next(lost, None)
            after = b""
            if last is None:
                return [], _ScanPosition(sets[-1] if len(sets) == PAGE_ROWS else None)
        page = view.ids_held_by(last.holders, after, PAGE_ROWS, last.scheme)
        return page, _ScanPosition(last, page[-1] if len(page) == PAGE_ROWS else b"")

    async def _quarantine(self, checked: Checked) -> bool:
        """Quarantine a corrupt replica, and return whether the blob's file is now absent."""
        expected = checked.expected
        if checked.state is ReplicaState.DAMAGED and await self._files.quarantine(
            expected.blob_id, size_bytes=expected.size_bytes, crc64=expected.crc64
        ):
            return True
        # A read may have quarantined it first.
        return not await self._files.exists(expected.blob_id)

    def _record(self, blob: BlobId) -> BlobRecord | None:
        return self._access.peek(lambda view: view.blob_file(blob))

    async def _pull_blobs(self, blobs: Sequence[BlobId]) -> None:
        """Pull ``blobs`` as resync does, and wait until the catalog shows the results."""
        pulled_count = 0
        with suppress(Unavailable, TimeoutError):
            async with progress_timeout(self._repair_s_max, (0, 0)) as record_position:
                for start in range(0, len(blobs), RESYNC_BATCH_BLOBS):
                    batch = await self._files_to_pull(blobs[start : start + RESYNC_BATCH_BLOBS])
                    async with aclosing(self._pull(batch)) as outcomes:
                        async for page in outcomes:
                            pulled_count += len(page.pulled)
                            record_position((pulled_count, page.begun_bytes))
                    # A report is acknowledged before it is visible.
                    await self._access.read(lambda _: None)

    async def _files_to_pull(self, blobs: Sequence[BlobId]) -> list[BlobId]:
        """Replace each encoded blob with its unlisted fragments that have a file on this node."""
        files = []
        for record in filter(None, map(self._record, blobs)):
            if record.scheme is None:
                files.append(record.blob)
            unlisted = filter(self._members.is_lost, record.fragment_records())
            files += [
                fragment.blob for fragment in unlisted if await self._files.exists(fragment.blob)
            ]
        return files

    def _rebuild_s(self, tried: Set[BlobId]) -> float:
        """Return the time allowed for rebuilding unrepaired blobs from quarantined replicas.

        Blobs in ``tried`` are excluded, because resync does not retry them now.
        """
        sizes = [
            expected.size_bytes
            for expected, whole in self.unrepaired.values()
            if whole not in tried
        ]
        return _REBUILD_START_S + sum(sizes) / _REBUILD_BYTES_S if sizes else 0.0

    async def _recheck_listed(self, checked: Checked) -> None:
        """Handle an unrepaired replica that the catalog lists on this node.

        There are three cases: the replica has been replaced, its loss is not committed yet, or its
        replacement is corrupt too.
        """
        blob = checked.expected.blob_id
        if checked.state is ReplicaState.SOUND:
            self._count_repaired(blob)
        elif checked.state is not ReplicaState.UNREADABLE and await self._quarantine(checked):
            self._on_lost(blob)

    def _count_repaired(self, blob: BlobId) -> None:
        # The manual and the rate-limited job may both get here for the same blob.
        if self.unrepaired.pop(blob, None) is not None:
            self._progress.repaired += 1
            log.info("scrub.replica.repaired", blob=blob.hex())
