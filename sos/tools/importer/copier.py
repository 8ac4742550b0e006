"""Copies the missing versions of a bucket: many keys at once, and each key's versions in order."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing
from typing import Final

from sos.base import failpoints
from sos.base.errors import SosError, first_error
from sos.catalog.schema.model import ObjectLock
from sos.s3.errors import S3Error
from sos.service.ingest.messages import (
    WHOLE_BYTES_MAX,
    ImportedVersion,
    ListedVersion,
    NewVersion,
    Outcome,
    Revision,
    Status,
)
from sos.tools.importer.inventory import Inventory, State
from sos.tools.importer.listing import SourceVersion
from sos.tools.importer.report import BucketReport, Kind
from sos.tools.importer.source import SourceBucket
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.s3_client import Download
from sos.tools.transfer.s3_replies import S3ClientError, S3Refused, S3Unreachable

# Keys in progress. Most wait for their batch, each with a body of up to ``WHOLE_BYTES_MAX``.
_KEYS_MAX: Final = 256
_BATCHES_MAX: Final = 2
_STREAMS_MAX: Final = 8
# After this many versions in a row have used up their retries, the source counts as down.
_OUTAGES_MAX: Final = 16
# The refusals of archived, forbidden and SSE-C versions, which another run would get again.
_PERMANENT_CODES: Final = frozenset({"InvalidObjectState", "AccessDenied", "InvalidRequest"})
_KINDS: Final = {
    Status.CLIENT_WROTE: Kind.CONFLICT,
    Status.OUT_OF_ORDER: Kind.CONFLICT,
    Status.BAD_DIGEST: Kind.UNREADABLE,
    Status.BODY_FAILED: Kind.UNREADABLE,
}


class SourceDown(SosError):
    """The source has stopped answering, so the import cannot continue."""


def kind_of(outcome: Outcome) -> Kind:
    """Return how the report classifies a change that the cluster did not make."""
    return _KINDS.get(outcome.status, Kind.REFUSED)


class Copier:
    """Applies the pending keys of an inventory. With ``dry_run`` it only counts revisions."""

    def __init__(
        self,
        source: SourceBucket,
        ingest: IngestClient,
        bucket: str,
        report: BucketReport,
        meter: Meter,
        *,
        parallel: int,
        recheck: bool,
        dry_run: bool,
    ) -> None:
        self.is_complete = True  # False if another run may copy versions that this one did not.
        self._source = source
        self._ingest = ingest
        self._bucket = bucket
        self._report = report
        self._meter = meter
        self._recheck = recheck
        self._dry_run = dry_run
        self._requests = asyncio.Semaphore(parallel)
        self._streams = asyncio.Semaphore(_STREAMS_MAX)
        self._queue: asyncio.Queue[tuple[NewVersion, bytes, asyncio.Future[Outcome]]]
        self._queue = asyncio.Queue()
        self._outages = 0

    async def run(self, inventory: Inventory) -> None:
        """Raises: SourceDown, SosError without a master key, and the ingest client's errors."""
        keys = inventory.pending_keys()
        try:
            async with asyncio.TaskGroup() as tasks:
                senders = [tasks.create_task(self._send_batches()) for _ in range(_BATCHES_MAX)]
                await asyncio.wait(
                    [tasks.create_task(self._work(inventory, keys)) for _ in range(_KEYS_MAX)]
                )
                for sender in senders:
                    sender.cancel()
        except ExceptionGroup as group:
            raise first_error(group) from None

    async def _work(self, inventory: Inventory, keys: Iterator[str]) -> None:
        for key in keys:
            follows = inventory.current_origin(key)
            is_held_back = False
            for step in inventory.history(key):
                version = step.version
                if step.state is State.MISSING and not self._dry_run:
                    if is_held_back:
                        self._problem(Kind.ORDER, version, "an older version must be copied first")
                        self._meter.advance(version.size_bytes)
                    else:
                        follows, is_held_back = await self._copy(version, follows)
                        self.is_complete &= not is_held_back
                    self._meter.advance(count=1)
                elif self._recheck and not version.is_marker and (copy := step.copy):
                    await self._revise(version, copy)
                    self._meter.advance(count=1)

    async def _copy(
        self, version: SourceVersion, follows: bytes | None
    ) -> tuple[bytes | None, bool]:
        """Return the key's current origin, and whether newer versions must wait for another run.

        A version cannot be inserted below a newer one. So the newer versions wait if another run
        may succeed, and are copied if this version is lost anyway.
        """
        try:
            outcome = await self._transfer(version, follows)
        except S3Error as error:
            outcome = Outcome(status=Status.INVALID, reason=error.message)
        except S3ClientError as error:
            if await self._report_unreadable(version, error):
                is_permanent = isinstance(error, S3Refused) and error.code in _PERMANENT_CODES
                return follows, not is_permanent
            return follows, False
        self._outages = 0
        if outcome.status is Status.NO_MASTER_KEY:  # The other versions would fail too.
            raise SosError(
                f"{outcome.reason}, or give --decrypt to store encrypted objects in clear"
            )
        if not outcome.is_ok:
            self._problem(kind_of(outcome), version, outcome.reason)
            return follows, outcome.status is not Status.INVALID
        counts = self._report.counts
        counts.copied += 1
        counts.copied_bytes += version.size_bytes
        counts.delete_markers += version.is_marker
        return version.origin, False

    async def _transfer(self, version: SourceVersion, follows: bytes | None) -> Outcome:
        if version.is_marker:
            marker = NewVersion(
                key=version.key,
                origin=version.origin,
                follows=follows,
                modified_ms=version.modified_ms,
                is_null=version.is_null,
                is_marker=True,
            )
            return await self._store_in_batch(marker, b"")
        if version.size_bytes > WHOLE_BYTES_MAX:
            async with self._streams, self._requests:
                parts = await self._source.parts(version)
                async with self._source.download(version) as download:
                    new = await self._source.describe(version, download, parts, follows)
                    outcome = await self._store_stream(version, new, download)
        else:
            async with self._requests:
                parts = await self._source.parts(version)
                async with self._source.download(version) as download:
                    body = b"".join([chunk async for chunk in self._chunks(version, download)])
                new = await self._source.describe(version, download, parts, follows)
            outcome = await self._store_in_batch(new, body)
        if outcome.is_ok and not new.is_etag_digest and new.checksum is None:
            self._report.counts.verified_by_size_only += 1
        return outcome

    async def _chunks(
        self, version: SourceVersion, download: Download
    ) -> AsyncGenerator[bytes, None]:
        size_bytes = 0
        async for chunk in download.chunks:
            size_bytes += len(chunk)
            if size_bytes > version.size_bytes:
                raise S3ClientError("the body is longer than the listing says")
            self._meter.advance(len(chunk))
            yield chunk

    async def _store_stream(
        self, version: SourceVersion, new: NewVersion, download: Download
    ) -> Outcome:
        unread = [download]

        async def body() -> AsyncGenerator[bytes, None]:
            if unread:
                async for chunk in self._chunks(version, unread.pop()):
                    yield chunk
                return
            self._meter.add_total(version.size_bytes)  # The ingest client repeats its request.
            async with self._source.download(version) as again:
                async for chunk in self._chunks(version, again):
                    yield chunk

        (outcome,) = await self._ingest.store(self._bucket, [(new, body)])
        failpoints.hit("import.stored")
        return outcome

    async def _store_in_batch(self, new: NewVersion, body: bytes) -> Outcome:
        outcome: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self._queue.put_nowait((new, body, outcome))
        return await outcome

    async def _send_batches(self) -> None:
        """Send all versions that became ready during the previous request as one batch."""
        while True:
            batch = [await self._queue.get()]
            batch += [self._queue.get_nowait() for _ in range(self._queue.qsize())]
            outcomes = await self._ingest.store(self._bucket, [entry[:2] for entry in batch])
            failpoints.hit("import.stored")
            for (_, _, waiter), outcome in zip(batch, outcomes, strict=True):
                if not waiter.cancelled():
                    waiter.set_result(outcome)

    async def _revise(self, version: SourceVersion, copy: ListedVersion) -> None:
        """Give a copy the tags and the lock that its version has now."""
        try:
            async with self._requests:
                tags = await self._source.tags(version)
                lock = await self._source.lock(version)
        except S3ClientError as error:
            await self._report_unreadable(version, error)
            return
        self._outages = 0
        target = ImportedVersion(key=copy.key, version=copy.version, origin=version.origin)
        # Tags and locks are separate revisions, so that a refusal of one does not lose the other.
        changes = []
        if tags is not None and sorted(tags) != sorted(copy.tags):
            changes.append(("tags", copy.has_client_tags, Revision(target=target, tags=tags)))
        if lock is not None and lock != (copy.lock or ObjectLock()):
            changes.append(("lock", copy.has_client_lock, Revision(target=target, lock=lock)))
        is_updated = False
        for name, is_clients, revision in changes:
            outcome = Outcome(status=Status.DONE)
            if is_clients:
                outcome = Outcome(status=Status.CLIENT_WROTE, reason="a client changed it in SOS")
            elif not self._dry_run:
                (outcome,) = await self._ingest.revise(self._bucket, [revision])
            if not outcome.is_ok:
                message = f"the copy keeps its {name}: {outcome.reason}"
                self._problem(kind_of(outcome), version, message)
            is_updated |= outcome.is_ok
        self._report.counts.updated += is_updated
        self._report.counts.unchanged -= is_updated

    async def _report_unreadable(self, version: SourceVersion, error: S3ClientError) -> bool:
        """Report a failed read and return True, unless the source has deleted the version."""
        status = error.status if isinstance(error, S3Refused) else None
        is_transient = isinstance(error, S3Refused) and error.is_transient
        if status == 404 and await self._is_deleted(version):
            return False
        message = "it changed during the import: import again" if status == 412 else str(error)
        self._problem(Kind.UNREADABLE, version, message)
        if isinstance(error, S3Unreachable) or is_transient:
            self._outages += 1
            if self._outages >= _OUTAGES_MAX:
                raise SourceDown(f"the source has stopped answering: {error}") from error
        return True

    async def _is_deleted(self, version: SourceVersion) -> bool:
        try:
            async with self._requests, aclosing(self._source.versions_of(version.key)) as versions:
                async for listed in versions:
                    if listed.version_id == version.version_id:
                        return False
        except S3ClientError:
            return False
        return True

    def _problem(self, kind: Kind, version: SourceVersion, message: str) -> None:
        self._report.problem(kind, message, version.key, version.version_id)
