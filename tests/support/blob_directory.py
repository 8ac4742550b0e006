"""A real blob directory, as one process sees it."""

import asyncio
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

from sos.base.errors import FatalStop
from sos.base.limits import KIB
from sos.blob.store.files import BlobFiles, prepare_directories
from sos.blob.store.layout import TEMPORARY
from sos.blob.store.writer import StoredBlob
from sos.catalog.schema.model import BlobId


def blob(number: int) -> BlobId:
    return BlobId(number.to_bytes(8, "big") + number.to_bytes(8, "little"))


class Bed:
    """One process's view of a blob directory."""

    def __init__(self, path: Path, **options: Any) -> None:
        self.path = path
        prepare_directories(str(path))
        self.fatal: list[FatalStop] = []
        options.setdefault("reserve_bytes", 0)
        self.files = BlobFiles(str(path), on_fatal=self.fatal.append, **options)

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run(work)

    def file(self, blob_id: BlobId) -> Path:
        return self.path / f"{blob_id[-1]:02x}" / blob_id.hex()

    def temporary(self) -> list[Path]:
        return [
            p for p in (self.path / TEMPORARY).rglob("*") if p.is_file() and p.suffix != ".lock"
        ]

    async def put(self, blob_id: BlobId, data: bytes, step: int = 200 * KIB) -> StoredBlob:
        async with self.files.create(blob_id) as sink:
            for start in range(0, len(data), step):
                await sink.write(data[start : start + step])
            return await sink.commit()

    async def get(self, blob_id: BlobId, start: int = 0, stop: int | None = None) -> bytes:
        async with await self.files.open(blob_id) as file:
            stop = file.size_bytes if stop is None else stop
            return b"".join([bytes(view) async for view in file.read(start, stop)])
