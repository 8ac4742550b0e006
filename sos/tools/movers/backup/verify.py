"""Reads backups completely, and finds out what could not be restored from them.

Backups share their files, so each pack is read once, and the CRC of each piece is noted. The CRCs
of a body's pieces then combine to the CRC that its catalog row must have.
"""

import sqlite3
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final

from msgspec import Struct

from sos.base.checksum import combine_crc64nvme, crc64nvme
from sos.catalog.schema import keys, records
from sos.catalog.schema.model import BlobRecord
from sos.tools.movers.backup.body_index import BodyIndex, Pack
from sos.tools.movers.backup.body_reader import read_pieces
from sos.tools.movers.backup.damaged_objects import DamagedObjects
from sos.tools.movers.backup.errors import DamagedFile, NoBackups
from sos.tools.movers.backup.inventory import blob_of, body_rows, read_manifests
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.packs import read_trailer
from sos.tools.movers.backup.repository import DAMAGED, PACKS, Repository
from sos.tools.movers.backup.runs import read_segment
from sos.tools.movers.backup.uploads import Uploads
from sos.tools.transfer.destination import DestinationDenied, DestinationFull
from sos.tools.transfer.locks import Lock
from sos.tools.transfer.meter import Meter

_SCHEMA: Final = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE crcs (
        blob BLOB, number INTEGER, pack TEXT, crc BLOB, PRIMARY KEY (blob, number, pack)
    ) WITHOUT ROWID;
    CREATE TABLE damaged_files (name TEXT PRIMARY KEY);
    CREATE TABLE marked_packs (name TEXT PRIMARY KEY);
"""


class Verification(Struct, kw_only=True):
    """The findings. ``objects`` and ``damaged_files`` work only inside ``verify_backups``."""

    backups: list[str]
    objects: DamagedObjects
    database: sqlite3.Connection
    damaged_backups: dict[str, str] = {}  # The cause, by backup id.
    read_bytes: int = 0
    is_recorded: bool = True  # False if the damage could not be noted for the next backup.

    def damaged_files(self) -> Iterator[str]:
        for (name,) in self.database.execute("SELECT name FROM damaged_files ORDER BY name"):
            yield name

    @property
    def is_intact(self) -> bool:
        """Whether nothing is damaged, except for packs already marked that no backup needs."""
        query = "SELECT 1 FROM damaged_files WHERE name NOT IN marked_packs"
        return not self.damaged_backups and self.database.execute(query).fetchone() is None


@asynccontextmanager
async def verify_backups(
    repository: Repository, lock: Lock, backup_id: str | None, meter: Meter
) -> AsyncIterator[Verification]:
    """Verify one backup, or all backups and packs, and mark damaged files. Raises: NoBackups."""
    place = repository.destination.location
    backup_ids = await repository.backup_ids()
    if not backup_ids:
        raise NoBackups(f"{place} holds no complete backup")
    if backup_id is not None and backup_id not in backup_ids:
        raise NoBackups(f"{place} holds no backup {backup_id!r}: see `sos backup list`")
    meter.begin("reading the index")
    with closing(sqlite3.connect("")) as database:  # SQLite deletes this file when it is closed.
        async with await BodyIndex.load(repository) as index:
            database.executescript(_SCHEMA)
            result = Verification(
                backups=backup_ids if backup_id is None else [backup_id],
                objects=DamagedObjects(database),
                database=database,
            )
            await _Verifier(repository, index, meter, result).run(all_packs=backup_id is None)
            if not result.is_intact:
                await lock.check()  # Otherwise a prune may have removed the files that are missing.
                await _record(repository, result)
            yield result


async def _record(repository: Repository, result: Verification) -> None:
    try:
        for name in result.damaged_files():
            # Only packs need a marker. A backup itself reads the other files that it reuses.
            if name.startswith(PACKS):
                await repository.mark_damaged(name)
    except DestinationDenied, DestinationFull:
        result.is_recorded = False


class _Verifier:
    def __init__(
        self, repository: Repository, index: BodyIndex, meter: Meter, result: Verification
    ) -> None:
        self._repository = repository
        self._index = index
        self._meter = meter
        self._result = result
        self._database = result.database

    async def run(self, *, all_packs: bool) -> None:
        async for marker in self._repository.files(DAMAGED):
            pack = PACKS + marker.name.removeprefix(DAMAGED)
            self._database.execute("INSERT OR IGNORE INTO marked_packs VALUES (?)", (pack,))
        for name in self._index.damaged_files:
            self._note(name)
        manifests = await self._check_rows()
        if not all_packs:
            async for rows in body_rows(self._repository, manifests):
                self._index.mark_used(blob_of(key) for key, _ in rows)
        await self._check_packs(all_packs=all_packs)
        await self._check_bodies(manifests)
        if self._result.objects.has_bodies:
            await self._name_objects(manifests)

    async def _check_rows(self) -> list[Manifest]:
        """Read the manifests and their runs. Returns the backups whose rows are intact."""
        result = self._result
        manifests = []
        for backup_id, read in (await read_manifests(self._repository, result.backups)).items():
            if isinstance(read, DamagedFile):
                self._note(read.name)
                result.damaged_backups[backup_id] = f"cannot be restored: {read}"
            else:
                manifests.append(read)
        segments = {
            segment.name: segment
            for manifest in manifests
            for run in manifest.runs
            for segment in run
        }
        total_bytes = sum(segment.size_bytes for segment in segments.values())
        self._meter.begin("reading the catalog", total_bytes=total_bytes)
        for segment in segments.values():
            try:
                await read_segment(self._repository, segment)
            except DamagedFile as error:
                self._note(segment.name)
                for manifest in manifests:
                    if segment.name in manifest.files:
                        result.damaged_backups[manifest.backup_id] = f"cannot be restored: {error}"
            self._count_read(segment.size_bytes)
        return [
            manifest for manifest in manifests if manifest.backup_id not in result.damaged_backups
        ]

    async def _check_packs(self, *, all_packs: bool) -> None:
        index = self._index

        def packs() -> Iterator[Pack]:
            for pack in index.packs():
                if all_packs or any(index.is_used(p.blob) for p in index.pieces_of(pack.name)):
                    yield pack

        self._meter.begin("reading packs", total_bytes=sum(pack.size_bytes for pack in packs()))
        async with Uploads() as checks:
            for pack in packs():
                await checks.start(partial(self._check_pack, pack))
            await checks.drain()

    async def _check_pack(self, pack: Pack) -> None:
        locations = self._index.pieces_of(pack.name)
        pieces = await read_pieces(self._repository, locations)
        self._database.executemany(
            "INSERT INTO crcs VALUES (?, ?, ?, ?)",
            (
                (at.blob, at.number, pack.name, crc64nvme(piece.data).to_bytes(8, "big"))
                for at, piece in pieces.items()
            ),
        )
        for location in locations:
            if location not in pieces:
                self._index.discard(location)
        is_intact = len(pieces) == len(locations)
        try:
            await read_trailer(self._repository, pack.name, pack.size_bytes)
        except DamagedFile:
            is_intact = False
        if not is_intact:
            self._note(pack.name)
        self._count_read(pack.size_bytes)

    async def _check_bodies(self, manifests: Sequence[Manifest]) -> None:
        self._meter.begin("comparing with the catalog", unit="blobs")
        async for rows in body_rows(self._repository, manifests):
            for key, value in rows:
                blob = blob_of(key)
                # The row of an inline body has no checksum of it. The seal of its piece suffices.
                has_crc = key.startswith(keys.BLOB)
                if not self._index.has(blob) or (
                    has_crc and not self._matches(records.decode_blob(key, value))
                ):
                    self._result.objects.add_body(blob)
            self._meter.advance(count=len(rows))

    def _matches(self, record: BlobRecord) -> bool:
        """Whether the pieces that a restore would read make up the blob. If not, note the packs."""
        locations = self._index.locations(record.blob)
        best = [next(same) for _, same in groupby(locations, attrgetter("number"))]
        query = "SELECT crc FROM crcs WHERE blob = ? AND number = ? AND pack = ?"
        crc = 0
        for at in best:
            (piece_crc,) = self._database.execute(query, (at.blob, at.number, at.pack)).fetchone()
            crc = combine_crc64nvme(crc, int.from_bytes(piece_crc, "big"), at.data_bytes)
        if best[0].size_bytes == record.size_bytes and crc.to_bytes(8, "big") == record.crc64:
            return True
        for at in best:
            self._note(at.pack)
        return False

    async def _name_objects(self, manifests: Sequence[Manifest]) -> None:
        self._meter.begin("naming damaged objects", total_count=len(manifests), unit="backups")
        for manifest in manifests:
            if count := await self._result.objects.search(self._repository, manifest):
                cause = f"{count:,} of its {manifest.body_count:,} blobs are missing or corrupt"
                if manifest.lost_count:
                    cause += f" (the cluster had already lost {manifest.lost_count:,})"
                self._result.damaged_backups[manifest.backup_id] = cause
            self._meter.advance(count=1)

    def _note(self, name: str) -> None:
        self._database.execute("INSERT OR IGNORE INTO damaged_files VALUES (?)", (name,))

    def _count_read(self, size_bytes: int) -> None:
        self._result.read_bytes += size_bytes
        self._meter.advance(size_bytes)
