"""Streams blobs from a backup to a running cluster, in concurrent batches."""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, aclosing
from functools import partial
from typing import Final

from sos.base.concurrency import batches, for_each
from sos.base.failpoints import hit
from sos.base.limits import MIB
from sos.catalog.schema.model import BlobId
from sos.service.ingest.messages import WHOLE_BYTES_MAX, Status
from sos.status.status_types import ClusterStatus
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.body_reader import Piece, Unreadable, read_bodies
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.restore.staging import TooLittleSpace
from sos.tools.transfer.bulk_client import ClientCall
from sos.tools.transfer.export_client import BodyRef
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.missing_client import MissingClient

_STREAMS: Final = 4
_WORKERS: Final = 2 * _STREAMS  # A sent batch waits about half a second for the members' reports.
_BATCH_BLOBS: Final = 256
_BATCH_BYTES: Final = 64 * MIB
_SPACE_ATTEMPTS: Final = 4
_SPACE_REPORT_S: Final = 1.5  # The status shows a member's free space within this time.
_UNLINK_POLLS: Final = 14  # The replicas of an encoded blob are unlinked within 20 s.
_ENCODING_POLLS: Final = 80  # The wait for the encoder ends after two minutes without freed space.


class BlobSender:
    """Sends blobs, and counts those that the cluster stored."""

    def __init__(
        self,
        repository: Repository,
        index: BodyIndex,
        client: MissingClient,
        *,
        read_status: Callable[[], Awaitable[ClusterStatus]],
        on_damaged: Callable[[BlobId], None],
        meter: Meter,
    ) -> None:
        self._read_bodies = partial(read_bodies, repository, index, readers=_STREAMS)
        self._client = client
        self._read_status = read_status
        self._on_damaged = on_damaged
        self._meter = meter
        self._streams = asyncio.Semaphore(_STREAMS)
        self._room_bytes: dict[str, int] = {}  # Empty until a member has run out of space.
        self.restored_count = self.restored_bytes = 0

    async def send(self, blobs: Iterable[BodyRef]) -> None:
        """Send the blobs, in rounds if they are encoded. Raises: TooLittleSpace, SosError, OSError.

        A blob arrives as replicas, and is encoded later. The backup may fit only as fragments, and
        the encoder cannot work on full disks. Each round therefore sends only as much as leaves
        space for the encoder.
        """
        rest = iter(blobs)
        following = next(rest, None)
        largest_bytes = 0

        def take(budget_bytes: float) -> Iterator[BodyRef]:
            nonlocal following, largest_bytes
            while following is not None and following.size_bytes <= budget_bytes:
                budget_bytes -= following.size_bytes
                largest_bytes = max(largest_bytes, following.size_bytes)
                yield following
                following = next(rest, None)

        while following is not None:
            bodies = take(await self._wait_for_budget(max(largest_bytes, following.size_bytes)))
            pending = batches(bodies, lambda body: body.size_bytes, _BATCH_BLOBS, _BATCH_BYTES)
            await for_each(pending, self._store, _WORKERS)
            if following is not None:
                await asyncio.sleep(_SPACE_REPORT_S)

    async def _wait_for_budget(self, needed_bytes: int) -> float:
        """Return the bytes for the next round. There is no limit if encoding frees no space."""
        polls_left = _ENCODING_POLLS
        best_bytes = 0.0
        while polls_left:
            budget_bytes = _round_bytes(await self._read_status())
            if budget_bytes >= needed_bytes:
                return budget_bytes
            polls_left = _ENCODING_POLLS if budget_bytes > best_bytes else polls_left - 1
            best_bytes = max(best_bytes, budget_bytes)
            await asyncio.sleep(_SPACE_REPORT_S)
        return math.inf

    async def _store(self, batch: Sequence[BodyRef]) -> None:
        """Store a batch. A blob whose targets are full is sent again, to members with space."""
        failures = 0  # Consecutive attempts that stored nothing.
        while failures < _SPACE_ATTEMPTS:
            if not (rest := await self._store_once(batch)):
                return
            failures = failures + 1 if len(rest) == len(batch) else 0
            batch = rest
            members = (await self._wait_for_encoder()).members
            self._room_bytes = {row.node: row.storage.room_bytes for row in members if row.storage}
        raise TooLittleSpace(
            "the restore is unfinished, because the members' disks are full: add a node or a "
            "disk, and run the same command again"
        )

    async def _wait_for_encoder(self) -> ClusterStatus:
        """Return a new status, once encoding has stopped changing the free space."""
        unchanged_polls = 0
        encoded_count = None
        while True:
            await asyncio.sleep(_SPACE_REPORT_S)
            status = await self._read_status()
            blobs = status.replication
            if blobs is None or blobs.scheme is None or unchanged_polls == _UNLINK_POLLS:
                return status
            unchanged_polls = unchanged_polls + 1 if blobs.encoded_blobs == encoded_count else 0
            encoded_count = blobs.encoded_blobs

    async def _store_once(self, batch: Sequence[BodyRef]) -> list[BodyRef]:
        """Send a batch once, and return the blobs that were refused for lack of space."""
        sent_bytes = 0

        def advance(size_bytes: int) -> None:
            nonlocal sent_bytes
            sent_bytes += size_bytes
            self._meter.advance(size_bytes)

        async def send(call: ClientCall) -> None:
            advance(-sent_bytes)  # A repeated call sends the whole batch again.
            async with aclosing(self._read_bodies([body.blob for body in batch])) as items:
                for body in batch:
                    await _send_blob(call, body.blob, items, advance)
                    hit("restore.missing.sent")
            await stream.aclose()

        async with AsyncExitStack() as stream:
            await stream.enter_async_context(self._streams)
            outcomes = await self._client.store(send, self._room_bytes)
        without_space = []
        for body, outcome in zip(batch, outcomes, strict=True):
            if outcome.is_ok:  # UNCHANGED if an interrupted call has stored the blob.
                self.restored_count += 1
                self.restored_bytes += body.size_bytes
            elif outcome.status is Status.NO_SPACE:
                without_space.append(body)
                advance(-body.size_bytes)
            elif outcome.status is not Status.NOT_FOUND:
                self._on_damaged(body.blob)
        self._meter.advance(count=len(batch) - len(without_space))
        return without_space


def _round_bytes(status: ClusterStatus) -> float:
    """Return how many bytes of replicas leave enough members with space for the fragments."""
    scheme = None if status.replication is None else status.replication.scheme
    rooms = sorted(row.storage.room_bytes for row in status.members if row.storage)
    if scheme is None or len(rooms) < scheme.total:
        return math.inf
    return rooms[-scheme.total] / 2


async def _send_blob(
    call: ClientCall,
    blob: BlobId,
    items: AsyncIterator[Piece | Unreadable],
    on_sent: Callable[[int], None],
) -> None:
    """Send the next body of ``items``: in one message, or as a stream that says if it is whole."""
    item = await anext(items)
    if isinstance(item, Piece) and item.is_last and len(item.data) <= WHOLE_BYTES_MAX:
        await call.send_message([blob, bytes(item.data)])
        on_sent(len(item.data))
        return
    await call.send_message([blob, None])
    while isinstance(item, Piece):
        await call.send_bytes(item.data)
        on_sent(len(item.data))
        if item.is_last:
            break
        item = await anext(items)
    await call.send_message([isinstance(item, Piece)])
