"""Marks the existing blobs of a bucket that has opted out of erasure coding, or back in.

The mark is on the blob. A blob that several buckets share therefore follows the bucket that it was
uploaded to, until this is called for another of them. An encoded blob stays encoded.
"""

import asyncio
from collections.abc import AsyncIterator
from functools import partial

from sos.catalog.schema.extents import extents_of
from sos.catalog.schema.model import BlobId, Extent, UploadId
from sos.catalog.schema.replicas.erasure import MARKS_MAX, MarkExempt
from sos.catalog.store.listing.bucket_records import RECORD_TABLES, records_after
from sos.catalog.store.reading.views import View
from sos.link.jobs import Job
from sos.service.catalog_access.client import CatalogClient


class MarkBlobs(Job[None, None], frozen=True):
    """Mark a bucket's blobs after ``SetBucketErasure``. A second job finishes a failed one."""

    bucket: str
    is_exempt: bool


async def mark_blobs(catalog: CatalogClient, job: MarkBlobs) -> None:
    """Give each of the bucket's blob files the job's mark. Raises: Unavailable, OutcomeUnknown."""
    name = job.bucket
    is_exempt = job.is_exempt
    if (bucket := await catalog.read(lambda view: view.bucket(name))) is None:
        return
    blobs: list[BlobId] = []
    async for body in _bodies(catalog, bucket.bucket_id):
        if body.inline:
            continue
        record = catalog.peek(partial(View.blob_file, blob=body.blob))
        if record is not None and record.is_exempt != is_exempt:
            blobs.append(record.blob)
        if len(blobs) == MARKS_MAX:
            await catalog.propose(MarkExempt(bucket=name, blobs=tuple(blobs)))
            blobs.clear()
    if blobs:
        await catalog.propose(MarkExempt(bucket=name, blobs=tuple(blobs)))


async def _bodies(catalog: CatalogClient, bucket_id: int) -> AsyncIterator[Extent]:
    """Yield the extents of the bucket's parts and versions.

    The tables are read in the order in which a body can move between them, so a body that moves
    during the scan is not missed.
    """
    for _, upload in catalog.peek(lambda view: list(view.uploads_of_bucket(bucket_id))):
        async for extent in _part_extents(catalog, upload):
            yield extent
    for table in RECORD_TABLES:
        read = partial(records_after, bucket_id=bucket_id, table=table, limit=MARKS_MAX)
        after = b""
        while page := catalog.peek(partial(read, after=after)):
            after = page[-1][0]
            for _, record in page:
                for extent in extents_of(record):
                    yield extent
                if record.manifest is not None:
                    async for extent in _part_extents(catalog, record.manifest):
                        yield extent
            await asyncio.sleep(0)


async def _part_extents(catalog: CatalogClient, upload: UploadId) -> AsyncIterator[Extent]:
    after = 0
    while page := catalog.peek(partial(View.parts, upload=upload, after=after, limit=MARKS_MAX)):
        after = max(page)
        for part in page.values():
            for extent in extents_of(part):
                yield extent
        await asyncio.sleep(0)
