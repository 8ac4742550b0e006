"""The blob disks that one gateway has open. They follow the record that the core writes."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from sos.base.clock import Clock, IdSource
from sos.base.errors import Corruption, DiskFull, Unavailable
from sos.base.limits import BLOB_DURABLE_S_MAX, SCRUB_PARALLEL
from sos.base.telemetry import log
from sos.base.values import value
from sos.blob.disks.isolation import DiskGuard
from sos.blob.disks.record import (
    DiskRecord,
    KnownDisk,
    Marker,
    failure_note,
    read_marker,
    read_record,
)
from sos.blob.store.directory import BlobDirectory
from sos.blob.store.disk_threads import DiskLost
from sos.blob.store.verify import ReplicaChecker
from sos.host.disk_interface import Disk
from sos.host.disk_usage import DiskState

FOLLOW_S: Final = 0.5
# Jobs also queue on a busy disk, so a gateway waits longer than the core's probe does.
_HUNG_FACTOR: Final = 4


@value()
class OpenDisk:
    """A disk in service. Only a disk outside the data directory has its own ``checker``."""

    path: str
    directory: BlobDirectory
    state: DiskState
    checker: ReplicaChecker | None = None


class _Attachment:
    """One attempt to use a disk. After a failure, only a new attachment uses the disk again."""

    def __init__(self, known: KnownDisk, owner: AttachedDisks) -> None:
        self.known = known
        self.guard = DiskGuard(known.path, owner.update)
        self.directory: BlobDirectory | None = None
        self.is_reported = False
        scrub_threads = self.guard.new_threads(SCRUB_PARALLEL + 1, "scrub")
        self.checker = ReplicaChecker(known.path, scrub_threads, disk=owner.disk)

    async def follow(self, known: KnownDisk) -> None:
        """Adopt a new entry of the record."""
        if (
            self.directory
            and self.known.use is DiskState.DRAINING
            and known.use is DiskState.ACTIVE
        ):
            try:
                await self.directory.unseal()
            except (DiskLost, OSError) as error:
                self.guard.fail(str(error))
        self.known = known

    def release(self) -> None:
        self.guard.abandon("the node no longer uses it")
        if self.directory is not None:
            self.directory.release()


class AttachedDisks:
    """Opens and closes disks as the record changes, and reports their failures to the core."""

    def __init__(
        self,
        data: str | None,
        *,
        disk: Disk | None = None,
        clock: Clock | None = None,
        ids: IdSource | None = None,
        hung_s: float = BLOB_DURABLE_S_MAX,
    ) -> None:
        """``data`` is the data directory. With None, there are never any disks."""
        self.others: list[OpenDisk] = []  # The disks in service, without the data directory.
        self.home_state = DiskState.ACTIVE
        self.is_single = True  # Whether the data directory is the only disk in service.
        self.disk: Final = disk
        self._data = data
        self._ids = ids
        self._clock = clock
        self._hung_s = hung_s
        self._record: DiskRecord | None = None
        self._attachments: dict[tuple[str, int], _Attachment] = {}
        self._turn = asyncio.Lock()
        self._measuring: dict[BlobDirectory, asyncio.Task[None]] = {}

    async def refresh(self) -> None:
        """Return once this gateway uses the disks of the current record. Raises: Unavailable."""
        if self._read() != self._record:
            async with self._turn:
                if (record := self._read()) != self._record:
                    await self._apply(record)

    def _read(self) -> DiskRecord | None:
        try:
            record = None if self._data is None else read_record(self._data)
        except (OSError, Corruption) as error:
            if self._record is None and isinstance(error, OSError):
                return None  # The data directory's own files report such an error.
            raise Unavailable(f"the record of this node's disks cannot be read: {error}") from error
        return record or self._record

    async def _apply(self, record: DiskRecord | None) -> None:
        assert record is not None
        wanted = {(d.disk_id, d.attachment): d for d in record.disks if d.state.is_read}
        for key in self._attachments.keys() - wanted.keys():
            self._attachments.pop(key).release()
        self.update()
        for key, known in wanted.items():
            if key not in self._attachments:
                self._attachments[key] = _Attachment(known, self)
            await self._attachments[key].follow(known)
        self.home_state = record.home
        self.update()
        closed = [a for a in self._attachments.values() if not a.directory and not a.guard.reason]
        for outcome in await asyncio.gather(
            *(self._attach(one, record.marker_of(one.known)) for one in closed),
            return_exceptions=True,
        ):
            if outcome is not None:
                raise outcome
        self._record = record

    async def _attach(self, attachment: _Attachment, marker: Marker) -> None:
        """Raises: Unavailable for a shortage, after which the next refresh tries again."""
        guard = attachment.guard
        try:
            async with asyncio.timeout(self._hung_s):
                opening = guard.new_threads(1, "blob-open").submit(self._open, attachment, marker)
                attachment.directory = await opening
                await attachment.directory.remove_leftovers()
        except TimeoutError:
            guard.fail(f"opening it took more than {self._hung_s:.0f} s")
        except (DiskLost, DiskFull, FileNotFoundError, Corruption) as error:
            guard.fail(str(error))
        finally:
            self.update()

    def _open(self, attachment: _Attachment, marker: Marker) -> BlobDirectory:
        known = attachment.known
        if read_marker(known.path) != marker:
            raise FileNotFoundError("its marker is missing")
        directory = BlobDirectory(
            known.path,
            new_threads=attachment.guard.new_threads,
            disk=self.disk,
            clock=self._clock,
            ids=self._ids,
            reserve_bytes=known.reserve_bytes,
        )
        directory.free_bytes()
        return directory

    def update(self) -> None:
        """Take failed disks out of service, and leave a note about each for the core."""
        self.others = [
            OpenDisk(path=a.known.path, directory=a.directory, state=a.known.use, checker=a.checker)
            for a in self._attachments.values()
            if a.directory is not None and a.guard.reason is None
        ]
        self.is_single = not self.others and self.home_state is DiskState.ACTIVE
        for attachment in self._attachments.values():
            if (reason := attachment.guard.reason) is not None and not attachment.is_reported:
                assert self._data is not None
                with suppress(OSError):  # The next tick tries again.
                    note = Path(failure_note(self._data, attachment.known))
                    note.write_text(reason, errors="replace")
                    attachment.is_reported = True
                    log.error("gateway.disk.lost", path=attachment.known.path, reason=reason)

    async def follow_forever(self, home: BlobDirectory) -> None:
        """Follow the record, measure the free space, and give up disks that hang."""
        while True:
            with suppress(Unavailable):
                await self.refresh()
            limit_s = _HUNG_FACTOR * self._hung_s
            for attachment in self._attachments.values():
                if attachment.directory is not None and attachment.directory.is_behind(limit_s):
                    attachment.guard.abandon(f"a read or write took more than {limit_s:.0f} s")
            self.update()
            directories = (
                [] if self._record is None else [home, *(d.directory for d in self.others)]
            )
            for directory in directories:
                if directory not in self._measuring:
                    self._measuring[directory] = task = asyncio.create_task(_measure(directory))
                    task.add_done_callback(partial(self._measuring.pop, directory))
            await asyncio.sleep(FOLLOW_S)

    def close(self) -> None:
        """Close all disks without waiting for them. The next start removes temporary files."""
        for task in self._measuring.values():
            task.cancel()
        for attachment in self._attachments.values():
            attachment.release()


async def _measure(directory: BlobDirectory) -> None:
    with suppress(Unavailable, OSError):  # The guard or the core's probe handles a lost disk.
        await directory.measure()
