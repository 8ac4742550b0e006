"""The bulk calls that export a snapshot of the catalog and the bodies that it names.

The server keeps no position: a client resumes a call by passing the last position that it received.

These calls export the cluster as it was at one log index. The client chooses ``token``, which has
32 hex digits.

- ``export.open`` (``token``): Takes a snapshot after a read barrier, and returns its ``index`` and
  totals. Gives 507 if the node has no room for a copy of its catalog.
- ``export.rows`` (``token``, last key, 16-byte record sum): Messages of ``[rows, last key, record
  sum]``. A row is ``[key, value, body size or nil]``, without the bytes of an inline body. An
  erasure-coded blob appears as a whole one, without the rows of its fragments. Start with an empty
  key and zeros.
- ``export.bodies`` (``token``, blob ids, offset in the first blob): Messages with one item per
  blob: its bytes, the number of bytes that follow in raw frames, or a text that says why it is
  missing. A text can also cut the raw frames short.
- ``export.renew`` (``token``): Keeps the snapshot for 30 more seconds. A call for a snapshot that
  has expired gives 410.
- ``export.close`` (``token``): Deletes the snapshot.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Annotated, Final

import msgspec

from sos.admin.bulk.server import BulkCall, BulkServer
from sos.admin.bulk.snapshots import ExportSnapshots
from sos.base.errors import Conflict, Corruption, CorruptRow, Unavailable
from sos.base.limits import MIB
from sos.base.reporting.telemetry import log
from sos.blob.reader import BlobReader
from sos.blob.store.disk_threads import await_uncancelled
from sos.catalog.integrity.row_repair import inline_body_error
from sos.catalog.schema import records
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.catalog.store.export import SnapshotFile
from sos.service.catalog_client import CatalogClient
from sos.service.peers import MemberAddresses

_BATCH_BYTES: Final = MIB
_LOOKUPS_MAX: Final = 1024  # in one batch
# How long a call waits for unreachable holders, in total, before it reports their blobs as missing.
_UNREACHABLE_S_MAX: Final = 30.0
_RETRY_PAUSE_S: Final = 0.5

_Count = Annotated[int, msgspec.Meta(ge=0)]
_Id = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
_RowKey = Annotated[bytes, msgspec.Meta(max_length=511)]


class ExportRoutes:
    """Serves the ``export.*`` calls."""

    def __init__(
        self,
        snapshots: ExportSnapshots,
        *,
        catalog: CatalogClient,
        members: MemberAddresses,
        blobs: BlobReader,
        find_original: Callable[[CorruptRow], Awaitable[bytes]],
    ) -> None:
        """``find_original`` fetches the intact value of an inline body from another member."""
        self._snapshots = snapshots
        self._catalog = catalog
        self._members = members
        self._blobs = blobs
        self._find_original = find_original

    def serve(self, server: BulkServer) -> None:
        server.add_route("export.open", self._open)
        server.add_route("export.renew", self._renew)
        server.add_route("export.close", self._close)
        server.add_route("export.rows", self._rows)
        server.add_route("export.bodies", self._bodies)

    async def _open(self, call: BulkCall) -> None:
        (token,) = msgspec.convert(call.arguments, tuple[str])
        await self._catalog.read(lambda _: None)  # The snapshot has every acknowledged write.
        await self._snapshots.create(token)
        node = self._catalog.link.state
        with self._reading(token) as file:
            row_count = await await_uncancelled(asyncio.to_thread(file.row_count))
            with file.view() as view:
                state, level = view.state(), view.level()
            info = {
                "index": state.index,
                "term": state.term,
                "level": level,
                "cluster_id": node.cluster_id,
                "node": node.node,
                "row_count": row_count,
                "object_count": state.object_count,
                "size_bytes": state.size_bytes,
            }
        log.info("export.opened", index=state.index)
        await call.send_message([info])

    async def _renew(self, call: BulkCall) -> None:
        self._snapshots.renew(*msgspec.convert(call.arguments, tuple[str]))
        await call.send_message([])

    async def _close(self, call: BulkCall) -> None:
        await self._snapshots.delete(*msgspec.convert(call.arguments, tuple[str]))
        await call.send_message([])

    async def _rows(self, call: BulkCall) -> None:
        token, after, sum_bytes = msgspec.convert(call.arguments, tuple[str, _RowKey, _Id])
        record_sum = int.from_bytes(sum_bytes)
        originals: dict[bytes, bytes | None] = {}
        with self._reading(token) as file:
            while True:
                try:
                    rows, after, record_sum = await await_uncancelled(
                        asyncio.to_thread(file.rows, after, record_sum, _BATCH_BYTES, originals)
                    )
                except CorruptRow as error:
                    if inline_body_error(error) is None:
                        raise
                    originals = {error.row_key: await self._original(error)}
                    continue
                if not rows:
                    break
                await call.send_message([rows, after, record_sum.to_bytes(len(sum_bytes))])
            with file.view() as view:
                if view.state().record_sum != record_sum:
                    raise Corruption("catalog checksum mismatch: records are missing or stale")

    async def _bodies(self, call: BulkCall) -> None:
        token, ids, offset = msgspec.convert(call.arguments, tuple[str, list[_Id], _Count])
        blobs = [BlobId(blob) for blob in ids]
        sender = _BodySender(call, self._catalog, self._members, self._blobs)
        position = 0
        with self._reading(token) as file:
            while batch := blobs[position : position + _LOOKUPS_MAX]:
                found = await await_uncancelled(asyncio.to_thread(file.bodies, batch, _BATCH_BYTES))
                for entry in found:
                    if isinstance(entry, BlobRecord):
                        await sender.send_file(entry, offset)
                    elif isinstance(entry, bytes):
                        sender.queue(entry[offset:])
                    else:
                        sender.queue(await self._recover_inline(entry, offset))
                    offset = 0
                await sender.flush()
                position += len(found)

    async def _recover_inline(self, error: CorruptRow | None, offset: int) -> bytes | str:
        """Return the body of a corrupt row from another member, or the reason why it is missing."""
        if error is None:
            return "the snapshot does not name this blob"
        if (original := await self._original(error)) is None:
            return "its row in the catalog is corrupt, and no other member has an intact one"
        return records.decode_inline(error.row_key, original)[1][offset:]

    async def _original(self, error: CorruptRow) -> bytes | None:
        try:
            return await self._find_original(error)
        except Unavailable:
            return None

    @contextmanager
    def _reading(self, token: str) -> Iterator[SnapshotFile]:
        try:
            with self._snapshots.open(token) as file:
                yield file
        except Corruption as error:
            log.error("export.snapshot.damaged", why=str(error))
            raise Conflict(
                f"the node's catalog is damaged ({error}): ask another node with --admin"
            ) from error


class _BodySender:
    """Sends the response of one ``export.bodies`` call.

    A message has one item for each blob: an inline body, the reason why the blob is missing, or the
    number of bytes that follow in BYTES frames. If those frames end early, the next message starts
    with the reason.
    """

    def __init__(
        self, call: BulkCall, catalog: CatalogClient, members: MemberAddresses, blobs: BlobReader
    ) -> None:
        self._call = call
        self._catalog = catalog
        self._members = members
        self._blobs = blobs
        self._queued: list[bytes | str | int] = []
        self._retry_s_left = _UNREACHABLE_S_MAX

    def queue(self, item: bytes | str | int) -> None:
        self._queued.append(item)

    async def flush(self) -> None:
        if self._queued:
            items, self._queued = self._queued, []
            await self._call.send_message(items)

    async def send_file(self, record: BlobRecord, offset: int) -> None:
        """Send a blob file from ``offset`` on. Each block is verified, from any holder."""
        if offset >= record.size_bytes:
            self.queue(b"")
            return
        self.queue(record.size_bytes - offset)
        await self.flush()
        loop = asyncio.get_running_loop()
        while offset < record.size_bytes:
            # Replicas may have moved since the snapshot, and a deleted blob has no current row.
            current = self._catalog.peek(lambda view: view.blob_file(record.blob)) or record
            holders, stripe = self._members.locate(current)
            if stripe is None:
                holders = self._members.of(frozenset((*current.holders, *record.holders)))
            progress_s = loop.time()
            try:
                async with await self._blobs.open(
                    blob_id=record.blob,
                    size_bytes=record.size_bytes,
                    crc64=record.crc64,
                    holders=holders,
                    stripe=stripe,
                    start=offset,
                ) as stream:
                    async for block in stream:
                        await self._call.send_bytes(block)
                        offset += len(block)
                        progress_s = loop.time()
            except Corruption:
                self.queue("no member has an intact replica")
                return
            except Unavailable as error:
                self._retry_s_left -= loop.time() - progress_s + _RETRY_PAUSE_S
                if self._retry_s_left <= 0:
                    self.queue(f"no replica can be read now: {error}")
                    return
                await asyncio.sleep(_RETRY_PAUSE_S)
