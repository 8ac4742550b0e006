"""Reads from the device behind a directory, and reports whether the read bypassed every cache.

An idle node makes no other request, so only this read can reveal a failed disk. It needs no stored
data: it evicts the pages of a file, and then reads one byte of that file.

Linux counts the blocks that each thread reads from a device, and that counter is the evidence. On
ext4 and XFS, any small file will do. Btrfs keeps a small file inside its cached metadata, so a
larger file is created there, with random bytes that no compression can shrink.
"""

import os
from contextlib import closing, suppress
from typing import Final

from sos.base.errors import is_shortage
from sos.base.limits import MIB
from sos.blob.store.layout import PINS
from sos.host.filesystem import files
from sos.host.filesystem.anchor import anchored, remove_file
from sos.host.storage.disk import SystemDisk
from sos.host.storage.io_errors import is_disk_fault
from sos.host.storage.read_counter import HAS_READ_COUNTER, blocks_read

# Relative to a blob directory. Every release ignores the file at this path.
PROBE_FILE: Final = f"{PINS}/read-probe"
_PROBE_BYTES: Final = 128 * 1024  # Btrfs inlines at most one sector, which has up to 64 KiB.
# The probe file must not take the last free blocks from the journal and the catalog.
_FREE_BYTES_MIN: Final = MIB
_ATTEMPTS: Final = 3  # Another gateway's probe can refill the page between eviction and read.
# These file systems answer from their own cache or a server's, which SOS cannot evict. Some of them
# count such a read as if it came from a device.
_CACHING_KINDS: Final = frozenset(
    {"zfs", "fuse", "fuseblk", "virtiofs", "9p", "nfs", "nfs4", "cifs", "smb3", "ceph"}
)


def read_from_device(record: str, blobs: str, kind: str) -> bool:
    """Read the small file ``record``, and return whether a read is known to have reached a device.

    ``blobs`` is a blob directory on the same disk, and ``kind`` the type of its file system.
    This blocks. Raises: OSError.
    """
    if not HAS_READ_COUNTER or kind.partition(".")[0] in _CACHING_KINDS:
        _read_evicted(record, 0)  # This still notices a file system that has stopped.
        return False
    return _reaches_device(record, 0) or _read_probe_file(blobs)


def _read_probe_file(blobs: str) -> bool:
    """Read the probe file, after creating it if needed. Return whether that reached a device.

    A disk that is too full for the file has not failed. A later call creates the file.
    """
    path = f"{blobs}/{PROBE_FILE}"
    try:
        if not _is_complete(path):
            space = files.space(blobs)
            if space.is_read_only or space.free_bytes < _FREE_BYTES_MIN:
                return False
            _write_probe_file(path)
        return _reaches_device(path, _PROBE_BYTES - 1)
    except OSError as error:
        if is_disk_fault(error):
            # Delete the file, so that one bad sector in it does not fail every later probe.
            with suppress(OSError):
                remove_file(path)
            raise
        if is_shortage(error):
            raise
        return False


def _is_complete(path: str) -> bool:
    try:
        return SystemDisk().size(path) >= _PROBE_BYTES
    except FileNotFoundError:
        return False


def _write_probe_file(path: str) -> None:
    """Fill the file with random bytes. Its content is irrelevant, so concurrent writes are safe."""
    descriptor = files.open_file(anchored(path), os.O_WRONLY | os.O_CREAT)
    try:
        os.write(descriptor, os.urandom(_PROBE_BYTES))
        files.sync(descriptor)  # Only clean pages can be evicted.
    finally:
        with suppress(OSError):
            os.close(descriptor)


def _reaches_device(path: str, offset: int) -> bool:
    return any(_read_evicted(path, offset) for _ in range(_ATTEMPTS))


def _read_evicted(path: str, offset: int) -> bool:
    """Evict the file, read one byte, and return whether that byte came from a device."""
    with closing(SystemDisk().open(path)) as file:
        file.drop_cache()
        before = blocks_read()
        file.pread(1, offset)
        return blocks_read() > before
