"""Reads from the data directory's device, whose failure an idle node would otherwise miss."""

import asyncio
import os
from collections.abc import Callable
from math import inf
from typing import Final

from sos.base.disk_health import spin_up_s
from sos.base.errors import EXIT_DISK, FatalStop, Shortage
from sos.base.timing.clock import Clock
from sos.base.timing.cpu_waits import CpuWaits
from sos.base.timing.ticks import until_tick_s
from sos.cluster.bootstrap.identity import IDENTITY_NAME
from sos.cluster.disks.device_read import read_from_device
from sos.cluster.disks.probe import in_thread, known_volume
from sos.cluster.disks.sleep import SleepSchedule
from sos.config.blob_dirs import home_directory
from sos.config.drive_paths import RECORD_NAME
from sos.config.model import Config
from sos.host.storage.io_errors import is_disk_fault
from sos.host.storage.volumes import request_count, volume_of

_PROBE_S: Final = 5.0


class DeviceProbe:
    def __init__(
        self, config: Config, clock: Clock, cpu: CpuWaits, die: Callable[[FatalStop], None]
    ) -> None:
        self._file = os.path.join(config.node.data, RECORD_NAME if config.drive else IDENTITY_NAME)
        self._data = config.node.data
        self._is_unchecked: bool | None = None
        self._die = die
        self._began_at = inf  # In running time. It is finite while a read runs.
        self._clock = clock
        self._cpu = cpu
        self._sleep = SleepSchedule() if config.node.let_disks_sleep else None
        self._disks: tuple[str, ...] = ()

    def checked_at_ms(self) -> int | None:
        """Return when a disk that may sleep last answered."""
        return self._sleep.checked_at_ms if self._sleep else None

    def is_unchecked(self) -> bool | None:
        """Return whether a cache answered the last read, or None before the first one."""
        return self._is_unchecked

    def is_behind(self, seconds: float) -> bool:
        """Return whether a read has been pending for ``seconds``, not counting a spin-up."""
        age_s = self._cpu.running.now_s() - self._began_at
        return age_s > seconds + spin_up_s(may_sleep=bool(self._sleep))

    async def run_forever(self) -> None:
        while True:
            await asyncio.sleep(until_tick_s(_PROBE_S))
            self._began_at = self._cpu.begin_call(self)
            try:
                await in_thread(self._read_if_due)
            except (OSError, Shortage) as error:  # A missing file says nothing about the device.
                if is_disk_fault(error):
                    reason = f"the disk of {self._file} cannot be read: {error}"
                    self._die(FatalStop(reason, exit_code=EXIT_DISK))
            finally:
                self._began_at = inf
                self._cpu.end_call(self)

    def _read_if_due(self) -> None:
        if self._sleep is None:
            self._read()
            return
        self._disks = self._disks or volume_of(self._file).disks
        if self._sleep.is_due(self._clock.monotonic(), request_count(self._disks)):
            self._read()
            self._sleep.note_check(self._clock.monotonic(), self._clock.wall_ms())

    def _read(self) -> None:
        kind = known_volume(self._data).kind
        self._is_unchecked = not read_from_device(self._file, home_directory(self._data), kind)
