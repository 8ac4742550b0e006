"""The file that maps the source's version ids to those of SOS, with one JSON object in a line.

Its rows come from the comparison and not from the copy, so a run also maps what an interrupted run
has copied. The rows of an earlier file are kept, because a run may cover only some buckets.
"""

import os
import sqlite3
import tempfile
from collections.abc import Iterable
from itertools import islice
from pathlib import Path

import msgspec

from sos.base.errors import SosError, StartRefused
from sos.host.filesystem import files, lookup
from sos.host.storage.disk import SystemDisk
from sos.service.ingest.messages import CHANGES_MAX
from sos.tools.movers.importer.objects.pairs import Pair
from sos.tools.transfer.ingest_client import IngestClient


class _Row(msgspec.Struct, forbid_unknown_fields=True):
    bucket: str
    key: str
    source_version_id: str
    version_id: str


class VersionMap:
    """Collects the rows in a temporary database. Null versions keep their id, and have no row."""

    def __init__(self, path: Path, ingest: IngestClient) -> None:
        self._path = Path(os.path.realpath(path))
        self._ingest = ingest
        self._database = sqlite3.connect("")
        self._database.execute(
            "CREATE TABLE map (bucket, key, old, new, PRIMARY KEY (bucket, key, old)) WITHOUT ROWID"
        )

    def close(self) -> None:
        self._database.close()

    async def load(self) -> None:
        """Read the earlier file, and check that a new one can be made. Raises: SosError."""
        await self._ingest.version_ids([])
        try:
            if lookup.is_file(self._path):
                with self._path.open("rb") as file:
                    self._insert(msgspec.json.decode(line, type=_Row) for line in file)
            elif lookup.exists(self._path):
                raise StartRefused(f"{self._path} is no regular file: name another version map")
            tempfile.TemporaryFile(dir=self._path.parent).close()
        except (OSError, ValueError, sqlite3.Error) as error:
            message = f"cannot use {self._path} as the version map ({error}): name another file"
            raise StartRefused(message) from error

    async def add(self, bucket: str, pairs: Iterable[Pair]) -> None:
        copies = (
            (pair.version, pair.copy) for pair in pairs if pair.copy and not pair.version.is_null
        )
        while batch := list(islice(copies, CHANGES_MAX)):
            ids = await self._ingest.version_ids([copy.version for _, copy in batch])
            self._insert(
                _Row(bucket, version.key, version.version_id, new_id)
                for (version, _), new_id in zip(batch, ids, strict=True)
            )

    def _insert(self, rows: Iterable[_Row]) -> None:
        values = map(msgspec.structs.astuple, rows)
        self._database.executemany("INSERT OR REPLACE INTO map VALUES (?, ?, ?, ?)", values)

    def save(self) -> None:
        """Replace the file atomically and durably. Raises: SosError."""
        partial = self._path.with_name(f".{self._path.name}.partial")
        try:
            partial.unlink(missing_ok=True)
            with partial.open("xb") as file:
                for row in self._database.execute("SELECT * FROM map"):
                    file.write(msgspec.json.encode(_Row(*row)) + b"\n")
                file.flush()
                files.sync(file.fileno())
            files.replace(partial, self._path)
            SystemDisk().fsync_directory(str(self._path.parent))
        except (OSError, sqlite3.Error) as error:
            raise SosError(f"cannot write the version map {self._path}: {error}") from error
