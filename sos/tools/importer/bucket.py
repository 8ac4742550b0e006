"""Imports one bucket: lists both sides, stores the settings, copies, and then deletes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from sos.admin.messages import JsonObject
from sos.base import failpoints
from sos.base.errors import SosError
from sos.base.values import value
from sos.catalog.schema.model import BucketSetting, Versioning
from sos.service.ingest.messages import BucketInfo, NewBucket
from sos.tools.importer.copier import Copier
from sos.tools.importer.deletions import apply_deletions, count_deletions
from sos.tools.importer.inventory import Inventory, State
from sos.tools.importer.listing import NoVersionListing, is_utf8, list_pages
from sos.tools.importer.report import BucketReport, Kind
from sos.tools.importer.settings import SourceSettings, read_settings, store_settings
from sos.tools.importer.source import SourceBucket
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.s3_client import S3Client
from sos.tools.transfer.s3_replies import S3ClientError

# Sends a signed request to an admin route, given its method, path and body.
AdminRequest = Callable[[str, str, JsonObject], Awaitable[JsonObject]]

_STEPS_PER_YIELD: Final = 1000
_OBSTACLES: Final = {
    State.CONFLICT: (Kind.CONFLICT, "a client or a lifecycle rule has written this key in SOS"),
    State.TOO_OLD: (
        Kind.ORDER,
        "SOS lacks this version but has a newer one: to copy it, delete the key's versions in SOS"
        " and import again",
    ),
}


@value()
class Options:
    """The flags of `sos import`. Without ``buckets``, all buckets of the source are imported."""

    buckets: tuple[str, ...]
    account: str | None
    decrypt: bool
    delete: bool
    dry_run: bool
    recheck: bool
    parallel: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """What the imports of all buckets share. ``owner`` is a canonical id, or "" for root."""

    source: S3Client
    ingest: IngestClient
    admin: AdminRequest
    meter: Meter
    options: Options
    owner: str


class BucketImport:
    """One run for one bucket. The cluster holds all state that a later run needs."""

    def __init__(self, job: Job, name: str, created_ms: int | None, report: BucketReport) -> None:
        self._job = job
        self._name = name
        self._created_ms = created_ms
        self._report = report
        self._has_version_listing = True
        self._has_version_ids = False
        self._is_listing_complete = True

    async def run(self) -> None:
        """Raises: SosError or sqlite3.Error if the import of the bucket cannot continue."""
        job, options = self._job, self._job.options
        job.meter.begin(f"listing {self._name}", unit="versions")
        before = (await job.ingest.find_bucket(self._name)).bucket
        if before is not None and options.account is not None and before.owner != job.owner:
            raise SosError(f"the bucket exists in SOS, and {options.account} does not own it")
        settings = await read_settings(
            job.source, self._name, self._report, keeps_encryption=not options.decrypt
        )
        with closing(Inventory()) as inventory:
            await self._list_source(inventory, settings)
            if before is not None:
                async for listed in job.ingest.list_versions(self._name):
                    inventory.add_target(listed)
                    job.meter.advance(count=1)
            count, size_bytes = await self._plan(inventory)
            may_be_public = not options.dry_run and await self._prepare(settings, before, inventory)
            source = SourceBucket(
                job.source,
                self._name,
                settings,
                self._report,
                has_versions=self._has_version_listing,
                may_be_public=may_be_public,
                keeps_encryption=not options.decrypt,
            )
            copier = Copier(
                source,
                job.ingest,
                self._name,
                self._report,
                job.meter,
                parallel=options.parallel,
                recheck=options.recheck,
                dry_run=options.dry_run,
            )
            job.meter.begin(
                f"copying {self._name}", total_bytes=size_bytes, total_count=count, unit="versions"
            )
            await copier.run(inventory)
            await self._delete(source, inventory)
        if options.dry_run:
            return
        has_rules = BucketSetting.LIFECYCLE in settings.documents
        if has_rules and not (copier.is_complete and self._is_listing_complete):
            self._report.note(
                "its lifecycle rules stay paused until an import completes, or until"
                f" `sos lifecycle resume {self._name}`"
            )
        else:
            failpoints.hit("import.before_resume")
            await self._set_lifecycle("resume")

    async def _list_source(self, inventory: Inventory, settings: SourceSettings) -> None:
        try:
            await self._add_pages(inventory)
        except NoVersionListing as error:
            self._has_version_listing = False
            if settings.versioning is not Versioning.NEVER:
                self._listing_failed(f"only current versions can be listed: {error}")
            await self._add_pages(inventory)

    async def _add_pages(self, inventory: Inventory) -> None:
        """Add the listing to the inventory. After a failure, the keys listed so far remain."""
        last_key = None
        pages = list_pages(self._job.source, self._name, has_versions=self._has_version_listing)
        try:
            async for page in pages:
                valid = []
                for version in page:
                    if not is_utf8(version.key):
                        self._report.problem(Kind.REFUSED, "the key is not UTF-8", version.key)
                        continue
                    if version.is_latest and version.key == last_key:
                        message = "the source lists its current version after an older one"
                        self._report.problem(Kind.ORDER, message, version.key)
                    self._has_version_ids |= not version.is_null
                    last_key = version.key
                    valid.append(version)
                inventory.add_source(valid)
                self._job.meter.advance(count=len(page))
        except S3ClientError as error:
            if last_key is None:
                raise
            inventory.forget_source(last_key)
            self._listing_failed(f"the listing failed at this key: {error}", last_key)

    def _listing_failed(self, message: str, key: str | None = None) -> None:
        self._is_listing_complete = False
        self._report.problem(Kind.LISTING, f"{message}; no deletion was applied", key)

    async def _plan(self, inventory: Inventory) -> tuple[int, int]:
        """Mark the keys that need work, and return the number of versions and bytes to do."""
        options, counts = self._job.options, self._report.counts
        count = size_bytes = steps = 0
        for key in inventory.source_keys():
            count_before = count
            for version, state, listed in inventory.history(key):
                if state is State.PRESENT:
                    counts.unchanged += 1
                    count += options.recheck and listed is not None and not version.is_marker
                elif state is not State.MISSING:
                    self._report.problem(*_OBSTACLES[state], key, version.version_id)
                elif options.dry_run:
                    counts.copied += 1
                    counts.copied_bytes += version.size_bytes
                    counts.delete_markers += version.is_marker
                else:
                    count += 1
                    size_bytes += version.size_bytes
                steps += 1
                if steps % _STEPS_PER_YIELD == 0:
                    await asyncio.sleep(0)  # Lets Ctrl-C through.
            if count > count_before:
                inventory.add_pending(key)
        return count, size_bytes

    async def _prepare(
        self, settings: SourceSettings, before: BucketInfo | None, inventory: Inventory
    ) -> bool:
        """Create and configure the bucket. Return whether public ACLs may be stored."""
        job = self._job
        versioning = settings.versioning or Versioning.NEVER
        if versioning is Versioning.NEVER and self._has_version_ids:
            versioning = Versioning.ENABLED
        outcome = await job.ingest.create_bucket(
            NewBucket(
                name=self._name,
                account=job.owner if before is None else before.owner,
                versioning=versioning,
                has_lock=settings.has_lock,
                created_ms=self._created_ms,
            )
        )
        if not outcome.is_ok:
            raise SosError(f"cannot create the bucket: {outcome.reason}")
        failpoints.hit("import.bucket_created")
        if before is not None:
            now = (await job.ingest.find_bucket(self._name)).bucket
            if now is not None and versioning not in (now.versioning, Versioning.NEVER):
                self._report.problem(
                    Kind.CONFLICT,
                    f"versioning is {versioning.name.lower()} at the source, and stays"
                    f" {now.versioning.name.lower()} in SOS",
                )
        await self._set_lifecycle("pause")
        return await store_settings(
            job.ingest,
            self._name,
            settings,
            before,
            self._report,
            has_client_objects=inventory.has_client_objects,
        )

    async def _set_lifecycle(self, action: str) -> None:
        body = {"bucket": self._name, "reason": "import"}
        await self._job.admin("POST", f"/lifecycle/{action}", body)

    async def _delete(self, source: SourceBucket, inventory: Inventory) -> None:
        job, counts = self._job, self._report.counts
        count = await count_deletions(inventory) if self._is_listing_complete else 0
        if not job.options.delete:
            counts.deletions_not_applied = count
        elif job.options.dry_run:
            counts.deleted = count
        elif count:
            job.meter.begin(f"deleting in {self._name}", total_count=count, unit="versions")
            await apply_deletions(
                source,
                job.ingest,
                self._name,
                inventory,
                self._report,
                job.meter,
                job.options.parallel,
            )
