"""Pulls a list of blobs to this node for repair or scrub, and reports the results.

Failures are reported too, so the list of missing replicas is exact after a full comparison. Data
that is already on the disk is not pulled again, and a large blob resumes where it stopped.

The same requests can be made without downloads. The member then only verifies the files that it
has, and corrects the catalog.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final, NamedTuple, Protocol

from msgspec import Struct, field

from sos.base.errors import Corruption, DiskFull, OutcomeUnknown, Unavailable
from sos.base.failpoints import hit
from sos.base.limits import (
    RESYNC_BATCH_BLOBS,
    RESYNC_BLOB_BYTES,
    RESYNC_BUNDLE_BLOB_BYTES,
    RESYNC_BUNDLE_BLOBS,
    RESYNC_LARGE_BYTES,
    RESYNC_PARALLEL,
    RESYNC_PARALLEL_BUNDLES,
    RESYNC_PARALLEL_LARGE,
)
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.telemetry import log
from sos.blob.rate_limit import Throttle
from sos.blob.replica_pull import ReplicaPuller
from sos.blob.rpc.batch_fetch import BatchReader, WantedBlob
from sos.blob.rpc.exchange import PeerExchange
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.server import PeerServer, receive_ids, split_ids
from sos.blob.store.files import BlobFiles
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.store.reading.drops import read_fences
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.peers import MemberAddresses
from sos.workers.resync.protocol import VERIFY_ROUTE, Outcomes, Pulled, as_pieces

# Catalog rows per page. A page blocks the gateway for about a millisecond.
ROWS: Final = 256
# Progress is sent this often, because one large blob can take longer than a peer's timeout.
_PROGRESS_S: Final = 1.0
# Results within this time share a report. Each report costs every member two fsyncs and delays
# reads.
GATHER_S: Final = 0.1


class ReportingLink(Protocol):
    """The part of ``sos.link.CoreLink`` that sends replica reports."""

    async def report_holders(
        self, gained: Sequence[BlobId], lost: Sequence[BlobId], checked_index: int = 0
    ) -> None: ...


class _Referenced(NamedTuple):
    """A blob that is stored as a file, with its listed holders."""

    record: BlobRecord
    holders: frozenset[NodeId]


class _Group(Struct, frozen=True):
    """The blobs for one worker. With ``sources``, they are requested as one batch."""

    sources: tuple[PeerAddress, ...]
    blobs: list[_Referenced]


class _PullState(Struct):
    """The state shared by the workers of one request.

    ``partial_bytes`` holds the bytes received for each blob whose result is not reported yet.
    """

    queue: Iterator[_Group]
    done: list[Pulled] = []
    partial_bytes: Counter[BlobId] = field(default_factory=Counter)
    downloaded: set[BlobId] = set()  # These had no valid file before.
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def add(self, *outcomes: Pulled) -> None:
        self.done += outcomes
        self.changed.set()

    def take(self) -> list[Pulled]:
        self.changed.clear()
        finished = self.done
        self.done = []
        for pulled in finished:
            del self.partial_bytes[pulled.blob]
        return finished


class Puller:
    """Pulls referenced blobs to the local disk and reports them to the catalog."""

    def __init__(
        self,
        *,
        access: CatalogClient,
        members: MemberAddresses,
        files: BlobFiles,
        replicas: ReplicaPuller,
        bundles: BatchReader,
        link: ReportingLink,
        throttle: Throttle,
        metrics: Metrics,
        self_id: NodeId,
        on_missed: Callable[[BlobId], None],
        take_back: Callable[[Collection[BlobId]], Awaitable[None]],
    ) -> None:
        """``on_missed`` is called for a replica that is listed on this node but was missing.

        ``take_back`` cancels the unlinking of replicas that this node has dropped.
        """
        self._take_back = take_back
        self._self_id = self_id
        self._on_missed = on_missed
        self._access = access
        self._members = members
        self._files = files
        self._replicas = replicas
        self._bundles = bundles
        self._link = link
        self._pulled_blobs = metrics.counter(
            "sos_resync_pulled_blobs", "Replicas that resync downloaded to this node"
        )
        self._pulled_bytes = metrics.counter(
            "sos_resync_pulled_bytes", "Bytes that resync downloaded"
        )
        self._throttle = throttle
        self._slots = asyncio.Semaphore(RESYNC_PARALLEL)
        self._large_slots = asyncio.Semaphore(RESYNC_PARALLEL_LARGE)
        self._batch_slots = asyncio.Semaphore(RESYNC_PARALLEL_BUNDLES)

    def serve(self, server: PeerServer) -> None:
        """Accept the other members' requests to verify replicas."""
        server.add_route("POST", VERIFY_ROUTE, self._verify_route)

    async def pull(
        self, blobs: Sequence[BlobId], *, download: bool = True
    ) -> AsyncGenerator[Outcomes]:
        """Pull ``blobs``, yielding results as they commit and progress at least once a second.

        If a report fails to commit, the iteration ends early with a page that says so. The state of
        the remaining blobs is then unknown. Without ``download``, only the files that are present
        are verified.

        Raises: Unavailable.
        """
        # The read barrier ensures that this view has everything that the leader saw.
        wanted = await self._access.read(lambda view: _referenced(view, blobs[:ROWS]))
        for start in range(ROWS, len(blobs), ROWS):
            await asyncio.sleep(0)
            wanted += self._access.peek(_referenced_among(blobs[start : start + ROWS]))
        if download:  # Like a deleted blob, a blob that was encoded meanwhile needs no replica.
            wanted = [referenced for referenced in wanted if not referenced.record.scheme]
        wanted_ids = {record.blob for record, _ in wanted}
        yield Outcomes([Pulled(blob, is_here=True) for blob in blobs if blob not in wanted_ids])
        unrecoverable = await self._unrecoverable(wanted) if download else frozenset()
        # Report only the losses that the catalog does not know yet. Every retry of lost blobs would
        # otherwise write them all to the log again.
        unrecorded = self._access.peek(partial(_listed_on, self._self_id, sorted(unrecoverable)))
        if recorded := sorted(unrecoverable.difference(unrecorded)):
            yield Outcomes([Pulled(blob, is_here=False) for blob in recorded])
        pulling = _PullState(
            iter(
                self._groups(
                    [
                        referenced
                        for referenced in wanted
                        if referenced.record.blob not in unrecoverable
                    ]
                )
            )
        )
        pulling.add(*(Pulled(blob, is_here=False) for blob in unrecorded))
        work = self._work if download else self._verify_all
        workers = [asyncio.create_task(work(pulling)) for _ in range(RESYNC_PARALLEL)]
        try:
            while workers or pulling.done:
                if not pulling.done:
                    await _wait(pulling.changed, _PROGRESS_S)
                if pulling.done and workers:
                    await asyncio.wait(workers, timeout=GATHER_S)
                workers = _running(workers)
                finished = pulling.take()
                await self._drop_deleted(finished, pulling)
                reported = await self._report(finished, download=download) if finished else finished
                if reported is None:
                    yield Outcomes([], pulling.partial_bytes.total(), has_report_failed=True)
                    return
                yield Outcomes(reported, pulling.partial_bytes.total())
        finally:
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)

    async def _unrecoverable(self, wanted: Sequence[_Referenced]) -> frozenset[BlobId]:
        """Return the blobs without a holder for which no member has even a quarantined file.

        This asks each member once for all blobs. A failed pull of each blob would show the same,
        but would take minutes for thousands of blobs.
        """
        unheld = [record.blob for record, holders in wanted if not self._members.has_any(holders)]
        if len(unheld) <= RESYNC_PARALLEL:
            return frozenset()
        unrecoverable = await self._bundles.absent_on_all(self._members.all(), unheld)
        if unrecoverable:
            log.warning("resync.blobs.nowhere", blobs=len(unrecoverable))
        return unrecoverable

    def _groups(self, wanted: Sequence[_Referenced]) -> list[_Group]:
        """Batch small blobs that have the same holders. Every other blob is its own group."""
        groups: list[_Group] = []
        open_groups: dict[frozenset[NodeId], _Group] = {}
        # Batches skip these members. The pull of a single blob still tries them, but last.
        down = self._members.unreachable()
        # Keep row order, so that each report changes few catalog pages; reads wait for its commit.
        for record, holders in wanted:
            is_small = record.size_bytes <= RESYNC_BUNDLE_BLOB_BYTES
            group = open_groups.get(holders) if is_small else None
            if group is None or len(group.blobs) >= RESYNC_BUNDLE_BLOBS:
                group = _Group(
                    self._bundles.sources(self._members.of(holders - down)) if is_small else (), []
                )
                groups.append(group)
                if group.sources:
                    open_groups[holders] = group
            group.blobs.append(_Referenced(record, holders))
        return groups

    async def _work(self, pulling: _PullState) -> None:
        try:
            for group in pulling.queue:
                if not self._files.has_room():
                    await self._pull_on_full_disk(group, pulling)
                    continue
                copied = await self._pull_batch(group)
                pulling.downloaded |= copied
                pulling.add(
                    *(
                        Pulled(record.blob, True)
                        for record, _ in group.blobs
                        if record.blob in copied
                    )
                )
                for referenced in group.blobs:
                    if referenced.record.blob not in copied:
                        pulling.add(
                            Pulled(
                                referenced.record.blob, await self._pull_one(referenced, pulling)
                            )
                        )
        finally:
            pulling.changed.set()

    async def _verify_all(self, pulling: _PullState) -> None:
        """Verify local replicas. A file that cannot be read now gets no result."""
        try:
            for group in pulling.queue:
                absent = await self._files.absent([record.blob for record, _ in group.blobs])
                pulling.add(*(Pulled(blob, is_here=False) for blob in absent))
                for record, _ in group.blobs:
                    if record.blob not in absent:
                        await self._verify_one(record, pulling)
        finally:
            pulling.changed.set()

    async def _verify_one(self, record: BlobRecord, pulling: _PullState) -> None:
        try:
            async with self._slots_for(record):
                is_valid = await self._replicas.verify(
                    blob_id=record.blob,
                    size_bytes=record.size_bytes,
                    crc64=record.crc64,
                    throttle=self._throttle,
                )
        except (Unavailable, DiskFull) as error:
            log.warning("resync.blob.unverified", blob=record.blob.hex(), why=str(error))
        else:
            pulling.add(Pulled(record.blob, is_valid))

    def _slots_for(self, record: BlobRecord) -> asyncio.Semaphore:
        return self._slots if record.size_bytes <= RESYNC_LARGE_BYTES else self._large_slots

    async def _pull_on_full_disk(self, group: _Group, pulling: _PullState) -> None:
        """Handle ``group`` on a full disk, without downloading data that cannot be stored.

        Existing files are still verified, and quarantined replicas are still replaced.
        """
        sizes = {record.blob: record.size_bytes for record, _ in group.blobs}
        absent = await self._files.absent([*sizes])
        without_room = set(absent).difference(await self._files.repairable(sizes))
        for referenced in group.blobs:
            is_here = referenced.record.blob not in without_room and await self._pull_one(
                referenced, pulling
            )
            pulling.add(Pulled(referenced.record.blob, is_here))

    async def _pull_batch(self, group: _Group) -> frozenset[BlobId]:
        """Pull ``group`` as one batch, and return the blobs that arrived."""
        if not group.sources or len(group.blobs) == 1:
            return frozenset()
        async with self._batch_slots:
            copied = await self._bundles.pull(
                group.sources,
                [
                    WantedBlob(record.blob, record.size_bytes, record.crc64)
                    for record, _ in group.blobs
                ],
                throttle=self._throttle,
            )
        arrived = [referenced for referenced in group.blobs if referenced.record.blob in copied]
        self._count(arrived, size_bytes=sum(record.size_bytes for record, _ in arrived))
        return copied

    async def _pull_one(self, referenced: _Referenced, pulling: _PullState) -> bool:
        """Pull one blob. Return whether a valid replica is now present or no longer needed."""
        record, holders = referenced

        def note_progress(size_bytes: int) -> None:
            pulling.partial_bytes[record.blob] = size_bytes

        async with self._slots_for(record):
            await self._throttle(RESYNC_BLOB_BYTES)
            try:
                copied = await self._replicas.pull(
                    blob_id=record.blob,
                    size_bytes=record.size_bytes,
                    crc64=record.crc64,
                    holders=self._members.of(holders),
                    throttle=self._throttle,
                    progress=note_progress,
                )
            except (Unavailable, Corruption, DiskFull) as error:
                if not self._access.peek(lambda view: view.has_blob_file(record.blob)):
                    return True
                log.warning("resync.blob.failed", blob=record.blob.hex(), why=str(error))
                return False
            if copied:
                pulling.downloaded.add(record.blob)
                self._count([referenced], size_bytes=copied)
            return True

    def _count(self, copied: Sequence[_Referenced], *, size_bytes: int) -> None:
        self._pulled_blobs.add(len(copied))
        self._pulled_bytes.add(size_bytes)
        for record, holders in copied:
            if self._self_id in holders:
                self._on_missed(record.blob)

    async def _drop_deleted(self, finished: list[Pulled], pulling: _PullState) -> None:
        """Unlink the new downloads of blobs that were deleted during the pull.

        Garbage collection may have handled the deletion before the file arrived, and would not come
        back to it. No commit of this node's catalog has listed such a file, so it can go at once.
        An older file is left to the collector, which waits until the deletion is durable. So is any
        file during a hold, because a backup may need it.
        """
        new = [pulled.blob for pulled in finished if pulled.blob in pulling.downloaded]
        pulling.downloaded.difference_update(new)
        if not new:
            return
        for blob in self._access.peek(partial(_deleted_among, new)):
            if self._access.peek(lambda view: view.hold_index()) is None:
                await self._files.drop(blob)

    async def _report(self, finished: list[Pulled], *, download: bool) -> list[Pulled] | None:
        """Report the current state of ``finished``. Return None if the report did not commit."""
        gained = [pulled.blob for pulled in finished if pulled.is_here]
        referenced = self._access.peek(
            lambda view: {blob for blob in gained if view.has_blob_file(blob)}
        )
        # Only a repair takes dropped replicas back. A comparison finds their files too, and must
        # leave them to be unlinked.
        if download:
            try:
                await self._take_back(referenced)
            except (Unavailable, OutcomeUnknown) as error:
                log.warning("resync.unreported", blobs=len(finished), why=str(error))
                return None
        # Check the gains again just before reporting them. While earlier reports waited for a
        # leader, a replica may have been dropped, or a read may have quarantined it and reported
        # the loss. This report would then list a replica that does not exist.
        fences = self._access.peek(lambda view: read_fences(view, self._self_id, referenced))
        gone = fences.blobs.union(
            await self._files.absent([blob for blob in gained if blob in referenced])
        )
        reported = [Pulled(blob, is_here and blob not in gone) for blob, is_here in finished]
        lost = [blob for blob, is_here in reported if not is_here]
        # On a full disk the same blobs fail every time, and repeated log entries would use up the
        # remaining space.
        if lost and not self._files.has_room():
            lost = sorted(self._access.peek(partial(_listed_on, self._self_id, lost)))
        gained = [blob for blob, is_here in reported if is_here and blob in referenced]
        if not download:
            # Most verifications confirm the catalog, and need no log entry.
            listed = self._access.peek(partial(_listed_on, self._self_id, gained + lost))
            gained = [blob for blob in gained if blob not in listed]
            lost = [blob for blob in lost if blob in listed]
            for blob in lost:
                self._on_missed(blob)
            if not gained and not lost:
                return reported
        hit("resync.before_report")
        try:
            await self._link.report_holders(gained, lost, fences.index)
        except Unavailable as error:
            log.warning("resync.unreported", blobs=len(finished), why=str(error))
            return None
        return reported

    async def _verify_route(self, exchange: PeerExchange) -> None:
        received = await receive_ids(exchange, RESYNC_BATCH_BLOBS)
        if received is None:
            return
        pages = self.pull(split_ids(received), download=False)
        async with aclosing(as_pieces(pages)) as pieces:
            await exchange.answer_body(pieces)


def _deleted_among(blobs: Sequence[BlobId], view: View) -> list[BlobId]:
    return [blob for blob in blobs if not view.has_blob_file(blob)]


def _listed_on(node: NodeId, blobs: Sequence[BlobId], view: View) -> set[BlobId]:
    return {blob for blob in blobs if node in view.holders(blob)}


def _referenced_among(blobs: Sequence[BlobId]) -> Callable[[View], list[_Referenced]]:
    return lambda view: _referenced(view, blobs)


def _referenced(view: View, blobs: Sequence[BlobId]) -> list[_Referenced]:
    found = []
    for blob in blobs:
        record = view.blob_file(blob)
        if record is not None:
            found.append(_Referenced(record, frozenset(record.holders)))
    return found


async def _wait(changed: asyncio.Event, seconds: float) -> None:
    try:
        async with asyncio.timeout(seconds):
            await changed.wait()
    except TimeoutError:
        return


def _running(workers: list[asyncio.Task[None]]) -> list[asyncio.Task[None]]:
    """Return the workers that are still running, and re-raise the error of any that failed."""
    for worker in workers:
        if worker.done():
            worker.result()
    return [worker for worker in workers if not worker.done()]
