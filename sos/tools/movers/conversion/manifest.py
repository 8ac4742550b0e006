"""The manifest, which lists the versions and folders of MinIO that a cleanup may delete.

A manifest lists a key only if all its versions were verified in SOS. It holds a fingerprint of each
of those versions, and of each folder on the key's path.

The file is a sorted array of fingerprints, without a header or a checksum. Damage can hide a
fingerprint, but is very unlikely to produce that of another version. A damaged manifest therefore
only makes a cleanup keep more files.
"""

import hashlib
import heapq
import json
import mmap
import os
import sqlite3
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import IO, Final

from sos.minio.volume.versions import folder_of
from sos.tools.movers.importer.objects.pairs import Pair
from sos.tools.movers.importer.sources.local_tree import LocalVersion

_FINGERPRINT_BYTES: Final = 16
_SCHEMA: Final = """
CREATE TABLE versions (
    bucket, key, origin, fingerprint, is_verified, PRIMARY KEY (bucket, key, origin)
) WITHOUT ROWID;
CREATE VIEW whole_keys AS SELECT bucket, key FROM versions GROUP BY 1, 2 HAVING min(is_verified);
CREATE TABLE folders (fingerprint PRIMARY KEY) WITHOUT ROWID;
"""
_FINGERPRINTS: Final = """
SELECT fingerprint FROM whole_keys JOIN versions USING (bucket, key)
UNION SELECT fingerprint FROM folders ORDER BY 1
"""


def _fingerprint(*fields: object) -> bytes:
    return hashlib.sha256(json.dumps(fields, sort_keys=True).encode()).digest()[:_FINGERPRINT_BYTES]


def _version_fingerprint(bucket: str, version: LocalVersion) -> bytes:
    """Hash a version's identity, headers and tags. A cleanup keeps a key if they have changed."""
    stored = version.as_stored
    listed = stored.listed
    return _fingerprint(bucket, listed.key, listed.origin.hex(), stored.headers, stored.tags)


class Checklist:
    """Tracks which surveyed versions a comparison has verified. Raises: sqlite3.Error."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("")
        self._database.executescript(_SCHEMA)

    def close(self) -> None:
        self._database.close()

    def expect(self, bucket: str, version: LocalVersion) -> None:
        """Add a version. Its key stays out of the manifest until the version is confirmed."""
        self._insert(
            bucket, version.listed.key, version.listed.origin, _version_fingerprint(bucket, version)
        )

    def exclude(self, bucket: str, key: str) -> None:
        """Keep a key out of the manifest, by adding a row that no comparison can confirm."""
        self._insert(bucket, key, b"", b"")

    def _insert(self, bucket: str, key: str, origin: bytes, fingerprint: bytes) -> None:
        row = bucket, os.fsencode(key), origin, fingerprint
        self._database.execute("INSERT OR IGNORE INTO versions VALUES (?, ?, ?, ?, FALSE)", row)

    def knows(self, bucket: str, key: str, versions: Iterable[LocalVersion]) -> bool:
        """Whether the key is excluded, or ``versions`` is not empty and each one was added."""
        query = "SELECT fingerprint FROM versions WHERE bucket = ? AND key = ?"
        seen = {row[0] for row in self._database.execute(query, (bucket, os.fsencode(key)))}
        given = {_version_fingerprint(bucket, version) for version in versions}
        is_excluded = b"" in seen
        return is_excluded or (bool(given) and given <= seen)

    def confirm(self, bucket: str, pair: Pair) -> None:
        """Mark a version as verified, after a comparison has found the pair equal.

        The copy must come from an import of this version. A client's upload of the same bytes also
        compares as equal, but may have other metadata.
        """
        if pair.copy is not None and pair.copy.origin == pair.version.origin:
            self._database.execute(
                "UPDATE versions SET is_verified = TRUE WHERE (bucket, key, origin) = (?, ?, ?)",
                (bucket, os.fsencode(pair.version.key), pair.version.origin),
            )

    def fingerprints(self) -> Iterator[bytes]:
        """Yield the content of the manifest."""
        for bucket, stored in self._database.execute("SELECT * FROM whole_keys"):
            key = os.fsdecode(stored)
            names = f"{bucket}/{key}".split("/")
            above = ("/".join(names[:end]) for end in range(2, len(names)))
            rows = [(_fingerprint(folder),) for folder in (folder_of(bucket, key), *above)]
            self._database.executemany("INSERT OR IGNORE INTO folders VALUES (?)", rows)
        return (row[0] for row in self._database.execute(_FINGERPRINTS))


class Manifest:
    """The union of the fingerprints in several manifest files."""

    def __init__(self) -> None:
        self._maps: list[mmap.mmap] = []

    def close(self) -> None:
        for content in self._maps:
            content.close()

    def include(self, file: IO[bytes]) -> None:
        """Add a file, which the caller may close. Raises: OSError."""
        if os.fstat(file.fileno()).st_size:
            self._maps.append(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))

    @property
    def is_empty(self) -> bool:
        return not self._maps

    def has_version(self, bucket: str, version: LocalVersion) -> bool:
        return self._has(_version_fingerprint(bucket, version))

    def has_folder(self, path: str) -> bool:
        return self._has(_fingerprint(path))

    def _has(self, fingerprint: bytes) -> bool:
        return any(_contains(content, fingerprint) for content in self._maps)

    def fingerprints(self) -> Iterator[bytes]:
        return (entry for entry, _ in groupby(heapq.merge(*map(_entries, self._maps))))


def _entry(content: mmap.mmap, index: int) -> bytes:
    return content[index * _FINGERPRINT_BYTES : (index + 1) * _FINGERPRINT_BYTES]


def _entries(content: mmap.mmap) -> Iterator[bytes]:
    return (_entry(content, index) for index in range(len(content) // _FINGERPRINT_BYTES))


def _contains(content: mmap.mmap, fingerprint: bytes) -> bool:
    indexes = range(len(content) // _FINGERPRINT_BYTES)
    found = bisect_left(indexes, fingerprint, key=lambda index: _entry(content, index))
    return _entry(content, found) == fingerprint
