"""Reads and writes large pieces of local files past the page cache.

A backup or a restore handles each byte once. Filling the page cache would cost most of its CPU
time, and would evict the catalog of a node on the same machine. Network file systems keep the
cache, whose read-ahead and write-behind hide their latency.
"""

import errno
import io
from contextlib import closing
from typing import Final

from sos.base.limits import MIB
from sos.blob.store.buffers import PAGE_BYTES, aligned_buffer
from sos.host.storage.cached_disk import is_local_file_system
from sos.host.storage.disk import SystemDisk

_CHUNK_BYTES: Final = 4 * MIB  # Each call waits for the disk, so smaller pieces use the cache.


def write_direct(path: str, data: bytes, offset: int = 0) -> int:
    """Write the start of ``data`` to an existing file, and return how many bytes that was.

    The caller writes the rest, and syncs the file. Raises: OSError.
    """
    if len(data) < _CHUNK_BYTES or not is_local_file_system(path):
        return 0
    done = 0
    try:
        if (file := SystemDisk().open_direct(path)) is not None:
            with closing(file):
                buffer = aligned_buffer(_CHUNK_BYTES)
                while done + _CHUNK_BYTES <= len(data):
                    buffer[:] = memoryview(data)[done : done + _CHUNK_BYTES]
                    file.pwrite(buffer, offset + done)
                    done += _CHUNK_BYTES
    except OSError as error:
        if error.errno != errno.EINVAL:  # The disk needs another alignment.
            raise
    return done


def read_direct(path: str, offset: int, count: int) -> bytes | None:
    """Return up to ``count`` bytes, or None if the cache suits them better. Raises: OSError."""
    if count < _CHUNK_BYTES or not is_local_file_system(path):
        return None
    content = io.BytesIO()  # Unlike a join, this does not hold the bytes twice.
    buffer = aligned_buffer(_CHUNK_BYTES)
    with closing(SystemDisk().open(path)) as file:
        stop = min(offset + count, file.size())
        for start in range(offset - offset % PAGE_BYTES, stop, _CHUNK_BYTES):
            wanted = min(stop - start, _CHUNK_BYTES)
            filled = file.pread_direct(buffer[: wanted + -wanted % PAGE_BYTES], start)
            content.write(buffer[max(offset - start, 0) : min(filled, wanted)])
    return content.getvalue()
