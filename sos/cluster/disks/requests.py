"""Serves the requests of `sos disk`, and drives the probes and moves of this node's disks."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import replace
from functools import partial
from typing import Final

from sos.base.errors import Conflict, NotFound, Unavailable
from sos.base.limits import MIB
from sos.base.timing.clock import IdSource
from sos.base.timing.ticks import until_tick_s
from sos.blob.disks.record import KnownDisk
from sos.cluster.disks.enrolment import DiskRefused, enrol, marker_if_readable, with_disk
from sos.cluster.disks.lock import IN_USE, is_locked
from sos.cluster.disks.monitor import PROBE_S, DiskMonitor
from sos.cluster.disks.moves import DiskMoves, count_blobs
from sos.cluster.disks.ownership import Ownership
from sos.cluster.disks.probe import TAKEN_OVER, in_thread
from sos.cluster.disks.survey import follow_swapped_mounts, read_markers
from sos.cluster.schedulers.jobs import Jobs
from sos.config.blob_dirs import BLOB_DIRS_MAX, is_same_path
from sos.host.storage.disk_usage import DiskState, DiskUsage, one_per_file_system
from sos.host.storage.volumes import is_mounted
from sos.status.capacity_types import DiskRow, DrainRow

_ANSWER_S: Final = 8.0  # A request waits this long for a disk.
_REFRESH_S: Final = 1.0  # A drain waits this long for current figures of the disks.


class NodeDisks:
    """The disks of this node. Paths are absolute. Changes raise Conflict or Unavailable."""

    def __init__(
        self,
        monitor: DiskMonitor,
        jobs: Jobs,
        *,
        ids: IdSource,
        on_change: Callable[[], None],
    ) -> None:
        """``on_change`` is called after a disk has entered or left service."""
        self.monitor: Final = monitor
        self._moves = DiskMoves(monitor, jobs)
        self._ids = ids
        self._on_change = on_change
        self._seen_changes = monitor.changes
        self._request_lock = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None
        self._counting: dict[str, asyncio.Future[tuple[int, int]]] = {}

    def start(self) -> None:
        """Watch the disks, if the node has any."""
        if self._task is None and self.monitor.record.disks:
            self._task = asyncio.create_task(self._watch())

    async def _watch(self) -> None:
        while True:
            self.monitor.update()
            self._moves.update()
            await asyncio.sleep(until_tick_s(PROBE_S))
            self.report_changes()

    def report_changes(self) -> None:
        """Call ``on_change`` if the disks in service have changed since the last call."""
        if self._seen_changes != self.monitor.changes:
            self._seen_changes = self.monitor.changes
            self._on_change()

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._moves.stop()
        self.monitor.close()

    # --- requests ---------------------------------------------------------------------------------
    def list_all(self) -> list[DiskRow]:
        """Return every disk, starting with the data directory."""
        return [self._row(usage) for usage in self.monitor.usage() or [self.monitor.home_usage()]]

    def _row(self, usage: DiskUsage) -> DiskRow:
        drain = None
        progress = self._moves.progress
        if usage.state is DiskState.DRAINING and progress and progress.path == usage.path:
            bytes_s = progress.bytes_done / (
                asyncio.get_running_loop().time() - progress.started + 1
            )
            left_bytes = max(progress.bytes_total - progress.bytes_done, 0)
            drain = DrainRow(
                blobs_done=progress.blobs_done,
                blobs_total=max(progress.blobs_total, progress.blobs_done),
                bytes_done=progress.bytes_done,
                bytes_total=progress.bytes_done + left_bytes,
                eta_s=round(left_bytes / bytes_s) if bytes_s else None,
                waiting_for=progress.waiting_for,
            )
        return DiskRow(
            path=usage.path,
            state=usage.state.value,
            total_bytes=usage.total_bytes,
            used_bytes=usage.used_bytes,
            free_bytes=usage.free_bytes,
            reason=usage.reason,
            drain=drain,
        )

    def _row_of(self, path: str) -> DiskRow:
        return next(row for row in self.list_all() if row.path == path)

    async def add(self, path: str, *, replaces: bool, takes_back: bool) -> DiskRow:
        """Start storing new blobs in ``path``.

        ``replaces`` gives up the lost disk that was at this path. ``takes_back`` accepts a disk
        that another data directory has taken over.
        """
        monitor = self.monitor
        async with self._request_lock:
            path = await self._known_spelling(path)
            if path == monitor.home:
                async with self._changing():
                    await self.monitor.commit(replace(monitor.record, home=DiskState.ACTIVE))
                return self._row_of(path)
            if self._disk_at(path) is not None:
                await self._follow_swap()
            before = self._disk_at(path)
            if before is None and len(monitor.record.disks) >= BLOB_DIRS_MAX:
                raise Conflict(f"a node has at most {BLOB_DIRS_MAX} blob disks")
            try:
                await _run_on_disk(partial(self._check_owner, path, takes_back=takes_back))
                disk = await _run_on_disk(partial(self._enrol, path, before, replaces=replaces))
            except DiskRefused as error:
                raise Conflict(f"{path!r} {error}") from error
            async with self._changing():
                needs_probe = await self._activate(disk, path, before)
            if needs_probe:
                monitor.retry_now(disk.disk_id)
                await monitor.check(disk.disk_id)
                self.start()
            return self._row_of(path)

    async def _activate(self, disk: KnownDisk, path: str, before: KnownDisk | None) -> bool:
        """Record that the disk takes blobs, and return whether it awaits a probe."""
        monitor = self.monitor
        current = monitor.find(disk.disk_id)
        if current is not None and current.state.is_read and current.path == path:
            await monitor.commit(with_disk(monitor.record, replace(current, use=DiskState.ACTIVE)))
            if current.use is DiskState.DRAINING:
                self._moves.stop()
            return False
        # The disk counts as missing until a probe has prepared and tested it.
        disk = replace(
            current or disk,
            path=path,
            use=DiskState.ACTIVE,
            fault=DiskState.MISSING,
            reason="it is being added",
            is_from_flag=before is not None and before.is_from_flag,
        )
        await monitor.permit_claim(disk.disk_id)
        kept = tuple(known for known in monitor.record.disks if known.path != path)
        await monitor.commit(with_disk(replace(monitor.record, disks=kept), disk))
        return True

    async def _follow_swap(self) -> None:
        monitor = self.monitor
        paths = {disk.disk_id: disk.path for disk in monitor.record.disks}
        markers = await read_markers(paths.values())
        async with self._changing():
            await self.monitor.commit(follow_swapped_mounts(monitor.record, markers))
        for disk in monitor.record.disks:
            if disk.use.is_read and disk.path != paths[disk.disk_id] and disk.path in markers:
                monitor.retry_now(disk.disk_id)
                await monitor.check(disk.disk_id)

    def _check_owner(self, path: str, *, takes_back: bool) -> None:
        """Refuse a disk that another data directory uses or has taken over."""
        monitor = self.monitor
        marker = marker_if_readable(path)
        is_known = marker is not None and monitor.find(marker.disk_id) is not None
        ownership = None if marker is None else monitor.owner.ownership_of(marker)
        is_held = marker is not None and monitor.holds(marker.disk_id)
        if not is_held and ownership is not Ownership.OWNED and is_locked(path):
            raise DiskRefused(IN_USE)
        if is_known and ownership is Ownership.TAKEN and not takes_back:
            raise DiskRefused(TAKEN_OVER)
        if takes_back and not is_known:
            raise DiskRefused("is not a known disk, so there is nothing to take back")

    def _enrol(self, path: str, before: KnownDisk | None, *, replaces: bool) -> KnownDisk:
        record = self.monitor.record
        if before and marker_if_readable(path) != record.marker_of(before):
            if not is_mounted(before.mount_point):
                raise DiskRefused(f"is not mounted: mount a disk at {before.mount_point}")
            if before.use.is_read and not replaces:
                raise DiskRefused(
                    "lacks the marker of the disk that was there: mount that disk, or give "
                    "--replace to use a new disk in its place"
                )
        elif replaces and before is None:
            raise DiskRefused("is not a known disk, so there is nothing to replace")
        claimable = self.monitor.owner.claimable
        return enrol(record, path, data=self.monitor.data, ids=self._ids, claimable=claimable)

    async def drain(self, path: str) -> DiskRow:
        """Begin to move the disk's blobs to the other disks. Raises: NotFound."""
        async with self._request_lock:
            await self.monitor.refresh(_REFRESH_S)  # Uploads may have used the room since a probe.
            row = self._row_of(await self._existing(path))
            if row.state in (DiskState.DRAINING, DiskState.DRAINED):
                return row
            self._check_can_drain(row)
            await self._check_room(row.path)
            async with self._changing():
                record = self.monitor.record
                disk = self._disk_at(row.path)
                if disk is None:
                    await self.monitor.commit(replace(record, home=DiskState.DRAINING))
                else:
                    await self.monitor.commit(
                        with_disk(record, replace(disk, use=DiskState.DRAINING))
                    )
            return self._row_of(row.path)

    def _check_can_drain(self, row: DiskRow) -> None:
        if not DiskState(row.state).is_read:
            raise Conflict(
                f"{row.path!r} is {row.state}, so nothing can be read from it: its replicas are "
                "restored from other nodes, and `sos disk remove` forgets the disk"
            )
        record = self.monitor.record
        if DiskState.DRAINING in (record.home, *(disk.use for disk in record.disks)):
            raise Conflict(
                "another disk is being drained: wait, or cancel that with `sos disk add`"
            )

    async def _check_room(self, path: str) -> None:
        disks = self.monitor.usage() or [self.monitor.home_usage()]
        source = next(disk for disk in disks if disk.path == path)
        others = [disk for disk in disks if disk is not source and disk.state is DiskState.ACTIVE]
        if not others:
            raise Conflict(
                f"no other disk of this node takes blobs: run `sos disk add` first, with a new "
                f"disk{'' if path == self.monitor.home else f' or {self.monitor.home!r}'}"
            )
        room_bytes = sum(disk.room_bytes for disk in one_per_file_system(others))
        # A move within one file system frees as much space as it takes.
        is_shared = any(disk.device == source.device and disk.room_bytes for disk in others)
        if is_shared or source.used_bytes <= room_bytes:
            return
        if (needed_bytes := await self._blob_bytes(path)) > room_bytes:
            raise Conflict(
                f"{path!r} holds {needed_bytes / MIB:,.0f} MiB of blobs, but the other disks have "
                f"room for {room_bytes / MIB:,.0f} MiB: add a disk or delete objects"
            )

    async def _blob_bytes(self, path: str) -> int:
        """Measure the blobs of a disk. A repeated request continues a slow measurement."""
        if path not in self._counting:
            self._counting[path] = in_thread(partial(count_blobs, path))
        done, _ = await asyncio.wait((self._counting[path],), timeout=_ANSWER_S)
        if not done:
            raise Unavailable(f"the blobs in {path!r} are still being measured: try again")
        try:
            return self._counting.pop(path).result()[1]
        except OSError as error:
            raise Conflict(f"{path!r} cannot be read: {error.strerror}") from error

    async def remove(self, path: str) -> DiskRow:
        """Give up a lost disk, or a drained disk with only quarantined files. Raises: NotFound."""
        async with self._request_lock:
            path = await self._existing(path)
            async with self._changing():
                disk = self._disk_at(path)
                progress = self._moves.progress
                if disk is None:
                    raise Conflict("the data directory cannot be removed, but it can be drained")
                is_emptied = (
                    progress and progress.path == disk.path and progress.has_only_quarantined
                )
                if disk.state.is_read and not is_emptied:
                    raise Conflict(f"{disk.path!r} is in use: run `sos disk drain` on it first")
                await self.monitor.commit(
                    with_disk(self.monitor.record, replace(disk, use=DiskState.REMOVED))
                )
            return self._row_of(disk.path)

    @asynccontextmanager
    async def _changing(self) -> AsyncIterator[None]:
        try:
            async with self.monitor.changing:
                yield
        except OSError as error:
            raise Unavailable(f"the record of disks cannot be written: {error.strerror}") from error

    def _disk_at(self, path: str) -> KnownDisk | None:
        return next((disk for disk in self.monitor.record.disks if disk.path == path), None)

    async def _known_spelling(self, path: str) -> str:
        """Return the recorded path of the directory at ``path``, or ``path`` if it is new."""
        known = [self.monitor.home, *(disk.path for disk in self.monitor.record.disks)]
        if path in known:
            return path
        return await _run_on_disk(
            lambda: next((recorded for recorded in known if is_same_path(recorded, path)), path)
        )

    async def _existing(self, path: str) -> str:
        known = await self._known_spelling(path)
        if known != self.monitor.home and self._disk_at(known) is None:
            raise NotFound(f"{path!r} is not a disk of this node: see `sos disk list`")
        return known


async def _run_on_disk[T](work: Callable[[], T]) -> T:
    try:
        async with asyncio.timeout(_ANSWER_S):
            return await in_thread(work)
    except TimeoutError as error:
        raise Unavailable("a disk does not respond") from error
