"""The catalog snapshots that exports read. They are files in ``DATA/catalog/exports``.

A client's next call may reach another gateway, or the same node after a restart, so the file holds
all state. The client renews a lease by changing the file's modification time. Gateway 0 deletes a
file whose time stops changing.

An export copies the catalog to a file, so its LMDB read transaction lasts only as long as the copy.

The file may use the disk's reserve, or a full store could not be backed up. It leaves twice the
floor, below which a node refuses log entries. If the journal or the catalog takes half of that
margin, gateway 0 deletes the file. A client without a file gets a stream (``snapshot_stream``).
"""

import asyncio
import os
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from math import ceil
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.admin.bulk.server import BulkCall
from sos.admin.bulk.snapshot_stream import NoSpace, stream_snapshot
from sos.base.errors import Refusal, Unavailable
from sos.base.limits import MIB
from sos.base.reporting.telemetry import log
from sos.base.timing.ticks import until_tick_s
from sos.catalog.store.environment import LmdbError
from sos.catalog.store.reader import ViewSource
from sos.catalog.store.reading.export import SnapshotFile, open_snapshot_file
from sos.config.disk_sizes import DiskSizes
from sos.host.filesystem import lookup
from sos.host.filesystem.anchor import anchored, ensure_directory, remove_file
from sos.host.gateway_locks import GatewayLocks
from sos.host.storage.disk import free_bytes

DIRECTORY: Final = "exports"  # A subdirectory of DATA/catalog.
_LEASE_S: Final = 30.0
_SWEEP_INTERVAL_S: Final = 2.0
_SNAPSHOTS_MAX: Final = 8
_TOKEN: Final = re.compile(r"[0-9a-f]{32}")
# The name that ``SnapshotServer`` locks too, because each copy relies on the space it measured.
_COPY_LOCK: Final = (b"copy of the catalog",)


class Gone(Refusal):
    """The snapshot does not exist any more."""

    status = 410

    def __init__(self) -> None:
        super().__init__("the node no longer has the snapshot of its catalog")


class _OpenFile(Struct):
    file: SnapshotFile
    closer: ExitStack
    user_count: int = 0


class ExportSnapshots:
    """Creates, opens and deletes snapshots. A client names its snapshot with a random token."""

    def __init__(
        self, catalog: Path, *, reader: ViewSource, siblings: GatewayLocks, sizes: DiskSizes
    ) -> None:
        self._directory = catalog / DIRECTORY
        self._reader = reader
        self._siblings = siblings
        self._sizes = sizes
        self._open: dict[Path, _OpenFile] = {}

    async def create(self, token: str) -> None:
        """Copy the current catalog, unless the snapshot exists. Raises: NoSpace, Unavailable."""
        path = self._path(token)
        async with self._siblings.lock(_COPY_LOCK):
            if lookup.exists(path):
                return
            part = path.with_suffix(".part")
            try:
                self._check_limits()
                remove_file(part)
                await self._copy(part)
                os.rename(anchored(part), anchored(path))
            except (LmdbError, OSError) as error:
                log.warning("export.snapshot.failed", why=str(error))
                raise NoSpace(
                    f"the node could not write a snapshot of its catalog ({error}): "
                    "check its disk, or ask another node with --admin"
                ) from error
            finally:
                with suppress(OSError):
                    os.unlink(anchored(part))

    async def stream(self, call: BulkCall, source: dict[str, object]) -> None:
        """Send ``source`` and the sizes that the client needs, and then the current catalog."""
        self._reader.refresh()
        await call.send_message([source, self._reader.live_bytes(), self._sizes.reserve])
        await stream_snapshot(call, self._reader, self._directory.parent, self._sizes.floor)

    def renew(self, token: str) -> None:
        """Extend the lease. Raises: Gone."""
        try:
            os.utime(anchored(self._path(token)))
        except FileNotFoundError as error:
            raise Gone from error

    async def delete(self, token: str) -> None:
        await asyncio.to_thread(remove_file, self._path(token))

    @contextmanager
    def open(self, token: str) -> Iterator[SnapshotFile]:
        """Renew the lease and open the snapshot. Raises: Gone, Corruption, Unavailable."""
        self.renew(token)
        path = self._path(token)
        if path not in self._open:
            closer = ExitStack()
            self._open[path] = _OpenFile(closer.enter_context(open_snapshot_file(path)), closer)
        shared = self._open[path]
        shared.user_count += 1
        try:
            yield shared.file
        finally:
            shared.user_count -= 1
            if not shared.user_count:
                self._open.pop(path).closer.close()

    async def delete_expired_forever(self) -> None:
        """Delete the files whose lease has expired, or whose space the node needs.

        A step of the wall clock has no effect.
        """
        loop = asyncio.get_running_loop()
        first_seen_s: dict[tuple[Path, int], float] = {}
        while True:
            now_s = loop.time()
            first_seen_s = {file: first_seen_s.get(file, now_s) for file in self._list()}
            for (path, _), since_s in first_seen_s.items():
                if now_s - since_s > _LEASE_S:
                    log.info("export.snapshot.expired")
                    await asyncio.to_thread(remove_file, path)
                elif self._needs_space():
                    log.warning("export.snapshot.evicted")
                    await asyncio.to_thread(remove_file, path)
            await asyncio.sleep(until_tick_s(_SWEEP_INTERVAL_S))

    def _needs_space(self) -> bool:
        with suppress(OSError):
            return free_bytes(self._directory) < self._sizes.floor * 3 // 2
        return False

    def _list(self) -> list[tuple[Path, int]]:
        """Return each file with its modification time."""
        files = []
        with suppress(OSError):  # The directory is missing, or the next sweep sees the rest.
            for path in self._directory.iterdir():
                with suppress(FileNotFoundError):
                    files.append((path, path.stat().st_mtime_ns))
        return files

    def _path(self, token: str) -> Path:
        if not _TOKEN.fullmatch(token):
            raise ValueError("a snapshot's token has 32 hexadecimal digits")
        return self._directory / token

    def _check_limits(self) -> None:
        ensure_directory(self._directory)
        if len(self._list()) >= _SNAPSHOTS_MAX:
            raise Unavailable(f"the node already serves {_SNAPSHOTS_MAX} backups")
        self._reader.refresh()
        needed_bytes = self._reader.live_bytes() + 2 * self._sizes.floor
        if (lacking_bytes := needed_bytes - free_bytes(self._directory)) > 0:
            raise NoSpace(
                "the node has no room for a snapshot of its catalog: free "
                f"{ceil(lacking_bytes / MIB)} MiB on its disk, or ask another node with --admin"
            )

    async def _copy(self, part: Path) -> None:
        copying = asyncio.ensure_future(asyncio.to_thread(self._reader.copy_snapshot, part))
        try:
            while not (await asyncio.wait((copying,), timeout=_SWEEP_INTERVAL_S))[0]:
                with suppress(FileNotFoundError):
                    os.utime(anchored(part))  # A slow sync must not let the lease expire.
        finally:
            await asyncio.wait((copying,))  # The thread uses the reader, which closes next.
        copying.result()
