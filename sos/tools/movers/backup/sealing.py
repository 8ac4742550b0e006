"""Protects the blocks of a backup file with encryption or with a checksum. Pure.

Either way, a block is valid only in the file and at the offset for which it was sealed.
"""

from typing import Final, Protocol

from sos.base.checksum import Buffer, crc64nvme
from sos.base.crypto.file_cipher import TAG_BYTES, FileCipher

_CHECKSUM_BYTES: Final = 8


class Sealer(Protocol):
    """Seals and unseals the blocks of one file."""

    def seal(self, offset: int, data: Buffer) -> bytes: ...

    def unseal(self, offset: int, block: Buffer) -> bytes | None:
        """Return the data of a block, or None if the block is damaged."""


class _Checksummer:
    def __init__(self, name: str) -> None:
        self._name_crc = crc64nvme(name.encode())

    def seal(self, offset: int, data: Buffer) -> bytes:
        return b"".join((data, self._checksum(offset, data)))

    def unseal(self, offset: int, block: Buffer) -> bytes | None:
        data = bytes(block[:-_CHECKSUM_BYTES])
        return data if self._checksum(offset, data) == block[-_CHECKSUM_BYTES:] else None

    def _checksum(self, offset: int, data: Buffer) -> bytes:
        crc = crc64nvme(data, crc64nvme(offset.to_bytes(8, "big"), self._name_crc))
        return crc.to_bytes(_CHECKSUM_BYTES, "big")


class Sealing:
    """How one destination seals its files. ``master_key`` is None if it is not encrypted."""

    def __init__(self, master_key: bytes | None) -> None:
        self._master_key = master_key
        self.is_encrypted = master_key is not None
        self.overhead_bytes = TAG_BYTES if self.is_encrypted else _CHECKSUM_BYTES

    def of_file(self, name: str) -> Sealer:
        """Return the sealer of the file ``name``."""
        key = self._master_key
        return _Checksummer(name) if key is None else FileCipher(key, name)
