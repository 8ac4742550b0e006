"""Small real file systems that can lose power: ext4 on a loop device with an in-memory image.

This needs root. ``EXT4_IOC_SHUTDOWN`` simulates the power loss by stopping all writes at once.
After a remount, unsynced data is lost, torn or intact according to the ext4 journal. The disk
honours syncs unless ``syncs_ignored`` is set. That option adds an overlay that skips every sync,
and durability checks must then fail.
"""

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
    """Run ``command`` and raise OSError with its error output if it fails."""
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")


@dataclass(slots=True, kw_only=True)
class Volume:
    """One node's disk, mounted at ``target``. ``image`` is best placed in memory."""

    image: Path
    target: Path
    size_bytes: int
    syncs_ignored: bool = False
    # With "data=writeback", a power loss may leave a file with its new size but unrelated content.
    options: str = "data=ordered"
    power_cuts: int = 0

    def make(self) -> None:
        """Create an empty file system and mount it."""
        self._new_image()
        self.target.mkdir(mode=0o700, exist_ok=True)
        self.mount()

    def _new_image(self) -> None:
        self.image.unlink(missing_ok=True)
        with self.image.open("wb") as file:
            file.truncate(self.size_bytes)
        self._format(self.image)

    @staticmethod
    def _format(file: Path) -> None:
        run("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=0", str(file))

    @property
    def _disk(self) -> Path:
        return self.image.with_suffix(".disk") if self.syncs_ignored else self.target

    def mount(self) -> None:
        self._disk.mkdir(exist_ok=True)
        loop = "" if self.image.is_block_device() else "loop,"
        run(
            "mount",
            "-o",
            f"{loop}errors=remount-ro,{self.options}",
            str(self.image),
            str(self._disk),
        )
        lost = self._disk / "lost+found"
        if lost.exists():
            lost.rmdir()  # A data directory must contain only entries that SOS created.
        if self.syncs_ignored:
            upper, work, lower = (self._disk / name for name in ("upper", "work", "lower"))
            for directory in (upper, work, lower):
                directory.mkdir(exist_ok=True)
            # Remove the marker that an unclean volatile mount leaves.
            shutil.rmtree(work / "work", ignore_errors=True)
            layers = f"lowerdir={lower},upperdir={upper},workdir={work},volatile"
            run("mount", "-t", "overlay", "-o", layers, "overlay", str(self.target))
        self.target.chmod(0o700)

    def sync(self) -> None:
        """Make all written data durable, even if syncs are ignored."""
        run("sync", "--file-system", str(self._disk))

    def cut_power(self) -> None:
        """Lose unsynced data. Running processes get EIO until ``restore`` remounts the disk."""
        descriptor = os.open(self._disk, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", _WITHOUT_JOURNAL_FLUSH))
        finally:
            os.close(descriptor)
        self.power_cuts += 1

    def fail(self) -> None:
        """Make the file system report an error and turn read-only, as after a journal failure."""
        number = os.stat(self._disk).st_dev
        device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve().name
        Path(f"/sys/fs/ext4/{device}/trigger_fs_error").write_text("planned fault")

    def restore(self) -> None:
        """Check and remount the file system. No process may be using it."""
        self.unmount()
        done = subprocess.run(["e2fsck", "-p", str(self.image)], capture_output=True, text=True)
        if done.returncode > 2:  # Exit codes 1 and 2 mean that errors were repaired.
            raise OSError(f"e2fsck: {done.stdout.strip()}")
        self.mount()

    def replace(self) -> None:
        """Mount an empty file system in place of this one, which may still have open files."""
        run("umount", "--lazy", str(self.target))
        self.make()

    def unmount(self) -> None:
        """Unmount the file system if it is mounted."""
        for target in dict.fromkeys((self.target, self._disk)):
            end = time.monotonic() + _UNMOUNT_S
            while os.path.ismount(target):
                try:
                    run("umount", str(target))
                except OSError:
                    if time.monotonic() > end:
                        raise
                    time.sleep(0.02)  # A killed process may still be closing its files.
