"""Reads and writes the file ``usage_records``. Every call blocks, and none syncs.

A slot's checksum also covers the cluster, the node's name and the slot's position. A damaged slot,
or one from another node's file, therefore reads as empty.
"""

import errno
import os
import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import accumulate
from typing import Final

from sos.base.features import check_version
from sos.cluster.usage.layout import (
    CHECKSUM_BYTES,
    EXTENTS,
    FILE_BYTES,
    FILE_NAME,
    HEADER_BYTES,
    MAGIC,
    VERSION,
    Extent,
)
from sos.cluster.usage.records import Changes, Contents
from sos.host.storage.disk_interface import Disk, File

_HEADER: Final = struct.Struct(">8sII")  # The magic, the version, and the owner's checksum.
_READ_BYTES: Final = 64 * 1024
_OFFSETS: Final = tuple(
    accumulate((extent.size_bytes for extent in EXTENTS[:-1]), initial=HEADER_BYTES)
)


class UsageFile:
    """The file of one node. Only one thread at a time may use it."""

    def __init__(self, disk: Disk, directory: str, *, cluster_id: bytes, node_name: str) -> None:
        self._disk = disk
        self.path: Final = os.path.join(directory, FILE_NAME)
        self._owner = zlib.crc32(cluster_id + node_name.encode())
        self._header = _with_checksum(_HEADER.pack(MAGIC, VERSION, self._owner))

    def read(self) -> Contents:
        """Return the intact slots. Raises: OSError, NewerFormat."""
        try:
            file = self._disk.open(self.path)
        except FileNotFoundError:
            return []
        with closing(file):
            self._read_header(file)
            sections = zip(EXTENTS, _OFFSETS, strict=True)
            return [dict(self._read_section(file, extent, offset)) for extent, offset in sections]

    def write(self, changes: Changes) -> None:
        """Update the changed slots, or replace a file that is missing, truncated or foreign.

        Raises: OSError, NewerFormat.
        """
        if not self._update(changes):
            self._replace(changes.contents)

    def _update(self, changes: Changes) -> bool:
        """Write the changes in place. Return False if the file is not fit for that."""
        try:
            file = self._disk.open(self.path, writable=True)
        except FileNotFoundError:
            return False
        with closing(file):
            if self._read_header(file) != self._header or file.size() != FILE_BYTES:
                return False
            self._write_slots(file, changes.contents, changes.slots)
        return True

    def _replace(self, contents: Contents) -> None:
        temporary = f"{self.path}.tmp"
        with suppress(FileNotFoundError):
            self._disk.unlink(temporary)
        try:
            with closing(self._disk.create(temporary)) as file:
                file.pwrite(self._header, 0)
                file.truncate(FILE_BYTES)  # Empty slots take no space.
                self._write_slots(file, contents, contents)
            self._disk.rename(temporary, self.path)
        except OSError:
            with suppress(OSError):
                self._disk.unlink(temporary)
            raise

    def _read_header(self, file: File) -> bytes:
        """Raises: NewerFormat."""
        header = _read_or_skip(file, len(self._header), 0)
        fields = header[: _HEADER.size]
        if header.startswith(MAGIC) and header[_HEADER.size :] == _checksum(fields):
            check_version(self.path, _HEADER.unpack(fields)[1], VERSION)
        return header

    def _read_section(self, file: File, extent: Extent, offset: int) -> Iterator[tuple[int, bytes]]:
        size = extent.slot_bytes
        empty = bytes(size)
        for start in range(0, extent.size_bytes, _READ_BYTES):
            block = _read_or_skip(file, min(_READ_BYTES, extent.size_bytes - start), offset + start)
            for at in range(0, len(block) - size + 1, size):
                stored = block[at : at + size]
                payload = stored[:-CHECKSUM_BYTES]
                if stored != empty and stored == self._encode_slot(payload, offset + start + at):
                    yield (start + at) // size, payload

    def _write_slots(self, file: File, contents: Contents, slots: Sequence[Iterable[int]]) -> None:
        for extent, offset, payloads, numbers in zip(
            EXTENTS, _OFFSETS, contents, slots, strict=True
        ):
            for slot in sorted(numbers):
                at = offset + slot * extent.slot_bytes
                payload = payloads.get(slot)
                empty = bytes(extent.slot_bytes)
                file.pwrite(empty if payload is None else self._encode_slot(payload, at), at)

    def _encode_slot(self, payload: bytes, offset: int) -> bytes:
        return payload + _checksum(struct.pack(">III", VERSION, self._owner, offset) + payload)


def _read_or_skip(file: File, count: int, offset: int) -> bytes:
    """Read a range, which counts as empty if it has a bad sector."""
    try:
        return file.pread(count, offset)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return b""


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(CHECKSUM_BYTES)


def _with_checksum(data: bytes) -> bytes:
    return data + _checksum(data)
