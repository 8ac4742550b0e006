"""Deletes the copies of versions that the source has deleted."""

import asyncio
from itertools import islice

from sos.base.concurrency import for_each
from sos.service.ingest.messages import CHANGES_MAX
from sos.tools.movers.importer.objects.copier import kind_of
from sos.tools.movers.importer.objects.inventory import Inventory
from sos.tools.movers.importer.report import BucketReport, Kind
from sos.tools.movers.importer.sources.listing import is_outage
from sos.tools.movers.importer.sources.source import SourceBucket
from sos.tools.transfer.ingest_client import IngestClient
from sos.tools.transfer.meter import Meter
from sos.tools.transfer.s3_replies import S3ClientError


async def apply_deletions(
    source: SourceBucket,
    ingest: IngestClient,
    inventory: Inventory,
    report: BucketReport,
    meter: Meter,
    parallel: int,
) -> None:
    """Delete the surplus versions, after the source has confirmed each key's absence."""

    async def delete(key: str) -> None:
        if not _surplus_count(inventory, key) or not await _confirm_deletion(
            source, inventory, key, report
        ):
            return
        surplus = inventory.surplus(key)
        while versions := list(islice(surplus, CHANGES_MAX)):
            for outcome in await ingest.delete(source.name, versions):
                if outcome.is_ok:
                    report.counts.deleted += 1
                else:
                    message = f"a version that the source deleted was kept: {outcome.reason}"
                    report.problem(kind_of(outcome), message, key)
            meter.advance(count=len(versions))

    await for_each(inventory.target_keys(), delete, parallel)


async def count_deletions(inventory: Inventory) -> int:
    """Return the number of imported versions that the source's listing lacks."""
    count = 0
    for at, key in enumerate(inventory.target_keys()):
        count += _surplus_count(inventory, key)
        if at % 1000 == 0:
            await asyncio.sleep(0)  # Lets Ctrl-C through.
    return count


def _surplus_count(inventory: Inventory, key: str) -> int:
    return sum(1 for _ in inventory.surplus(key))


async def _confirm_deletion(
    source: SourceBucket, inventory: Inventory, key: str, report: BucketReport
) -> bool:
    """Ask the source about one key again, and return whether its surplus versions are gone.

    A paged listing can skip entries, so a version's absence from it is not enough to delete the
    copy. If the second request fails or shows a skipped version, the whole key is kept.
    """
    count = _surplus_count(inventory, key)
    is_listed = False
    try:
        async for version in source.versions_of(key):
            inventory.confirm(version)
            is_listed = True
        has_found_version = _surplus_count(inventory, key) < count
        was_skipped = has_found_version or (not is_listed and await source.exists(key))
    except S3ClientError as error:
        if is_outage(error):
            raise
        report.problem(
            Kind.UNREADABLE, f"cannot confirm its deletion, so it was kept: {error}", key
        )
        return False
    if was_skipped:
        report.problem(Kind.LISTING, "the source has versions that its listing omitted", key)
    return not was_skipped
