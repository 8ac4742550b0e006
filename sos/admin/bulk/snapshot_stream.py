"""Sends a snapshot of the catalog to a client, for a node that has no room to store one.

The stream needs no file, but its read transaction lasts until the client has the last byte. LMDB
cannot reuse pages meanwhile, so every commit enlarges the catalog. The stream therefore ends once
half of the space above the floor is gone, long before the node would refuse log entries.
"""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO, Final

from sos.admin.bulk.server import BulkCall
from sos.base.errors import Conflict, Refusal
from sos.base.limits import MIB
from sos.blob.store.disk_threads import await_uncancelled
from sos.catalog.store.environment import LmdbError
from sos.catalog.store.reader import ViewSource
from sos.host.storage.disk import free_bytes

_CHECK_INTERVAL_S: Final = 0.1


class NoSpace(Refusal):
    """The node lacks the space to provide a snapshot."""

    status = 507


async def stream_snapshot(
    call: BulkCall, reader: ViewSource, catalog: Path, floor_bytes: int
) -> None:
    """Send a compacted copy of the catalog as raw frames. Raises: NoSpace, Conflict."""
    free_bytes_min = (free_bytes(catalog) + floor_bytes) // 2
    reading, writing = os.pipe()

    def copy() -> None:
        try:
            reader.write_snapshot(writing)
        finally:
            os.close(writing)

    async def send(pipe: BinaryIO) -> None:
        while data := await await_uncancelled(asyncio.to_thread(pipe.read, MIB)):
            await call.send_bytes(data)

    async def finish(pipe: BinaryIO) -> None:
        await asyncio.gather(sending, return_exceptions=True)
        # LMDB waits for SIGPIPE after a write to a closed pipe, and not every system delivers it.
        while await asyncio.to_thread(pipe.read, MIB):
            pass
        await asyncio.gather(copying, return_exceptions=True)

    # The copy blocks until the pipe is read, so it must not take the thread that a read needs.
    with os.fdopen(reading, "rb") as source, ThreadPoolExecutor(1) as pool:
        copying = asyncio.wrap_future(pool.submit(copy))
        sending = asyncio.create_task(send(source))
        try:
            while not (await asyncio.wait((sending,), timeout=_CHECK_INTERVAL_S))[0]:
                if free_bytes(catalog) < free_bytes_min:
                    raise NoSpace(
                        "the node's disk was filling up while it sent its catalog: free some "
                        "space, stop the writes meanwhile, or ask another node with --admin"
                    )
        finally:
            sending.cancel()
            await await_uncancelled(finish(source))
    sending.result()
    try:
        copying.result()
    except LmdbError as error:
        raise Conflict(
            f"the node could not read its catalog ({error}): ask another node with --admin"
        ) from error
