"""Merges the listings of the source and of the cluster in key order.

Both listings go to a temporary SQLite database. Memory therefore depends neither on the number of
keys nor on the versions of one key, which arrive newest first and are copied oldest first. The
merge also does not depend on the order in which the source lists its keys.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import Final, NamedTuple

from sos.s3.access.buckets.acl import is_public
from sos.s3.protocol.version_ids import NULL_ID
from sos.service.ingest.messages import (
    ImportedVersion,
    ListedVersion,
    decode,
    encode,
    is_from_backup,
)
from sos.tools.movers.importer.objects.pairs import Pairs
from sos.tools.movers.importer.sources.listing import SourceVersion
from sos.tools.transfer.version_copier import WITHHELD_BY_IMPORT

# A lower ``position`` is a newer version of its key.
_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
CREATE TABLE source (
    key TEXT, version_id TEXT, is_latest, is_marker, etag TEXT, size_bytes, modified_ms,
    is_archived, origin BLOB, position INTEGER PRIMARY KEY, UNIQUE (key, version_id));
CREATE INDEX source_by_key ON source (key);
CREATE TABLE target (
    key TEXT, origin BLOB, version, is_marker, etag TEXT, size_bytes, modified_ms, listed BLOB,
    position INTEGER PRIMARY KEY);
CREATE INDEX target_by_key ON target (key);
CREATE INDEX target_by_origin ON target (key, origin);
CREATE TABLE plain (
    key TEXT PRIMARY KEY, version_id TEXT, is_latest, is_marker, etag TEXT, size_bytes, modified_ms,
    is_archived) WITHOUT ROWID;
CREATE TABLE disputed (key TEXT);
CREATE TABLE folders (prefix TEXT UNIQUE);
CREATE TABLE reported (key TEXT, version_id TEXT, PRIMARY KEY (key, version_id));
CREATE TABLE pending (key TEXT);
CREATE TABLE confirmed (key TEXT, origin BLOB, PRIMARY KEY (key, origin));
"""
# With min(), SQLite takes the other columns from the row that has the minimum.
_DISPUTE: Final = """
INSERT INTO disputed
SELECT s.key
FROM (SELECT key, is_marker, etag, size_bytes, min(position) FROM source GROUP BY key) s
LEFT JOIN plain p ON p.key = s.key
WHERE CASE WHEN s.is_marker THEN p.key IS NOT NULL
    ELSE p.etag IS NOT s.etag OR p.size_bytes != s.size_bytes END
UNION ALL SELECT key FROM plain p WHERE NOT EXISTS (SELECT 1 FROM source s WHERE s.key = p.key)
"""
_MAKE_NEWEST: Final = """
UPDATE source SET position = (SELECT min(position) - 1 FROM source) WHERE key = ? AND version_id = ?
"""
_HISTORY: Final = """
SELECT s.key, version_id, is_latest, s.is_marker, etag, size_bytes, modified_ms, is_archived,
    s.position,
    (SELECT listed FROM target t INDEXED BY target_by_origin
     WHERE t.key = s.key AND t.origin = s.origin)
FROM source s INDEXED BY source_by_key WHERE s.key = ? ORDER BY s.position DESC
"""
_NEWEST: Final = """
SELECT min(position), min(CASE WHEN EXISTS (
    SELECT 1 FROM target t WHERE t.key = s.key AND t.origin = s.origin) THEN position END)
FROM source s WHERE key = ?
"""
_CURRENT: Final = "SELECT origin, is_marker FROM target WHERE key = ? ORDER BY position LIMIT 1"
_TARGET_KEYS: Final = "SELECT DISTINCT key FROM target ORDER BY key"
# Selects the versions of one key that `--delete` removes: those that an import has stored, and that
# neither the source's listing nor its confirmation shows. A version that a client wrote has no
# origin, and is never selected. There are three more exceptions:
# - The report names the whole key, because its versions at the source could not be listed.
# - The source has overwritten its null version. The new copy then replaces the old copy.
# - The version is a marker that withholds a key of the source. The copier deletes that marker.
_SURPLUS: Final = """
SELECT version, origin FROM target t INDEXED BY target_by_key
WHERE key = ?1 AND origin IS NOT NULL
    AND origin NOT IN (SELECT origin FROM source WHERE key = ?1)
    AND origin NOT IN (SELECT origin FROM confirmed WHERE key = ?1)
    AND NOT EXISTS (SELECT 1 FROM reported WHERE key = ?1 AND version_id = '')
    AND NOT (version = 0 AND EXISTS (SELECT 1 FROM source WHERE key = ?1 AND version_id = ?2))
    AND NOT (origin = ?3 AND EXISTS (SELECT 1 FROM source WHERE key = ?1))
ORDER BY position DESC
"""


class State(Enum):
    """How a version of the source relates to the cluster."""

    MISSING = auto()
    PRESENT = auto()
    TOO_OLD = auto()  # Missing, but the cluster has a newer version of the source's key.
    CONFLICT = auto()  # Missing, but a client wrote the key's current version.


class Step(NamedTuple):
    """A version of the source, and its encoded ``ListedVersion`` if the cluster has a copy."""

    version: SourceVersion
    state: State
    listed: bytes | None

    @property
    def copy(self) -> ListedVersion | None:
        return None if self.listed is None else decode(ListedVersion, self.listed)


class Inventory:
    """Both listings of one bucket. All methods raise sqlite3.Error if the disk is full."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("")  # SQLite deletes this file when it is closed.
        self._database.executescript(_SCHEMA)
        self.has_client_objects = False
        self.has_imported_objects = False
        self.has_public_acls = False  # Among the imported versions.
        self.withheld: dict[str, list[ImportedVersion]] = {}  # The withholding markers, by key.

    def close(self) -> None:
        self._database.close()

    def add_source(self, versions: Iterable[SourceVersion]) -> None:
        """Add versions in the order of the listing. A repeated entry is ignored."""
        self._database.executemany(
            "INSERT OR IGNORE INTO source VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, NULL)",
            [(*version, version.origin) for version in versions],
        )

    def forget_source(self, key: str) -> None:
        """Remove a key whose versions may be listed only in part."""
        self._database.execute("DELETE FROM source WHERE key = ?", (key,))

    def add_target(self, listed: ListedVersion) -> None:
        """Add a version of the cluster. A restored version counts as written by a client."""
        origin = None if listed.origin is None or is_from_backup(listed.origin) else listed.origin
        self.has_client_objects |= origin is None and not listed.is_marker
        self.has_imported_objects |= origin is not None
        self.has_public_acls |= origin is not None and is_public(listed.acl)
        if origin == WITHHELD_BY_IMPORT:
            marker = ImportedVersion(key=listed.key, version=listed.version, origin=origin)
            self.withheld.setdefault(listed.key, []).append(marker)
        content = (listed.is_marker, listed.etag, listed.size_bytes, listed.modified_ms)
        self._database.execute(
            "INSERT INTO target VALUES (?, ?, ?, ?, ?, ?, ?, ?, NULL)",
            (listed.key, origin, listed.version, *content, encode(listed)),
        )

    # --- the cross-check --------------------------------------------------------------------------
    def add_plain(self, versions: Iterable[SourceVersion]) -> None:
        """Add entries of the source's second listing, which has only current versions."""
        query = "INSERT OR IGNORE INTO plain VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
        self._database.executemany(query, versions)

    def find_disputes(self) -> int:
        """Record the keys whose current version differs between the listings, and count them."""
        return self._database.execute(_DISPUTE).rowcount

    def disputed_keys(self) -> Iterator[str]:
        return self._keys("SELECT key FROM disputed")

    def plain_entry(self, key: str) -> SourceVersion | None:
        return self._version("SELECT * FROM plain WHERE key = ?", key)

    def newest(self, key: str) -> SourceVersion | None:
        return self._version("SELECT * FROM source WHERE key = ? ORDER BY position LIMIT 1", key)

    def make_newest(self, version: SourceVersion) -> None:
        """Move a version that was already added in front of the other versions of its key."""
        self._database.execute(_MAKE_NEWEST, (version.key, version.version_id))

    def find(self, version: SourceVersion) -> SourceVersion | None:
        """Return the source's entry with the same key and version id."""
        query = "SELECT * FROM source WHERE key = ? AND version_id = ?"
        return self._version(query, version.key, version.version_id)

    def _version(self, query: str, *values: str) -> SourceVersion | None:
        row = self._database.execute(query, values).fetchone()
        return None if row is None else SourceVersion(*row[: len(SourceVersion._fields)])

    def add_folders(self, prefixes: Iterable[str]) -> None:
        self._database.executemany("INSERT OR IGNORE INTO folders VALUES (?)", zip(prefixes))

    def folders_after(self, count: int) -> list[str]:
        """Return the next batch of folders, in the order in which they were added."""
        query = "SELECT prefix FROM folders WHERE rowid > ? ORDER BY rowid LIMIT 1000"
        return [prefix for (prefix,) in self._database.execute(query, (count,))]

    # --- the comparison ---------------------------------------------------------------------------
    def pairs(self) -> Pairs:
        """Return an iterable of each source version with its copy in the cluster, if any.

        Call this once, when both listings are complete.
        """
        return Pairs(self._database)

    def mark_reported(self, key: str, version_id: str) -> bool:
        """Remember that the report names a version as not copied. Return whether that is new."""
        query = "INSERT OR IGNORE INTO reported VALUES (?, ?)"
        return self._database.execute(query, (key, version_id)).rowcount == 1

    # --- copies and deletions ---------------------------------------------------------------------
    def source_keys(self) -> Iterator[str]:
        return self._keys("SELECT DISTINCT key FROM source ORDER BY key")

    def has_source_key_under(self, prefix: str) -> bool:
        query = "SELECT key FROM source WHERE key >= ? ORDER BY key LIMIT 1"
        return any(key.startswith(prefix) for (key,) in self._database.execute(query, (prefix,)))

    def target_keys(self) -> Iterator[str]:
        return self._keys(_TARGET_KEYS)

    def add_pending(self, key: str) -> None:
        """Remember that a key has versions to copy or to check."""
        self._database.execute("INSERT INTO pending VALUES (?)", (key,))

    def pending_keys(self) -> Iterator[str]:
        return self._keys("SELECT key FROM pending")

    def _keys(self, query: str) -> Iterator[str]:
        return (key for (key,) in self._database.execute(query))

    def current_origin(self, key: str) -> bytes | None:
        """Return the origin of the key's current version in the cluster, if it has one."""
        row = self._database.execute(_CURRENT, (key,)).fetchone()
        origin, _ = row or (None, False)
        return bytes(origin) if origin else None

    def history(self, key: str) -> Iterator[Step]:
        """Yield the source's versions of a key, oldest first."""
        current = self._database.execute(_CURRENT, (key,)).fetchone()
        current_origin, is_current_marker = current or (None, False)
        is_written_by_client = current is not None and current_origin is None
        newest = newest_present = None
        if current is not None:
            newest, newest_present = self._database.execute(_NEWEST, (key,)).fetchone()
        for *fields, position, listed in self._database.execute(_HISTORY, (key,)):
            version = SourceVersion(*fields)
            if listed is not None:
                state = State.PRESENT
            elif newest_present is not None and position > newest_present:
                state = State.TOO_OLD
            elif not is_written_by_client:
                state = State.MISSING
            elif version.is_marker and is_current_marker and position == newest:
                # Both stores have deleted the key, as they do when they share a lifecycle rule.
                state = State.PRESENT
            else:
                state = State.CONFLICT
            yield Step(version, state, listed)

    def surplus(self, key: str) -> Iterator[ImportedVersion]:
        """Yield the imported versions of a key that the source no longer lists, oldest first."""
        for version, origin in self._database.execute(_SURPLUS, (key, NULL_ID, WITHHELD_BY_IMPORT)):
            yield ImportedVersion(key=key, version=version, origin=origin)

    def confirm(self, version: SourceVersion) -> None:
        """Record that a second listing shows the version, so that it is not surplus."""
        self._database.execute(
            "INSERT OR IGNORE INTO confirmed VALUES (?, ?)", (version.key, version.origin)
        )
