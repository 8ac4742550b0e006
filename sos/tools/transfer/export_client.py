"""Reads a cluster as it was at one log index: the catalog's rows, and bodies by blob id.

Take a GC hold before opening an export, or blobs that clients delete meanwhile may be missing.
Every stream resumes by itself after a lost connection, and raises BulkInterrupted only if it makes
no progress for a minute.
"""

import asyncio
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final, NamedTuple, Protocol

import msgspec

from sos.admin.bulk.frames import Message
from sos.catalog.schema.keys import PREFIX_BYTES
from sos.catalog.schema.model import BlobId
from sos.tools.transfer.bulk_client import BulkClient, BulkInterrupted, BulkRefused

_RENEW_INTERVAL_S: Final = 5.0
_CLOSE_S_MAX: Final = 2.0
_IDS_PER_CALL: Final = 16_384
_GONE: Final = 410


class SnapshotGone(BulkRefused):
    """The node has deleted the snapshot. Open a new export; bodies already received stay valid."""


class ExportInfo(msgspec.Struct, frozen=True, kw_only=True):
    """Describes a snapshot."""

    index: int
    term: int
    level: int  # the catalog's feature level
    cluster_id: bytes
    node: str  # the member that serves the export
    row_count: int
    object_count: int
    size_bytes: int  # of all objects
    minio_settings: dict[str, str] = {}  # see ``Manifest``
    is_minio_mode: bool = False


class BodyRef(NamedTuple):
    """A body that ``Export.bodies`` can supply."""

    blob: BlobId
    size_bytes: int


class Row(msgspec.Struct, frozen=True):
    """A catalog row as stored, with its checksum. Blobs and inline bodies have a ``body``.

    The row of an inline body is encoded as if the body were empty.
    """

    key: bytes
    value: bytes
    body: BodyRef | None


class BodyPiece(msgspec.Struct, frozen=True):
    """Verified bytes of a body, at most 1 MiB."""

    blob: BlobId
    offset: int
    data: bytes
    is_last: bool


class MissingBody(msgspec.Struct, frozen=True):
    """A body that no holder can supply. Pieces of its beginning may have come before."""

    blob: BlobId
    reason: str


class Export(Protocol):
    """An open snapshot. Its streams may run concurrently, and may be read more than once.

    They raise SnapshotGone, BulkRefused or BulkInterrupted.
    """

    info: ExportInfo

    def rows(self) -> AsyncGenerator[list[Row]]:
        """Yield all rows in key order, in batches. The end confirms that none is missing."""

    def bodies(
        self, blobs: Sequence[bytes], offset: int = 0
    ) -> AsyncGenerator[list[BodyPiece | MissingBody]]:
        """Yield one body after another, in batches. The first of ``blobs`` starts at ``offset``."""


class _NodeExport:
    """Implements ``Export`` for a snapshot that the node keeps."""

    def __init__(self, client: BulkClient, token: str, info: ExportInfo) -> None:
        self.info = info
        self._client = client
        self._token = token

    async def rows(self) -> AsyncGenerator[list[Row]]:
        position: Message = [b"", bytes(16)]  # the last key, and the record sum up to it
        backoff = self._client.backoff()
        while True:
            try:
                with _detecting_gone():
                    async with self._client.call("export.rows", [self._token, *position]) as call:
                        await call.finish()
                        while isinstance(message := await call.receive(), list):
                            rows, *position = message
                            backoff = self._client.backoff()
                            yield [row_of(*row) for row in rows]
                        return
            except BulkInterrupted as error:
                await backoff.wait(error)

    def bodies(
        self, blobs: Sequence[bytes], offset: int = 0
    ) -> AsyncGenerator[list[BodyPiece | MissingBody]]:
        return receive_bodies(
            self._client, "export.bodies", lambda ids: [self._token, ids], blobs, offset
        )


async def receive_bodies(
    client: BulkClient,
    route: str,
    arguments_for: Callable[[list[bytes]], Message],
    blobs: Sequence[bytes],
    offset: int,
) -> AsyncGenerator[list[BodyPiece | MissingBody]]:
    """Call ``route`` until it has supplied all of ``blobs``, in their order."""
    cursor = _BodyCursor(blobs, offset)
    backoff = client.backoff()
    while ids := cursor.start_call():
        try:
            with _detecting_gone():
                async with client.call(route, [*arguments_for(ids), cursor.offset]) as call:
                    await call.finish()
                    while (item := await call.receive()) is not None:
                        if batch := cursor.advance(item):
                            backoff = client.backoff()
                            yield batch
        except BulkInterrupted as error:
            await backoff.wait(error)


class _BodyCursor:
    """Decodes the responses of ``export.bodies``, and tracks the position to resume from."""

    def __init__(self, blobs: Sequence[bytes], offset: int) -> None:
        self.offset = offset
        self._blobs = blobs
        self._position = 0
        self._stop = 0  # the size of the blob file that is being received

    def start_call(self) -> list[bytes]:
        return list(self._blobs[self._position : self._position + _IDS_PER_CALL])

    def advance(self, item: Message | bytes) -> list[BodyPiece | MissingBody]:
        if isinstance(item, bytes):
            return [self._piece(item, is_last=self.offset + len(item) == self._stop)]
        batch: list[BodyPiece | MissingBody] = []
        for entry in item:
            if isinstance(entry, bytes):
                batch.append(self._piece(entry, is_last=True))
            elif isinstance(entry, int):
                self._stop = self.offset + entry
            else:
                batch.append(MissingBody(BlobId(self._blobs[self._position]), entry))
                self._position = self._position + 1
                self.offset = 0
        return batch

    def _piece(self, data: bytes, *, is_last: bool) -> BodyPiece:
        piece = BodyPiece(BlobId(self._blobs[self._position]), self.offset, data, is_last)
        self._position += is_last
        self.offset = 0 if is_last else self.offset + len(data)
        return piece


@asynccontextmanager
async def open_export(client: BulkClient) -> AsyncIterator[Export]:
    """Take a snapshot that has every acknowledged write, and keep it until the block ends.

    Raises: BulkRefused, BulkInterrupted.
    """
    token = secrets.token_hex(16)
    (info,) = await client.request("export.open", [token])
    renewing = asyncio.create_task(_renew_forever(client, token))
    try:
        yield _NodeExport(client, token, msgspec.convert(info, ExportInfo))
    finally:
        renewing.cancel()
        await asyncio.wait((renewing,))
        # If this fails, the node deletes the snapshot when its lease expires.
        with suppress(BulkRefused, BulkInterrupted, TimeoutError):
            async with asyncio.timeout(_CLOSE_S_MAX):
                await client.request_once("export.close", [token])


async def _renew_forever(client: BulkClient, token: str) -> None:
    while True:
        await asyncio.sleep(_RENEW_INTERVAL_S)
        with suppress(BulkRefused, BulkInterrupted):  # The streams report a lasting failure.
            await client.request_once("export.renew", [token])


@contextmanager
def _detecting_gone() -> Iterator[None]:
    try:
        yield
    except BulkRefused as error:
        if error.status == _GONE:
            raise SnapshotGone(str(error), _GONE) from error
        raise


def row_of(key: bytes, value: bytes, size_bytes: int | None) -> Row:
    if size_bytes is None:
        return Row(key, value, None)
    return Row(key, value, BodyRef(BlobId(key[PREFIX_BYTES:]), size_bytes))
