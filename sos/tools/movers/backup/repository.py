"""The backups in one destination: their folders, and the sealed files in them."""

import asyncio
import re
import secrets
from collections.abc import AsyncIterator
from typing import Final

from sos.tools.movers.backup.config import CONFIG, new_config, unlock_config
from sos.tools.movers.backup.errors import BackupRefused, DamagedFile, NoBackups
from sos.tools.movers.backup.manifest import (
    BACKUP_ID,
    Manifest,
    backup_number,
    decode_manifest,
    encode_manifest,
)
from sos.tools.movers.backup.sealing import Sealing
from sos.tools.transfer.destination import (
    TEMPORARY_FOLDER,
    Destination,
    FileMissing,
    FileUnreadable,
    StoredFile,
)
from sos.tools.transfer.locks import LOCKS_FOLDER, Lock

MANIFESTS: Final = "manifests/"
ROWS: Final = "rows/"
PACKS: Final = "packs/"
INDEXES: Final = "indexes/"
DAMAGED: Final = "damaged/"
CONDEMNED: Final = "condemned/"
_RANDOM_NAME: Final = re.compile(r"[0-9a-f]{32}")
_CONFIG_BYTES_MAX: Final = 1 << 16


def random_name(folder: str) -> str:
    """Return a name for a new file in ``folder``."""
    return folder + secrets.token_hex(16)


class Repository:
    """An unlocked destination. Its methods also raise DestinationError."""

    def __init__(self, destination: Destination, sealing: Sealing) -> None:
        self.destination = destination
        self.sealing = sealing
        self.written_bytes = 0

    @classmethod
    async def open(cls, destination: Destination, passphrase: str | None) -> Repository:
        """Open existing backups. Raises: NoBackups, WrongPassphrase, NewerBackupFormat."""
        place = destination.location
        try:
            content = await destination.get(CONFIG, 0, _CONFIG_BYTES_MAX)
        except FileMissing:
            async for _ in destination.list(MANIFESTS):
                raise DamagedFile(CONFIG, f"is missing from {place}") from None
            raise NoBackups(f"{place} holds no backups: check the location") from None
        return cls(destination, await asyncio.to_thread(unlock_config, content, passphrase, place))

    @classmethod
    async def initialize(cls, destination: Destination, passphrase: str | None) -> Repository:
        """Prepare an empty destination. The caller holds its lock. Raises: BackupRefused."""
        await require_empty(destination)
        content, sealing = await asyncio.to_thread(new_config, passphrase)
        await destination.put(CONFIG, content)
        return cls(destination, sealing)

    async def backup_ids(self) -> list[str]:
        """Return the ids of the complete backups, oldest first."""
        names = [file.name.removeprefix(MANIFESTS) async for file in self.files(MANIFESTS)]
        return sorted(names, key=lambda name: (backup_number(name), name))

    async def manifest(self, backup_id: str | None = None) -> Manifest:
        """Read the manifest of a backup, by default the latest. Raises: NoBackups, DamagedFile."""
        place = self.destination.location
        backup_ids = await self.backup_ids()
        if not backup_ids:
            raise NoBackups(f"{place} holds no complete backup")
        if backup_id is not None and backup_id not in backup_ids:
            raise NoBackups(f"{place} holds no backup {backup_id!r}: see `sos backup list`")
        return await self.read_manifest(backup_id or backup_ids[-1])

    async def read_manifest(self, backup_id: str) -> Manifest:
        """Read the manifest of one of ``backup_ids``. Raises: DamagedFile, NewerBackupFormat."""
        name = MANIFESTS + backup_id
        return decode_manifest(name, await self.read(name))

    async def write_manifest(self, manifest: Manifest, lock: Lock) -> None:
        """Complete a backup. Every file that it needs must be durable. Raises: LockLost."""
        name = MANIFESTS + manifest.backup_id
        content = self.sealing.of_file(name).seal(0, encode_manifest(manifest))
        await lock.commit(name, content)
        self.written_bytes += len(content)

    async def mark_damaged(self, pack: str) -> None:
        """Record that a pack is damaged, so that the next backup sends its bodies again."""
        await self.destination.put(DAMAGED + pack.removeprefix(PACKS), b"")

    async def files(self, folder: str) -> AsyncIterator[StoredFile]:
        """Yield the files in ``folder``, except those whose names SOS cannot have chosen."""
        pattern = BACKUP_ID if folder == MANIFESTS else _RANDOM_NAME
        async for file in self.destination.list(folder):
            if pattern.fullmatch(file.name, len(folder)):
                yield file

    async def read(self, name: str) -> bytes:
        """Read and unseal a file that is one block. Raises: DamagedFile."""
        data = self.sealing.of_file(name).unseal(0, await self.read_range(name, 0, None))
        if data is None:
            raise DamagedFile(name, "is truncated or corrupt")
        return data

    async def read_range(self, name: str, offset: int, size_bytes: int | None) -> bytes:
        """Read sealed bytes. A truncated file yields fewer. Raises: DamagedFile."""
        try:
            return await self.destination.get(name, offset, size_bytes)
        except FileMissing as error:
            raise DamagedFile(name, "is missing") from error
        except FileUnreadable as error:
            raise DamagedFile(name, "cannot be read from its disk") from error

    async def write(self, name: str, data: bytes) -> None:
        """Seal ``data`` as one block, and store it under a name that was never used."""
        await self.write_sealed(name, self.sealing.of_file(name).seal(0, data))

    async def write_sealed(self, name: str, content: bytes) -> None:
        """Store a file whose blocks are already sealed."""
        await self.destination.put(name, content)
        self.written_bytes += len(content)


async def require_empty(destination: Destination) -> None:
    """Raise BackupRefused unless the destination can be initialized."""
    async for file in destination.list():
        folder, _, rest = file.name.partition("/")
        if not rest or f"{folder}/" not in (LOCKS_FOLDER, TEMPORARY_FOLDER):
            raise BackupRefused(
                f"{destination.location} holds other files, such as {file.name[:100]!r}, and no "
                "backups: give an empty or new directory or prefix"
            )
