"""Encodes a zip archive as a stream (PKWARE APPNOTE 6.3, sections 4.3 to 4.5).

``zipfile`` keeps a record of every entry in memory. Here, the names and the central directory are
in a scratch database, so memory depends on neither the number nor the size of the entries.
"""

import posixpath
import re
import sqlite3
import struct
import tempfile
import unicodedata
import zlib
from collections.abc import AsyncIterable, Awaitable, Callable
from datetime import UTC, datetime
from typing import Final

from sos.base.limits import KIB
from sos.host.filesystem.anchor import anchored

_ZIP64_FROM: Final = 0xFFFFFFFF  # the first size or offset that needs a ZIP64 field
_SEE_ZIP64: Final = 0xFFFFFFFF
_ENTRIES_MAX_16: Final = 0xFFFF
_VERSION: Final = 20
_VERSION_ZIP64: Final = 45
_MADE_ON_UNIX: Final = 3 << 8 | _VERSION_ZIP64
_FLAGS: Final = 1 << 3 | 1 << 11  # The CRC follows the data, and the name is UTF-8.
_STORED: Final = 0
_FILE_ATTRIBUTES: Final = 0o100644 << 16
_FOLDER_ATTRIBUTES: Final = 0o040755 << 16 | 0x10
_EARLIEST: Final = datetime(1980, 1, 1, tzinfo=UTC)
_LATEST: Final = datetime(2106, 1, 1, tzinfo=UTC)
_END_SEARCH_BYTES: Final = 128 * KIB  # Readers look for the end record in the last 64 KiB or so.
_RECORDS_PER_WRITE: Final = 256

_SEGMENT_BYTES_MAX: Final = 240  # File systems allow 255, and a number may be added.
_EXTENSION_CHARS_MAX: Final = 16
_UNSAFE: Final = re.compile(r'[\x00-\x1f\x7f-\x9f\\:*?"<>|\u202a-\u202e\u2066-\u2069]|[. ]\Z')
_WINDOWS_DEVICE: Final = re.compile(r"(?i)(con(in\$|out\$)?|prn|aux|nul|(com|lpt)[\d¹²³]) *(\.|\Z)")
_SCHEMA: Final = """
    PRAGMA journal_mode = OFF;
    PRAGMA synchronous = OFF;
    BEGIN;
    CREATE TABLE taken (folded TEXT PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE folders (path BLOB PRIMARY KEY, name TEXT) WITHOUT ROWID;
    CREATE TABLE directory (record BLOB);
"""


class ZipWriter:
    """Writes uncompressed entries under names that are safe to extract and never collide.

    The methods raise OSError or sqlite3.Error if the scratch database cannot be written.
    """

    def __init__(self, write: Callable[[bytes], Awaitable[None]], scratch_directory: str) -> None:
        self._write = write
        self._offset = 0
        self._entry_count = 0
        self._last_number = 1
        # The file is unlinked while it is open, so a crash leaves nothing behind.
        with tempfile.NamedTemporaryFile(
            dir=anchored(scratch_directory), prefix="console-zip-"
        ) as file:
            self._scratch = sqlite3.connect(file.name, isolation_level=None)
            self._scratch.executescript(_SCHEMA)

    def close(self) -> None:
        self._scratch.close()

    async def add(
        self, path: str, modified: datetime, size_bytes: int, body: AsyncIterable[bytes]
    ) -> str:
        """Write an entry, and return its name. An empty entry that ends in "/" is a folder."""
        is_folder = path.endswith("/") and size_bytes == 0
        name = self._folder_name(path)
        if not is_folder:
            name = self._claim(name, path.rpartition("/")[2])
        encoded = name.encode()
        offset = self._offset
        is_zip64 = max(size_bytes, offset) >= _ZIP64_FROM
        dos_time, time_extra = _encode_time(modified)
        version = _VERSION_ZIP64 if is_zip64 else _VERSION

        def header(crc: int, size: int, *zip64_fields: int) -> tuple[bytes, bytes]:
            """Return the fields that both headers share, and the name with the extra fields."""
            extra = time_extra
            if is_zip64:
                count = len(zip64_fields)
                extra += struct.pack(f"<HH{count}Q", 1, 8 * count, *zip64_fields)
                size = _SEE_ZIP64
            fields = (version, _FLAGS, _STORED, dos_time, crc, size, size, len(encoded), len(extra))
            return struct.pack("<3H4I2H", *fields), encoded + extra

        await self._emit(b"PK\x03\x04", *header(0, 0, 0, 0))
        crc = 0
        end = self._offset + size_bytes
        async for piece in body:
            crc = zlib.crc32(piece, crc)
            await self._emit(piece)
        assert self._offset == end
        descriptor = struct.pack("<IQQ" if is_zip64 else "<III", crc, size_bytes, size_bytes)
        await self._emit(b"PK\x07\x08", descriptor)

        shared, tail = header(crc, size_bytes, size_bytes, size_bytes, offset)
        attributes = _FOLDER_ATTRIBUTES if is_folder else _FILE_ATTRIBUTES
        location = struct.pack("<6xII", attributes, _SEE_ZIP64 if is_zip64 else offset)
        record = b"PK\x01\x02" + struct.pack("<H", _MADE_ON_UNIX) + shared + location + tail
        self._scratch.execute("INSERT INTO directory VALUES (?)", (record,))
        self._entry_count += 1
        return name

    async def finish(self) -> None:
        """Write the central directory and the end records, which make the archive valid."""
        start = self._offset
        count = self._entry_count
        records = self._scratch.execute("SELECT record FROM directory ORDER BY rowid")
        while rows := records.fetchmany(_RECORDS_PER_WRITE):
            await self._emit(*(record for (record,) in rows))
        end = self._offset
        size = end - start
        if end >= _ZIP64_FROM or count >= _ENTRIES_MAX_16:
            record = struct.pack(
                "<HH8x4Q", _MADE_ON_UNIX, _VERSION_ZIP64, count, count, size, start
            )
            await self._emit(b"PK\x06\x06", struct.pack("<Q", len(record)), record)
            await self._emit(b"PK\x06\x07", struct.pack("<4xQI", end, 1))
            count = _ENTRIES_MAX_16
            size = _SEE_ZIP64
            start = _SEE_ZIP64
        await self._emit(b"PK\x05\x06", struct.pack("<4xHHII2x", count, count, size, start))

    async def invalidate(self) -> None:
        """End an incomplete archive, which could otherwise pass for a zip file that it contains."""
        await self._emit(bytes(_END_SEARCH_BYTES))

    async def _emit(self, *pieces: bytes) -> None:
        data = b"".join(pieces)
        self._offset += len(data)
        await self._write(data)

    def _folder_name(self, path: str) -> str:
        """Return the name in the archive for ``path`` up to its last "/"."""
        name = ""
        folder = b""
        for segment in path.split("/")[:-1]:
            folder += f"{segment}/".encode()
            found = self._scratch.execute("SELECT name FROM folders WHERE path = ?", (folder,))
            if row := found.fetchone():
                name = row[0]
            else:
                name = self._claim(name, segment) + "/"
                self._scratch.execute("INSERT INTO folders VALUES (?, ?)", (folder, name))
        return name

    def _claim(self, parent: str, segment: str) -> str:
        """Reserve a name that is also unique where case and Unicode normalization are ignored."""
        stem, extension = _split_extension(_safe_segment(segment))
        name = parent + stem + extension
        while True:
            folded = unicodedata.normalize("NFD", name).casefold()
            if self._scratch.execute("INSERT OR IGNORE INTO taken VALUES (?)", (folded,)).rowcount:
                return name
            self._last_number += 1
            name = f"{parent}{stem} ({self._last_number}){extension}"


def _safe_segment(segment: str) -> str:
    """Return a file name that is ordinary on Linux, macOS and Windows."""
    stem, extension = _split_extension(segment)
    stem = stem.encode()[: _SEGMENT_BYTES_MAX - len(extension.encode())].decode(errors="ignore")
    name = stem + extension
    if not name.strip("."):
        return "_" * max(1, len(name))
    name = _UNSAFE.sub("_", name)
    return f"_{name}" if _WINDOWS_DEVICE.match(name) else name


def _split_extension(name: str) -> tuple[str, str]:
    stem, extension = posixpath.splitext(name)
    return (stem, extension) if len(extension) <= _EXTENSION_CHARS_MAX else (name, "")


def _encode_time(time: datetime) -> tuple[int, bytes]:
    """Return the MS-DOS time, which has no zone, and Info-ZIP's extra field with the Unix time."""
    time = min(max(time, _EARLIEST), _LATEST)
    date = (time.year - _EARLIEST.year) << 9 | time.month << 5 | time.day
    dos_time = date << 16 | time.hour << 11 | time.minute << 5 | time.second // 2
    return dos_time, b"UT" + struct.pack("<HBI", 5, 1, int(time.timestamp()))
