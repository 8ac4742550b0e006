"""Atomic replacement of small files, and a checksummed JSON format for them."""

import json
import os
import zlib
from collections.abc import Callable, Mapping
from typing import Any, Final

from sos.host.storage.disk_interface import Disk, FileIdentity

_TEMPORARY_SUFFIX: Final = ".tmp"


def encode_document(document: Mapping[str, Any]) -> bytes:
    """Encode ``document`` as one line of JSON, followed by a line with its CRC32."""
    body = json.dumps(document, separators=(",", ":"), sort_keys=True).encode() + b"\n"
    return body + _check_line(body)


def decode_document(data: bytes) -> dict[str, Any] | None:
    """The inverse of ``encode_document``. Returns None if the checksum does not match."""
    body, newline, check = data.partition(b"\n")
    body += newline
    if check != _check_line(body):
        return None
    document: dict[str, Any] = json.loads(body)
    return document


def _check_line(body: bytes) -> bytes:
    return f"{zlib.crc32(body):08x}\n".encode()


def write_file(
    disk: Disk, directory: str, name: str, data: bytes | Callable[[FileIdentity], bytes]
) -> None:
    """Replace a file atomically and durably.

    ``data`` may be a function, for content that depends on the identity of the new file.

    Raises: OSError, FatalStop.
    """
    path = os.path.join(directory, name)
    temporary = path + _TEMPORARY_SUFFIX
    if disk.exists(temporary):
        disk.unlink(temporary)
    file = disk.create(temporary)
    try:
        file.pwrite(data if isinstance(data, bytes) else data(file.identity()), 0)
        file.fsync()
    finally:
        file.close()
    disk.rename(temporary, path)
    disk.fsync_directory(directory)


def read_file(disk: Disk, path: str) -> bytes | None:
    """The content of the file, or None if it does not exist. Raises: OSError."""
    try:  # ``exists`` would also report an inaccessible file as missing.
        file = disk.open(path)
    except FileNotFoundError, NotADirectoryError:
        return None
    try:
        return file.pread(file.size(), 0)
    finally:
        file.close()


def remove_content(disk: Disk, path: str) -> None:
    """Empty a directory. Raises: OSError."""
    for name in disk.listing(path):
        child = os.path.join(path, name)
        if disk.is_directory(child):
            remove_content(disk, child)
            disk.rmdir(child)
        else:
            disk.unlink(child)
