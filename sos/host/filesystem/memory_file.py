"""A private file in shared memory, for a secret that other programs read but no disk may hold."""

import os
import secrets
import shutil
import sys
import tempfile
from contextlib import suppress
from typing import Final

from sos.host.filesystem import files

_SHARED_MEMORY: Final = "/dev/shm"  # noqa: S108 - only private directories are used there
HAS_SHARED_MEMORY: Final = sys.platform == "linux"


class MemoryFile:
    """The file of one data directory. Each version has a new path, to which a link can point.

    A link outlives its target, and every user can create files in shared memory. The file's name is
    therefore random, and its directory is closed to other users, who cannot learn what to forge.
    """

    def __init__(self, data: str) -> None:
        """Raises: OSError."""
        status = os.stat(data)
        self._prefix = f"sos-{status.st_dev}-{status.st_ino}-"
        self._path = ""

    def is_lost(self) -> bool:
        """Whether another program has deleted the file, as systemd does when its user logs out."""
        return bool(self._path) and not os.path.exists(self._path)

    def write(self, content: bytes) -> str:
        """Create a new version, and return its path. Raises: OSError."""
        self._path = ""
        directory = tempfile.mkdtemp(prefix=self._prefix, dir=_SHARED_MEMORY)
        path = os.path.join(directory, secrets.token_hex(16))
        with open(files.open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL), "wb") as stream:
            stream.write(content)
        self._path = path
        return path

    def remove_former(self) -> None:
        """Remove all versions but the last, including those that a killed process has left."""
        with suppress(OSError):
            for name in os.listdir(_SHARED_MEMORY):
                path = os.path.join(_SHARED_MEMORY, name)
                is_current = path == os.path.dirname(self._path)
                if name.startswith(self._prefix) and not is_current and files.is_own(path):
                    shutil.rmtree(path, ignore_errors=True)

    def remove(self) -> None:
        self._path = ""
        self.remove_former()
