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

After a 507, the client keeps the snapshot itself, and uses these calls.

- ``export.stream``: After a read barrier, a message ``[node and cluster, approximate size, the
  node's reserve]``, and then the snapshot's file in raw frames.
- ``export.files`` (pairs of a blob id and its row, offset in the first blob): As ``export.bodies``.
- ``export.original`` (row key, corrupt value): Another member's row of an inline body, or nil.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Annotated, Final

import msgspec

from sos.admin.bulk.server import BulkCall, BulkServer
from sos.admin.bulk.snapshot_reader import SnapshotReader
from sos.admin.bulk.snapshots import ExportSnapshots
from sos.base.errors import Conflict, Corruption, CorruptRow, Unavailable
from sos.base.limits import SPIN_UP_S_MAX
from sos.base.names.kms_key import KmsKey
from sos.base.reporting.telemetry import log
from sos.blob.reader import BlobReader
from sos.catalog.integrity.row_repair import inline_body_error
from sos.catalog.rules.security.aws_mode import kms_key_in
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.peers import MemberAddresses

# How long a call waits for unreachable holders before it reports their blobs as missing. The time
# begins anew only after a wait has succeeded, because the next disk may have to spin up too.
_UNREACHABLE_S_MAX: Final = SPIN_UP_S_MAX + 5.0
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
        minio_settings: dict[str, str],
        kms_key: KmsKey,
    ) -> None:
        """``find_original`` fetches the intact value of an inline body from another member.

        ``minio_settings`` is the node's ``Provisioning.stored_settings``.
        """
        self._snapshots = snapshots
        self._catalog = catalog
        self._members = members
        self._blobs = blobs
        self._find_original = find_original
        self._minio_settings = minio_settings
        self._kms_key = kms_key

    def serve(self, server: BulkServer) -> None:
        server.add_route("export.open", self._open)
        server.add_route("export.renew", self._renew)
        server.add_route("export.close", self._close)
        server.add_route("export.rows", self._rows)
        server.add_route("export.bodies", self._bodies)
        server.add_route("export.stream", self._stream)
        server.add_route("export.files", self._files)
        server.add_route("export.original", self._send_original)

    async def _open(self, call: BulkCall) -> None:
        (token,) = msgspec.convert(call.arguments, tuple[str])
        await self._catalog.read(lambda _: None)  # The snapshot has every acknowledged write.
        await self._snapshots.create(token)
        with self._reading(token) as reader:
            info = self._source() | await reader.describe()
        log.info("export.opened", index=info["index"])
        await call.send_message([info])

    def _source(self) -> dict[str, object]:
        state = self._catalog.link.state
        kms_key = self._catalog.peek(lambda view: kms_key_in(view, self._kms_key))
        return {
            "cluster_id": state.cluster_id,
            "node": state.node,
            "minio_settings": self._minio_settings,
            "is_minio_mode": kms_key.minio_compat,
        }

    async def _renew(self, call: BulkCall) -> None:
        self._snapshots.renew(*msgspec.convert(call.arguments, tuple[str]))
        await call.send_message([])

    async def _close(self, call: BulkCall) -> None:
        await self._snapshots.delete(*msgspec.convert(call.arguments, tuple[str]))
        await call.send_message([])

    async def _rows(self, call: BulkCall) -> None:
        token, after, sum_bytes = msgspec.convert(call.arguments, tuple[str, _RowKey, _Id])
        with self._reading(token) as reader:
            async for rows, last, record_sum in reader.rows(after, int.from_bytes(sum_bytes)):
                self._snapshots.renew(token)  # A deleted file keeps its space while it is open.
                await call.send_message([rows, last, record_sum.to_bytes(len(sum_bytes))])

    async def _bodies(self, call: BulkCall) -> None:
        token, ids, offset = msgspec.convert(call.arguments, tuple[str, list[_Id], _Count])
        sender = _BodySender(call, self._catalog, self._members, self._blobs)
        with self._reading(token) as reader:
            async for found in reader.bodies([BlobId(blob) for blob in ids]):
                self._snapshots.renew(token)
                for entry in found:
                    if isinstance(entry, BlobRecord):
                        await sender.send_file(entry, offset)
                    else:
                        sender.queue(entry[offset:] if isinstance(entry, bytes) else entry)
                    offset = 0
                await sender.flush()

    async def _stream(self, call: BulkCall) -> None:
        await self._catalog.read(lambda _: None)  # The snapshot has every acknowledged write.
        await self._snapshots.stream(call, self._source())
        log.info("export.streamed")

    async def _files(self, call: BulkCall) -> None:
        rows, offset = msgspec.convert(call.arguments, tuple[list[tuple[_Id, bytes]], _Count])
        try:
            files = [records.decode_blob(keys.blob_key(BlobId(blob)), row) for blob, row in rows]
        except Corruption as error:
            raise ValueError("a blob's row is invalid") from error
        sender = _BodySender(call, self._catalog, self._members, self._blobs)
        for record in files:
            await sender.send_file(record, offset)
            offset = 0
        await sender.flush()

    async def _send_original(self, call: BulkCall) -> None:
        row_key, value = msgspec.convert(call.arguments, tuple[_RowKey, bytes])
        error = inline_body_error(CorruptRow("the row is corrupt", row_key, value))
        if error is None:
            raise ValueError("the row is not an inline body")
        await call.send_message([await self._original(error)])

    async def _original(self, error: CorruptRow) -> bytes | None:
        try:
            return await self._find_original(error)
        except Unavailable:
            return None

    @contextmanager
    def _reading(self, token: str) -> Iterator[SnapshotReader]:
        try:
            with self._snapshots.open(token) as file:
                yield SnapshotReader(file, self._original)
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
            items = self._queued
            self._queued = []
            await self._call.send_message(items)

    async def send_file(self, record: BlobRecord, offset: int) -> None:
        """Send a blob file from ``offset`` on. Each block is verified, from any holder."""
        if offset >= record.size_bytes:
            self.queue(b"")
            return
        self.queue(record.size_bytes - offset)
        await self.flush()
        loop = asyncio.get_running_loop()
        has_waited = False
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
                has_waited = True
                await asyncio.sleep(_RETRY_PAUSE_S)
        if has_waited:
            self._retry_s_left = _UNREACHABLE_S_MAX
