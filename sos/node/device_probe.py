"""Reads from the data directory's device, whose failure an idle node would otherwise miss."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from sos.base.errors import EXIT_DISK, FatalStop, Shortage
from sos.base.ticks import until_tick_s
from sos.cluster.bootstrap.identity import IDENTITY_NAME
from sos.cluster.disks.probe import in_thread, read_from_device
from sos.config.drive_paths import RECORD_NAME
from sos.config.model import Config
from sos.host.io_errors import is_disk_fault

_PROBE_S: Final = 5.0


class DeviceProbe:
    def __init__(self, config: Config, die: Callable[[FatalStop], None]) -> None:
        self._file = os.path.join(config.node.data, RECORD_NAME if config.drive else IDENTITY_NAME)
        self._die = die
        self._began_at = inf  # Finite while a read runs.

    def is_behind(self, seconds: float) -> bool:
        """Return whether a read has been pending for ``seconds``."""
        return time.monotonic() - self._began_at > seconds

    async def run_forever(self) -> None:
        while True:
            await asyncio.sleep(until_tick_s(_PROBE_S))
            self._began_at = time.monotonic()
            try:
                await in_thread(partial(read_from_device, self._file))
            except (OSError, Shortage) as error:  # A missing file says nothing about the device.
                if is_disk_fault(error):
                    reason = f"{self._file} cannot be read: {error}"
                    self._die(FatalStop(reason, exit_code=EXIT_DISK))
            finally:
                self._began_at = inf
