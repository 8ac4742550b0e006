"""Reads blob files. No byte is returned before the checksum of its block is verified."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from typing import Final

from sos.base.checksum import combine_crc64nvme
from sos.base.disk_health import BUSY_S
from sos.base.errors import Corruption, Unavailable, shortage_of
from sos.base.limits import BLOCK_BYTES, KIB
from sos.blob.store.buffers import PAGE_BYTES, aligned_buffer
from sos.blob.store.disk_threads import DiskThreads
from sos.blob.store.format import (
    FOOTER_BYTES,
    BlobLayout,
    block_size,
    check_block,
    decode_footer,
    decode_table,
    file_bytes,
)
from sos.blob.store.layout import blob_paths
from sos.catalog.schema.model import BlobId
from sos.host.storage.cached_disk import CachedFile
from sos.host.storage.disk import SystemFile
from sos.host.storage.disk_interface import Disk, File
from sos.host.storage.io_errors import has_damaged_inode, is_disk_fault

# A file of at most one block is read completely by the job that opens it.
WHOLE_FILE_BYTES_MAX: Final = file_bytes(BLOCK_BYTES)
_TAIL_BYTES: Final = 8 * KIB  # The first read covers the table and footer of a blob of up to 1 GiB.


class Unreadable(Unavailable):
    """The file exists but cannot be read, for example due to permissions. It may be intact."""


class DamagedInode(FileNotFoundError):
    """The replica is damaged, and cannot be quarantined. A lookup continues on the other disks."""


def read_pooled(file: File, count: int, offset: int, *, is_direct: bool) -> memoryview:
    """Like ``pread``, into a pooled buffer. ``is_direct`` bypasses the page cache.

    Raises: OSError.
    """
    if not isinstance(file, SystemFile):
        return memoryview(file.pread(count, offset))
    if is_direct:
        buffer = aligned_buffer(count + -count % PAGE_BYTES)
        filled = min(file.pread_direct(buffer, offset), count)
    else:
        buffer = aligned_buffer(count)
        filled = file.pread_into(buffer, offset)
    return buffer[:filled].toreadonly()


class OpenedFile:
    """An open blob file with a verified footer and table. Its reads block if ``disk`` does."""

    __slots__ = ("_blob_id", "_file", "_is_direct", "_table", "layout", "only_block")

    def __init__(
        self,
        disk: Disk,
        path: str,
        blob_id: BlobId,
        *,
        from_disk: bool = False,
        is_direct: bool = False,
    ) -> None:
        """``from_disk`` evicts cached pages first, so that scrub reads the actual sectors.

        ``is_direct`` bypasses the page cache and leaves it unchanged.

        Raises: FileNotFoundError, Corruption, Unavailable (no descriptors or memory), Unreadable.
        """
        self._blob_id = blob_id
        self._is_direct = is_direct
        self.only_block: memoryview | None = None  # The verified body of a single-block file.
        try:
            self._file: File = disk.open(path)
        except FileNotFoundError:
            raise
        except OSError as error:
            raise read_error(error, blob_id) from error
        try:
            if from_disk:
                self.drop_cache()
            self._read_structure()
        except OSError as error:
            self._file.close()
            raise read_error(error, blob_id) from error
        except BaseException:
            self._file.close()
            raise

    def _read_structure(self) -> None:
        """Read and verify the footer and the table.

        A single-block file is read completely into ``only_block``, verified and closed.
        """
        size = self._file.size()
        start = 0 if size <= WHOLE_FILE_BYTES_MAX else size - _TAIL_BYTES
        if start == 0 and (self._is_direct or isinstance(self._file, CachedFile)):
            tail = read_pooled(self._file, size, 0, is_direct=self._is_direct)
        else:
            tail = memoryview(self._file.pread(size - start, start))
        self.layout = decode_footer(tail[-FOOTER_BYTES:], self._blob_id, start + len(tail))
        table_start = self.layout.size_bytes - start
        if table_start < 0:  # The table has more than about 1,000 entries.
            table_bytes = self.layout.table_bytes
            table = memoryview(self._file.pread(table_bytes, self.layout.size_bytes))
        else:
            table = tail[table_start:-FOOTER_BYTES]
        self._table = decode_table(table, tail[-FOOTER_BYTES:], self._blob_id)
        if start == 0:
            self._file.close()
            self.only_block = tail[:table_start]
            if self._table:
                check_block(self.only_block, self._table, 0, self._blob_id)

    @property
    def table(self) -> Sequence[int]:
        return self._table

    def read_block(self, index: int) -> memoryview:
        """Read and verify block ``index``. Raises: Corruption."""
        if self.only_block is not None:
            assert index == 0
            return self.only_block
        data = self.read_unverified(index * BLOCK_BYTES, block_size(self.layout.size_bytes, index))
        check_block(data, self._table, index, self._blob_id)
        return data

    def read_unverified(self, start: int, count: int) -> memoryview:
        """Read bytes of one block, which the caller must verify. Raises: Corruption."""
        try:
            data = read_pooled(self._file, count, start, is_direct=self._is_direct)
        except OSError as error:
            raise read_error(error, self._blob_id) from error
        if len(data) != count:
            index = start // BLOCK_BYTES
            raise Corruption(f"blob {self._blob_id.hex()}: block {index} is cut short")
        return data

    def read_cached_block(self, index: int) -> memoryview | None:
        """Like ``read_block``, but return None instead of waiting for the disk.

        The event loop may call this method.
        """
        if self._is_direct or not isinstance(self._file, SystemFile):
            return None
        data = aligned_buffer(block_size(self.layout.size_bytes, index))
        if not self._file.pread_cached(data, index * BLOCK_BYTES):
            return None
        check_block(data, self._table, index, self._blob_id)
        return data.toreadonly()

    def verify_all(self) -> None:
        """Verify every block and the checksum of the whole body. Raises: Corruption."""
        whole = 0
        for index in range(self.layout.block_count):
            count = len(self.read_block(index))
            whole = combine_crc64nvme(whole, self._table[index], count)
        if whole != self.layout.crc64:
            raise Corruption(f"blob {self._blob_id.hex()}: whole-blob checksum mismatch")

    def drop_cache(self) -> None:
        """Evict the file from the page cache."""
        self._file.drop_cache()

    def close(self) -> None:
        self._file.close()


def open_replica(
    disk: Disk, directory: str, blob_id: BlobId, *, from_disk: bool = False, is_direct: bool = False
) -> OpenedFile:
    """Open a blob's file under either name. Raises: as ``OpenedFile``, and DamagedInode."""
    path, second_path = blob_paths(directory, blob_id)
    try:
        return OpenedFile(disk, path, blob_id, from_disk=from_disk, is_direct=is_direct)
    except (FileNotFoundError, Corruption) as error:
        is_missing = isinstance(error, FileNotFoundError)
        if not is_missing and not has_damaged_inode(disk, path):
            raise
        with suppress(FileNotFoundError):
            return OpenedFile(disk, second_path, blob_id, from_disk=from_disk, is_direct=is_direct)
        if is_missing:
            raise
        raise DamagedInode(str(error)) from error


class BlobFile:
    """An open replica, which stays readable after ``drop``. Close it, or use ``async with``."""

    __slots__ = ("_opened", "_threads", "blob_id", "block_count", "crc64", "size_bytes")

    def __init__(self, opened: OpenedFile, threads: DiskThreads, blob_id: BlobId) -> None:
        self._opened = opened
        self._threads = threads
        self.blob_id = blob_id
        layout: BlobLayout = opened.layout
        self.size_bytes = layout.size_bytes
        self.crc64 = layout.crc64.to_bytes(8, "big")
        self.block_count = layout.block_count

    async def __aenter__(self) -> BlobFile:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def block_crc(self, index: int) -> int:
        """Return the CRC64NVME of block ``index`` from the verified table."""
        return self._opened.table[index]

    def start_read(self, index: int) -> asyncio.Future[memoryview]:
        """Start reading and verifying block ``index`` in a thread."""
        return self._threads.submit(self._opened.read_block, index)

    async def read_blocks(self, first: int, stop: int) -> AsyncGenerator[memoryview]:
        """Yield the verified blocks ``[first, stop)``. Raises: Corruption.

        Blocks in the page cache are read on the event loop, which costs less than the handoff to a
        thread. Threads take over at the first block that needs the disk. Their read-ahead starts
        with their second block, because many callers use only the first.
        """
        if first >= stop:
            return
        if self._opened.only_block is not None:
            yield self._opened.only_block
            return
        while (block := self._read_cached(first)) is not None:
            yield block
            del block  # The next read can reuse the buffer while it is in the processor's cache.
            first += 1
            if first == stop:
                return
            await asyncio.sleep(0)  # A fast client must not keep other requests waiting.
        yield await self.start_read(first)
        if first + 1 == stop:
            return
        ahead = self.start_read(first + 1)
        try:
            for index in range(first + 2, stop):
                block = await ahead
                ahead = self.start_read(index)
                yield block
            yield await ahead
        finally:
            ahead.cancel()
            # The future's traceback references this frame, a cycle that would keep blocks alive.
            del ahead

    def _read_cached(self, index: int) -> memoryview | None:
        # A cache miss starts the kernel's read-ahead, which can block on the queue of a busy disk.
        if self._threads.is_behind(BUSY_S):
            return None
        return self._opened.read_cached_block(index)

    async def read(self, start: int, stop: int) -> AsyncGenerator[memoryview]:
        """Yield the verified bytes ``[start, stop)``, reading only their blocks.

        Raises: Corruption.
        """
        assert 0 <= start <= stop <= self.size_bytes
        if start == stop:
            return
        position = start - start % BLOCK_BYTES
        blocks = self.read_blocks(position // BLOCK_BYTES, -(-stop // BLOCK_BYTES))
        try:
            async for block in blocks:
                yield block[max(start - position, 0) : stop - position]
                position += len(block)
        finally:
            await blocks.aclose()

    def close(self) -> None:
        """Close the file. A read in progress finishes by itself."""
        self._opened.close()


def read_error(error: OSError, blob_id: BlobId) -> Exception:
    """Translate an OSError from a read.

    Only a disk fault counts as corruption, because this replica may be the last one.
    """
    message = f"blob {blob_id.hex()}: cannot be read: {error.strerror}"
    if is_disk_fault(error):
        return Corruption(message)
    return shortage_of(error) or Unreadable(message)
