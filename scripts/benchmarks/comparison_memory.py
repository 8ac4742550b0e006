"""Runs a member's side of an inventory comparison.

Prints the number of blobs, and by how many MiB the process grew at most.
"""

import asyncio
import os
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

from benchmarks.usage import anonymous_mib
from sos.blob.store.files import BlobFiles
from sos.catalog.store.reader import CatalogReader
from sos.workers.inventory.listing import LocalListing
from sos.workers.inventory.walk import InventoryWalk
from sos.workers.repair.messages import Counts


async def _compare(files: BlobFiles, reader: CatalogReader) -> int:
    def peek(query: Callable[..., object]) -> object:
        with reader.view() as view:
            return query(view)

    blob_count = peek(lambda view: view.counters().blob_count)
    await InventoryWalk(
        node=peek(lambda view: view.members()[0].node),
        access=SimpleNamespace(peek=peek),
        listing=LocalListing(files, blob_count),
        verify=None,
        counts=Counts(),
    ).run(b"", b"\xff")
    return blob_count


async def _main(home: Path) -> None:
    files = BlobFiles(str(home / "blobs"), on_fatal=sys.exit)
    reader = CatalogReader(home / "catalog")
    before_mib = peak_mib = anonymous_mib([os.getpid()])
    task = asyncio.create_task(_compare(files, reader))
    while not task.done():
        await asyncio.wait([task], timeout=0.05)
        peak_mib = max(peak_mib, anonymous_mib([os.getpid()]))
    sys.stdout.write(f"{task.result()} {peak_mib - before_mib}\n")
    files.close()


if __name__ == "__main__":
    asyncio.run(_main(Path(sys.argv[1])))
