"""Transfers many small replicas in one response, for resync.

For a small blob, a separate request, thread job and fsync would cost more than the data. A blob
that the holder cannot supply is omitted and then pulled by itself.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final

from msgspec import Struct

from sos.base.checksum import crc64nvme
from sos.base.errors import Corruption, DiskFull, Unavailable
from sos.base.limits import (
    KIB,
    PEER_DEAD_S,
    RESYNC_BATCH_BLOBS,
    RESYNC_BLOB_BYTES,
    RESYNC_BUNDLE_BLOB_BYTES,
    RESYNC_BUNDLE_BLOBS,
)
from sos.base.reporting.telemetry import log
from sos.blob.rate_limit import Throttle, unthrottled
from sos.blob.replica_pull import least_busy_first
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.connection import deadline
from sos.blob.rpc.exchange import PeerExchange
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.server import PeerServer, one_piece, receive_ids, split_ids
from sos.blob.store.batch import SmallBlob
from sos.blob.store.buffers import aligned_buffer
from sos.blob.store.files import BlobFiles
from sos.blob.store.format import BLOB_ID_BYTES, Buffer
from sos.catalog.schema.model import BlobId, NodeId

ROUTE: Final = "/small"
_LACKING_ROUTE: Final = "/lacking"
# Each piece wakes both gateways, which costs more than a small blob's data. Client requests run
# between pieces.
_PIECE_BYTES: Final = 512 * KIB


class WantedBlob(Struct, frozen=True):
    """A blob's id, size and checksum, as the catalog records them."""

    blob_id: BlobId
    size_bytes: int
    crc64: bytes


class BatchServer:
    """Serves batches of small local replicas.

    ``POST /small`` takes concatenated blob ids. For each blob that is present, the response has its
    id followed by its data; the caller knows the sizes. No blob spans two pieces.

    ``POST /lacking`` also takes ids, and returns those for which this node has no file at all, not
    even in quarantine.
    """

    def __init__(
        self,
        files: BlobFiles,
        *,
        throttle: Throttle = unthrottled,
        on_sent: Callable[[int], None] = lambda _: None,
    ) -> None:
        self._files = files
        self._on_sent = on_sent
        self._throttle = throttle

    def serve(self, server: PeerServer) -> None:
        server.add_route("POST", ROUTE, partial(self._bundle, server))
        server.add_route("POST", _LACKING_ROUTE, self._lacking)

    async def _lacking(self, exchange: PeerExchange) -> None:
        received = await receive_ids(exchange, RESYNC_BATCH_BLOBS)
        if received is None:
            return
        lacking = b"".join(await self._files.absent_everywhere(split_ids(received)))
        await exchange.answer_body(one_piece(lacking))

    async def _bundle(self, server: PeerServer, exchange: PeerExchange) -> None:
        received = await receive_ids(exchange, RESYNC_BUNDLE_BLOBS)
        if received is None:
            return
        asked = split_ids(received)
        found = await self._files.read_small(asked, bytes_max=RESYNC_BUNDLE_BLOB_BYTES)
        given = {blob.blob_id for blob in found}
        for blob_id in asked:
            # The caller may try another holder next, so a bad replica must be detected here.
            if blob_id not in given:
                await server.check_replica(blob_id)
        async with aclosing(self._pieces(found)) as pieces:
            await exchange.answer_body(pieces)

    async def _pieces(self, found: Sequence[SmallBlob]) -> AsyncGenerator[tuple[Buffer, int]]:
        for blobs in _by_piece(found):
            piece = _joined([part for blob in blobs for part in (blob.blob_id, blob.data)])
            await self._throttle(len(piece) + len(blobs) * RESYNC_BLOB_BYTES)
            self._on_sent(sum(len(blob.data) for blob in blobs))
            yield piece, crc64nvme(piece)
            # The socket can absorb the whole batch without blocking, so yield to client requests.
            await asyncio.sleep(0)


def _by_piece(found: Sequence[SmallBlob]) -> Iterator[list[SmallBlob]]:
    blobs: list[SmallBlob] = []
    size_bytes = 0
    for blob in found:
        if size_bytes + len(blob.data) > _PIECE_BYTES:
            yield blobs
            blobs = []
            size_bytes = 0
        blobs.append(blob)
        size_bytes += len(blob.data)
    if blobs:
        yield blobs


def _joined(parts: Sequence[Buffer]) -> memoryview:
    """Concatenate ``parts`` into a pooled buffer."""
    joined = aligned_buffer(sum(map(len, parts)))
    position = 0
    for part in parts:
        joined[position : position + len(part)] = part
        position += len(part)
    return joined


class BatchReader:
    """Pulls batches of small replicas to the local disk."""

    def __init__(self, files: BlobFiles, peers: PeerClient, *, self_id: NodeId) -> None:
        self._files = files
        self._peers = peers
        self._self_id = self_id
        self._asked: Counter[NodeId] = Counter()  # Batches in flight, by holder.

    def sources(self, holders: Sequence[PeerAddress]) -> tuple[PeerAddress, ...]:
        """Return the holders that are neither this node nor suspect."""
        return tuple(
            holder
            for holder in holders
            if holder.node != self._self_id and not self._peers.is_suspect(holder.node)
        )

    async def absent_on_all(
        self, members: Sequence[PeerAddress], blob_ids: Sequence[BlobId]
    ) -> frozenset[BlobId]:
        """Return the blobs that have no file at all on this node or on any reachable member.

        The result is empty if one of those members fails to respond.
        """
        left = frozenset(await self._files.absent_everywhere(blob_ids))
        for member in members:
            if left and member.node != self._self_id and not self._peers.is_down(member):
                try:
                    left &= await self._lacking_at(member, left)
                except Unavailable, Corruption:
                    return frozenset()
        return left

    async def _lacking_at(self, member: PeerAddress, asked: frozenset[BlobId]) -> frozenset[BlobId]:
        """Return the blobs for which ``member`` has no file. Raises: Unavailable, Corruption."""
        question = b"".join(sorted(asked))
        async with (
            # The deadline is short, because no pull runs during this request, and the leader sees
            # no progress.
            deadline(self._peers.slowdown, PEER_DEAD_S),
            self._peers.call(member, "POST", _LACKING_ROUTE, body=question) as answer,
            aclosing(answer.body()) as body,
        ):
            received = bytearray()
            async for piece, _ in body:
                received += piece
                if not piece or len(received) > len(question):
                    raise Corruption("invalid response: not a subset of the requested ids")
            return frozenset(split_ids(received))

    async def pull(
        self,
        sources: Sequence[PeerAddress],
        wanted: Sequence[WantedBlob],
        *,
        throttle: Throttle = unthrottled,
    ) -> frozenset[BlobId]:
        """Pull ``wanted`` from one of ``sources``, and return the blobs that were copied.

        Each returned blob is verified and durable. Any other blob is already present, partly
        downloaded, or must be pulled by itself. ``throttle`` is awaited once for the whole request.

        Raises: FatalStop.
        """
        blob_ids = [blob.blob_id for blob in wanted]
        async with self._files.lock_blobs(blob_ids):
            new = set(await self._files.absent_without_partial(blob_ids))
            by_id = {blob.blob_id: blob for blob in wanted if blob.blob_id in new}
            if not by_id:
                return frozenset()
            await throttle(sum(blob.size_bytes + RESYNC_BLOB_BYTES for blob in by_id.values()))
            # A source may have failed since it was chosen.
            return await self._copy(self.sources(sources) or sources, by_id)

    async def _copy(
        self, sources: Sequence[PeerAddress], by_id: dict[BlobId, WantedBlob]
    ) -> frozenset[BlobId]:
        received: list[SmallBlob] = []
        source = least_busy_first(sources, self._asked, next(iter(by_id)))[0]
        self._asked[source.node] += 1
        try:
            await self._receive(source, by_id, received)
        except (Unavailable, Corruption) as error:
            log.info("resync.bundle.broken", peer=source.node, why=str(error))
        finally:
            self._asked[source.node] -= 1
            # Keep what has arrived, even if the pull is cancelled because the leader died.
            stored = await self._store(received)
        return stored

    async def _store(self, received: Sequence[SmallBlob]) -> frozenset[BlobId]:
        if not received:
            return frozenset()
        try:
            await self._files.store_small(received)
        except (Unavailable, DiskFull) as error:
            log.info("resync.bundle.unstored", blobs=len(received), why=str(error))
            return frozenset()
        return frozenset(blob.blob_id for blob in received)

    async def _receive(
        self, source: PeerAddress, wanted: dict[BlobId, WantedBlob], received: list[SmallBlob]
    ) -> None:
        """Append each verified blob to ``received``. Raises: Unavailable, Corruption."""
        async with (
            self._peers.call(source, "POST", ROUTE, body=b"".join(wanted)) as answer,
            aclosing(answer.body()) as body,
        ):
            async for piece, _ in body:
                for blob in _blobs_of(piece, wanted):
                    received.append(blob)  # noqa: PERF402 - keep the blobs before a corrupt one


def _blobs_of(piece: memoryview, wanted: dict[BlobId, WantedBlob]) -> Iterator[SmallBlob]:
    """Verify and yield the blobs in ``piece``, removing each from ``wanted``.

    Raises: Corruption.
    """
    if not piece:  # A peer could send empty pieces forever.
        raise Corruption("invalid batch: empty piece")
    while piece:
        blob_id = BlobId(bytes(piece[:BLOB_ID_BYTES]))
        piece = piece[BLOB_ID_BYTES:]
        expected = wanted.pop(blob_id, None)
        if expected is None:
            raise Corruption(f"blob {blob_id.hex()} was not requested")
        data = piece[: expected.size_bytes]
        piece = piece[expected.size_bytes :]
        crc = crc64nvme(data)
        if (len(data), crc.to_bytes(8, "big")) != (expected.size_bytes, expected.crc64):
            raise Corruption(f"blob {blob_id.hex()}: size or checksum differs from the catalog")
        yield SmallBlob(blob_id=blob_id, data=data, crc=crc)
