"""Volumes on modelled hard disks, which can also pause and lose power.

Each is a real ext4 on a loop device, whose requests ``image_server`` delays as ``hard_disk`` says.
A power cut loses what the kernel has not written, but never the disk's own cache. This needs root,
and a private mount namespace such as that of ``capabilities.JAIL``.

``python -m tests.support.faults.slow_disks`` checks that the faults take effect.
"""

import errno
import fcntl
import os
import struct
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path

from tests.support.faults.drives import Condition, image_supply, wait_until, write_synced
from tests.support.faults.hard_disk import CAPACITY_BYTES
from tests.support.faults.volumes import Volume, run

# From loop(4).
_LOOP_CONFIGURE = 0x4C0A
_LOOP_CTL_ADD = 0x4C80
_LOOP_CTL_REMOVE = 0x4C81
_AUTOCLEAR = 4
_DIRECT_IO = 16
_LOOP_NUMBER_MIN = 1000  # `mount -o loop` takes the lowest free device.
_REMOVE_S = 10
# What Linux chooses for a SATA disk.
_QUEUE_SETTINGS = {
    "scheduler": "mq-deadline",
    "nr_requests": 64,
    "max_sectors_kb": 1024,
    "read_ahead_kb": 128,
    "nomerges": 0,
}


class SlowVolume(Volume):
    """A volume that has no delays until ``set_flush_s`` is called."""

    def __init__(self, images, devices, target, size_bytes=CAPACITY_BYTES, options="noatime"):
        super().__init__(image=Path(), target=target, size_bytes=size_bytes, options=options)
        self._images = images
        self._devices = devices
        self._flush_s = None

    def set_flush_s(self, flush_s):
        """Act as a hard disk whose flushes take that long. None removes all delays."""
        self._flush_s = flush_s
        self._images.control(self._file, flush_s=flush_s)

    def usage(self):
        """Return ``HardDisk.usage``, which counts only while the volume has delays."""
        return Counter(self._images.control(self._file)["usage"])

    def held_requests(self):
        return self._images.control(self._file)["hits"]

    @contextmanager
    def paused(self):
        """Hold all new requests until the block ends."""
        self._images.control(self._file, condition=Condition.HUNG)
        try:
            yield
        finally:
            self._images.control(self._file, condition=Condition.WORKING)

    def _new_image(self):
        self._file = self._images.create(self.size_bytes)
        self._format(self._file)
        self.image = self._devices.enter_context(_loop_device(self._file))
        self.set_flush_s(self._flush_s)


@contextmanager
def slow_volume_supply(directory):
    """Yield a function that mounts a ``SlowVolume``. The images appear in the new ``directory``."""

    def new_volume(target, **settings):
        volume = SlowVolume(images, devices, target, **settings)
        mounts.callback(unmount, target)
        volume.make()
        mounts.callback(volume.set_flush_s, None)
        return volume

    def unmount(target):
        if os.path.ismount(target):
            run("umount", "--lazy", str(target))

    with image_supply(directory) as images, ExitStack() as devices, ExitStack() as mounts:
        with suppress(PermissionError):  # A server that waits for the CPU would add to the delays.
            os.setpriority(os.PRIO_PROCESS, images.pid, -15)
        yield new_volume


@contextmanager
def _loop_device(file):
    """Yield a new device, because the queue settings would stay on a shared one."""
    with open("/dev/loop-control", "rb") as control:
        for number in count(_LOOP_NUMBER_MIN):
            with suppress(FileExistsError):
                fcntl.ioctl(control, _LOOP_CTL_ADD, number)
                break
        path = Path(f"/dev/loop{number}")
        try:
            with path.open("r+b", buffering=0) as device, file.open("r+b", buffering=0) as backing:
                config = struct.pack("II52xI240x", backing.fileno(), 512, _AUTOCLEAR | _DIRECT_IO)
                fcntl.ioctl(device, _LOOP_CONFIGURE, config)
                for name, value in _QUEUE_SETTINGS.items():
                    Path("/sys/block", path.name, "queue", name).write_text(str(value))
                yield path
        finally:
            _remove_device(control, number)


def _remove_device(control, number):
    """A device that stays in use is left, and detaches itself after its last user."""
    end = time.monotonic() + _REMOVE_S
    while time.monotonic() < end:
        try:
            fcntl.ioctl(control, _LOOP_CTL_REMOVE, number)
            return
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
        time.sleep(0.05)


def _try_faults(directory):
    with ThreadPoolExecutor() as pool, slow_volume_supply(directory / "images") as new_volume:
        volume = new_volume(directory / "disk", size_bytes=16 << 20)
        volume.set_flush_s(0.05)
        began = time.monotonic()
        write_synced(volume.target / "slow")
        assert time.monotonic() - began >= 0.05, "a sync did not wait for the flush"
        assert volume.usage()["busy_s"] >= 0.05, "the flush was not counted"
        volume.set_flush_s(None)
        with volume.paused():
            write = pool.submit(write_synced, volume.target / "delayed")
            wait_until(volume.held_requests, "no request reached the paused disk")
            assert not write.done(), "a paused disk completed a write"
        write.result()
        (volume.target / "unsynced").write_bytes(b"content")
        volume.cut_power()
        volume.restore()
        assert sorted(os.listdir(volume.target)) == ["delayed", "slow"]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        _try_faults(Path(temporary))
