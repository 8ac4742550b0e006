"""An export whose snapshot is a temporary file of this process, because the node lacks space.

Rows and inline bodies come from that file. The node supplies the blob files that it names.
"""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from sos.admin.bulk.snapshot_reader import SnapshotReader
from sos.base.errors import Corruption, CorruptRow
from sos.base.features import check_level
from sos.base.text.units import format_bytes
from sos.blob.store.disk_threads import await_uncancelled
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import BlobId, BlobRecord
from sos.catalog.store.reading.export import open_snapshot_file
from sos.host.filesystem import files
from sos.tools.transfer.bulk_client import BulkClient, BulkRefused
from sos.tools.transfer.export_client import (
    BodyPiece,
    Export,
    ExportInfo,
    MissingBody,
    Row,
    receive_bodies,
    row_of,
)


class _DownloadedExport:
    """Implements ``Export``."""

    def __init__(self, client: BulkClient, reader: SnapshotReader, info: ExportInfo) -> None:
        self.info = info
        self._client = client
        self._reader = reader

    async def rows(self) -> AsyncGenerator[list[Row]]:
        with _reporting_damage():
            async for batch in self._reader.rows():
                yield [row_of(*row) for row in batch.rows]

    async def bodies(
        self, blobs: Sequence[bytes], offset: int = 0
    ) -> AsyncGenerator[list[BodyPiece | MissingBody]]:
        ids = [BlobId(blob) for blob in blobs]
        remaining = iter(ids)
        with _reporting_damage():
            async for found in self._reader.bodies(ids):
                local: list[BodyPiece | MissingBody] = []
                rows: dict[bytes, bytes] = {}
                file_offset = offset if isinstance(found[0], BlobRecord) else 0
                for entry, blob in zip(found, remaining, strict=False):
                    if isinstance(entry, BlobRecord):
                        rows[blob] = records.seal(keys.blob_key(blob), records.encode_blob(entry))
                    elif isinstance(entry, bytes):
                        local.append(BodyPiece(blob, offset, entry[offset:], is_last=True))
                    else:
                        local.append(MissingBody(blob, entry))
                    offset = 0
                if local:
                    yield local
                async with aclosing(self._files(rows, file_offset)) as batches:
                    async for batch in batches:
                        yield batch

    def _files(
        self, rows: dict[bytes, bytes], offset: int
    ) -> AsyncGenerator[list[BodyPiece | MissingBody]]:
        return receive_bodies(
            self._client,
            "export.files",
            lambda ids: [[(blob, rows[blob]) for blob in ids]],
            list(rows),
            offset,
        )


@asynccontextmanager
async def download_export(client: BulkClient) -> AsyncIterator[Export]:
    """Download a snapshot that has every acknowledged write.

    Raises: BulkRefused, BulkInterrupted, NewerFormat.
    """
    with ExitStack() as stack:
        try:
            path = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sos-")), "catalog")
            source = await client.retrying(partial(_download, client, path))
            with _reporting_damage():
                file = stack.enter_context(open_snapshot_file(path))
        except OSError as error:
            raise _no_room(error.strerror or str(error)) from error
        # The file has secret keys, so a killed process must not leave it. Windows refuses this.
        with suppress(OSError):
            files.unlink(path)
        reader = SnapshotReader(file, partial(_find_original, client))
        with _reporting_damage():
            with file.view() as view:
                check_level("the node's catalog", view.level())
            info = msgspec.convert(source | await reader.describe(), ExportInfo)
        yield _DownloadedExport(client, reader, info)


async def _download(client: BulkClient, path: Path) -> dict[str, Any]:
    """Write the snapshot to ``path``, and return the node's description of itself."""
    with open(path, "wb", opener=files.open_file) as file:  # noqa: ASYNC230 - writes use a thread
        async with client.call("export.stream", []) as call:
            await call.finish()
            source, size_bytes, reserve_bytes = await call.receive_message()
            # This may be the node's own disk, whose reserve belongs to its journal and catalog.
            needed_bytes = size_bytes + reserve_bytes
            if shutil.disk_usage(path).free < needed_bytes:
                raise _no_room(f"less than {format_bytes(needed_bytes)} are free")
            while isinstance(data := await call.receive(), bytes):
                await await_uncancelled(asyncio.to_thread(file.write, data))
    return dict(source)


def _no_room(cause: str) -> BulkRefused:
    return BulkRefused(
        "the node has no room for a snapshot of its catalog, and this machine's temporary "
        f"directory cannot take it either ({cause}): set TMPDIR to a directory on a disk with room"
    )


async def _find_original(client: BulkClient, error: CorruptRow) -> bytes | None:
    (original,) = await client.request("export.original", [error.row_key, error.value])
    return None if original is None else bytes(original)


@contextmanager
def _reporting_damage() -> Iterator[None]:
    try:
        yield
    except Corruption as error:
        raise BulkRefused(
            f"the downloaded catalog is damaged ({error}): ask another node with --admin"
        ) from error
