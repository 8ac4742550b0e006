"""Reads the versions that the cluster lacks from the source, verifies them and reports failures."""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple

from msgspec.structs import replace

from sos.base import failpoints
from sos.base.errors import SosError
from sos.catalog.schema.model import Versioning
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
from sos.tools.movers.importer.objects.digests import (
    BodyCheck,
    Contradiction,
    Digests,
    etag_of,
    stated_digests,
)
from sos.tools.movers.importer.objects.inventory import Inventory, State, Step
from sos.tools.movers.importer.report import BucketReport, Kind, Sample
from sos.tools.movers.importer.sources.listing import SourceVersion, is_outage
from sos.tools.movers.importer.sources.source import SourceBucket, merge_headers
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.s3_client import Download
from sos.tools.transfer.s3_replies import S3ClientError, S3Refused
from sos.tools.transfer.version_copier import (
    WITHHELD_BY_IMPORT,
    Result,
    VersionChain,
    VersionCopier,
    runs_of,
)

_BATCHES_MAX: Final = 2
_STREAMS_MAX: Final = 8
# After this many versions in a row have used up their retries, the source counts as down.
_OUTAGES_MAX: Final = 16
# The refusals of archived, forbidden and SSE-C versions, which another run would get again.
_PERMANENT_CODES: Final = frozenset({"InvalidObjectState", "AccessDenied", "InvalidRequest"})
_ARCHIVED: Final = "it is archived (InvalidObjectState): restore it at the source first"
_KINDS: Final = {
    Status.CLIENT_WROTE: Kind.CONFLICT,
    Status.OUT_OF_ORDER: Kind.CONFLICT,
    Status.BAD_DIGEST: Kind.UNREADABLE,
    Status.BODY_FAILED: Kind.UNREADABLE,
}


class SourceDown(SosError):
    """The source has stopped answering, so the import cannot continue."""


class _Sent(NamedTuple):
    new: NewVersion
    body: bytes
    outcome: Outcome | None  # None if an older version of the run has failed.


# What happened to a version before its turn, as part of a run: it was sent, or could not be read.
type _Ahead = _Sent | S3Error | S3ClientError


def kind_of(outcome: Outcome) -> Kind:
    """Return how the report classifies a change that the cluster did not make."""
    return _KINDS.get(outcome.status, Kind.REFUSED)


class VersionImport:
    """Applies the pending keys of an inventory. With ``dry_run`` it changes nothing."""

    def __init__(
        self,
        source: SourceBucket,
        ingest: IngestClient,
        inventory: Inventory,
        report: BucketReport,
        meter: Meter,
        *,
        parallel: int,
        compares_tags: bool,
        dry_run: bool,
        skips_unreadable: bool,
    ) -> None:
        self.is_complete = True  # False if another run may copy versions that this one did not.
        self._source = source
        self._ingest = ingest
        self._inventory = inventory
        self._report = report
        self._meter = meter
        self._compares_tags = compares_tags
        self._revises = compares_tags or source.settings.has_lock
        self._dry_run = dry_run
        self._if_unreadable = Result.SKIPPED if skips_unreadable else Result.FAILED
        self._requests = asyncio.Semaphore(parallel)
        self._streams = asyncio.Semaphore(_STREAMS_MAX)
        self._copier = VersionCopier(ingest, source.name, lambda: failpoints.hit("import.stored"))
        self._outages = 0
        self._gone = Sample()
        self._withheld = Sample()

    async def run(self) -> None:
        """Raises: SourceDown, SosError without a master key, and the ingest client's errors."""
        await self._copier.run(self._pending_keys(), self._copy_key, batches_max=_BATCHES_MAX)
        if self._gone.count:
            gone = self._gone.describe("version")
            self._report.note(f"during the run, the source deleted or overwrote {gone}")
        if self._withheld.count:
            self._report.note(
                f"SOS hides the older versions of {self._withheld.describe('key')} with a delete "
                "marker, until an import copies the newest version"
            )

    async def _pending_keys(self) -> AsyncIterator[str]:
        for key in self._inventory.pending_keys():
            yield key

    async def _copy_key(self, key: str) -> None:
        chain = VersionChain(self._inventory.current_origin(key))
        chain.markers = self._inventory.withheld.get(key, [])
        lacking = None  # The newest version so far, if SOS lacks it.
        for steps in runs_of(self._inventory.history(key), lambda step: step.version.size_bytes):
            ahead = await self._store_run(chain, steps)
            for step in steps:
                result = await self._apply(chain, step, ahead.get(step.version))
                if result is not Result.GONE:
                    lacking = None if result is Result.STORED else step.version
        self.is_complete &= not chain.has_failed
        if not self._dry_run:
            await (self._withhold(lacking, chain) if lacking else self._copier.release(chain))

    async def _store_run(
        self, chain: VersionChain, steps: list[Step]
    ) -> dict[SourceVersion, _Ahead]:
        """Read and send the missing versions, up to the first that is unreadable or large."""
        missing = [step.version for step in steps if step.state is State.MISSING]
        if len(missing) < 2 or chain.has_failed or self._dry_run:
            return {}
        ahead: dict[SourceVersion, _Ahead] = {}
        run = []
        for version in takewhile(lambda version: version.size_bytes <= WHOLE_BYTES_MAX, missing):
            try:
                run.append(await self._read(version, None, None))
            except (S3Error, S3ClientError) as error:
                ahead[version] = error
                break
        outcomes = await self._copier.store_run(chain, run)
        for version, (new, body) in zip(missing, run, strict=False):
            ahead[version] = _Sent(new, body, outcomes.get(new.origin))
        return ahead

    async def _apply(self, chain: VersionChain, step: Step, ahead: _Ahead | None) -> Result:
        """Copy, check or revise one version."""
        version = step.version
        if step.state is State.MISSING and not self._dry_run:
            result = await chain.append(version.origin, partial(self._copy, version, ahead))
            if result is Result.HELD_BACK:
                self._problem(Kind.ORDER, version, "an older version must be copied first")
                self._meter.advance(0 if isinstance(ahead, _Sent) else version.size_bytes)
            self._meter.advance(count=1)
            return result
        if step.state is State.MISSING and version.is_archived:
            await self._check_restored(version)
            self._meter.advance(count=1)
        elif self._revises and not version.is_marker and (copy := step.copy):
            await self._revise(version, copy)
            self._meter.advance(count=1)
        return Result.STORED if step.state is State.PRESENT else Result.FAILED

    async def _withhold(self, newest: SourceVersion, chain: VersionChain) -> None:
        """Hide the imported versions of a key, because SOS lacks the ``newest`` one."""
        # A bucket without versioning has no markers, and keeps the copy of an earlier run.
        if chain.current is None or self._source.settings.versioning is Versioning.NEVER:
            return
        if await self._copier.withhold(newest.key, chain, WITHHELD_BY_IMPORT, newest.modified_ms):
            self._withheld.add(newest.key)
        else:
            self._problem(Kind.REFUSED, newest, "SOS lacks it, and could not hide older versions")

    async def _copy(
        self, version: SourceVersion, ahead: _Ahead | None, follows: bytes | None
    ) -> Result:
        try:
            outcome = await self._transfer(version, follows, ahead)
        except S3Error as error:
            outcome = Outcome(status=Status.INVALID, reason=error.message)
        except S3ClientError as error:
            if await self._report_unreadable(version, error):
                if is_outage(error):
                    return Result.FAILED
                is_permanent = isinstance(error, S3Refused) and error.code in _PERMANENT_CODES
                return Result.SKIPPED if is_permanent else self._if_unreadable
            return Result.GONE
        self._outages = 0
        if outcome.status is Status.NO_MASTER_KEY:  # The other versions would fail too.
            raise SosError(
                f"{outcome.reason}, or give --decrypt to store encrypted objects in clear"
            )
        if outcome.status is Status.BODY_FAILED and await self._is_gone(version):
            self._gone.add(version.key)
            return Result.GONE
        if not outcome.is_ok:
            self._problem(kind_of(outcome), version, outcome.reason)
            if kind_of(outcome) is Kind.UNREADABLE:
                return self._if_unreadable
            return Result.SKIPPED if outcome.status is Status.INVALID else Result.FAILED
        counts = self._report.counts
        counts.copied += 1
        counts.copied_bytes += version.size_bytes
        counts.delete_markers += version.is_marker
        return Result.STORED

    async def _transfer(
        self, version: SourceVersion, follows: bytes | None, ahead: _Ahead | None
    ) -> Outcome:
        try:
            outcome = await self._store(version, follows, None, ahead)
            if outcome.status is not Status.BAD_DIGEST:
                return outcome
            self._meter.add_total(version.size_bytes)
        except Contradiction:
            if await self._is_gone(version):
                raise
        return await self._store(version, follows, await self._check_body(version))

    async def _check_body(self, version: SourceVersion) -> Digests:
        """Read a body without storing it. Raises: S3ClientError, also if it is corrupt."""
        source = self._source
        self._meter.add_total(version.size_bytes)
        async with self._streams, self._requests:
            etag = await source.served_etag(version) or version.etag
            try:
                sizes = await source.part_sizes(version, etag)
            except Contradiction:
                sizes = ()
            async with source.download(version, trusts_etag=False) as download:
                check = BodyCheck(version.etag, merge_headers(download.raw_headers), sizes)
                async for chunk in self._chunks(version, download, None):
                    check.update(chunk)
        try:
            return check.conclude()
        except S3ClientError as error:
            raise S3ClientError(f"{error}{source.advice_on_mismatch}") from error

    async def _store(
        self,
        version: SourceVersion,
        follows: bytes | None,
        checked: Digests | None,
        ahead: _Ahead | None = None,
    ) -> Outcome:
        """Read and store a version. ``checked`` comes from an earlier read, if there was one."""
        if isinstance(ahead, Exception):
            raise ahead
        if ahead is not None:
            new = replace(ahead.new, follows=follows)
            outcome = ahead.outcome or await self._copier.store(new, ahead.body)
        elif version.size_bytes > WHOLE_BYTES_MAX:
            async with self._streams, self._open(version, follows, checked) as (new, download):
                outcome = await self._store_stream(version, new, download, checked)
        else:
            new, body = await self._read(version, follows, checked)
            outcome = await self._copier.store(new, body)
        is_verified = self._source.verifies_bodies or new.is_etag_digest or new.checksum is not None
        if outcome.is_ok and checked:
            self._report.counts.verified_by_second_read += 1
        elif outcome.is_ok and not is_verified and not version.is_marker:
            self._report.counts.verified_by_size_only += 1
        return outcome

    async def _read(
        self, version: SourceVersion, follows: bytes | None, checked: Digests | None
    ) -> tuple[NewVersion, bytes]:
        """Read a small version or a delete marker."""
        if version.is_marker:
            marker = NewVersion(
                key=version.key,
                origin=version.origin,
                follows=follows,
                modified_ms=version.modified_ms,
                is_null=version.is_null,
                is_marker=True,
            )
            return marker, b""
        async with self._open(version, follows, checked) as (new, download):
            chunks = self._chunks(version, download, checked)
            return new, b"".join([chunk async for chunk in chunks])

    @asynccontextmanager
    async def _open(
        self, version: SourceVersion, follows: bytes | None, checked: Digests | None
    ) -> AsyncIterator[tuple[NewVersion, Download]]:
        source = self._source
        async with self._requests:
            sizes = () if checked else await source.part_sizes(version, version.etag)
            async with source.download(version, trusts_etag=not checked) as download:
                headers = merge_headers(download.raw_headers)
                etag = version.etag or etag_of(headers)
                digests = checked or stated_digests(etag, headers, sizes)
                yield await source.describe(version, headers, digests, follows), download

    async def _chunks(
        self, version: SourceVersion, download: Download, checked: Digests | None
    ) -> AsyncGenerator[bytes]:
        size_bytes = 0
        sha256 = hashlib.sha256()
        async for chunk in download.chunks:
            size_bytes += len(chunk)
            if size_bytes > version.size_bytes:
                raise S3ClientError("the body is longer than the listing says")
            if checked:
                sha256.update(chunk)
            self._meter.advance(len(chunk))
            yield chunk
        if checked and sha256.digest() != checked.sha256:
            raise S3ClientError("two reads of it returned different bytes")

    async def _store_stream(
        self, version: SourceVersion, new: NewVersion, download: Download, checked: Digests | None
    ) -> Outcome:
        unread = [download]

        async def body() -> AsyncGenerator[bytes]:
            if unread:
                async for chunk in self._chunks(version, unread.pop(), checked):
                    yield chunk
                return
            self._meter.add_total(version.size_bytes)  # The ingest client repeats its request.
            async with self._source.download(version, trusts_etag=not checked) as again:
                async for chunk in self._chunks(version, again, checked):
                    yield chunk

        return await self._copier.store(new, body)

    async def _revise(self, version: SourceVersion, copy: ListedVersion) -> None:
        """Give a copy the tags and the lock that its version has now."""
        try:
            async with self._requests:
                tags = await self._source.tags(version) if self._compares_tags else None
                lock = await self._source.changed_lock(version, copy)
        except S3ClientError as error:
            # Lifecycle rules must not act on a tag or a missing lock that may be outdated.
            if await self._report_unreadable(version, error):
                self.is_complete = False
            return
        self._outages = 0
        target = ImportedVersion(key=copy.key, version=copy.version, origin=version.origin)
        # Tags and locks are separate revisions, so that a refusal of one does not lose the other.
        changes = []
        if tags is not None and sorted(tags) != sorted(copy.tags):
            changes.append(("tags", copy.has_client_tags, Revision(target=target, tags=tags)))
        if lock is not None:
            changes.append(("lock", copy.has_client_lock, Revision(target=target, lock=lock)))
        is_updated = False
        for name, is_clients, revision in changes:
            outcome = Outcome(status=Status.DONE)
            if is_clients:
                outcome = Outcome(status=Status.CLIENT_WROTE, reason="a client changed it in SOS")
            elif not self._dry_run:
                (outcome,) = await self._ingest.revise(self._source.name, [revision])
            if not outcome.is_ok:
                message = f"the copy keeps its {name}: {outcome.reason}"
                self._problem(kind_of(outcome), version, message)
            is_updated |= outcome.is_ok
        self._report.counts.updated += is_updated
        self._report.counts.unchanged -= is_updated

    async def _check_restored(self, version: SourceVersion) -> None:
        """Report an archived version, unless the source serves it."""
        try:
            async with self._requests, self._source.download(version, trusts_etag=False):
                self._outages = 0
        except S3ClientError as error:
            await self._report_unreadable(version, error)

    async def _report_unreadable(self, version: SourceVersion, error: S3ClientError) -> bool:
        """Report a failed read and return True, unless the source no longer has the version."""
        if not is_outage(error) and await self._is_gone(version):
            self._gone.add(version.key)
            return False
        is_archived = isinstance(error, S3Refused) and error.code == "InvalidObjectState"
        self._problem(Kind.UNREADABLE, version, _ARCHIVED if is_archived else str(error))
        if is_outage(error):
            self._outages += 1
            if self._outages >= _OUTAGES_MAX:
                raise SourceDown(f"the source has stopped answering: {error}") from error
        return True

    async def _is_gone(self, version: SourceVersion) -> bool:
        async with self._requests:
            return await self._source.is_gone(version)

    def _problem(self, kind: Kind, version: SourceVersion, message: str) -> None:
        self._report.problem(kind, message, version.key, version.version_id)
        self._inventory.mark_reported(version.key, version.version_id)
