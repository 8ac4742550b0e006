"""Makes the code for ``--blob-dir``, and the probes of disks, deterministic.

Blobs are on the machine's simulated disk. Markers and the record of disks are real files, which no
power cut affects. A probe of such a file also waits for the simulated device.
"""

import asyncio
import os
from contextlib import ExitStack, contextmanager
from copy import replace
from functools import cache
from pathlib import Path
from typing import Final
from unittest.mock import patch

from sos.blob.disks import choice
from sos.cluster.disks import monitor, moves, probe, requests, survey
from sos.node.supervision import device_probe

_BLOCKS: Final = 1 << 24
_SPACE: Final = os.statvfs_result((4096, 4096, _BLOCKS, _BLOCKS, _BLOCKS, 0, 0, 0, 0, 255))


class _Lock:
    """Replaces ``DiskLock``, whose descriptor would outlive a simulated process."""

    is_held = False

    def acquire(self, path):
        self.is_held = True
        return True

    def release(self):
        self.is_held = False


def _in_thread(work):
    return asyncio.get_running_loop().run_in_executor(None, work)


@contextmanager
def simulating_blob_disks(cluster):
    """Replace real threads, locks and free space while ``cluster`` runs."""
    cost = choice._cost

    def cost_without_home(disk, blob):  # The home directory differs from run to run.
        return cost(replace(disk, path=disk.path.removeprefix(str(cluster.home))), blob)

    def prepare(path):
        (Path(path) / "pins").mkdir(exist_ok=True)
        for machine in cluster.machines.values():
            if path in machine.config.node.blob_dirs:
                machine.prepare_blob_disk(path)

    def read_from_device(path, blobs, kind):
        for machine in cluster.machines.values():
            for process in filter(None, (machine.core, *machine.gateways.values())):
                if process.loop.job_waits is not None:  # This process runs the probe.
                    process.disk.reach_device(path, is_write=False)
        return True

    with_threads = (monitor, moves, requests, survey, device_probe)
    replacements = [
        *((module, "in_thread", _in_thread) for module in with_threads),
        *((module, "read_from_device", read_from_device) for module in (probe, device_probe)),
        *((module, "request_count", lambda disks: 0) for module in (monitor, device_probe)),
        (monitor, "DiskLock", _Lock),
        (monitor, "mount_point_of", cache(monitor.mount_point_of)),
        (probe, "prepare_directories", prepare),
        (choice, "_cost", cost_without_home),
        (os, "statvfs", lambda path: _SPACE),
    ]
    with ExitStack() as stack:
        for replacement in replacements:
            stack.enter_context(patch.object(*replacement))
        yield
