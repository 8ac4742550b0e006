"""Probes a node's blob disks, takes them out of service and back, and owns their record.

The catalog knows nodes, not disks. When the disks in service change, the node only asks for a full
inventory comparison, which finds exactly the replicas that were lost or have returned.

Most probes only read cached metadata. A thorough probe also locks the disk and reads from the
device. See ``probe``.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from copy import replace
from functools import partial
from math import inf
from pathlib import Path
from shlex import quote
from typing import Final

from msgspec import Struct, field

from sos.base.disk_health import spare_silent_s_max, spin_up_s, stretches_deadlines
from sos.base.errors import EXIT_DISK, DiskFull, Shortage, StartRefused, is_shortage
from sos.base.reporting.telemetry import log
from sos.base.timing.backoff import Backoff
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.cpu_waits import PAUSE_RESOLUTION_S, CpuWaits
from sos.blob.disks.record import DiskRecord, KnownDisk, failure_note, remove_record, write_record
from sos.blob.store.disk_threads import await_uncancelled
from sos.cluster.disks.enrolment import apply_flags, is_flagged, load_record, with_disk
from sos.cluster.disks.lock import DiskLock
from sos.cluster.disks.ownership import Owner, disk_ids, load_owner, new_owner, write_owner
from sos.cluster.disks.probe import Claim, in_thread, known_volume, measure, probe
from sos.cluster.disks.sleep import SleepSchedule
from sos.cluster.disks.survey import follow_swapped_mounts, read_markers
from sos.config.blob_dirs import home_directory
from sos.config.disk_sizes import disk_sizes
from sos.config.model import Config
from sos.host.filesystem import lookup
from sos.host.filesystem.anchor import remove_file
from sos.host.storage.disk import SystemDisk
from sos.host.storage.disk_usage import DiskState, DiskUsage
from sos.host.storage.volumes import mount_point_of, request_count
from sos.link.disk_waits import DiskWaits

PROBE_S: Final = 0.5
_THOROUGH_S: Final = 5.0
# The interval of thorough probes while a gateway waits long for a disk. That wait shows neither
# which disk causes it, nor whether the disk hangs or only has a long queue. The test read of a
# thorough probe shows both.
_HURRIED_THOROUGH_S: Final = 1.0
# A failed disk is tried again after this pause, which doubles with each failure.
_RETRY_S: Final = 10.0
_RETRY_S_MAX: Final = 3600.0


class _Watch(Struct):
    """What the core knows about a disk beyond the record. Times are those of the event loop."""

    usage: DiskUsage | None = None
    running: asyncio.Future[DiskUsage] | None = None  # A probe, which may hang.
    is_hung: bool = False  # Whether the last probe has timed out.
    thorough_at: float = -inf  # When the last thorough probe began.
    waits: DiskWaits | None = None  # The durations of the probes that did not end at once.
    sleep: SleepSchedule = field(default_factory=SleepSchedule)
    backoff: Backoff = field(default_factory=lambda: Backoff(_RETRY_S, _RETRY_S_MAX))


class DiskMonitor:
    """The disks of this node. It does nothing on a node that has only its data directory."""

    def __init__(
        self,
        config: Config,
        *,
        cluster_id: bytes,
        incarnation: str,
        ids: IdSource,
        clock: Clock,
        cpu: CpuWaits,
        gateway_waits_s: Callable[[], Iterable[float]],
    ) -> None:
        """``gateway_waits_s`` returns the age of each gateway's oldest unfinished disk job."""
        self.data: Final = config.node.data
        self.home: Final = home_directory(self.data)
        self.record = DiskRecord(cluster=cluster_id.hex(), node=config.node.name)
        # Held from reading ``record`` or ``owner`` until the changed value is stored.
        self.changing: Final = asyncio.Lock()
        self.changes = 0  # Counts the changes of the disks in service.
        self.owner = new_owner(None, incarnation=incarnation, ids=ids)
        self._named: set[str] = set()  # The disks that a flag or `sos disk add` has named.
        self._locks: defaultdict[str, DiskLock] = defaultdict(DiskLock)
        self._config = config
        self._ids = ids
        self._clock = clock
        self._cpu = cpu
        self._gateway_waits_s = gateway_waits_s
        self._home_reserve_bytes = disk_sizes(config).reserve
        self._home_usage: DiskUsage | None = None
        self._unflagged: set[str] = set()
        self._watches: defaultdict[str, _Watch] = defaultdict(_Watch)
        self._checking: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._tasks: dict[str, asyncio.Task[bool]] = {}

    async def open(self) -> None:
        """Apply ``--blob-dir`` and probe every disk, before the gateways open any.

        Raises: StartRefused, OSError, FatalStop, Shortage.
        """
        node = self._config.node
        found = load_record(self.data)
        if found is None and not node.blob_dirs:
            return
        owner = load_owner(
            SystemDisk(), self.data, found, incarnation=self.owner.incarnation, ids=self._ids
        )
        try:
            async with self._cpu.running_timeout(self._config.test.disk_hung_s):
                record = await in_thread(
                    partial(
                        apply_flags,
                        found,
                        node,
                        cluster=self.record.cluster,
                        ids=self._ids,
                        claimable=owner.claimable,
                    )
                )
        except TimeoutError as error:
            raise StartRefused(
                "--blob-dir: a disk does not respond", exit_code=EXIT_DISK
            ) from error
        if not record.disks:
            remove_record(self.data)
            return
        self.record = found or self.record
        added = disk_ids(record) - disk_ids(found)
        async with self.changing:
            await self._store_owner(replace(owner, claimable=owner.claimable | added))
            markers = await read_markers(disk.path for disk in record.disks)
            await self.commit(follow_swapped_mounts(record, markers))
        disks = self.record.disks
        self._named = {disk.disk_id for disk in disks if is_flagged(disk.path, node.blob_dirs)}
        self._unflagged = {disk.disk_id for disk in disks if disk.is_from_flag} - self._named
        await asyncio.gather(*(self.check(disk.disk_id) for disk in disks if disk.use.is_read))
        for disk in self.record.disks:
            if disk.state.is_read and not self.holds(disk.disk_id):
                raise Shortage(f"the owner of blob disk {quote(disk.path)} could not be checked")
        for warning in self.warnings():
            log.warning("core.disk.warning", text=warning)

    async def permit_claim(self, disk_id: str) -> None:
        """Let the next probe take the disk over. Raises: OSError, FatalStop."""
        await self._store_owner(replace(self.owner, claimable=self.owner.claimable | {disk_id}))
        self._named.add(disk_id)

    async def _store_owner(self, owner: Owner) -> None:
        async def store() -> None:
            await asyncio.to_thread(write_owner, SystemDisk(), self.data, owner)
            self.owner = owner

        assert self.changing.locked()
        await await_uncancelled(store())

    def holds(self, disk_id: str) -> bool:
        """Whether this node holds the lock of the disk."""
        return disk_id in self._locks and self._locks[disk_id].is_held

    def _release_if_unused(self, disk_id: str) -> None:
        disk = self.find(disk_id)
        if disk is None or not disk.state.is_read:
            self._locks[disk_id].release()

    async def commit(self, record: DiskRecord) -> None:
        """Store a new record, which the gateways then follow. Raises: OSError, FatalStop."""

        async def store() -> None:
            await asyncio.to_thread(write_record, self.data, record)
            self.changes += _in_service(record) != _in_service(self.record)
            before = self.record
            self.record = record
            for disk_id, _ in _in_service(before):
                self._release_if_unused(disk_id)

        assert self.changing.locked()
        if record != self.record:
            await await_uncancelled(store())

    def find(self, disk_id: str) -> KnownDisk | None:
        return next((disk for disk in self.record.disks if disk.disk_id == disk_id), None)

    # --- probes -----------------------------------------------------------------------------------
    def update(self) -> None:
        """Start a probe of each disk in use. Call this every ``PROBE_S``."""
        for disk in self.record.disks:
            if disk.use.is_read and disk.disk_id not in self._tasks:
                task = self._tasks[disk.disk_id] = asyncio.create_task(self.check(disk.disk_id))
                task.add_done_callback(partial(self._tasks.pop, disk.disk_id))

    async def refresh(self, timeout_s: float) -> None:
        """Probe each disk in use now. A disk that does not answer in time keeps its old figures."""
        self.update()
        if self._tasks:
            await asyncio.wait(self._tasks.values(), timeout=timeout_s)

    async def check_writes(self) -> bool:
        """Return whether a synced write succeeds on each disk in service. This wakes them."""
        in_service = [disk.disk_id for disk in self.record.disks if disk.state.is_read]
        checks = (self.check(disk_id, tests_write=True) for disk_id in in_service)
        return all(await asyncio.gather(*checks))

    async def check(self, disk_id: str, *, tests_write: bool = False) -> bool:
        """Probe one disk, record its loss or return, and return whether it works."""
        async with self._checking[disk_id]:  # Two probes would compete for the disk's lock.
            works = await self._check(disk_id, tests_write=tests_write)
            self._release_if_unused(disk_id)
            return works

    async def _check(self, disk_id: str, *, tests_write: bool) -> bool:
        disk = self.find(disk_id)
        watch = self._watches[disk_id]
        if disk is None:
            return False
        try:
            usage = await self._probe(disk, watch, tests_write=tests_write)
            async with self.changing:
                if self.find(disk_id) == disk:  # An operator may have changed the disk meanwhile.
                    await self._record_probe(disk, watch, usage)
        except (Shortage, OSError) as error:  # The next probe tries again.
            if not is_shortage(error) and not isinstance(error, DiskFull):
                raise
            return False
        judged = self.find(disk_id)
        return not usage.state.is_lost and judged is not None and judged.fault is None

    async def _probe(self, disk: KnownDisk, watch: _Watch, *, tests_write: bool) -> DiskUsage:
        """Run a probe in a thread, and return its result. A probe that hangs counts as a failure.

        If the previous probe is still running, wait for that probe instead of starting another.
        """
        now = asyncio.get_running_loop().time()
        hung_s = self._config.test.disk_hung_s
        may_sleep = self._config.node.let_disks_sleep
        may_wake = False
        starts_probe = watch.running is None or watch.running.done()
        if starts_probe:
            prepares = tests_write or disk.fault is not None or watch.usage is None
            is_hurried = any(map(stretches_deadlines, self._gateway_waits_s()))
            period_s = _HURRIED_THOROUGH_S if is_hurried else _THOROUGH_S
            is_thorough = prepares or now >= watch.thorough_at + period_s
            watch.thorough_at = now if is_thorough else watch.thorough_at
            # A failed disk gets only cheap probes until its back-off has passed.
            if disk.fault is DiskState.FAILED and not watch.backoff.is_due(now):
                prepares = is_thorough = False
            may_wake = is_thorough
            if may_sleep and is_thorough and watch.usage and not prepares:
                may_wake = watch.sleep.is_due(now, request_count(watch.usage.volume.disks))
            claim = Claim(
                marker=self.record.marker_of(disk),
                owner=self.owner,
                is_named=disk.disk_id in self._named,
                lock=self._locks[disk.disk_id],
            )
            watch.running = in_thread(
                partial(
                    probe,
                    disk.path,
                    claim,
                    is_thorough=is_thorough,
                    prepares=prepares,
                    may_wake=may_wake,
                )
            )
            may_clear_fault = disk.fault is None or prepares
        else:
            may_clear_fault = False
        running = watch.running
        assert running is not None
        hung_s += spin_up_s(may_sleep=may_sleep)
        with suppress(TimeoutError):
            async with self._cpu.running_timeout(hung_s):
                if starts_probe:
                    await self._time_if_slow(watch, running)
                await asyncio.wait((running,))
        watch.is_hung = not running.done()
        if watch.is_hung:
            return _failed(disk, f"it has not responded for {hung_s:.0f} s")
        usage = running.result()
        if may_sleep and may_wake and not usage.state.is_lost:
            watch.sleep.note_check(now, self._clock.wall_ms())
        usage = replace(usage, checked_at_ms=watch.sleep.checked_at_ms)
        if usage.is_unchecked is None and watch.usage is not None:
            usage = replace(usage, is_unchecked=watch.usage.is_unchecked)
        # Only a probe that began with a write test brings a failed disk back.
        is_still_failed = disk.fault is not None and not may_clear_fault and not usage.state.is_lost
        return _failed(disk, disk.reason) if is_still_failed else usage

    async def _time_if_slow(self, watch: _Watch, running: asyncio.Future[DiskUsage]) -> None:
        """Measure the duration of a probe, unless it ends at once.

        Timing a call wakes a thread, which the probes of an idle node should not do.
        """
        await asyncio.wait((running,), timeout=PAUSE_RESOLUTION_S)
        if not running.done():
            waits = watch.waits = watch.waits or DiskWaits(self._clock, cpu=self._cpu)
            call = waits.begin_call()
            running.add_done_callback(lambda _: waits.end_call(call))

    def _is_stalled(self, disk: KnownDisk) -> bool:
        """Whether the running probe is overdue, even for a slow disk or one that spins up."""
        if (waits := self._watches[disk.disk_id].waits) is None:
            return False
        silent_s = waits.unfinished_s() - spin_up_s(may_sleep=self._config.node.let_disks_sleep)
        return silent_s >= spare_silent_s_max(waits.finished_s())

    async def _record_probe(self, disk: KnownDisk, watch: _Watch, usage: DiskUsage) -> None:
        """Record a probe's result: take the disk out of service, or bring it back."""
        note = Path(failure_note(self.data, disk))
        seems_healthy = disk.fault is None and not usage.state.is_lost
        if seems_healthy and (reason := await asyncio.to_thread(_noted_failure, note)):
            usage = _failed(disk, reason)
        if usage.state.is_lost:
            has_new_cause = usage.state is DiskState.MISSING and usage.reason != disk.reason
            if usage.state is not disk.fault or has_new_cause:
                lost = replace(disk, fault=usage.state, reason=usage.reason, has_duplicates=True)
                await self.commit(with_disk(self.record, lost))
                log.error("core.disk.lost", path=disk.path, state=usage.state, why=usage.reason)
                if usage.state is DiskState.FAILED:
                    watch.backoff.fail(asyncio.get_running_loop().time())
            return
        if disk.disk_id in self.owner.claimable:
            await self._store_owner(
                replace(self.owner, claimable=self.owner.claimable - {disk.disk_id})
            )
        # A disk that shares its space with the data directory keeps that directory's larger
        # reserve, which the journal and the catalog need.
        if usage.device == known_volume(self.data).pool:
            usage = replace(usage, reserve_bytes=self._home_reserve_bytes)
        changed = replace(disk, total_bytes=usage.total_bytes, reserve_bytes=usage.reserve_bytes)
        if disk.fault is not None or watch.usage is None:
            changed = replace(changed, mount_point=mount_point_of(disk.path))
        if disk.fault is not None:
            changed = replace(changed, fault=None, reason="", attachment=disk.attachment + 1)
        # Store the size only after the first probe and after a return. The size of a ZFS dataset
        # changes constantly, and must not rewrite the record each time.
        if disk.fault is not None or watch.usage is None:
            await self.commit(with_disk(self.record, changed))
        watch.usage = replace(usage, reserve_bytes=(self.find(disk.disk_id) or disk).reserve_bytes)
        if disk.fault is not None:
            log.warning("core.disk.returned", path=disk.path)
            await asyncio.to_thread(remove_file, note)

    def retry_now(self, disk_id: str) -> None:
        """Forget the failures of a disk, so that an operator's request probes it at once."""
        is_hung = self._watches.pop(disk_id, _Watch()).is_hung
        if is_hung and (task := self._tasks.get(disk_id)) is not None:
            task.cancel()

    def close(self) -> None:
        """Stop the probes. The disks stay locked until the process exits."""
        for task in self._tasks.values():
            task.cancel()

    # --- status -----------------------------------------------------------------------------------
    def usage(self) -> list[DiskUsage]:
        """Return every disk, the data directory first. Without blob disks, return nothing."""
        if not self.record.disks:
            return []
        return [self.home_usage(), *map(self.usage_of, self.record.disks)]

    def home_usage(self) -> DiskUsage:
        with suppress(OSError):  # The monitor of the data directory handles its errors.
            self._home_usage = measure(self.home, self.record.home, self._home_reserve_bytes)
        return self._home_usage or DiskUsage(path=self.home, state=self.record.home, total_bytes=0)

    def usage_of(self, disk: KnownDisk) -> DiskUsage:
        measured = self._watches[disk.disk_id].usage
        if measured is not None and disk.state.is_read:
            return replace(
                measured,
                path=disk.path,
                state=disk.state,
                is_unflagged=self._is_unflagged(disk),
                is_stalled=self._is_stalled(disk),
            )
        reason = disk.reason if disk.state.is_lost else ""
        return DiskUsage(
            path=disk.path, state=disk.state, total_bytes=disk.total_bytes, reason=reason
        )

    def warnings(self) -> list[str]:
        """Return one line for each disk that stays in use although its flag was dropped."""
        return [
            f"blob disk {quote(disk.path)} is no longer in --blob-dir, but stays in use because it "
            f"is not drained: run `sos disk drain {quote(disk.path)}`, or restore the flag"
            for disk in self.record.disks
            if self._is_unflagged(disk)
        ]

    def _is_unflagged(self, disk: KnownDisk) -> bool:
        return disk.state is DiskState.ACTIVE and disk.disk_id in self._unflagged


def _noted_failure(note: Path) -> str | None:
    if not lookup.exists(note):
        return None
    return note.read_text("utf-8", errors="replace") or "a gateway met an error"


def _failed(disk: KnownDisk, reason: str) -> DiskUsage:
    return DiskUsage(path=disk.path, state=DiskState.FAILED, total_bytes=0, reason=reason)


def _in_service(record: DiskRecord) -> set[tuple[str, int]]:
    return {(disk.disk_id, disk.attachment) for disk in record.disks if disk.state.is_read}
