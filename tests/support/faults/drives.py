"""Small drives with ext4, XFS or Btrfs, whose block devices can return I/O errors or hang.

Each drive is a loop device on an image of ``image_server``. This needs root. Use it only under
``capabilities.JAIL``, which removes the mounts and with them the loop devices. Unlike a frozen file
system, a hung drive cannot outlast a killed test: its requests fail as the server exits.

``python -m tests.support.faults.drives KIND`` checks that both faults take effect.
"""

import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from enum import StrEnum
from itertools import count
from pathlib import Path

from tests.support.faults import image_server
from tests.support.faults.volumes import run

# The size in MiB and the options of mkfs. Each leaves 90 to 150 MiB for files.
FILE_SYSTEMS = {
    "ext4": (152, ("-b", "4096", "-m", "0", "-E", "lazy_itable_init=0")),
    "xfs": (300, ("-d", "agcount=2", "-l", "size=140m")),
    "btrfs": (176, ()),
}
_WAIT_S = 90


class Condition(StrEnum):
    WORKING = "working"
    FAILING = "failing"
    HUNG = "hung"


class Images:
    """The client of an ``image_server``."""

    def __init__(self, server, directory):
        self.pid = server.pid
        self._server = server
        self._directory = directory
        self._numbers = count(1)
        self._lock = threading.Lock()

    def create(self, size_bytes):
        """Return the path of a new image."""
        image = self._directory / str(next(self._numbers))
        self.control(image, size_bytes=size_bytes)
        return image

    def control(self, image, **changes):
        """Apply the changes, and return the image's counts."""
        line = json.dumps({"number": int(image.name), **changes}) + "\n"
        with self._lock:
            self._server.stdin.write(line.encode())
            return json.loads(self._server.stdout.readline())


class Drive:
    """A formatted drive. It has a ``path`` while it is mounted, and keeps its last ``device``."""

    def __init__(self, images, kind):
        size_mib, options = FILE_SYSTEMS[kind]
        self._images = images
        self._image = images.create(size_mib << 20)
        self._kind = kind
        self.path, self.device = None, ""
        self.set_condition(Condition.WORKING)
        run(f"mkfs.{kind}", "-q", *options, str(self._image))

    def set_condition(self, condition):
        self.condition = condition
        self._counts()

    def wait_for_hit(self):
        """Wait until a request has failed or hung in the present condition."""
        wait_until(lambda: self._counts()["hits"], f"no request reached {self.device}")

    def mount(self, path):
        """Connect the drive. XFS and Btrfs refuse that while its former mount is in use."""
        wait_until(lambda: not self._counts()["open_files"], f"{self.device} is still in use")
        self.set_condition(Condition.WORKING)
        path.mkdir(exist_ok=True)
        run("mount", "-t", self._kind, "-o", "loop", str(self._image), str(path))
        source = ["findmnt", "--noheadings", "--output", "SOURCE", "--mountpoint", path]
        self.path, self.device = path, subprocess.check_output(source, text=True).strip()

    def pull(self):
        """Disconnect the drive, which loses its unsynced data, and leave a bare mount point."""
        self.set_condition(Condition.FAILING)
        run("umount", "--lazy", "--no-canonicalize", str(self.path))
        self.path = None

    def _counts(self):
        return self._images.control(self._image, condition=self.condition)


@contextmanager
def drive_supply(directory, kind):
    """Yield a function that returns a new drive. The images appear in the new ``directory``."""
    drives = []

    def new_drive():
        drives.append(Drive(images, kind))
        return drives[-1]

    with image_supply(directory) as images:
        try:
            yield new_drive
        finally:
            for drive in drives:
                if drive.path:
                    drive.pull()


@contextmanager
def btrfs_drive(path, options="noatime"):
    """Yield a Btrfs drive that is mounted at ``path``."""
    with drive_supply(path.with_name("images"), "btrfs") as new_drive:
        drive = new_drive()
        drive.mount(path)
        run("mount", "-o", f"remount,{options}", str(path))
        yield drive


@contextmanager
def image_supply(directory):
    """Serve ``Images`` in the new ``directory``."""
    directory.mkdir()
    with _start_server(directory) as server:
        try:
            yield Images(server, directory)
        finally:
            server.kill()
            run("umount", "--lazy", "--no-canonicalize", str(directory))


def _start_server(directory):
    """The server needs its own mount namespace.

    As the last process in that of the drives, it would unmount them and wait for its own replies.
    """
    with open("/dev/fuse", "r+b", buffering=0) as device:
        number = device.fileno()
        server = subprocess.Popen(
            ["unshare", "--mount", sys.executable, "-m", image_server.__name__, str(number)],
            cwd=Path(__file__).parents[3],
            process_group=0,  # After Ctrl-C, the drives need the server to unmount.
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            pass_fds=[number],
        )
        server.stdout.readline()
        options = f"fd={number},rootmode=40000,user_id=0,group_id=0,allow_other"
        mount = ["mount", "--internal-only", "-t", "fuse", "-o", options, "images", directory]
        subprocess.run(mount, check=True, pass_fds=[number])
    return server


def wait_until(condition, problem):
    end = time.monotonic() + _WAIT_S
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError(f"{problem} after {_WAIT_S} s")
        time.sleep(0.05)


def write_synced(path):
    with path.open("wb", buffering=0) as file:
        file.write(b"content")
        os.fsync(file.fileno())


def _try_faults(directory, kind):
    with ThreadPoolExecutor() as pool, drive_supply(directory / "images", kind) as new_drive:
        drive, path = new_drive(), directory / "drive"
        drive.mount(path)
        drive.set_condition(Condition.HUNG)
        write = pool.submit(write_synced, path / "delayed")
        drive.wait_for_hit()
        assert not write.done(), "a hung drive completed a write"
        drive.set_condition(Condition.WORKING)
        write.result()
        drive.set_condition(Condition.FAILING)
        assert pool.submit(write_synced, path / "lost").exception(), "a failing drive took a write"
        drive.pull()
        drive.mount(path)
        assert (path / "delayed").read_bytes() == b"content"
        assert not (path / "lost").exists()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        _try_faults(Path(temporary), sys.argv[1])
