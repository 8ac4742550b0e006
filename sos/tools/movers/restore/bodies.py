"""Reads the bodies that a batch of rows names, and writes blob files or completes inline rows."""

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, closing, suppress
from copy import replace
from pathlib import Path

from sos.base.errors import Corruption
from sos.base.failpoints import hit
from sos.base.features import LEVEL_PAGED_INLINE
from sos.base.limits import INLINE_BYTES_MAX
from sos.blob.store.format import BLOB_ID_BYTES, BlockChecksums, encode_tail
from sos.blob.store.layout import blob_path
from sos.blob.store.reader import OpenedFile
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.host.storage.disk import SystemDisk
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.body_reader import (
    Piece,
    Unreadable,
    next_body,
    read_bodies,
    whole_body,
)
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.restore.disks import BlobDisks
from sos.tools.movers.restore.staging import InvalidCatalog, Row, check_row, decoding_rows
from sos.tools.transfer.meter import Meter


class BodyRestorer:
    """Restores bodies for ``node``. ``lost`` are those that the backup cannot supply.

    With ``defers_blobs``, it writes no files, and counts the blobs that are left for `--missing`.
    """

    def __init__(
        self,
        repository: Repository,
        index: BodyIndex,
        *,
        disks: BlobDisks,
        defers_blobs: bool,
        node: NodeId,
        level: int,
        meter: Meter,
    ) -> None:
        self._repository = repository
        self._index = index
        self._disks = disks
        self._defers_blobs = defers_blobs
        self._node = node
        self._is_paged = level >= LEVEL_PAGED_INLINE
        self._meter = meter
        self._disk = SystemDisk()
        self.lost: set[BlobId] = set()
        self.deferred_count = self.deferred_bytes = 0

    async def restore_blobs(self, rows: Sequence[Row]) -> list[Row]:
        """Write the files of blob rows, and return the rows with this node as their only holder.

        A blob that is lost or deferred gets no holder. An intact file on a disk is kept.
        """
        with decoding_rows():
            blobs = {_blob_id(*row): records.decode_blob(*row) for row in rows}
        wanted = [blob for blob, record in blobs.items() if not self._has_file(record)]
        if self._defers_blobs:
            absent = set(wanted)
            for blob in wanted:
                self._defer(blobs[blob])
        else:
            absent = self.lost  # The same set, so it also gets the blobs that fail below.
            async with aclosing(read_bodies(self._repository, self._index, wanted)) as items:
                for blob in wanted:
                    if not await self._write_file(blobs[blob], next_body(items)):
                        self.lost.add(blob)
        return [
            _sealed(
                keys.blob_key(blob),
                records.encode_blob(
                    replace(record, holders=() if blob in absent else (self._node,))
                ),
            )
            for blob, record in blobs.items()
        ]

    async def restore_inline(self, rows: Sequence[Row]) -> list[Row]:
        """Return inline rows with their bytes. The rows of lost bodies are left out."""
        with decoding_rows():
            counts = [(_blob_id(*row), records.decode_inline(*row)[0]) for row in rows]
        restored = []
        wanted = [blob for blob, _ in counts]
        async with aclosing(read_bodies(self._repository, self._index, wanted)) as items:
            for blob, count in counts:
                data = await whole_body(items, INLINE_BYTES_MAX)
                self._meter.advance(len(data or b""), 1)
                if data is None:
                    self.lost.add(blob)
                    continue
                cut = records.inline_cut(len(data)) if self._is_paged else len(data)
                body = records.encode_inline(count, data[:cut])
                restored.append(_sealed(keys.inline_key(blob, data[cut:]), body))
        return restored

    def _defer(self, record: BlobRecord) -> None:
        self._meter.add_total(-record.size_bytes, -1)
        if self._index.has(record.blob):
            self.deferred_count += 1
            self.deferred_bytes += record.size_bytes
        else:
            self.lost.add(record.blob)

    def _has_file(self, record: BlobRecord) -> bool:
        paths = (blob_path(directory, record.blob) for directory in self._disks.directories)
        return any(self._is_intact(path, record) for path in paths)

    def _is_intact(self, path: str, record: BlobRecord) -> bool:
        """Whether ``path`` is an intact file of the blob. Any other file there is discarded."""
        if not os.path.lexists(path):
            return False
        with (
            suppress(Corruption),
            closing(OpenedFile(self._disk, path, record.blob)) as file,
        ):
            if _matches(record, file.layout.size_bytes, file.layout.crc64):
                file.verify_all()
                self._meter.advance(record.size_bytes, 1)
                return True
        self._disks.discard(Path(path))
        return False

    async def _write_file(
        self, record: BlobRecord, items: AsyncIterator[Piece | Unreadable]
    ) -> bool:
        """Write one blob file. If the bytes do not match the row, delete it and return False."""
        path = blob_path(self._disks.roomiest(), record.blob)
        checksums = BlockChecksums()
        is_intact = True
        with closing(self._disk.create(path)) as file:
            # The loop continues after damage, because the next body follows in the same stream.
            async for item in items:
                if isinstance(item, Unreadable) or (
                    checksums.size_bytes + len(item.data) > record.size_bytes
                ):
                    is_intact = False
                elif is_intact:
                    file.pwrite(item.data, checksums.size_bytes)
                    checksums.update(item.data)
                    self._meter.advance(len(item.data))
                    hit("restore.blob.partial")
            is_intact = is_intact and _matches(record, checksums.size_bytes, checksums.crc64)
            if is_intact:
                file.pwrite(encode_tail(record.blob, checksums), checksums.size_bytes)
        if not is_intact:
            os.unlink(path)
        self._meter.advance(count=1)
        return is_intact


def _blob_id(row_key: bytes, stored: bytes) -> BlobId:
    check_row(row_key, stored)
    if len(row_key) != keys.PREFIX_BYTES + BLOB_ID_BYTES:
        raise InvalidCatalog(f"{keys.describe(row_key)} is not a blob id")
    return BlobId(row_key[keys.PREFIX_BYTES :])


def _matches(record: BlobRecord, size_bytes: int, crc64: int) -> bool:
    return (size_bytes, crc64.to_bytes(8, "big")) == (record.size_bytes, record.crc64)


def _sealed(row_key: bytes, body: bytes) -> Row:
    return row_key, records.seal(row_key, body)
