"""Small real file systems whose power can be cut: ext4 on a loop device, its image in memory (needs root).

A power cut is ext4's own: it shuts down at once and writes nothing more (``EXT4_IOC_SHUTDOWN``), so what was not synced
is gone, torn or there, as its journal has it when it is mounted again. Not modelled: a disk that lies about syncs;
``syncs_ignored`` makes one, by an overlay that leaves every sync out, and durability checks must then fail.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import struct
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_SHUTDOWN: Final = 0x8004_587D  # _IOR('X', 125, __u32)
_WITHOUT_JOURNAL_FLUSH: Final = 2
_UNMOUNT_S: Final = 20.0


def run(*command: str) -> None:
    """Raises: OSError with what the command complained about."""
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")


@dataclass(slots=True, kw_only=True)
class Volume:
    """The disk of one node, mounted at ``target``. ``image`` stands where there is room, best in memory."""

    image: Path
    target: Path
    size_bytes: int
    syncs_ignored: bool = False
    options: str = "data=ordered"  # "data=writeback": after a power cut a file may be long, and hold other bytes
    power_cuts: int = 0

    def make(self) -> None:
        """An empty file system, mounted."""
        with self.image.open("wb") as file:
            file.truncate(self.size_bytes)
        run("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=0", str(self.image))
        self.target.mkdir(mode=0o700, exist_ok=True)
        self.mount()

    @property
    def _disk(self) -> Path:
        return self.image.with_suffix(".disk") if self.syncs_ignored else self.target

    def mount(self) -> None:
        self._disk.mkdir(exist_ok=True)
        run(
            "mount",
            "-o",
            f"loop,errors=remount-ro,{self.options}",
            str(self.image),
            str(self._disk),
        )
        lost = self._disk / "lost+found"
        if lost.exists():
            lost.rmdir()  # a data directory holds nothing that SOS did not make
        if self.syncs_ignored:
            upper, work, lower = (self._disk / name for name in ("upper", "work", "lower"))
            for directory in (upper, work, lower):
                directory.mkdir(exist_ok=True)
            shutil.rmtree(work / "work", ignore_errors=True)  # the mark of a mount that died
            layers = f"lowerdir={lower},upperdir={upper},workdir={work},volatile"
            run("mount", "-t", "overlay", "-o", layers, "overlay", str(self.target))
        self.target.chmod(0o700)

    def sync(self) -> None:
        """All that was written is durable, whatever became of syncs."""
        run("sync", "--file-system", str(self._disk))

    def cut_power(self) -> None:
        """What was not synced is lost; whoever still runs gets EIO. Mount it again with ``restore``."""
        descriptor = os.open(self._disk, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", _WITHOUT_JOURNAL_FLUSH))
        finally:
            os.close(descriptor)
        self.power_cuts += 1

    def fail(self) -> None:
        """The file system finds itself damaged and turns read-only, as after a write error of its journal."""
        number = os.stat(self._disk).st_dev
        device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve().name
        Path(f"/sys/fs/ext4/{device}/trigger_fs_error").write_text("planned fault")

    def restore(self) -> None:
        """Power is back, or the file system checked: mounted again. No process may use it."""
        self.unmount()
        done = subprocess.run(["e2fsck", "-p", str(self.image)], capture_output=True, text=True)
        if done.returncode > 2:  # 1 and 2: repaired
            raise OSError(f"e2fsck: {done.stdout.strip()}")
        self.mount()

    def unmount(self) -> None:
        """Nothing happens if it is not mounted."""
        for target in dict.fromkeys((self.target, self._disk)):
            end = time.monotonic() + _UNMOUNT_S
            while os.path.ismount(target):
                try:
                    run("umount", str(target))
                except OSError:
                    if time.monotonic() > end:
                        raise
                    time.sleep(0.02)  # the last file of a killed process is just closed
