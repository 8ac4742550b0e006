"""The missing blobs of a cluster, in a temporary database, since all blobs may be missing."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Final

from sos.catalog.schema.model import BlobId
from sos.tools.transfer.export_client import BodyRef

_PAGE_ROWS: Final = 32_768  # The ids of a page fit in one bulk frame.
_SCHEMA: Final = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE missing (blob BLOB PRIMARY KEY, size INTEGER, state INTEGER) WITHOUT ROWID;
    CREATE TABLE damaged (blob BLOB PRIMARY KEY) WITHOUT ROWID;
"""


class State(IntEnum):
    """What a restore can do about a missing blob."""

    WANTED = 1
    NOT_SELECTED = 2  # The backup has it, but not among the objects that are being restored.
    NOT_IN_BACKUP = 3
    DAMAGED = 4


class MissingList:
    """The result of the last survey. Damage in the backup is remembered across surveys."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("")  # SQLite deletes this file when it is closed.
        self._database.executescript(_SCHEMA)

    def close(self) -> None:
        self._database.close()

    def clear(self) -> None:
        self._database.execute("DELETE FROM missing")

    def add(self, body: BodyRef, state: State) -> None:
        if self._database.execute("SELECT 1 FROM damaged WHERE blob = ?", (body.blob,)).fetchone():
            state = State.DAMAGED
        self._database.execute("INSERT INTO missing VALUES (?, ?, ?)", (*body, state))

    def mark_damaged(self, blob: BlobId) -> None:
        self._database.execute("INSERT OR IGNORE INTO damaged VALUES (?)", (blob,))

    def select(self, blobs: Iterable[BlobId]) -> None:
        """Make those of ``blobs`` that were not selected wanted."""
        self._database.executemany(
            "UPDATE missing SET state = ? WHERE blob = ? AND state = ?",
            ((State.WANTED, blob, State.NOT_SELECTED) for blob in blobs),
        )

    def totals(self, state: State) -> tuple[int, int]:
        """Return the number and the size of the blobs in ``state``."""
        query = "SELECT count(*), total(size) FROM missing WHERE state = ?"
        count, size_bytes = self._database.execute(query, (state,)).fetchone()
        return count, int(size_bytes)

    def pages(self, state: State) -> Iterator[list[BodyRef]]:
        """Yield the blobs in ``state`` by id, which is also their order in a backup's packs."""
        query = "SELECT blob, size FROM missing WHERE state = ? AND blob > ? ORDER BY blob LIMIT ?"
        after = b""
        while page := self._database.execute(query, (state, after, _PAGE_ROWS)).fetchall():
            after = page[-1][0]
            yield list(map(BodyRef._make, page))
