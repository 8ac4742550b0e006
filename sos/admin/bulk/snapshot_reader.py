"""Reads the snapshot of an export, on the node or on the client that has downloaded it."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Final

from sos.base.errors import Corruption, CorruptRow
from sos.base.limits import MIB
from sos.blob.store.disk_threads import await_uncancelled
from sos.catalog.integrity.row_repair import inline_body_error
from sos.catalog.schema import records
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.catalog.store.reading.export import RowBatch, SnapshotFile

_BATCH_BYTES: Final = MIB
_LOOKUPS_MAX: Final = 1024  # in one batch

# Returns the intact value of a corrupt inline body's row, or None if no other member has it.
FindOriginal = Callable[[CorruptRow], Awaitable[bytes | None]]
# An inline body, the record of a blob file, or the reason why the body is missing.
FoundBody = bytes | BlobRecord | str


class SnapshotReader:
    """Reads a snapshot file in threads. Every method raises Corruption if the file is damaged."""

    def __init__(self, file: SnapshotFile, find_original: FindOriginal) -> None:
        self._file = file
        self._find_original = find_original

    async def describe(self) -> dict[str, object]:
        """Return the snapshot's position and totals."""
        row_count = await await_uncancelled(asyncio.to_thread(self._file.row_count))
        with self._file.view() as view:
            state = view.state()
            level = view.level()
        return {
            "index": state.index,
            "term": state.term,
            "level": level,
            "row_count": row_count,
            "object_count": state.object_count,
            "size_bytes": state.size_bytes,
        }

    async def rows(self, after: bytes = b"", record_sum: int = 0) -> AsyncIterator[RowBatch]:
        """Yield the rows after a key. The end confirms that none is missing or stale."""
        originals: dict[bytes, bytes | None] = {}
        while True:
            try:
                batch = await await_uncancelled(
                    asyncio.to_thread(self._file.rows, after, record_sum, _BATCH_BYTES, originals)
                )
            except CorruptRow as error:
                if inline_body_error(error) is None:
                    raise
                originals = {error.row_key: await self._find_original(error)}
                continue
            rows, after, record_sum = batch
            if not rows:
                break
            yield batch
        with self._file.view() as view:
            if view.state().record_sum != record_sum:
                raise Corruption("catalog checksum mismatch: records are missing or stale")

    async def bodies(self, blobs: Sequence[BlobId]) -> AsyncIterator[list[FoundBody]]:
        """Yield one item for each of ``blobs``, in order and in batches."""
        position = 0
        while batch := blobs[position : position + _LOOKUPS_MAX]:
            found = await await_uncancelled(
                asyncio.to_thread(self._file.bodies, batch, _BATCH_BYTES)
            )
            yield [
                entry if isinstance(entry, bytes | BlobRecord) else await self._recover(entry)
                for entry in found
            ]
            position += len(found)

    async def _recover(self, error: CorruptRow | None) -> bytes | str:
        """Return the body of a corrupt row from another member, or the reason why it is missing."""
        if error is None:
            return "the snapshot does not name this blob"
        if (original := await self._find_original(error)) is None:
            return "its row in the catalog is corrupt, and no other member has an intact one"
        return records.decode_inline(error.row_key, original)[1]
