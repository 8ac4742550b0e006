"""Records a node's exits with ``EXIT_DISK``, and decides whether the node may start again.

After one disk error, the node scrubs its blobs at the next start. After a second error soon
afterwards, it refuses to start for a while. The record is only a hint. It is written in place and
never synced, because the failing disk may not accept it.
"""

import json
import os
from contextlib import suppress
from math import ceil
from pathlib import Path
from tempfile import TemporaryFile
from typing import Final

from sos.base.errors import EXIT_DISK, StartRefused
from sos.config.disk_sizes import disk_sizes
from sos.config.model import Config
from sos.host.filesystem import lookup
from sos.host.storage.disk import SystemDisk, free_bytes, preallocate
from sos.host.storage.io_errors import has_damaged_inode, is_no_space

SCRUB_NAME: Final = "scrub"  # The scrub's state file in blobs/. Removing it starts a new pass.
_NOTE_NAME: Final = "disk-errors"
_VERSION: Final = 1
_STARTUP_PATHS: Final = ("identity", "journal", "journal/*", "catalog", "catalog/**/*", "blobs/*")


def record_disk_error(config: Config, now_ms: int) -> None:
    """Record an exit with ``EXIT_DISK``, and delete the scrub's state so that a new pass starts.

    A full disk, a quota or a file owned by another user causes the same exit code. These are not
    disk faults, so they are not recorded.
    """
    note = _path(config)
    with suppress(OSError):
        is_inaccessible = inaccessible_path(Path(config.node.data), os.R_OK | os.W_OK) is not None
        if is_inaccessible or _lacks_space(note.parent, disk_sizes(config).floor):
            return
        before = [at for at in _read(note)[-1:] if _left_s(config, at, now_ms)]
        note.with_name(SCRUB_NAME).unlink(missing_ok=True)
        note.touch(mode=0o600)
        document = {"version": _VERSION, "times_ms": [*before, now_ms], "inode": note.stat().st_ino}
        note.write_text(json.dumps(document))


def check_disk_errors(config: Config, now_ms: int) -> None:
    """Raise StartRefused after two recent disk errors. Each restart could cost an election."""
    note = _path(config)
    times_ms = _read(note)
    if len(times_ms) > 1 and (left_s := _left_s(config, times_ms[-1], now_ms)):
        raise StartRefused(
            f"the disk of {config.node.data} failed twice in a row (see `dmesg`): replace it, "
            "copy the directory, and run `sos rejoin DIR --moved`. Start with an empty "
            "directory only in a cluster of three or more, and only if other members have "
            "the data (check with `sos scrub --now` there). To retry this disk, wait "
            f"{ceil(left_s / 60)} min or remove {note}",
            exit_code=EXIT_DISK,
        )


def has_space_again(config: Config) -> bool:
    """Whether a node that stopped on a full disk has enough space for log entries again.

    The result is False while the directory is unmounted or moved, because the node would create a
    new store in its place. Other errors give True, so that the next start reports them.
    """
    data = Path(config.node.data)
    try:
        (data / "identity").lstat()
        return not _lacks_space(data, disk_sizes(config).floor)
    except OSError as error:
        return not isinstance(error, FileNotFoundError)


def inaccessible_path(data: Path, mode: int) -> Path | None:
    """A path needed at startup to which ``mode`` access is denied, if any. Raises: OSError."""
    paths = (path for pattern in _STARTUP_PATHS for path in lookup.glob(data, pattern))
    failing = (path for path in paths if not os.access(path, mode))
    return next((path for path in failing if not has_damaged_inode(SystemDisk(), str(path))), None)


def _lacks_space(directory: Path, size_bytes: int) -> bool:
    """Test by allocating the space, because statvfs does not show quotas. Raises: OSError."""
    if free_bytes(directory) < size_bytes:
        return True
    try:
        with TemporaryFile(dir=directory) as file:
            preallocate(file.fileno(), 0, size_bytes)
    except OSError as error:
        return is_no_space(error)
    return False


def _path(config: Config) -> Path:
    return Path(config.node.data, "blobs", _NOTE_NAME)


def _left_s(config: Config, at_ms: int, now_ms: int) -> float:
    """How much longer an error counts as recent.

    An error dated in the future does not count: a clock that was set back must not keep a node
    down.
    """
    passed_s = (now_ms - at_ms) / 1000
    return max(config.test.disk_calm_s - passed_s, 0) if passed_s >= 0 else 0


def _read(note: Path) -> list[int]:
    """The recorded times. Empty if the record is missing, torn, newer, or copied to a new disk."""
    try:
        document = json.loads(note.read_text())
        inode = note.stat().st_ino
        is_valid = document["version"] == _VERSION and document.get("inode", inode) == inode
        return [int(at) for at in document["times_ms"]] if is_valid else []
    except OSError, ValueError, KeyError, TypeError:
        return []
