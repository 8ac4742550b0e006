"""The blob disks that one gateway has open. They follow the record that the core writes.

Each disk has a guard, which keeps its errors and hangs away from the rest of the gateway.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec import Struct

from sos.base.disk_health import HUNG_S, QUEUED_HUNG_FACTOR
from sos.base.errors import Corruption, DiskFull, FatalStop, Unavailable
from sos.base.limits import SCRUB_PARALLEL
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.cpu_waits import CpuWaits
from sos.base.timing.ticks import until_tick_s
from sos.blob.disks.record import (
    DiskRecord,
    KnownDisk,
    Marker,
    failure_note,
    read_marker,
    read_record,
)
from sos.blob.store.directory import BlobDirectory
from sos.blob.store.disk_threads import DiskLost, DiskThreads
from sos.blob.store.verify import ReplicaChecker
from sos.host.filesystem.anchor import overwrite
from sos.host.storage.disk_interface import Disk
from sos.host.storage.disk_usage import DiskState
from sos.host.storage.io_errors import is_no_space

FOLLOW_S: Final = 0.5


class OpenDisk(Struct, frozen=True, kw_only=True):
    """A disk in service. Only a disk outside the data directory has its own ``checker``."""

    path: str
    directory: BlobDirectory
    state: DiskState
    checker: ReplicaChecker | None = None


class _Attachment:
    """One attempt to use a disk. After a failure, only a new attachment uses the disk again."""

    def __init__(self, known: KnownDisk, owner: AttachedDisks) -> None:
        self.known = known
        self.guard = DiskGuard(known.path, owner.update, owner.cpu)
        self.directory: BlobDirectory | None = None
        self.is_reported = False
        scrub_threads = self.guard.new_threads(SCRUB_PARALLEL + 1, "scrub")
        self.checker = ReplicaChecker(known.path, scrub_threads, disk=owner.disk)

    async def follow(self, known: KnownDisk) -> None:
        """Adopt the disk's new entry in the record.

        After a cancelled drain, this makes the disk writable again, or marks it as failed.
        """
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
        cpu: CpuWaits | None = None,
        ids: IdSource | None = None,
        hung_s: float = HUNG_S,
    ) -> None:
        """``data`` is the data directory. With None, there are never any disks."""
        self.others: list[OpenDisk] = []  # The disks in service, without the data directory.
        self.home_state = DiskState.ACTIVE
        self.is_single = True  # Whether the data directory is the only disk in service.
        self.disk: Final = disk
        self.cpu: Final = cpu or CpuWaits(clock)
        self._data = data
        self._ids = ids
        self._clock = clock
        self._hung_s = hung_s
        self._record: DiskRecord | None = None
        self._attachments: dict[tuple[str, int], _Attachment] = {}
        self._refresh_lock = asyncio.Lock()
        self._measuring: dict[BlobDirectory, asyncio.Task[None]] = {}

    async def refresh(self) -> None:
        """Return once this gateway uses the disks of the current record. Raises: Unavailable."""
        if self._read() != self._record:
            async with self._refresh_lock:
                if (record := self._read()) != self._record:
                    await self._apply(record)

    def _read(self) -> DiskRecord | None:
        """Return the core's record, or the last applied one if it is gone. Raises: Unavailable."""
        try:
            record = None if self._data is None else read_record(self._data)
        except (OSError, Corruption) as error:
            if self._record is None and isinstance(error, OSError):
                return None  # The data directory's own files report such an error.
            raise Unavailable(f"the record of this node's disks cannot be read: {error}") from error
        return record or self._record

    async def _apply(self, record: DiskRecord | None) -> None:
        assert record is not None
        wanted = {
            (known.disk_id, known.attachment): known
            for known in record.disks
            if known.state.is_read
        }
        for key in self._attachments.keys() - wanted.keys():
            self._attachments.pop(key).release()
        self.update()
        for key, known in wanted.items():
            if key not in self._attachments:
                self._attachments[key] = _Attachment(known, self)
            await self._attachments[key].follow(known)
        self.home_state = record.home
        self.update()
        unopened = [
            attachment
            for attachment in self._attachments.values()
            if not attachment.directory and not attachment.guard.reason
        ]
        for outcome in await asyncio.gather(
            *(
                self._attach(attachment, record.marker_of(attachment.known))
                for attachment in unopened
            ),
            return_exceptions=True,
        ):
            if outcome is not None:
                raise outcome
        self._record = record

    async def _attach(self, attachment: _Attachment, marker: Marker) -> None:
        """Open a disk, or mark it as failed.

        Raises: Unavailable for a shortage of resources, after which the next refresh tries again.
        """
        guard = attachment.guard
        try:
            async with self.cpu.running_timeout(self._hung_s):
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
            OpenDisk(
                path=attachment.known.path,
                directory=attachment.directory,
                state=attachment.known.use,
                checker=attachment.checker,
            )
            for attachment in self._attachments.values()
            if attachment.directory is not None and attachment.guard.reason is None
        ]
        self.is_single = not self.others and self.home_state is DiskState.ACTIVE
        for attachment in self._attachments.values():
            if (reason := attachment.guard.reason) is not None and not attachment.is_reported:
                assert self._data is not None
                with suppress(OSError):  # The next tick tries again.
                    note = failure_note(self._data, attachment.known)
                    overwrite(note, reason.encode(errors="replace"))
                    attachment.is_reported = True
                    log.error("gateway.disk.lost", path=attachment.known.path, reason=reason)

    async def follow_forever(self, home: BlobDirectory) -> None:
        """Follow the record, measure the free space, and take hung disks out of service."""
        while True:
            with suppress(Unavailable):
                await self.refresh()
            limit_s = QUEUED_HUNG_FACTOR * self._hung_s
            for attachment in self._attachments.values():
                if attachment.directory is not None and attachment.directory.is_behind(limit_s):
                    attachment.guard.abandon(f"a read or write took more than {limit_s:.0f} s")
            self.update()
            directories = (
                [] if self._record is None else [home, *(disk.directory for disk in self.others)]
            )
            for directory in directories:
                if directory not in self._measuring:
                    self._measuring[directory] = task = asyncio.create_task(_measure(directory))
                    task.add_done_callback(partial(self._measuring.pop, directory))
            await asyncio.sleep(until_tick_s(FOLLOW_S))

    def close(self) -> None:
        """Close all disks without waiting for them. The next start removes temporary files."""
        for task in self._measuring.values():
            task.cancel()
        for attachment in self._attachments.values():
            attachment.release()


async def _measure(directory: BlobDirectory) -> None:
    with suppress(Unavailable, OSError):  # The guard or the core's probe handles a lost disk.
        await directory.measure()


class DiskGuard:
    """One gateway's use of one disk. Once the disk is lost, every job on it raises DiskLost.

    A job's result is withheld even if the job succeeds, so nothing is acknowledged after a failed
    sync.
    """

    def __init__(
        self, path: str, on_failure: Callable[[], None], cpu: CpuWaits | None = None
    ) -> None:
        self.cpu: Final = cpu
        self.reason: str | None = None  # Why the disk is lost. Any thread may set it.
        self._path = path
        self._on_failure = on_failure
        self._waiting: set[asyncio.Future[Any]] = set()

    def new_threads(self, count: int, name: str) -> DiskThreads:
        """Return a thread pool whose jobs this guard watches."""
        return _GuardedThreads(self, count, name)

    def fail(self, reason: str) -> None:
        """Take the disk out of service because of an error, and report that."""
        self.abandon(reason)
        self._on_failure()

    def abandon(self, reason: str) -> None:
        """Stop waiting for the disk. Its threads may hang forever."""
        self.reason = self.reason or reason
        for result in tuple(self._waiting):
            self._reject(result)

    def watch[T](self, job: asyncio.Future[T]) -> asyncio.Future[T]:
        """Return a future with the result of ``job``, or with DiskLost."""
        result: asyncio.Future[T] = job.get_loop().create_future()
        job.add_done_callback(partial(self._finish, result))
        if self.reason is not None:
            self._reject(result)
        else:
            self._waiting.add(result)
        return result

    def _finish[T](self, result: asyncio.Future[T], job: asyncio.Future[T]) -> None:
        error = None if job.cancelled() else job.exception()
        if _is_disk_error(error):
            self.fail(str(error))
        self._waiting.discard(result)
        if self.reason is not None:
            self._reject(result)
        elif job.cancelled():
            result.cancel()
        elif result.done():
            return
        elif error is not None:
            result.set_exception(error)
        else:
            result.set_result(job.result())

    def _reject(self, result: asyncio.Future[Any]) -> None:
        if not result.done():
            result.set_exception(DiskLost(f"disk {self._path} is out of service: {self.reason}"))
            result.exception()  # A read-ahead is never awaited, and must not be logged for that.


def _is_disk_error(error: BaseException | None) -> bool:
    """Return whether ``error`` takes the disk out of service.

    A FatalStop does, and so does every failed system call except for a missing file or a full disk.
    """
    if isinstance(error, OSError):
        return (
            not isinstance(error, FileNotFoundError)
            and not is_no_space(error)
            and bool(error.errno)
        )
    return isinstance(error, FatalStop)


class _GuardedThreads(DiskThreads):
    def __init__(self, guard: DiskGuard, count: int, name: str) -> None:
        def on_fatal(stop: FatalStop) -> None:
            # This runs on a disk thread. The event loop fails the disk when the job finishes.
            guard.reason = guard.reason or str(stop)

        super().__init__(count=count, name=name, on_fatal=on_fatal, cpu=guard.cpu)
        self._guard = guard

    def submit[**P, T](
        self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> asyncio.Future[T]:
        return self._guard.watch(super().submit(work, *args, **kwargs))
