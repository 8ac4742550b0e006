"""Restores the blobs that a running cluster lacks. No key, version id or time changes.

The cluster reports what is missing, so an interrupted run resumes without any state of its own.
"""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import closing
from copy import replace
from enum import IntEnum
from functools import partial
from itertools import chain
from typing import Final

from msgspec import Struct

from sos.admin.client import AdminRefused, AdminUnreachable, request_json
from sos.admin.operations.public import STATUS_PATH
from sos.base.errors import StartRefused
from sos.base.text.units import format_bytes
from sos.catalog.schema.model import BlobId
from sos.net.address import Address
from sos.status.status_types import ClusterStatus, parse_status
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.manifest import Manifest
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.restore.blob_sender import BlobSender
from sos.tools.movers.restore.staging import (
    BODY_OVERHEAD_BYTES,
    Omission,
    OnOmission,
    TooLittleSpace,
)
from sos.tools.transfer.bulk_client import BulkClient, BulkInterrupted
from sos.tools.transfer.export_client import BodyRef
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.missing_client import MissingClient

_PASSES_MAX: Final = 3  # A member can fail, or report an older loss, after it has stored a blob.
_PAGE_ROWS: Final = 32_768  # The ids of a page fit in one bulk frame.
_SCHEMA: Final = """
    PRAGMA journal_mode = OFF;
    CREATE TABLE missing (blob BLOB PRIMARY KEY, size INTEGER, state INTEGER) WITHOUT ROWID;
    CREATE TABLE damaged (blob BLOB PRIMARY KEY) WITHOUT ROWID;
"""


class State(IntEnum):
    """What a restore can do about a missing blob."""

    WANTED = 1  # The backup has it, and this restore sends it.
    NOT_SELECTED = 2  # The backup has it, but not among the objects that are being restored.
    NOT_IN_BACKUP = 3
    DAMAGED = 4


_REASONS: Final = {
    State.WANTED: "the cluster did not keep its restored bytes: run `sos doctor`",
    State.NOT_SELECTED: "the cluster has lost its bytes: run `sos restore --missing`",
    State.NOT_IN_BACKUP: "the cluster has lost its bytes, and no backup here has that copy of them",
    State.DAMAGED: "the cluster has lost its bytes, and those in the backup fail verification",
}


class RestoredBlobs(Struct, frozen=True, kw_only=True):
    """The result of `--missing`. The last two counts come from a survey after the last write."""

    restored_count: int
    restored_bytes: int
    checked_count: int
    missing_count: int

    def after(self, earlier: RestoredBlobs) -> RestoredBlobs:
        """Return this result, plus the blobs that an ``earlier`` run has restored."""
        return replace(
            self,
            restored_count=earlier.restored_count + self.restored_count,
            restored_bytes=earlier.restored_bytes + self.restored_bytes,
        )


async def restore_missing(
    repository: Repository,
    manifest: Manifest,
    *,
    admin: Address,
    root_secret: str,
    meter: Meter,
    on_omission: OnOmission | None,
) -> RestoredBlobs:
    """Restore every missing blob that any backup in ``repository`` has, and name what remains.

    Raises: StartRefused, TooLittleSpace, SosError, OSError.
    """
    async with BulkClient(admin, root_secret) as bulk:
        if (await MissingClient(bulk).cluster()).lineage != manifest.lineage:
            raise StartRefused(
                f"these are not backups of the cluster at {admin}, nor of one that it was restored "
                "from: check SRC and --admin, or copy a bucket with --bucket"
            )
        meter.begin("reading the backup's index")
        async with await BodyIndex.load(repository) as index:
            with closing(BlobRepair(repository, index, bulk, meter)) as repair:
                result = await repair.run()
                if on_omission is not None:
                    async for omission in repair.unreadable_objects():
                        on_omission(omission)
    return result


class BlobRepair:
    """Alternates surveys of the cluster and transfers, until no restorable blob is missing."""

    def __init__(
        self, repository: Repository, index: BodyIndex, bulk: BulkClient, meter: Meter
    ) -> None:
        self._index = index
        self._client = MissingClient(bulk)
        self._read_status = partial(read_status, bulk)
        self._meter = meter
        self._missing = MissingList()
        self._sender = BlobSender(
            repository,
            index,
            self._client,
            read_status=self._read_status,
            on_damaged=self._missing.mark_damaged,
            meter=meter,
        )

    def close(self) -> None:
        self._missing.close()

    @property
    def still_missing_count(self) -> int:
        """The number of blobs that are missing after ``run``, although the backup has them."""
        return self._missing.totals(State.WANTED)[0]

    async def run(
        self, selection: Callable[[], Iterable[BlobId]] | None = None, *, checks_space: bool = True
    ) -> RestoredBlobs:
        """Restore the missing blobs, or only those that ``selection`` yields."""
        checked_count = await self._survey("finding the missing blobs", selection)
        for _ in range(_PASSES_MAX):
            count, size_bytes = self._missing.totals(State.WANTED)
            if not count:
                break
            if checks_space:
                _check_room(await self._read_status(), size_bytes + count * BODY_OVERHEAD_BYTES)
            self._meter.begin("restoring", total_bytes=size_bytes, total_count=count, unit="blobs")
            await self._sender.send(chain.from_iterable(self._missing.pages(State.WANTED)))
            checked_count = await self._survey("checking the result", selection)
        return RestoredBlobs(
            restored_count=self._sender.restored_count,
            restored_bytes=self._sender.restored_bytes,
            checked_count=checked_count,
            missing_count=sum(self._missing.totals(state)[0] for state in State),
        )

    async def unreadable_objects(self) -> AsyncIterator[Omission]:
        """Yield the objects whose blobs were still missing at the end of ``run``."""
        self._meter.begin("finding the unreadable objects")
        for state, reason in _REASONS.items():
            if self._missing.totals(state)[0]:
                async for name in self._client.objects(partial(self._missing.id_pages, state)):
                    yield Omission(
                        bucket=name.bucket,
                        key=name.key,
                        version_id=name.version_id,
                        snapshots=name.snapshots,
                        reason=reason if name.version_id else f"an unfinished upload: {reason}",
                        is_damaged=state is State.DAMAGED,
                    )

    async def _survey(self, phase: str, selection: Callable[[], Iterable[BlobId]] | None) -> int:
        """List the missing blobs anew, and return how many blobs were checked."""
        cluster = await self._client.cluster()
        self._meter.begin(phase, total_count=cluster.blob_count, unit="blobs")
        self._missing.clear()
        if_found = State.WANTED if selection is None else State.NOT_SELECTED
        async for bodies, checked_count in self._client.blobs():
            for body in bodies:
                is_found = self._index.has(body.blob)
                self._missing.add(body, if_found if is_found else State.NOT_IN_BACKUP)
            self._meter.advance(count=checked_count)
        if selection is not None and self._missing.totals(State.NOT_SELECTED)[0]:
            self._missing.select(selection())
        return self._meter.done_count


async def read_status(bulk: BulkClient) -> ClusterStatus:
    """Return the cluster's status, once it reports the free space. Raises: BulkInterrupted."""

    async def attempt() -> ClusterStatus:
        try:
            document = await asyncio.to_thread(request_json, bulk.address, "GET", STATUS_PATH)
        except (AdminUnreachable, AdminRefused) as error:
            raise BulkInterrupted(str(error)) from error
        status = parse_status(document)
        if not isinstance(status, ClusterStatus) or status.usable_bytes is None:
            raise BulkInterrupted(f"the node at {bulk.address} does not know the free space")
        return status

    return await bulk.retrying(attempt)


def _reclaimable_bytes(status: ClusterStatus) -> int:
    """Return an upper bound on the usable space that the fragments of lost blobs still occupy."""
    blobs = status.replication
    if blobs is None or (scheme := blobs.scheme) is None:
        return 0
    present_bytes = (blobs.fragment_bytes or 0) * scheme.data // scheme.total
    absent_bytes = max((blobs.encoded_bytes or 0) - present_bytes, 0)
    # A lost blob lacks at least M+1 fragments, and so has at most K-1.
    return absent_bytes * (scheme.data - 1) // (scheme.parity + 1)


def _check_room(status: ClusterStatus, needed_bytes: int) -> None:
    assert status.usable_bytes is not None
    if needed_bytes > status.usable_bytes + _reclaimable_bytes(status):
        scheme = status.replication and status.replication.scheme
        setting = f"erasure {scheme}" if scheme else f"replicas {status.replica_number or 'all'}"
        raise TooLittleSpace(
            f"the missing blobs need {format_bytes(needed_bytes)}, but with `{setting}` the "
            "reachable members have room for "
            f"{format_bytes(status.usable_bytes)}: add nodes or disks, or store fewer replicas "
            "with `sos cluster set replicas N`"
        )


# --- the list -------------------------------------------------------------------------------------
class MissingList:
    """The result of the last survey, in a temporary database, since all blobs may be missing.

    Damage in the backup is remembered across surveys.
    """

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
        # A survey can name an encoded blob once for each of its missing fragments.
        self._database.execute("INSERT OR IGNORE INTO missing VALUES (?, ?, ?)", (*body, state))

    def mark_damaged(self, blob: BlobId) -> None:
        self._database.execute("INSERT OR IGNORE INTO damaged VALUES (?)", (blob,))

    def select(self, blobs: Iterable[BlobId]) -> None:
        """Change the state of ``blobs`` from NOT_SELECTED to WANTED."""
        self._database.executemany(
            "UPDATE missing SET state = ? WHERE blob = ? AND state = ?",
            ((State.WANTED, blob, State.NOT_SELECTED) for blob in blobs),
        )

    def totals(self, state: State) -> tuple[int, int]:
        """Return the number and the size of the blobs in ``state``."""
        query = "SELECT count(*), total(size) FROM missing WHERE state = ?"
        count, size_bytes = self._database.execute(query, (state,)).fetchone()
        return count, int(size_bytes)

    def id_pages(self, state: State) -> Iterator[list[BlobId]]:
        return ([body.blob for body in page] for page in self.pages(state))

    def pages(self, state: State) -> Iterator[list[BodyRef]]:
        """Yield the blobs in ``state`` by id, which is also their order in a backup's packs."""
        query = "SELECT blob, size FROM missing WHERE state = ? AND blob > ? ORDER BY blob LIMIT ?"
        after = b""
        while page := self._database.execute(query, (state, after, _PAGE_ROWS)).fetchall():
            after = page[-1][0]
            yield list(map(BodyRef._make, page))
