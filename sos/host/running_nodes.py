"""Records the nodes that run in a container, whose arguments `docker exec` cannot see.

Commands and the health check (deploy/minio/bin/sos-health) read the records. Only the images have
the directory. It leads to /dev/shm, which every user can write even if the root is read-only.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from sos.host.filesystem import lookup
from sos.host.filesystem.user_files import read_file

_DIRECTORY: Final = Path("/var/lib/sos-running")


def record_running_node(data: str, s3_url: str) -> None:
    """Record this process as a node. Does nothing outside the images. Raises: OSError."""
    if not lookup.is_symlink(_DIRECTORY):
        return
    path = _DIRECTORY / f"{_name_prefix()}{os.getpid()}"
    path.unlink(missing_ok=True)
    with path.open("x", encoding="ascii") as file:
        json.dump({"data": os.path.abspath(data), "s3_url": s3_url}, file)
    path.chmod(0o644)  # The health check may run as another user.


def running_directories() -> list[str]:
    """Return the data directories of the running nodes, in the order in which they started."""
    found = []
    with suppress(OSError):
        prefix = _name_prefix()
        for path in lookup.glob(_DIRECTORY, f"{prefix}*"):
            if os.path.exists(f"/proc/{path.name.removeprefix(prefix)}"):
                with suppress(ValueError, KeyError, TypeError):
                    data = json.loads(read_file(str(path)))["data"]
                    found.append((path.stat().st_mtime_ns, str(data)))
    return [data for _, data in sorted(found)]


def _name_prefix() -> str:
    """The containers of a pod share /dev/shm, but each has its own mount namespace."""
    return f"sos-node-{os.stat('/proc/self/ns/mnt').st_ino}-"
