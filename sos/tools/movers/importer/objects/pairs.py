"""Pairs the source's versions with the cluster's, in the database of an ``Inventory``."""

import sqlite3
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from sos.service.ingest.messages import ListedVersion, decode
from sos.tools.movers.importer.sources.listing import SourceVersion

# Three statements pair the versions, from the most to the least certain match. The first matches
# by origin. Each later statement considers only the versions that are still unpaired.
_PAIR: Final = """
CREATE TABLE pairs (source INTEGER PRIMARY KEY, target INTEGER UNIQUE, is_copy);
CREATE VIEW unpaired AS SELECT * FROM source WHERE position NOT IN (SELECT source FROM pairs);

INSERT OR IGNORE INTO pairs SELECT s.position, t.position, TRUE
FROM source s CROSS JOIN target t ON t.key = s.key AND t.origin = s.origin;

-- Another tool has copied the version, or the import took it from a listing with coarser times.
INSERT OR IGNORE INTO pairs SELECT s.position, t.position, TRUE
FROM unpaired s CROSS JOIN target t ON t.key = s.key AND t.is_marker = s.is_marker
WHERE (s.is_marker OR (t.etag = s.etag AND t.size_bytes = s.size_bytes))
    AND (t.origin IS NULL OR (s.version_id = 'null' AND t.version = 0
        AND max(s.modified_ms, t.modified_ms) / 1000 * 1000 = min(s.modified_ms, t.modified_ms)))
ORDER BY s.position, t.position;

-- Both sides have a null version, but not the same one.
INSERT OR IGNORE INTO pairs SELECT s.position, t.position, FALSE
FROM unpaired s CROSS JOIN target t ON t.key = s.key WHERE s.version_id = 'null' AND t.version = 0;
"""
_PAIRS: Final = """
SELECT s.key, version_id, is_latest, s.is_marker, s.etag, s.size_bytes, s.modified_ms, is_archived,
    listed, is_copy, t.position
FROM source s LEFT JOIN pairs p ON p.source = s.position LEFT JOIN target t ON t.position = p.target
ORDER BY s.key, s.position
"""
_ONLY_IN_TARGET: Final = (
    "SELECT listed FROM target WHERE position NOT IN (SELECT target FROM pairs)"
)


class Pair(Struct, frozen=True):
    """A version of the source, and the corresponding version in the cluster, if there is one."""

    version: SourceVersion
    copy: ListedVersion | None
    is_copy: bool  # False if ``copy`` only has the same version id, "null".
    is_in_order: bool  # False if the cluster lists the copy before that of the next newer version.


class Pairs:
    """Yields a ``Pair`` for each version of the source. Raises: sqlite3.Error."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        database.executescript(_PAIR)

    def __iter__(self) -> Iterator[Pair]:
        newer = ("", 0)  # The key and the position of the previous copy.
        for *fields, listed, is_copy, position in self._database.execute(_PAIRS):
            version = SourceVersion(*fields)
            is_in_order = True
            if is_copy:
                is_in_order = (version.key, position) > newer
                newer = (version.key, position)
            copy = None if listed is None else decode(ListedVersion, listed)
            yield Pair(version, copy, bool(is_copy), is_in_order)

    def only_in_target(self) -> Iterator[ListedVersion]:
        return (decode(ListedVersion, row) for (row,) in self._database.execute(_ONLY_IN_TARGET))

    def source_totals(self) -> tuple[int, int]:
        """Return the number of the source's versions, and their size."""
        query = "SELECT count(*), total(size_bytes) FROM source"
        count, size_bytes = self._database.execute(query).fetchone()
        return count, int(size_bytes)

    def target_count(self) -> int:
        return int(self._database.execute("SELECT count(*) FROM target").fetchone()[0])
