"""Copies versions into a bucket: many keys at once, and each key's versions oldest first.

The caller reads its source and judges failures. This module orders and batches the writes.
"""

import asyncio
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Iterator, Sequence
from enum import Enum, auto
from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from sos.base.concurrency import Batcher, batches, task_group
from sos.base.limits import KIB
from sos.service.ingest.messages import ImportedVersion, NewVersion, Outcome
from sos.shared.origins import origin_of
from sos.tools.transfer.ingest_client import Body, IngestClient

# Keys in progress. Most wait for their batch, each with a run of versions.
_KEYS_MAX: Final = 256
_RUN_VERSIONS_MAX: Final = 32
_RUN_BYTES: Final = 64 * KIB  # A run ends with the version that reaches this size.
# The origins of the delete markers with which an import and a restore withhold a key.
WITHHELD_BY_IMPORT: Final = origin_of("withheld")
WITHHELD_BY_RESTORE: Final = origin_of("withheld", is_restored=True)


type _Run = Sequence[tuple[NewVersion, Body]]


class Result(Enum):
    """What happened to one version."""

    STORED = auto()
    SKIPPED = auto()  # It will never be copied, so the newer versions are copied without it.
    GONE = auto()  # The source no longer has it.
    FAILED = auto()  # Another run may copy it.
    HELD_BACK = auto()  # It was not tried, because an older version has failed.


def runs_of[Item](history: Iterable[Item], size_of: Callable[[Item], int]) -> Iterator[list[Item]]:
    """Split a key's history into the runs that are read into memory and sent together."""
    return batches(history, size_of, _RUN_VERSIONS_MAX, _RUN_BYTES)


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
        self._batcher: Batcher[_Run, list[Outcome]] = Batcher()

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
            (outcome,) = await self._batcher.submit([(version, body)])
        else:
            ((outcome,),) = await self._send([[(version, body)]])
        return outcome

    async def store_run(
        self, chain: VersionChain, run: Sequence[tuple[NewVersion, bytes]]
    ) -> dict[bytes, Outcome]:
        """Send the next small versions of a key in one request, and return outcomes by origin.

        The outcomes end with the first failure, after which the cluster refuses the rest. The
        caller then appends each version to ``chain``, and stores those that have no outcome.
        """
        if not run:
            return {}
        assert not chain.has_failed
        follows = chain.current
        chained = []
        for version, body in run:
            chained.append((replace(version, follows=follows), body))
            follows = version.origin
        outcomes = {}
        for (version, _), outcome in zip(run, await self._batcher.submit(chained), strict=True):
            outcomes[version.origin] = outcome
            if not outcome.is_ok:
                break
        return outcomes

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

    async def _send(self, runs: list[_Run]) -> list[list[Outcome]]:
        versions = [version for run in runs for version in run]
        outcomes = iter(await self._ingest.store(self._bucket, versions))
        self._on_stored()
        return [list(islice(outcomes, len(run))) for run in runs]
