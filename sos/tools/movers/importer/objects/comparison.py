"""Compares the source's bucket with the cluster's, from new listings of both. Changes nothing."""

import asyncio
import hashlib
from typing import Final

from sos.base.concurrency import for_each
from sos.service.ingest.messages import ListedVersion
from sos.tools.movers.importer.objects.inventory import Inventory
from sos.tools.movers.importer.objects.pairs import Pair, Pairs
from sos.tools.movers.importer.objects.scan import Scan
from sos.tools.movers.importer.report import BucketReport, ComparisonCounts, Kind, Sample
from sos.tools.movers.importer.sources.listing import SourceVersion, is_outage
from sos.tools.movers.importer.sources.source import SourceBucket
from sos.tools.transfer.ingest_client import IngestClient, UnreadableVersion
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.s3_replies import S3ClientError
from sos.tools.transfer.version_copier import WITHHELD_BY_IMPORT

_BODIES_MAX: Final = 8  # The bodies that are read at once.


class Comparison:
    """One comparison of one bucket.

    ``imported`` is the inventory of the import that has just run. It shows which differences
    are already reported, and which arose during the run. Without it, every difference is a problem.
    """

    def __init__(
        self,
        source: SourceBucket,
        ingest: IngestClient,
        report: BucketReport,
        meter: Meter,
        *,
        imported: Inventory | None,
        compares_bytes: bool,
        compares_tags: bool,
    ) -> None:
        self.has_new_problems = False
        self._source = source
        self._ingest = ingest
        self._report = report
        self._meter = meter
        self._imported = imported
        self._compares_bytes = compares_bytes
        self._compares_tags = compares_tags
        self._counts = ComparisonCounts()
        self._changed = Sample()  # The versions that the source has changed during the import.
        self._bodies = asyncio.Semaphore(_BODIES_MAX)

    async def run(self, scan: Scan, pairs: Pairs, parallel: int) -> None:
        """Compare the two sides of a finished scan's inventory. Raises: SosError."""
        counts = self._counts
        counts.source_versions, size_bytes = pairs.source_totals()
        counts.target_versions = pairs.target_count()
        self._meter.begin(
            f"comparing {self._source.name}",
            total_bytes=size_bytes if self._compares_bytes else 0,
            total_count=counts.source_versions,
            unit="versions",
        )
        await for_each(iter(pairs), self._compare, parallel)
        extra = Sample()
        if scan.is_complete:  # After an incomplete listing, the source may have these versions too.
            for copy in pairs.only_in_target():
                extra.add(copy.key)
                if self._imported is None:
                    self._report.problem(Kind.EXTRA, f"only SOS has {_describe(copy)}", copy.key)
        counts.only_in_target = extra.count
        counts.changed_during_run = self._changed.count
        if extra.count and self._imported is not None:
            self._report.note(f"only SOS has {extra.describe('version')}")
        if self._changed.count:
            changed = self._changed.describe("version")
            self._report.note(f"the source changed during the run: import again to copy {changed}")
        self._report.compared(counts)

    async def _compare(self, pair: Pair) -> None:
        version = pair.version
        try:
            difference = await self._find_difference(pair)
        except S3ClientError as error:
            if is_outage(error):
                raise
            difference = Kind.UNREADABLE, f"it could not be compared: {error}"
        self._meter.advance(count=1)
        if difference is None:
            self._counts.equal += 1
            self._report.equal(pair)
            return
        if await self._has_changed(pair):
            self._changed.add(version.key)
            return
        kind, message = difference
        self._counts.missing += kind is Kind.MISSING
        self._counts.different += kind is Kind.DIFFERENT
        self._counts.unreadable += kind is Kind.UNREADABLE
        imported = self._imported
        is_new_problem = imported is None or imported.mark_reported(version.key, version.version_id)
        if is_new_problem:
            self.has_new_problems = True
            self._report.problem(kind, message, version.key, version.version_id)

    async def _has_changed(self, pair: Pair) -> bool:
        """Return whether the source has written or removed the version during the import."""
        version = pair.version
        settings = self._source.settings
        if self._imported is None:
            return False
        if earlier := self._imported.find(version):
            if earlier.origin != version.origin:  # The same version id now has other content.
                is_newer = version.modified_ms > earlier.modified_ms
                return is_newer or await self._source.is_gone(earlier)
            return pair.is_copy and await self._source.is_gone(version)
        # The import's listing lacked this version. It counts as new if its time is after the start
        # of the import. A multipart version may have the earlier time at which its upload began, so
        # it also counts as new if its key had an unfinished upload at the start.
        return version.modified_ms >= settings.read_ms or version.key in settings.uploading_keys

    async def _find_difference(self, pair: Pair) -> tuple[Kind, str] | None:
        version = pair.version
        copy = pair.copy
        if copy is None:
            return Kind.MISSING, f"SOS lacks {_describe(version)}"
        if not await self._has_same_content(pair, copy):
            message = f"the source has {_describe(version)}, and SOS has {_describe(copy)}"
        elif not pair.is_copy:
            message = "the source has written it again since it was copied"
        elif not pair.is_in_order:
            message = "SOS has the key's versions in another order"
        elif version.is_marker:
            return None
        else:
            message = await self._compare_bytes(version, copy)
            message = message or await self._compare_attributes(version, copy)
        return (Kind.DIFFERENT, message) if message else None

    async def _has_same_content(self, pair: Pair, copy: ListedVersion) -> bool:
        version = pair.version
        if version.is_marker or copy.is_marker:
            return version.is_marker == copy.is_marker
        if version.size_bytes != copy.size_bytes:
            return False
        if version.etag == copy.etag:
            return True
        # Some stores list another ETag than they serve, and a plain file has no ETag.
        return pair.is_copy and await self._source.has_etag(version, copy.etag)

    async def _compare_bytes(self, version: SourceVersion, copy: ListedVersion) -> str:
        """Describe how the bodies differ, or return ""."""
        if not self._compares_bytes:
            return ""
        async with self._bodies:
            try:
                stored = await self._ingest.sha256(self._source.name, copy)
            except UnreadableVersion as error:
                return f"SOS cannot read its copy: {error}"
            running = hashlib.sha256()
            async with self._source.download(version, trusts_etag=False) as download:
                async for chunk in download.chunks:
                    running.update(chunk)
                    self._meter.advance(len(chunk))
        self._counts.compared_bytes += version.size_bytes
        return "" if running.digest() == stored else "the bytes differ"

    async def _compare_attributes(self, version: SourceVersion, copy: ListedVersion) -> str:
        """Describe how the tags or locks differ, or return ""."""
        if self._imported is not None:  # The import has just compared and carried them.
            return ""
        tags = await self._source.tags(version) if self._compares_tags else None
        if tags is not None and sorted(tags) != sorted(copy.tags):
            return "the tags differ"
        if await self._source.changed_lock(version, copy) is not None:
            return "the retention or legal hold differs"
        return ""


def _describe(version: SourceVersion | ListedVersion) -> str:
    if version.origin == WITHHELD_BY_IMPORT:
        return "the delete marker that an import added because it lacked the newest version"
    if version.is_marker:
        return "a delete marker"
    return f"a version of {version.size_bytes:,} bytes with the ETag {version.etag}"
