"""Finds the pieces of bodies in the packs of a destination.

Locations belong to no particular backup: any intact piece serves every backup that names its blob.
The index is a temporary SQLite database, so memory does not grow with the number of bodies.

The database is in ``TMPDIR``. It holds no secret, object key or data, so it needs no encryption.
"""

import asyncio
import sqlite3
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple, Self

from msgspec import Struct

from sos.catalog.schema.model import BlobId
from sos.tools.movers.backup.errors import BackupError, DamagedFile
from sos.tools.movers.backup.packs import (
    PIECE_BYTES,
    IndexWriter,
    PackContents,
    piece_bytes,
    piece_count,
    read_index,
    read_trailer,
)
from sos.tools.movers.backup.repository import CONDEMNED, DAMAGED, INDEXES, PACKS, Repository

_PAGE_ROWS: Final = 1000
_READS_MAX: Final = 8
_SCHEMA: Final = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE packs (
        id INTEGER PRIMARY KEY, name TEXT UNIQUE, size INTEGER, is_suspect, is_indexed
    );
    CREATE TABLE pieces (
        blob BLOB, size INTEGER, number INTEGER, offset INTEGER, pack INTEGER,
        PRIMARY KEY (blob, number, pack)
    ) WITHOUT ROWID;
    CREATE TABLE marked (name TEXT PRIMARY KEY);
    CREATE TABLE used (blob BLOB PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE queue (blob BLOB PRIMARY KEY, size INTEGER, found INTEGER) WITHOUT ROWID;
    CREATE VIEW locations AS
        SELECT blob, pieces.size, number, name, offset, is_suspect, pack
        FROM pieces JOIN packs ON pack = id;
"""
_SELECT: Final = "SELECT blob, size, number, name, offset, is_suspect FROM locations AS this "
# Selects a piece of a used body, and only at its best location. Its duplicates count as unused.
_IS_USED: Final = """
    AND blob IN used AND pack = (
        SELECT pack FROM locations WHERE blob = this.blob AND number = this.number
        ORDER BY is_suspect, pack LIMIT 1
    )
"""


class Location(NamedTuple):
    """Where one piece of a body is stored."""

    blob: BlobId
    size_bytes: int  # Of the whole body.
    number: int
    pack: str
    offset: int
    is_suspect: bool  # Whether the pack is suspect. See ``Pack``.

    @property
    def data_bytes(self) -> int:
        """The length of the piece before sealing."""
        return piece_bytes(self.size_bytes, self.number)

    @property
    def body_offset(self) -> int:
        return self.number * PIECE_BYTES


class Pack(Struct, frozen=True):
    """A pack that exists. It is suspect if it is damaged, condemned or of the wrong size."""

    name: str
    size_bytes: int
    is_suspect: bool


class BodyIndex:
    """The packs that existed at ``load``, and their pieces. Use it with ``async with``.

    ``damaged_files`` names the index files that could not be read. Nothing is lost with
    them, because each pack also lists its pieces in its trailer.
    """

    def __init__(self, repository: Repository) -> None:
        self._repository = repository
        self._database = sqlite3.connect("")  # SQLite deletes this file when it is closed.
        self._database.executescript(_SCHEMA)
        self.damaged_files: list[str] = []
        self.archived_count = 0  # The packs in an archive storage class.

    @classmethod
    async def load(cls, repository: Repository) -> BodyIndex:
        """Read the index files, and the trailers of the packs that no index file lists."""
        index = cls(repository)
        try:
            await index._load()
        except BaseException as error:
            await index.__aexit__(None, error, None)
            raise
        return index

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        self._database.close()
        if isinstance(error, sqlite3.OperationalError):
            raise BackupError(
                f"cannot use a temporary file: {error}; set TMPDIR to a directory with free space"
            ) from error

    def locations(self, blob: BlobId) -> list[Location]:
        """Return all stored pieces of a body in order. Of duplicates, the best comes first."""
        query = _SELECT + "WHERE blob = ? ORDER BY number, is_suspect, pack"
        return list(map(Location._make, self._database.execute(query, (blob,))))

    def has(self, blob: BlobId) -> bool:
        """Whether every piece of a body has a location."""
        return _is_whole(self.locations(blob))

    def has_reliable(self, blob: BlobId) -> bool:
        """Whether every piece of a body is in a pack that is not suspect."""
        found = [location for location in self.locations(blob) if not location.is_suspect]
        return _is_whole(found)

    def reliable_pieces(self, blob: BlobId) -> set[int]:
        """Return the numbers of the body's pieces that are in packs that are not suspect."""
        query = "SELECT number FROM locations WHERE blob = ? AND NOT is_suspect"
        return {number for (number,) in self._database.execute(query, (blob,))}

    def packs(self) -> Iterator[Pack]:
        """Yield every pack."""
        return self._packs_where("1")

    def pieces_of(self, pack: str, *, only_used: bool = False) -> list[Location]:
        """Return the pieces of a pack in file order.

        With ``only_used``, these are the pieces of used bodies, and each only at its best location.
        """
        self._database.execute("CREATE INDEX IF NOT EXISTS by_pack ON pieces (pack)")
        query = f"{_SELECT} WHERE name = ? {_IS_USED if only_used else ''} ORDER BY offset"
        return list(map(Location._make, self._database.execute(query, (pack,))))

    def discard(self, location: Location) -> None:
        """Forget a piece that is damaged. The destination does not change."""
        self._database.execute(
            "DELETE FROM pieces WHERE blob = ? AND number = ?"
            " AND pack = (SELECT id FROM packs WHERE name = ?)",
            (location.blob, location.number, location.pack),
        )

    def mark_used(self, blobs: Iterable[BlobId]) -> None:
        """Record that a backup needs these bodies."""
        self._database.executemany("INSERT OR IGNORE INTO used VALUES (?)", zip(blobs))

    def is_used(self, blob: BlobId) -> bool:
        """Whether ``mark_used`` was called for a body."""
        found = self._database.execute("SELECT 1 FROM used WHERE blob = ?", (blob,))
        return found.fetchone() is not None

    def queue_missing(self, bodies: Iterable[tuple[BlobId, int]]) -> None:
        """Queue each body, given by id and size, that has a piece in no reliable pack."""
        self._database.executemany(
            "INSERT OR IGNORE INTO queue SELECT * FROM (SELECT :blob, :size, count(DISTINCT number)"
            " AS found FROM locations WHERE blob = :blob AND NOT is_suspect) WHERE found < :count",
            ({"blob": blob, "size": size, "count": piece_count(size)} for blob, size in bodies),
        )

    def queued(self) -> Iterator[tuple[BlobId, int, int]]:
        """Yield the id, size and number of reliable pieces of each queued body, in order."""
        query = "SELECT * FROM queue WHERE blob > ? ORDER BY blob LIMIT ?"
        after = b""
        while page := self._database.execute(query, (after, _PAGE_ROWS)).fetchall():
            after = page[-1][0]
            yield from page

    def queued_totals(self) -> tuple[int, int]:
        """Return the number of queued bodies, and about how many of their bytes are missing."""
        query = "SELECT count(*), total(max(0, size - found * ?)) FROM queue"
        count, size_bytes = self._database.execute(query, (PIECE_BYTES,)).fetchone()
        return count, int(size_bytes)

    async def index_loose_packs(self) -> None:
        """Write index files for the packs that an interrupted backup left without one."""
        writer = IndexWriter(self._repository)
        for pack in self._packs_where("NOT is_indexed AND NOT is_suspect"):
            if contents := await self._read_trailer(pack):
                await writer.add(contents)
        await writer.flush()

    async def rewrite_files(self) -> None:
        """Remove deleted packs from the index files, and delete their markers."""
        repository = self._repository
        database = self._database
        database.execute("CREATE TABLE remaining (name TEXT PRIMARY KEY)")
        async for file in repository.files(PACKS):
            database.execute("INSERT OR IGNORE INTO remaining VALUES (?)", (file.name,))

        def remains(name: str) -> bool:
            query = "SELECT 1 FROM remaining WHERE name = ?"
            return database.execute(query, (name,)).fetchone() is not None

        writer = IndexWriter(repository)
        outdated = []  # These files are deleted only after the new index files are durable.
        for name in [file.name async for file in repository.files(INDEXES)]:
            listed = await self._read_index(name)
            kept = [contents for contents in listed if remains(contents.name)]
            if not kept or len(kept) < len(listed):
                outdated.append(name)
                for contents in kept:
                    await writer.add(contents)
        await writer.flush()
        for folder in (CONDEMNED, DAMAGED):
            markers = [file.name async for file in repository.files(folder)]
            outdated += [name for name in markers if not remains(PACKS + name.removeprefix(folder))]
        for name in outdated:
            await repository.destination.delete(name)
        database.execute("DROP TABLE remaining")

    async def _load(self) -> None:
        repository = self._repository
        database = self._database
        # A prune writes a pack's marker, deletes the pack, and then deletes the marker. The markers
        # are therefore listed before the packs. In the other order, a pack could be listed and then
        # deleted together with its marker, and would appear to be reliable.
        for folder in (CONDEMNED, DAMAGED):
            async for file in repository.files(folder):
                name = PACKS + file.name.removeprefix(folder)
                database.execute("INSERT OR IGNORE INTO marked VALUES (?)", (name,))
        async for file in repository.files(PACKS):
            self.archived_count += file.is_archived
            database.execute(
                "INSERT OR IGNORE INTO packs VALUES (NULL, :name, :size, :name IN marked, 0)",
                {"name": file.name, "size": file.size},
            )
        names = [file.name async for file in repository.files(INDEXES)]
        for at in range(0, len(names), _READS_MAX):
            for listed in await asyncio.gather(*map(self._read_index, names[at : at + _READS_MAX])):
                for contents in listed:
                    self._insert(contents, is_indexed=True)
        for pack in self._packs_where("NOT is_indexed"):
            if trailer := await self._read_trailer(pack):
                self._insert(trailer, is_indexed=False)

    async def _read_index(self, name: str) -> list[PackContents]:
        try:
            return await read_index(self._repository, name)
        except DamagedFile:
            self.damaged_files.append(name)
            return []

    async def _read_trailer(self, pack: Pack) -> PackContents | None:
        try:
            return await read_trailer(self._repository, pack.name, pack.size_bytes)
        except DamagedFile:
            self._suspect(pack.name)
            return None

    def _insert(self, contents: PackContents, *, is_indexed: bool) -> None:
        database = self._database
        query = "SELECT id, size FROM packs WHERE name = ?"
        found = database.execute(query, (contents.name,)).fetchone()
        if found is None:
            return  # The pack was pruned or is lost.
        pack_id, size_bytes = found
        if size_bytes != contents.size_bytes:
            self._suspect(contents.name)
        database.execute("UPDATE packs SET is_indexed = ? WHERE id = ?", (is_indexed, pack_id))
        database.executemany(
            "INSERT OR IGNORE INTO pieces VALUES (?, ?, ?, ?, ?)",
            ((*entry, pack_id) for entry in contents.entries()),
        )

    def _suspect(self, pack: str) -> None:
        self._database.execute("UPDATE packs SET is_suspect = 1 WHERE name = ?", (pack,))

    def _packs_where(self, condition: str) -> Iterator[Pack]:
        """Yield packs in pages, so that the caller may change the database in between."""
        query = f"SELECT id, name, size, is_suspect FROM packs WHERE id > ? AND {condition}"  # noqa: S608 - a constant
        query = f"{query} ORDER BY id LIMIT {_PAGE_ROWS}"
        after = 0
        while page := self._database.execute(query, (after,)).fetchall():
            after = page[-1][0]
            for _, name, size_bytes, is_suspect in page:
                yield Pack(name, size_bytes, bool(is_suspect))


def _is_whole(locations: list[Location]) -> bool:
    numbers = {location.number for location in locations}
    return bool(locations) and len(numbers) == piece_count(locations[0].size_bytes)
