"""Copies versions into a bucket: many keys at once, and each key's versions oldest first.

The caller reads its source and judges failures. This module orders and batches the writes.
"""

import asyncio
from collections.abc import AsyncIterable, Awaitable, Callable
from enum import Enum, auto
from typing import Final

from msgspec import Struct

from sos.base.concurrency import Batcher, task_group
from sos.service.ingest.messages import ImportedVersion, NewVersion, Outcome
from sos.shared.origins import origin_of
from sos.tools.transfer.ingest_client import Body, IngestClient

# Keys in progress. Most wait for their batch, each with a body of up to ``WHOLE_BYTES_MAX``.
_KEYS_MAX: Final = 256
# The origins of the delete markers with which an import and a restore withhold a key.
WITHHELD_BY_IMPORT: Final = origin_of("withheld")
WITHHELD_BY_RESTORE: Final = origin_of("withheld", is_restored=True)


class Result(Enum):
    """What happened to one version."""

    STORED = auto()
    SKIPPED = auto()  # It will never be copied, so the newer versions are copied without it.
    GONE = auto()  # The source no longer has it.
    FAILED = auto()  # Another run may copy it.
    HELD_BACK = auto()  # It was not tried, because an older version has failed.


class VersionChain(Struct):
    """The versions of one key, oldest first.

    A version cannot be inserted below a newer version, so a failure ends the chain.
    """

    current: bytes | None = None  # The origin of the key's current version in the cluster.
    has_failed: bool = False
    # The delete markers with which earlier runs withheld the key.
    markers: list[ImportedVersion] = []

    async def append(
        self, origin: bytes, copy: Callable[[bytes | None], Awaitable[Result]]
    ) -> Result:
        """Copy the next version. ``copy`` gets the value for ``NewVersion.follows``."""
        if self.has_failed:
            return Result.HELD_BACK
        result = await copy(self.current)
        if result is Result.STORED:
            self.current = origin
        self.has_failed = result is Result.FAILED
        return result


class VersionCopier:
    """Writes to one bucket, and calls ``on_stored`` after each request."""

    def __init__(self, ingest: IngestClient, bucket: str, on_stored: Callable[[], object]) -> None:
        self._ingest = ingest
        self._bucket = bucket
        self._on_stored = on_stored
        self._batcher: Batcher[tuple[NewVersion, Body], Outcome] = Batcher()

    async def run[Key](
        self,
        keys: AsyncIterable[Key],
        copy_key: Callable[[Key], Awaitable[None]],
        *,
        batches_max: int,
    ) -> None:
        """Copy distinct keys concurrently. The first error cancels the rest, and is raised.

        ``batches_max`` requests with small bodies run at once.
        """
        slots = asyncio.Semaphore(_KEYS_MAX)

        async def copy(key: Key) -> None:
            await copy_key(key)
            slots.release()

        async with (
            self._batcher.serving(
                self._send, parallel=batches_max, count_max=_KEYS_MAX // batches_max
            ),
            task_group() as tasks,
        ):
            async for key in keys:
                await slots.acquire()
                tasks.create_task(copy(key))

    async def store(self, version: NewVersion, body: Body) -> Outcome:
        """Store a version during ``run``. A stream takes a connection, so limit their number."""
        if isinstance(body, bytes):
            return await self._batcher.submit((version, body))
        (outcome,) = await self._send([(version, body)])
        return outcome

    async def withhold(self, key: str, chain: VersionChain, origin: bytes, since_ms: int) -> bool:
        """Put a delete marker on a key that lacks its newest version. Return whether it has one.

        Clients would otherwise take an older version for the current one. Unlike a deletion of the
        older versions, the marker loses nothing, and object lock permits it.
        """
        if chain.current == origin:
            return True
        marker = NewVersion(
            key=key,
            origin=origin,
            follows=chain.current,
            modified_ms=since_ms,
            is_null=False,
            is_marker=True,
        )
        return (await self.store(marker, b"")).is_ok

    async def release(self, chain: VersionChain) -> None:
        """Delete the markers of ``withhold``, once the key has its newest version."""
        if chain.markers:
            await self._ingest.delete(self._bucket, chain.markers)

    async def _send(self, versions: list[tuple[NewVersion, Body]]) -> list[Outcome]:
        outcomes = await self._ingest.store(self._bucket, versions)
        self._on_stored()
        return outcomes
