"""Runs a member's side of an inventory comparison, in whichever release is on the module path.

Prints the number of blobs, and by how many MiB the process grew at most.
"""

import asyncio
import os
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import sos
from benchmarks.usage import anonymous_mib
from sos.blob.store.files import BlobFiles
from sos.catalog.store.reader import CatalogReader

_WORKERS = Path(sos.__file__).parent / "workers"
_WALKS_RANGES = (_WORKERS / "repair").is_dir()
if _HAS_INVENTORY := (_WORKERS / "inventory").is_dir():
    from sos.workers.inventory.listing import LocalListing
    from sos.workers.inventory.walk import InventoryWalk
if _WALKS_RANGES:
    from sos.workers.repair.messages import Counts, Order, Task
    from sos.workers.repair.ranges import MemberFiles, RangeWalk

    if (_WORKERS.parent / "service" / "replicas").is_dir():
        from sos.service.replicas.plan import Conditions
    else:
        from sos.service.replica_plan import Conditions

_PAGE_IDS = 4096


async def _list_files(files: BlobFiles) -> int:
    page = await files.inventory(None, _PAGE_IDS)
    count = len(page)
    while len(page) == _PAGE_IDS:
        page = await files.inventory(page[-1], _PAGE_IDS)
        count += len(page)
    return count


async def _walk_range(files: BlobFiles, reader: CatalogReader) -> int:
    def peek(query: Callable[..., object]) -> object:
        with reader.view() as view:
            return query(view)

    node = peek(lambda view: view.members()[0].node)
    if _HAS_INVENTORY:
        blob_count = peek(lambda view: view.counters().blob_count)
        await InventoryWalk(
            node=node,
            access=SimpleNamespace(peek=peek),
            listing=LocalListing(files, blob_count),
            verify=None,
            counts=Counts(),
        ).run(b"", b"\xff")
        return blob_count
    member = MemberFiles(
        node=node, absent=files.absent, pull=None, verify=None, drop=None, recode=None
    )
    order, counts = Order(task=Task.COMPARE, conditions=Conditions(), through=b"\xff"), Counts()
    await RangeWalk(order, member, SimpleNamespace(peek=peek), counts).run()
    return counts.examined


async def _main(home: Path) -> None:
    files = BlobFiles(str(home / "blobs"), on_fatal=sys.exit)
    reader = CatalogReader(home / "catalog")
    before_mib = peak_mib = anonymous_mib([os.getpid()])
    task = asyncio.create_task(_walk_range(files, reader) if _WALKS_RANGES else _list_files(files))
    while not task.done():
        await asyncio.wait([task], timeout=0.05)
        peak_mib = max(peak_mib, anonymous_mib([os.getpid()]))
    sys.stdout.write(f"{task.result()} {peak_mib - before_mib}\n")
    files.close()


if __name__ == "__main__":
    asyncio.run(_main(Path(sys.argv[1])))
